//! Looks up the route and link state for a target over rtnetlink.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr, UdpSocket};

use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::{if_indextoname, if_nametoindex};
use socket2::{Domain, Socket, Type};

use super::netlink::{self, Dump, Hop, KernelAddress, KernelLink, KernelRoute, RouteLookup};
use super::path::{Directness, LocalPath, PathState, Route, SourceNetwork};
use super::socket::ip_of;

/// The index of the loopback interface, through which Linux routes a host's own addresses.
pub const LOOPBACK: u32 = 1;

/// Looks up paths. Link states are cached for the lifetime of this value.
pub struct Routes {
    socket: Socket,
    links: BTreeMap<u32, KernelLink>,
    buffer: Vec<u8>,
}

impl Routes {
    /// Opens the socket; needs no privilege.
    pub fn open() -> io::Result<Self> {
        let domain = Domain::from(libc::AF_NETLINK);
        let socket = Socket::new(domain, Type::RAW.nonblocking(), None)?;
        Ok(Routes {
            socket,
            links: BTreeMap::new(),
            buffer: vec![0; netlink::ANSWER_MAX],
        })
    }

    /// Looks up the path to `target`, optionally from `source`. It uses `interface` if given, and otherwise the
    /// kernel's choice of route.
    pub fn path(
        &mut self,
        target: IpAddr,
        source: Option<IpAddr>,
        interface: Option<&str>,
    ) -> io::Result<LocalPath> {
        if source.is_some_and(|source| !may_send_from(source)) {
            return Ok(LocalPath::unusable(PathState::NoAddress));
        }
        let required_interface = match interface.map(if_nametoindex).transpose() {
            Ok(index) => index,
            Err(Errno::ENODEV) => return Ok(LocalPath::unusable(PathState::NoInterface)),
            Err(errno) => return Err(errno.into()),
        };
        // If an interface is given and has no route to the address, a plain lookup still succeeds: the kernel assumes
        // that the address is directly on that link. Ask for the routing table's entry instead, which fails in that
        // case.
        let lookup = if required_interface.is_some() {
            RouteLookup::Entry
        } else {
            RouteLookup::Route
        };
        let Some(route) = self.query_route(lookup, target, source, required_interface)? else {
            return Ok(LocalPath::unusable(PathState::NoRoute));
        };
        // The matching table entry may list other interfaces than the requested one.
        let is_wanted =
            |hop: &&Hop| required_interface.is_none_or(|wanted| wanted == hop.interface);
        let Some(hop) = route.hops.iter().find(is_wanted) else {
            return Ok(LocalPath::unusable(PathState::NoRoute));
        };
        let Some(link) = self.link_state(hop.interface)? else {
            return Ok(LocalPath::unusable(PathState::NoInterface));
        };
        Ok(LocalPath {
            state: if link.is_running {
                PathState::Usable
            } else {
                PathState::LinkDown
            },
            interface: Some(hop.interface),
            mtu: route.mtu.or(Some(link.mtu)),
            route: None,
        })
    }

    /// Like [`Self::path`], and also fills in the route details if there is a route.
    pub(crate) fn path_and_route(
        &mut self,
        target: IpAddr,
        source: Option<IpAddr>,
        interface: Option<&str>,
    ) -> io::Result<LocalPath> {
        let mut path = self.path(target, source, interface)?;
        if let Some(interface) = path.interface {
            path.route = self.route_details(target, source, interface)?;
        }
        Ok(path)
    }

    /// Whether the address is local to this node.
    pub(crate) fn is_ours(&mut self, address: IpAddr) -> io::Result<bool> {
        let route = self.query_route(RouteLookup::Route, address, None, None)?;
        Ok(route.is_some_and(|route| route.is_ours))
    }

    /// Returns the type and local address of the route to `target` via this interface, if there is one.
    ///
    /// The route type comes from the routing table, so an ICMP redirect cannot make a host count as on-link.
    fn route_details(
        &mut self,
        target: IpAddr,
        source: Option<IpAddr>,
        interface: u32,
    ) -> io::Result<Option<Route>> {
        let Some(entry) = self.query_route(RouteLookup::Entry, target, source, Some(interface))?
        else {
            return Ok(None);
        };
        let has_router = entry
            .hops
            .iter()
            .any(|hop| hop.interface == interface && hop.router.is_some());
        let is_default_route = entry.bits == 0;
        let directness = if is_default_route {
            Directness::DefaultRoute
        } else if has_router {
            Directness::OwnRoute
        } else {
            Directness::Neighbour
        };
        // Look the route up again without the configured source address. The kernel then reports the source address
        // that it would choose itself, which identifies the local network through which the packets leave.
        let route = self.query_route(RouteLookup::Route, target, None, Some(interface))?;
        let from = route.and_then(|route| route.from);
        Ok(from.map(|from| Route { directness, from }))
    }

