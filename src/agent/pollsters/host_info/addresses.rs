//! Lists the addresses that identify this host to external probes.
//!
//! A ping reply from one of these addresses counts as evidence that the host is alive. The list therefore omits
//! addresses that can move to another machine or that also exist on other machines.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use nix::net::if_::if_indextoname;

use super::ceph_sources::CephSources;
use crate::pollsters::ping::netlink::KernelAddress;
use crate::pollsters::ping::routes::{LOOPBACK, Routes};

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
    /// The addresses that passed [`is_stable`] and are not on a NAT bridge.
    stable: Vec<KernelAddress>,
    ceph: CephSources,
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
    /// Returns the current addresses, which include those from which the host reaches these Ceph monitors.
    pub(super) fn read(&mut self, monitors: &[IpAddr]) -> io::Result<Lists> {
        let mut routes = Routes::open()?;
        let mut current = routes.addresses()?;
        let sources = self.ceph.read(&mut routes, monitors, &current)?;
        current.retain(|address| is_stable(address) && !is_on_nat_bridge(address));
        self.add_addresses_without_carrier(&mut current, &mut routes)?;
        self.stable.clone_from(&current);

        current.extend(sources.values());
        // The Ceph sources sort first, so that the limit drops other addresses.
        current.sort_by_key(|local| {
            let is_ceph_source = sources
                .values()
                .any(|source| source.address == local.address);
            (!is_ceph_source, local.address)
        });
        current.dedup_by_key(|local| local.address);
        current.truncate(ADDRESSES_MAX);
        Ok(Lists {
            addresses: current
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

    /// Adds the previous addresses of links without carrier, because NetworkManager and systemd-networkd remove them.
    fn add_addresses_without_carrier(
        &self,
        current: &mut Vec<KernelAddress>,
        routes: &mut Routes,
    ) -> io::Result<()> {
        for previous in &self.stable {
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

/// Whether the address is the host's own, and does not look like a virtual IP.
pub(super) fn is_stable(local: &KernelAddress) -> bool {
    let host_prefix = if local.address.is_ipv4() { 32 } else { 128 };
    is_own(local) && local.prefix < host_prefix && local.interface != LOOPBACK
}

/// Whether the address is a global unicast address that is neither secondary nor temporary.
pub(super) fn is_own(local: &KernelAddress) -> bool {
    // For IPv6, the secondary flag marks temporary addresses. Cluster managers add IPv6 virtual IPs as deprecated.
    let excluded = libc::IFA_F_SECONDARY | libc::IFA_F_DEPRECATED | libc::IFA_F_DADFAILED;
    let is_link_local = matches!(local.address, IpAddr::V4(address) if address.is_link_local());
    let is_global_unicast =
        local.scope == libc::RT_SCOPE_UNIVERSE && !is_link_local && !local.address.is_multicast();
    let has_excluded_flag = u32::from(local.flags) & excluded != 0;
    is_global_unicast && !has_excluded_flag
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
