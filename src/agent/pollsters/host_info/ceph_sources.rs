//! Finds the addresses from which this host's Ceph clients reach their monitors, which a storage fence must blocklist.
//!
//! To cut a failed host off from Ceph, its client addresses are put on the cluster's blocklist. A wrong address could
//! block another machine or leave this one unblocked, so the addresses are reported only if all of them are fixed.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use super::addresses::{is_own, is_stable};
use crate::pollsters::ping::netlink::KernelAddress;
use crate::pollsters::ping::path::Directness;
use crate::pollsters::ping::routes::Routes;

/// The last known source address for each monitor, keyed by the address of the monitor.
#[derive(Default)]
pub(super) struct CephSources(BTreeMap<IpAddr, Source>);

/// The local address from which one monitor is reached.
#[derive(Clone, Copy)]
struct Source {
    address: KernelAddress,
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
            let mut source = look_up_source(routes, *monitor, host_addresses)?;
            // While the storage network is down, the lookup finds no route or a less direct one, such as the default
            // route. Running Ceph clients still have their old source address, so keep reporting it as long as it is
            // assigned or its link merely lacks carrier.
            if let Some(old) = self.0.get(monitor)
                && source.is_none_or(|new| new.directness < old.directness)
            {
                let is_assigned = host_addresses
                    .iter()
                    .any(|local| local.address == old.address.address);
                if is_assigned || routes.lacks_carrier(old.address.interface)? {
                    source = Some(*old);
                }
            }
            if let Some(source) = source {
                sources.insert(*monitor, source);
            }
        }
        self.0 = sources;
        if self.0.values().any(|source| !source.is_fixed) {
            return Ok(BTreeMap::new());
        }
        Ok(self
            .0
            .iter()
            .map(|(monitor, source)| (*monitor, source.address))
            .collect())
    }
}

/// Returns the source address that the kernel would choose for QEMU's connection to `monitor`. The agent's own options
/// for a source address or an interface are not applied, since QEMU does not use them.
fn look_up_source(
    routes: &mut Routes,
    monitor: IpAddr,
    host_addresses: &[KernelAddress],
) -> io::Result<Option<Source>> {
    let route = routes.path_and_route(monitor, None, None)?.route;
    let from = routes.egress(monitor, None, None).map(|(_, from)| from);
    let Some(address) = host_addresses
        .iter()
        .find(|local| Some(local.address) == from)
    else {
        return Ok(None);
    };
    let is_on_same_interface = |other: &&KernelAddress| {
        is_own(other)
            && other.interface == address.interface
            && other.address.is_ipv4() == monitor.is_ipv4()
    };
    // A /32 address may be a virtual IP, or the real address of a routed host. A virtual IP is added next to the
    // interface's own address, so an address that is alone on its interface counts as fixed.
    let is_only_address =
        is_own(address) && host_addresses.iter().filter(is_on_same_interface).count() == 1;
    Ok(Some(Source {
        address: *address,
        directness: route.map_or(Directness::DefaultRoute, |route| route.directness),
        is_fixed: is_stable(address) || is_only_address,
    }))
}