    /// Whether the next hop to `target` fails to answer ARP or NDP. Call this right after sending to `target`. Always
    /// false on links without neighbour resolution, such as tunnels.
    pub(crate) fn next_hop_is_silent(&mut self, target: IpAddr) -> io::Result<bool> {
        let route = self.query_route(RouteLookup::Route, target, None, None)?;
        let Some(hop) = route.and_then(|route| route.hops.first().copied()) else {
            return Ok(false);
        };
        // Without a router, the target is on the link and is its own next hop.
        let next_hop = hop.router.unwrap_or(target);
        let response = self.query(&netlink::ask_neighbour(hop.interface, next_hop))?;
        Ok(netlink::is_silent(response))
    }

    /// The interface and source address with which packets to `target` leave; None if there is no route.
    pub(crate) fn egress(
        &mut self,
        target: IpAddr,
        source: Option<IpAddr>,
        interface: Option<&str>,
    ) -> Option<(u32, IpAddr)> {
        let interface = interface.map(if_nametoindex).transpose().ok()?;
        let Ok(Some(route)) = self.query_route(RouteLookup::Route, target, source, interface)
        else {
            return None;
        };
        let hop = route.hops.first()?;
        let source = source.or(route.from)?;
        Some((hop.interface, source))
    }

    /// Returns every address of this host. Fails with `Interrupted` if the addresses changed while they were being
    /// listed.
    pub(crate) fn addresses(&mut self) -> io::Result<Vec<KernelAddress>> {
        let mut addresses = Vec::new();
        dump(&self.socket, &netlink::ask_addresses(), |datagram| {
            netlink::read_addresses(datagram, &mut addresses)
        })?;
        Ok(addresses)
    }

    /// Whether the interface is enabled but has no carrier.
    pub(crate) fn lacks_carrier(&mut self, index: u32) -> io::Result<bool> {
        let response = self.query(&netlink::ask_link(index))?;
        Ok(netlink::read_link(response).is_some_and(|link| link.lacks_carrier))
    }

    /// Asks the kernel for a route; `None` if it has none.
    fn query_route(
        &mut self,
        lookup: RouteLookup,
        target: IpAddr,
        source: Option<IpAddr>,
        interface: Option<u32>,
    ) -> io::Result<Option<KernelRoute>> {
        let request = netlink::ask_route(lookup, target, source, interface);
        Ok(netlink::read_route(self.query(&request)?))
    }

    /// Returns the state of the interface with this index, from the cache if possible; `None` if it does not exist.
    fn link_state(&mut self, index: u32) -> io::Result<Option<KernelLink>> {
        if let Some(cached) = self.links.get(&index) {
            return Ok(Some(*cached));
        }
        let link = netlink::read_link(self.query(&netlink::ask_link(index))?);
        if let Some(link) = link {
            self.links.insert(index, link);
        }
        Ok(link)
    }

    /// Sends a request and reads the response. The kernel responds synchronously, so the read never waits.
    fn query(&mut self, request: &[u8]) -> io::Result<&[u8]> {
        self.socket.send(request)?;
        let length = self.socket.read(&mut self.buffer)?;
        Ok(self.buffer.get(..length).unwrap_or_default())
    }
}

/// Requests a dump over a netlink socket, and passes each datagram of the response to `read`.
pub(crate) fn dump(
    mut socket: &Socket,
    request: &[u8],
    mut read: impl FnMut(&[u8]) -> Dump,
) -> io::Result<()> {
    socket.send(request)?;
    let mut buffer = vec![0; netlink::ANSWER_MAX];
    loop {
        // Each read makes the kernel queue the next part.
        let length = socket.read(&mut buffer)?;
        match read(buffer.get(..length).unwrap_or_default()) {
            Dump::More => {}
            Dump::Done => return Ok(()),
            Dump::Interrupted => return Err(io::ErrorKind::Interrupted.into()),
            Dump::Failed => return Err(io::Error::other("netlink dump failed")),
        }
    }
}

/// Returns the name of a path's outgoing interface.
pub(crate) fn interface_name(path: LocalPath) -> Option<String> {
    let name = if_indextoname(path.interface?).ok()?;
    name.into_string().ok()
}

/// Returns the subnet of a local address, or a host-length subnet if the kernel reports no netmask.
pub(crate) fn subnet_of(local: IpAddr) -> SourceNetwork {
    let host_bits = if local.is_ipv4() { 32 } else { 128 };
    SourceNetwork::of(local, prefix_length(local).unwrap_or(host_bits))
}

fn prefix_length(local: IpAddr) -> Option<u32> {
    let assigned = getifaddrs()
        .ok()?
        .find(|assigned| assigned.address.as_ref().and_then(ip_of) == Some(local))?;
    let netmask = assigned.netmask.as_ref()?;
    match ip_of(netmask)? {
        IpAddr::V4(mask) => Some(mask.to_bits().count_ones()),
        IpAddr::V6(mask) => Some(mask.to_bits().count_ones()),
    }
}

/// Whether the address is local and usable as a source. Any error other than `EADDRNOTAVAIL` counts as usable, because
/// the probe will then report the fault.
fn may_send_from(address: IpAddr) -> bool {
    match UdpSocket::bind(SocketAddr::new(address, 0)) {
        Ok(_) => true,
        Err(error) => error.kind() != io::ErrorKind::AddrNotAvailable,
    }
}
