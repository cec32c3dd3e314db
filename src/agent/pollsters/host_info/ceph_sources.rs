//! Finds the addresses from which this host's Ceph clients reach their monitors, which a storage fence must blocklist.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use super::addresses::{is_own, is_stable};
use crate::pollsters::ping::netlink::KernelAddress;
use crate::pollsters::ping::path::Directness;
use crate::pollsters::ping::routes::Routes;

/// The source address of each monitor, and the route that has shown it.
#[derive(Default)]
pub(super) struct CephSources(BTreeMap<IpAddr, Source>);

#[derive(Clone, Copy)]
struct Source {
    address: KernelAddress,
    directness: Directness,
    /// Whether the address neither changes by itself nor can move to another machine.
    is_fixed: bool,
}

impl CephSources {
    /// Returns the source of each monitor that has a route, or nothing if one is not fixed. `all` are the host's addresses.
    pub(super) fn read(
        &mut self,
        routes: &mut Routes,
        monitors: &[IpAddr],
        all: &[KernelAddress],
    ) -> io::Result<BTreeMap<IpAddr, KernelAddress>> {
        let mut sources = BTreeMap::new();
        for monitor in monitors {
            let mut source = look_up(routes, *monitor, all)?;
            // A client keeps its address while the storage network is down and the default route applies.
            if let Some(old) = self.0.get(monitor)
                && source.is_none_or(|new| new.directness < old.directness)
            {
                let is_assigned = all.iter().any(|local| local.address == old.address.address);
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

/// Asks the kernel as QEMU's connection would, without the agent's own choice of a source or an interface.
fn look_up(
    routes: &mut Routes,
    monitor: IpAddr,
    all: &[KernelAddress],
) -> io::Result<Option<Source>> {
    let route = routes.path_and_route(monitor, None, None)?.route;
    let from = routes.egress(monitor, None, None).map(|(_, from)| from);
    let Some(address) = all.iter().find(|local| Some(local.address) == from) else {
        return Ok(None);
    };
    let is_beside = |other: &&KernelAddress| {
        is_own(other)
            && other.interface == address.interface
            && other.address.is_ipv4() == monitor.is_ipv4()
    };
    // A virtual IP is added beside an interface's own address, unlike the /32 of a routed host.
    let is_alone = is_own(address) && all.iter().filter(is_beside).count() == 1;
    Ok(Some(Source {
        address: *address,
        directness: route.map_or(Directness::DefaultRoute, |route| route.directness),
        is_fixed: is_stable(address) || is_alone,
    }))
}
