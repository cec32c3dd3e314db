//! Finds the addresses from which this host's Ceph clients reach their monitors, which a storage fence must blocklist.
//!
//! To cut a failed host off from Ceph, its client addresses are put on the cluster's blocklist. A wrong address could
//! block another machine or leave this one unblocked, so the addresses are reported only if all of them are fixed.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use super::address_kinds::{is_primary_unicast, is_stable};
use crate::pollsters::ping::netlink::KernelAddress;
use crate::pollsters::ping::path::Directness;
use crate::pollsters::ping::routes::Routes;

/// The last known source address for each monitor, keyed by the address of the monitor.
#[derive(Default)]
pub(super) struct CephSources(BTreeMap<IpAddr, Source>);

/// The local address from which one monitor is reached.
#[derive(Clone, Copy)]
struct Source {
    local: KernelAddress,
    /// How direct the route was that selected this address.
    directness: Directness,
    /// Whether the address neither changes by itself nor can move to another machine.
    is_fixed: bool,
}

impl CephSources {
    /// Returns the source address for each monitor that has a route. Returns an empty map if any of these addresses
    /// could change or move to another machine. `host_addresses` lists all addresses of this host.
    pub(super) fn read(
        &mut self,
        routes: &mut Routes,
        monitors: &[IpAddr],
        host_addresses: &[KernelAddress],
    ) -> io::Result<BTreeMap<IpAddr, KernelAddress>> {
        let mut sources = BTreeMap::new();
        for monitor in monitors {
            if let Some(source) = self.source_in_use(routes, *monitor, host_addresses)? {
                sources.insert(*monitor, source);
            }
        }
        self.0 = sources;

        let are_all_fixed = self.0.values().all(|source| source.is_fixed);
        if !are_all_fixed {
            return Ok(BTreeMap::new());
        }
        Ok(self
            .0
            .iter()
            .map(|(monitor, source)| (*monitor, source.local))
            .collect())
    }

    /// Returns the source address that running Ceph clients use for `monitor`.
    ///
    /// That is normally the one which the kernel would choose now. While the storage network is down, however, the
    /// kernel has no route or a less direct one, such as the default route, and the clients keep their old address.
    fn source_in_use(
        &self,
        routes: &mut Routes,
        monitor: IpAddr,
        host_addresses: &[KernelAddress],
    ) -> io::Result<Option<Source>> {
        let current = look_up_source(routes, monitor, host_addresses)?;
        let Some(previous) = self.0.get(&monitor) else {
            return Ok(current);
        };
        let has_route_degraded = match current {
            Some(current) => current.directness < previous.directness,
            None => true,
        };
        if has_route_degraded && still_belongs_to_host(&previous.local, routes, host_addresses)? {
            return Ok(Some(*previous));
        }
        Ok(current)
    }
}

/// Whether the address is still assigned, or is missing only because its link has lost its carrier.
fn still_belongs_to_host(
    local: &KernelAddress,
    routes: &mut Routes,
    host_addresses: &[KernelAddress],
) -> io::Result<bool> {
    let is_assigned = host_addresses
        .iter()
        .any(|assigned| assigned.address == local.address);
    Ok(is_assigned || routes.lacks_carrier(local.interface)?)
}

/// Returns the source address that the kernel would choose for QEMU's connection to `monitor`. The agent's own options
/// for a source address or an interface are not applied, since QEMU does not use them.
fn look_up_source(
    routes: &mut Routes,
    monitor: IpAddr,
    host_addresses: &[KernelAddress],
) -> io::Result<Option<Source>> {
    let route = routes.path_and_route(monitor, None, None)?.route;
    let Some((_, source_ip)) = routes.egress(monitor, None, None) else {
        return Ok(None);
    };
    let Some(local) = host_addresses
        .iter()
        .find(|local| local.address == source_ip)
    else {
        return Ok(None);
    };

    // `is_stable` rejects every /32 address as a possible virtual IP, but it may be the real address of a routed host.
    // A virtual IP is added next to the interface's own address, so an address that is alone there counts as fixed.
    let addresses_on_interface = host_addresses
        .iter()
        .filter(|other| other.interface == local.interface)
        .filter(|other| is_primary_unicast(other) && other.address.is_ipv4() == monitor.is_ipv4())
        .count();
    let is_alone_on_interface = is_primary_unicast(local) && addresses_on_interface == 1;
    Ok(Some(Source {
        local: *local,
        directness: route.map_or(Directness::DefaultRoute, |route| route.directness),
        is_fixed: is_stable(local) || is_alone_on_interface,
    }))
}
