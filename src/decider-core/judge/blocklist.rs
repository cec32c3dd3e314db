//! Decides which addresses a storage fence must blocklist, and what rules that fence out.
//!
//! A storage fence puts a failed host's addresses on Ceph's blocklist, so that its guests cannot write to their disks.
//! A [`StorageLevel`] is its configuration for one host. The addresses must cover every Ceph client on that host, and
//! nothing on any other.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ha_model::Subnet;
use sha2::{Digest, Sha256};

use crate::{Action, Blocklist, CephCluster, Facts, Host, HostRecord, StorageLevel};

impl StorageLevel {
    /// Creates a level. Its ID changes with the addresses, so that an operator's confirmation covers only these
    /// addresses.
    pub fn new(cluster: &str, addresses: BTreeSet<IpAddr>, ignored: BTreeSet<IpAddr>) -> Self {
        let added = address_list(&addresses);
        let omitted = address_list(&ignored);
        let digest = Sha256::digest(format!("{cluster}\n{added}\n{omitted}"));
        let hash = base16ct::lower::encode_string(digest.get(..3).unwrap_or_default());
        StorageLevel {
            id: format!("ceph {cluster} #{hash}"),
            cluster: cluster.to_owned(),
            addresses,
            ignored,
            mon_host: None,
        }
    }

    /// The addresses to blocklist: the host's own among those that the agent reports, and the configured ones.
    pub(crate) fn clients(&self, host: &Host, record: &HostRecord) -> BTreeSet<IpAddr> {
        let reported = self.subnets(host).map(|subnet| subnet.address());
        let unshared = reported.filter(|address| !record.shared_addresses.contains(address));
        unshared.chain(self.addresses.iter().copied()).collect()
    }

    /// Returns a configured address that the agent does not report. Such an address may belong to another machine.
    pub(crate) fn unreported_address(&self, host: &Host) -> Option<IpAddr> {
        let mut addresses = self.addresses.iter().copied();
        addresses.find(|address| !reported_subnets(host).any(|subnet| subnet.address() == *address))
    }

    /// Returns the reason why blocklisting the host's addresses is unsafe, if any. It might miss one of the host's Ceph
    /// clients, or block a metadata server or another host. Monitors and OSDs keep working while their address is
    /// listed.
    pub(crate) fn problem(
        &self,
        name: &str,
        host: &Host,
        record: &HostRecord,
        facts: &Facts,
    ) -> Option<String> {
        if host.addresses.is_empty() && self.addresses.is_empty() {
            return Some("the agent has reported no address of the host".to_owned());
        }
        if let Some(monitor) = self.monitor_without_source(host, &record.ceph_monitors) {
            return Some(format!(
                "the address from which the host reaches the monitor {monitor} is unknown; list it in addresses"
            ));
        }
        if let Some(address) = record.metadata_server {
            return Some(format!(
                "{address} is also the address of a Ceph metadata server"
            ));
        }
        let clients = self.clients(host, record);
        let (other, address) =
            addresses_of_others(name, facts).find(|(_, address)| clients.contains(address))?;
        Some(format!("{address} is also an address of {other}"))
    }

    /// Returns a monitor that the host may reach from an address that would not be listed. Through a router or with
    /// IPv6, Linux may send from a /32 or a temporary address, so the agent or the operator has to name it. On an IPv4
    /// subnet, it sends from the primary address, which every agent reports.
    fn monitor_without_source(
        &self,
        host: &Host,
        monitors: &BTreeSet<SocketAddr>,
    ) -> Option<IpAddr> {
        // The agent reports its source address for each monitor that the host is configured with. A client keeps the
        // address that its first monitor saw, so those are enough, unless the level ignores one of them.
        let has_reported_sources = monitors
            .iter()
            .any(|monitor| host.ceph_monitors.contains(&monitor.ip()));
        let is_source_ignored = host
            .ceph_sources
            .iter()
            .any(|source| self.ignored.contains(source));
        if has_reported_sources && !is_source_ignored {
            return None;
        }
        monitors
            .iter()
            .map(SocketAddr::ip)
            .find(|monitor| !self.has_source_for(host, *monitor))
    }

    /// Whether the blocklist is taken to include the address from which the host reaches `monitor`. That is so if the
    /// operator has listed an address of the same IP version, or if the host is on the monitor's IPv4 subnet.
    fn has_source_for(&self, host: &Host, monitor: IpAddr) -> bool {
        let is_configured = self
            .addresses
            .iter()
            .any(|address| address.is_ipv4() == monitor.is_ipv4());
        let is_on_subnet =
            monitor.is_ipv4() && self.subnets(host).any(|subnet| subnet.contains(monitor));
        is_configured || is_on_subnet
    }

