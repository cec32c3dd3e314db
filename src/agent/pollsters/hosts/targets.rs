//! Merges the configured targets with the addresses that agents report, and groups them into networks.
//!
//! Pure: no I/O and no clock.
//!
//! Routers and storage gateways are pinged only as witnesses, to show that a network works.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ha_model::is_host_name;
use ipnet::IpNet;

use super::list::{HostAddress, parse_remote_address};

/// Maximum number of learned (agent-reported) addresses that one observer probes. A host whose addresses do not all fit
/// is skipped entirely. If it were probed on only some of its networks, it could be reported as down while it is
/// running.
pub(super) const LEARNED_ADDRESSES_MAX: usize = 5_000;
/// Maximum length of a learned host name. The limit leaves room for the observer and network names in a resource ID.
const HOST_BYTES_MAX: usize = 128;
/// A subnet with fewer host bits is a host route or a point-to-point link, not a shared network.
const HOST_BITS_MIN: u8 = 3;

/// An address to probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    /// The host that has this address. `None` for a router or storage gateway, which is probed only to show that the
    /// network works.
    pub(super) host: Option<String>,
    pub(super) network: String,
    pub(super) address: IpAddr,
    /// Whether the address is in a network that the operator configured. Such a network is expected to be reachable.
    pub(super) is_configured: bool,
}

/// The result of target selection.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Selection {
    pub(super) targets: Vec<Target>,
    /// Reported hosts that are not probed, with the reason.
    pub(super) skipped: Vec<(String, &'static str)>,
}

/// The inputs of [`select`] that rarely change.
pub(super) struct Observer {
    pub(super) host: String,
    pub(super) configured: Vec<HostAddress>,
    /// Maximum number of addresses that fit into one round.
    pub(super) capacity: usize,
}

impl Observer {
    pub(super) fn configured_targets(&self) -> Vec<Target> {
        let targets = self.configured.iter().map(|entry| Target {
            host: Some(entry.host.clone()),
            network: entry.network.clone(),
            address: entry.address,
            is_configured: true,
        });
        targets.collect()
    }
}

/// The addresses that one agent reported, each with its subnet. The subnet is `None` if it is too small to be shared
/// with other hosts.
type ReportedAddresses = BTreeMap<IpAddr, Option<IpNet>>;

/// An address that is probed although it is not configured.
struct Learned<'a> {
    /// `None` for a router or storage gateway.
    host: Option<&'a str>,
    address: IpAddr,
    subnet: Option<IpNet>,
}

/// Selects the addresses to probe. An address in `witnesses` (routers and storage gateways) is included if it is in a
/// subnet that an agent reported. `is_local` returns true for the observer's own addresses.
pub(super) fn select(
    observer: &Observer,
    reported: &BTreeMap<String, Vec<String>>,
    witnesses: &BTreeSet<IpAddr>,
    is_local: impl FnMut(IpAddr) -> bool,
) -> Selection {
    let mut targets = observer.configured_targets();
    let mut skipped = Vec::new();
    let mut free_slots = observer
        .capacity
        .saturating_sub(targets.len())
        .min(LEARNED_ADDRESSES_MAX);
    let mut learned = Vec::new();
    for (host, addresses) in candidate_hosts(observer, reported, is_local) {
        if let Some(why) = reason_to_skip(host, addresses.len(), free_slots) {
            skipped.push((host.to_owned(), why));
            continue;
        }
        free_slots -= addresses.len();
        learned.extend(addresses.into_iter().map(|(address, subnet)| Learned {
            host: Some(host),
            address,
            subnet,
        }));
    }

    // Fill the remaining slots with the witnesses that share a subnet with a learned host.
    let subnets: BTreeSet<IpNet> = learned.iter().filter_map(|target| target.subnet).collect();
    let learned_addresses = learned.iter().map(|target| target.address);
    let configured_addresses = targets.iter().map(|target| target.address);
    let probed_addresses: BTreeSet<IpAddr> =
        learned_addresses.chain(configured_addresses).collect();
    let useful_witnesses = witnesses
        .difference(&probed_addresses)
        .filter_map(|&address| witness_in(&subnets, address));
    learned.extend(useful_witnesses.take(free_slots));

    targets.extend(assign_networks(learned, &subnets, &observer.configured));
    Selection { targets, skipped }
}

