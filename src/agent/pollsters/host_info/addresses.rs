//! Lists the addresses that identify this host to external probes.
//!
//! A ping reply from one of these addresses counts as evidence that the host is alive. The list therefore omits
//! addresses that can move to another machine or that also exist on other machines.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use nix::net::if_::if_indextoname;

use super::address_kinds::is_stable;
use super::ceph_sources::CephSources;
use crate::pollsters::ping::netlink::KernelAddress;
use crate::pollsters::ping::routes::Routes;

/// Maximum number of reported addresses, so that the reading fits a small datagram. Those that reach Ceph are kept
/// first, then IPv4 addresses.
const ADDRESSES_MAX: usize = 16;
/// Maximum number of reported monitors, for the same reason.
const MONITORS_MAX: usize = 8;

/// Name prefixes of NAT bridges, which have the same address on every host.
const NAT_BRIDGES: [&str; 7] = [
    "virbr", "docker", "podman", "cni", "lxcbr", "lxdbr", "incusbr",
];

/// The host's addresses, as last read.
#[derive(Default)]
pub(super) struct Addresses {
    /// The identifying addresses at the last read, kept in case their link loses its carrier.
    previous: Vec<KernelAddress>,
    ceph_sources: CephSources,
}

/// The lists that `compute.host` reports.
pub(super) struct Lists {
    /// Each is `ADDRESS/PREFIX`.
    pub(super) addresses: BTreeSet<String>,
    pub(super) ceph_monitors: BTreeSet<String>,
    /// The local addresses from which the host reaches the Ceph monitors.
    pub(super) ceph_sources: BTreeSet<String>,
}

impl Addresses {
    /// Reads the host's identifying addresses, and those from which it reaches these Ceph monitors.
    pub(super) fn read(&mut self, monitors: &[IpAddr]) -> io::Result<Lists> {
        let mut routes = Routes::open()?;
        let all = routes.addresses()?;
        let sources = self.ceph_sources.read(&mut routes, monitors, &all)?;
        let mut identifying: Vec<KernelAddress> = all
            .into_iter()
            .filter(|address| is_stable(address) && !is_on_nat_bridge(address))
            .collect();
        self.add_addresses_without_carrier(&mut identifying, &mut routes)?;
        self.previous.clone_from(&identifying);

        Ok(Lists {
            addresses: merge_within_limit(identifying, &sources)
                .iter()
                .map(|local| format!("{}/{}", local.address, local.prefix))
                .collect(),
            ceph_monitors: sources
                .keys()
                .take(MONITORS_MAX)
                .map(IpAddr::to_string)
                .collect(),
            ceph_sources: sources
                .values()
                .map(|source| source.address.to_string())
                .collect(),
        })
    }

    /// Adds the previous addresses of links that have lost their carrier, for example to a pulled cable. NetworkManager
    /// and systemd-networkd remove such addresses, but they still belong to this host.
    fn add_addresses_without_carrier(
        &self,
        current: &mut Vec<KernelAddress>,
        routes: &mut Routes,
    ) -> io::Result<()> {
        for previous in &self.previous {
            let is_present = current
                .iter()
                .any(|local| local.address == previous.address);
            if !is_present && routes.lacks_carrier(previous.interface)? {
                current.push(*previous);
            }
        }
        Ok(())
    }
}

/// Adds the Ceph source addresses to `addresses`, and keeps at most [`ADDRESSES_MAX`], preferring the Ceph sources.
fn merge_within_limit(
    mut addresses: Vec<KernelAddress>,
    source_by_monitor: &BTreeMap<IpAddr, KernelAddress>,
) -> Vec<KernelAddress> {
    addresses.extend(source_by_monitor.values());
    addresses.sort_by_key(|local| {
        let is_ceph_source = source_by_monitor
            .values()
            .any(|source| source.address == local.address);
        // `false` sorts before `true`, and IPv4 before IPv6.
        (!is_ceph_source, local.address)
    });
    addresses.dedup_by_key(|local| local.address);
    addresses.truncate(ADDRESSES_MAX);
    addresses
}

fn is_on_nat_bridge(local: &KernelAddress) -> bool {
    if_indextoname(local.interface).is_ok_and(|name| is_nat_bridge(&name.to_string_lossy()))
}

fn is_nat_bridge(name: &str) -> bool {
    // Docker names its networks br-ID, unlike OpenStack's br-ex or br-storage.
    let is_docker_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    NAT_BRIDGES.iter().any(|prefix| name.starts_with(prefix))
        || name.strip_prefix("br-").is_some_and(is_docker_id)
}