    /// The addresses that the agent reports, with their prefix lengths, except those that the level ignores.
    fn subnets(&self, host: &Host) -> impl Iterator<Item = Subnet> {
        reported_subnets(host).filter(|subnet| !self.ignored.contains(&subnet.address()))
    }
}

impl HostRecord {
    /// Records what an inspection of the level's cluster shows about the host.
    pub(crate) fn note_cluster(
        &mut self,
        name: &str,
        host: &Host,
        level: &StorageLevel,
        facts: &Facts,
        cluster: &CephCluster,
    ) {
        self.ceph_fsid.clone_from(&cluster.fsid);
        self.ceph_monitors.clone_from(&cluster.monitors);
        let may_be_source = |subnet: &Subnet| {
            host.ceph_sources.contains(&subnet.address())
                || cluster
                    .monitors
                    .iter()
                    .any(|monitor| subnet.contains(monitor.ip()))
        };
        // Several hosts can have the same address, on a local bridge for example. Blocklisting it could cut off the
        // other hosts too, so it is left out of the fence, unless this host may use it for Ceph.
        let unused_for_ceph: BTreeSet<IpAddr> = level
            .subnets(host)
            .filter(|subnet| !may_be_source(subnet))
            .map(|subnet| subnet.address())
            .collect();
        self.shared_addresses = addresses_of_others(name, facts)
            .map(|(_, address)| address)
            .filter(|address| unused_for_ceph.contains(address))
            .collect();
        // A blocklist must not hit a metadata server. Ceph drops a dead one from its map before its host is fenced, so
        // an earlier finding is kept even if this inspection shows none.
        let clients = level.clients(host, self);
        if let Some(address) = clients.intersection(&cluster.metadata_servers).next() {
            self.metadata_server = Some(*address);
        }
    }

    /// A configured address that neither the agent nor an operator has confirmed as the host's.
    pub(crate) fn unconfirmed_address(&self, level: &StorageLevel, host: &Host) -> Option<IpAddr> {
        let verification = self.verified.get(&level.id);
        let is_by_operator = verification.is_some_and(|verification| verification.by.is_some());
        if is_by_operator && self.is_verified(&level.id, host) {
            return None;
        }
        level.unreported_address(host)
    }
}

impl Blocklist {
    /// Formats the entry, such as `10.0.0.5, 10.0.1.5 on ceph main`.
    pub fn describe(&self) -> String {
        format!("{} on ceph {}", address_list(&self.addresses), self.cluster)
    }

    /// The action that adds these addresses to Ceph's blocklist.
    pub(crate) fn add_action(&self) -> Action {
        Action::Blocklist {
            cluster: self.cluster.clone(),
            addresses: self.addresses.clone(),
        }
    }

    /// The action that removes these addresses from Ceph's blocklist.
    pub(crate) fn remove_action(&self) -> Action {
        Action::Unblocklist {
            cluster: self.cluster.clone(),
            addresses: self.addresses.clone(),
        }
    }
}

impl CephCluster {
    /// Describes the blocklist entry that covers an address, if there is one.
    pub(crate) fn describe_entry_for(&self, address: IpAddr) -> Option<String> {
        let range = self.listed.iter().find(|range| {
            Subnet::from_cidr(range).is_some_and(|subnet| subnet.contains(address))
        })?;
        Some(format!(
            "{address} is blocklisted, although the host has no incident (the entry covers {range})"
        ))
    }
}

/// The addresses that the host's agent reports, with their prefix lengths. Malformed ones are skipped.
pub(crate) fn reported_subnets(host: &Host) -> impl Iterator<Item = Subnet> {
    let addresses = host.addresses.iter();
    addresses.filter_map(|text| Subnet::from_cidr(text))
}

/// Returns the reported and configured addresses of every host but `name`, each with its host.
fn addresses_of_others<'a>(
    name: &str,
    facts: &'a Facts,
) -> impl Iterator<Item = (&'a String, IpAddr)> {
    let others = facts.hosts.iter().filter(move |(other, _)| *other != name);
    others.flat_map(|(other, host)| {
        let level = facts
            .devices
            .get(other)
            .and_then(|devices| devices.storage.as_ref());
        let configured = level
            .into_iter()
            .flat_map(|level| &level.addresses)
            .copied();
        let all = reported_subnets(host)
            .map(|subnet| subnet.address())
            .chain(configured);
        all.map(move |address| (other, address))
    })
}

fn address_list(addresses: &BTreeSet<IpAddr>) -> String {
    let texts: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    texts.join(", ")
}