/// Returns a router or storage gateway as a target, if it is in one of the reported `subnets`.
fn witness_in(subnets: &BTreeSet<IpNet>, address: IpAddr) -> Option<Learned<'static>> {
    let subnet = narrowest_subnet(subnets, address)?;
    Some(Learned {
        host: None,
        address,
        subnet: Some(subnet),
    })
}

/// Turns learned addresses into targets by naming the network of each. `subnets` holds all reported subnets.
fn assign_networks(
    learned: Vec<Learned<'_>>,
    subnets: &BTreeSet<IpNet>,
    configured: &[HostAddress],
) -> Vec<Target> {
    // Each name is derived only once per subnet and address family.
    let mut names: BTreeMap<(Option<IpNet>, bool), NetworkName> = BTreeMap::new();
    let mut targets = Vec::with_capacity(learned.len());
    for Learned {
        host,
        address,
        subnet,
    } in learned
    {
        // An address without a shared subnet of its own, such as a /32, joins a reported subnet that contains it.
        let subnet = subnet.or_else(|| narrowest_subnet(subnets, address));
        let network = names
            .entry((subnet, address.is_ipv4()))
            .or_insert_with(|| network_name(subnet, address, configured));
        targets.push(Target {
            host: host.map(str::to_owned),
            network: network.name.clone(),
            address,
            is_configured: network.is_configured,
        });
    }
    targets
}

/// Returns why a reported host is not probed, if `free_slots` more addresses fit into a round.
fn reason_to_skip(host: &str, addresses: usize, free_slots: usize) -> Option<&'static str> {
    if host.len() > HOST_BYTES_MAX || !is_host_name(host) {
        Some("invalid host name")
    } else if addresses == 0 {
        Some("no address that belongs to it alone")
    } else if addresses > free_slots {
        Some("too many addresses")
    } else {
        None
    }
}

fn narrowest_subnet(subnets: &BTreeSet<IpNet>, address: IpAddr) -> Option<IpNet> {
    subnets
        .iter()
        .copied()
        .filter(|subnet| subnet.contains(&address))
        .max_by_key(IpNet::prefix_len)
}

/// Returns the reported hosts that are neither configured nor the observer itself, each with the addresses that belong
/// only to that host.
fn candidate_hosts<'a>(
    observer: &Observer,
    reported: &'a BTreeMap<String, Vec<String>>,
    mut is_local: impl FnMut(IpAddr) -> bool,
) -> Vec<(&'a str, ReportedAddresses)> {
    let mut owner_counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
    let mut hosts = Vec::new();
    for (host, texts) in reported {
        let addresses: ReportedAddresses = texts
            .iter()
            .filter_map(|text| parse_reported_address(text))
            .collect();
        for address in addresses.keys() {
            *owner_counts.entry(*address).or_default() += 1;
        }
        hosts.push((host.as_str(), addresses));
    }

    // A host is already covered if it is the observer, or if the operator has configured its name or an address.
    let configured = &observer.configured;
    let covered_names: BTreeSet<String> = configured
        .iter()
        .map(|entry| &entry.host)
        .chain([&observer.host])
        .map(|name| name.to_ascii_lowercase())
        .collect();
    let covered_addresses: BTreeSet<IpAddr> =
        configured.iter().map(|entry| entry.address).collect();
    let mut candidates = Vec::new();
    for (host, mut addresses) in hosts {
        // A reply from an address that another machine also has would not show that this host is alive.
        addresses.retain(|address, _| owner_counts.get(address) == Some(&1) && !is_local(*address));
        let is_covered = covered_names.contains(&host.to_ascii_lowercase())
            || addresses
                .keys()
                .any(|address| covered_addresses.contains(address));
        if !is_covered {
            candidates.push((host, addresses));
        }
    }
    candidates
}

/// Parses a reported address such as `10.0.0.21/24` into an entry of [`ReportedAddresses`]. Returns `None` if it is
/// malformed or cannot be probed.
fn parse_reported_address(text: &str) -> Option<(IpAddr, Option<IpNet>)> {
    let (address, prefix) = text.split_once('/')?;
    let address = parse_remote_address(address).ok()?;
    let subnet = IpNet::new(address, prefix.parse().ok()?).ok()?.trunc();
    let host_bits = subnet.max_prefix_len() - subnet.prefix_len();
    if host_bits < HOST_BITS_MIN {
        return Some((address, None));
    }
    Some((address, Some(subnet)))
}

struct NetworkName {
    name: String,
    /// Whether the operator chose the name, rather than this module.
    is_configured: bool,
}

