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

/// How many bytes of the addresses' hash appear in a level's ID, such as `ceph main #1a2b3c`.
const ID_HASH_BYTES: usize = 3;

impl StorageLevel {
    /// Creates a level. Its ID changes with the addresses, so that an operator's confirmation covers only these
    /// addresses.
    pub fn new(cluster: &str, addresses: BTreeSet<IpAddr>, ignored: BTreeSet<IpAddr>) -> Self {
        let added = address_list(&addresses);
        let omitted = address_list(&ignored);
        let digest = Sha256::digest(format!("{cluster}\n{added}\n{omitted}"));
        let hash = base16ct::lower::encode_string(digest.get(..ID_HASH_BYTES).unwrap_or_default());
        StorageLevel {
            id: format!("ceph {cluster} #{hash}"),
            cluster: cluster.to_owned(),
            addresses,
            ignored,
            mon_host: None,
        }
    }

    /// Returns the configured addresses, and those that the agent reports unless they are ignored or shared with
    /// another host.
    pub(crate) fn addresses_to_block(&self, host: &Host, record: &HostRecord) -> BTreeSet<IpAddr> {
        let reported = self.unignored_subnets(host).map(|subnet| subnet.address());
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
        if let Some(monitor) = self.monitor_with_unknown_source(host, &record.ceph_monitors) {
            return Some(format!(
                "the address from which the host reaches the monitor {monitor} is unknown; list it in addresses"
            ));
        }
        if let Some(address) = record.metadata_server {
            return Some(format!(
                "{address} is also the address of a Ceph metadata server"
            ));
        }
        let blocked = self.addresses_to_block(host, record);
        for (other, address) in addresses_of_others(name, facts) {
            if blocked.contains(&address) {
                return Some(format!("{address} is also an address of {other}"));
            }
        }
        None
    }

    /// Returns a monitor that the host may reach from a source address that the blocklist would miss.
    ///
    /// Ceph knows a client by the source address of its connection. Within an IPv4 subnet, Linux uses the primary
    /// address, which every agent reports. Through a router or with IPv6, it may use a /32 or a temporary address, so
    /// the agent or the operator has to name that one.
    fn monitor_with_unknown_source(
        &self,
        host: &Host,
        monitors: &BTreeSet<SocketAddr>,
    ) -> Option<IpAddr> {
        // The agent reports a source address for each monitor in the host's own configuration. The cluster may have
        // more monitors, but a client keeps the address that its first monitor saw, so those sources are enough.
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
            .find(|monitor| !self.covers_source_for(host, *monitor))
    }

    /// Whether the blocklist is taken to include the address from which the host reaches `monitor`. That is so if the
    /// operator has listed an address of the same IP version, or if the host is on the monitor's IPv4 subnet.
    fn covers_source_for(&self, host: &Host, monitor: IpAddr) -> bool {
        let is_configured = self
            .addresses
            .iter()
            .any(|address| address.is_ipv4() == monitor.is_ipv4());
        let is_on_subnet = monitor.is_ipv4()
            && self
                .unignored_subnets(host)
                .any(|subnet| subnet.contains(monitor));
        is_configured || is_on_subnet
    }

    /// The addresses that the agent reports, with their prefix lengths, except those that the level ignores.
    fn unignored_subnets(&self, host: &Host) -> impl Iterator<Item = Subnet> {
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
        self.shared_addresses = find_shared_addresses(name, host, level, facts, cluster);
        // A blocklist must not hit a metadata server. Ceph drops a dead one from its map before its host is fenced, so
        // an earlier finding is kept even if this inspection shows none.
        let blocked = level.addresses_to_block(host, self);
        if let Some(address) = blocked.intersection(&cluster.metadata_servers).next() {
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

/// Returns the host's addresses that another host has too, on a local bridge for example. Blocklisting them could cut
/// off that host, so they are left out of the fence. An address that this host may use for Ceph is never left out.
fn find_shared_addresses(
    name: &str,
    host: &Host,
    level: &StorageLevel,
    facts: &Facts,
    cluster: &CephCluster,
) -> BTreeSet<IpAddr> {
    let mut unused_for_ceph = BTreeSet::new();
    for subnet in level.unignored_subnets(host) {
        let is_reported_source = host.ceph_sources.contains(&subnet.address());
        let has_monitor_on_subnet = cluster
            .monitors
            .iter()
            .any(|monitor| subnet.contains(monitor.ip()));
        if !is_reported_source && !has_monitor_on_subnet {
            unused_for_ceph.insert(subnet.address());
        }
    }
    addresses_of_others(name, facts)
        .map(|(_, address)| address)
        .filter(|address| unused_for_ceph.contains(address))
        .collect()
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
    others.flat_map(move |(other, host)| {
        let reported = reported_subnets(host).map(|subnet| subnet.address());
        let all = reported.chain(configured_addresses(other, facts));
        all.map(move |address| (other, address))
    })
}

/// Returns the addresses that the devices file lists in a host's storage level, if it has one.
fn configured_addresses(name: &str, facts: &Facts) -> impl Iterator<Item = IpAddr> {
    let devices = facts.devices.get(name);
    let level = devices.and_then(|devices| devices.storage.as_ref());
    level
        .into_iter()
        .flat_map(|level| &level.addresses)
        .copied()
}

fn address_list(addresses: &BTreeSet<IpAddr>) -> String {
    let texts: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    texts.join(", ")
}