/// Returns the network name for an address. A configured name is used if a configured address is in the same subnet.
/// Otherwise the name is derived from the subnet, such as `10.0.0.0_24`, or is `routed-ipv4` or `routed-ipv6` for an
/// address without a subnet.
fn network_name(subnet: Option<IpNet>, address: IpAddr, configured: &[HostAddress]) -> NetworkName {
    let Some(subnet) = subnet else {
        let family = if address.is_ipv4() { 4 } else { 6 };
        return NetworkName {
            name: format!("routed-ipv{family}"),
            is_configured: false,
        };
    };
    match configured
        .iter()
        .find(|entry| subnet.contains(&entry.address))
    {
        Some(entry) => NetworkName {
            name: entry.network.clone(),
            is_configured: true,
        },
        None => NetworkName {
            name: format!("{}_{}", subnet.network(), subnet.prefix_len()),
            is_configured: false,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: &str = "10.0.0.5";

    fn selected(configured: &[&str], reported: &[(&str, &str)], capacity: usize) -> Vec<String> {
        let configured = configured.iter().map(|url| HostAddress::from_url(url));
        let observer = Observer {
            host: "controller".into(),
            configured: configured.map(Result::unwrap).collect(),
            capacity,
        };
        let reported = reported.iter().map(|(host, addresses)| {
            let addresses = addresses.split_whitespace().map(str::to_owned);
            ((*host).to_owned(), addresses.collect())
        });
        let witnesses = ["10.0.0.1", "192.0.2.1"].map(|text| text.parse().unwrap());
        let is_local = |address: IpAddr| address.to_string() == LOCAL;
        let selection = select(&observer, &reported.collect(), &witnesses.into(), is_local);
        let targets = selection.targets.into_iter().map(|target| {
            let host = target.host.unwrap_or_else(|| "witness".into());
            format!("{host} {} {}", target.network, target.address)
        });
        let skipped = selection.skipped.into_iter();
        let skipped = skipped.map(|(host, why)| format!("{host}: {why}"));
        targets.chain(skipped).collect()
    }

    #[test]
    fn reported_addresses_are_grouped_by_subnet() {
        let reported = [
            ("a", "10.0.0.21/24 10.0.0.99/32 fd00::21/64 172.17.0.1/16"),
            ("b", "10.0.0.22/24 fd00::22/128 172.17.0.1/16 10.9.0.2/32"),
            ("c", "172.17.0.1/16 127.0.0.1/8 fe80::1/64 10.0.0.7/33 x"),
            ("controller", "10.0.0.6/24"),
            ("d/e", "10.0.0.23/24"),
        ];
        assert_eq!(
            selected(&[], &reported, 100),
            [
                "a 10.0.0.0_24 10.0.0.21",
                "a 10.0.0.0_24 10.0.0.99",
                "a fd00::_64 fd00::21",
                "b 10.0.0.0_24 10.0.0.22",
                "b routed-ipv4 10.9.0.2",
                "b fd00::_64 fd00::22",
                "witness 10.0.0.0_24 10.0.0.1",
                "c: no address that belongs to it alone",
                "d/e: invalid host name",
            ]
        );
    }

    #[test]
    fn agents_on_the_observers_machine_cause_no_probes() {
        let skipped = ["a: no address that belongs to it alone"];
        assert_eq!(selected(&[], &[("a", "10.0.0.5/24")], 100), skipped);
    }

    #[test]
    fn reported_host_is_ignored_if_its_name_or_address_is_configured() {
        let configured = [
            "icmp://10.0.0.31?host=A&network=management",
            "icmp://10.0.0.22?host=b.example&network=management",
        ];
        let reported = [
            ("a", "10.0.0.21/24"),
            ("b", "10.0.0.22/24 10.1.0.22/24"),
            ("c", "10.0.0.23/24"),
        ];
        assert_eq!(
            selected(&configured, &reported, 100),
            [
                "A management 10.0.0.31",
                "b.example management 10.0.0.22",
                "c management 10.0.0.23",
                "witness management 10.0.0.1",
            ]
        );
    }

    #[test]
    fn hosts_beyond_the_limit_are_skipped_entirely() {
        let reported = [
            ("a", "10.1.0.1/24 10.2.0.1/24"),
            ("b", "10.1.0.2/24 10.2.0.2/24"),
        ];
        assert_eq!(selected(&[], &reported, 4).len(), 4);
        assert_eq!(selected(&[], &reported, 3)[2..], ["b: too many addresses"]);
    }
}
