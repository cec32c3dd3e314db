//! Builds rtnetlink(7) requests for routes, links, addresses and neighbours, and picks what probes need from the responses.
//!
//! Only the needed attributes are decoded, so that an unfamiliar one cannot make a route or link seem absent.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;

use netlink_packet_core::{
    DefaultMessage, Emitable as _, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkBuffer,
    NetlinkMessage, NetlinkMessagePayload, NlaBuffer, NlasIterator, ParseableParametrized as _,
    parse_ip, parse_u32,
};
use netlink_packet_route::address::{AddressHeader, AddressMessage};
use netlink_packet_route::link::{LinkAttribute, LinkExtMask, LinkFlags, LinkHeader, LinkMessage};
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourHeader, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteLwEncapType, RouteMessage,
    RouteMetric, RouteNextHop, RouteNextHopAttribute, RouteType, RouteVia,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

/// Size of the buffer for one response. An interface description without statistics is about 2 KiB.
pub(crate) const ANSWER_MAX: usize = 32 * 1024;

// The sizes of `struct rtmsg`, `struct ifinfomsg` and `struct ifaddrmsg`, which precede the attributes.
const ROUTE_HEADER_LEN: usize = 12;
const LINK_HEADER_LEN: usize = 16;
const ADDRESS_HEADER_LEN: usize = 8;

/// The kind of result that a route lookup returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteLookup {
    /// The route that packets take. If the given interface has no such route, the kernel responds as if the address
    /// were on-link.
    Route,
    /// The entry of the routing table that matches (`RTM_F_FIB_MATCH`).
    Entry,
}

/// A route to one address, or the entry of the routing table that it comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KernelRoute {
    /// The next hops. A multipath entry has several.
    pub hops: Vec<Hop>,
    /// The entry's prefix length: 0 for a default route.
    pub bits: u8,
    /// Whether the address is local to this node.
    pub is_ours: bool,
    /// The preferred source address, used if none is specified.
    pub from: Option<IpAddr>,
    /// The route's MTU, if one is configured or the kernel has learned one.
    pub mtu: Option<u32>,
}

/// A route's next hop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hop {
    /// The index of the outgoing interface.
    pub interface: u32,
    /// The next-hop router; `None` if the address is on-link.
    pub router: Option<IpAddr>,
}

/// The state of a network interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelLink {
    /// Whether the interface is administratively up and its link is up.
    pub is_running: bool,
    /// Whether the interface is enabled but has no carrier.
    pub lacks_carrier: bool,
    /// The MTU in bytes.
    pub mtu: u32,
}

/// An address of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KernelAddress {
    pub(crate) address: IpAddr,
    pub(crate) prefix: u8,
    /// The low eight `IFA_F_*` bits.
    pub(crate) flags: u8,
    pub(crate) scope: u8,
    pub(crate) interface: u32,
}

/// The progress of a dump after one datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dump {
    More,
    Done,
    /// The list changed during the dump, which may have skipped entries.
    Interrupted,
    Failed,
}

/// Requests a dump of all addresses.
pub(crate) fn ask_addresses() -> Vec<u8> {
    request(
        RouteNetlinkMessage::GetAddress(AddressMessage::default()),
        NLM_F_DUMP,
    )
}

/// Requests a dump from another netlink protocol.
pub(crate) fn ask_dump(kind: u16, body: Vec<u8>) -> Vec<u8> {
    request(DefaultMessage::new(kind, body), NLM_F_DUMP)
}

/// Builds a route request for `target`, optionally with a source address and an outgoing interface.
pub(crate) fn ask_route(
    lookup: RouteLookup,
    target: IpAddr,
    source: Option<IpAddr>,
    interface: Option<u32>,
) -> Vec<u8> {
    let bits = if target.is_ipv4() { 32 } else { 128 };
    let mut route = RouteMessage::default();
    route.header.address_family = family_of(target);
    route.header.destination_prefix_length = bits;
    route
        .header
        .flags
        .set(RouteFlags::FibMatch, lookup == RouteLookup::Entry);
    route
        .attributes
        .push(RouteAttribute::Destination(target.into()));
    if let Some(source) = source {
        route.header.source_prefix_length = bits;
        route.attributes.push(RouteAttribute::Source(source.into()));
    }
    route.attributes.extend(interface.map(RouteAttribute::Oif));
    request(RouteNetlinkMessage::GetRoute(route), 0)
}

/// Builds a request for the interface with this index.
pub(crate) fn ask_link(index: u32) -> Vec<u8> {
    let mut link = LinkMessage::default();
    link.header.index = index;
    link.attributes
        .push(LinkAttribute::ExtMask(LinkExtMask::SkipStats));
    request(RouteNetlinkMessage::GetLink(link), 0)
}

/// Builds a request for the neighbour table entry of `address` on this interface.
pub(crate) fn ask_neighbour(interface: u32, address: IpAddr) -> Vec<u8> {
    let mut neighbour = NeighbourMessage::default();
    neighbour.header.family = family_of(address);
    neighbour.header.ifindex = interface;
    neighbour
        .attributes
        .push(NeighbourAttribute::Destination(address.into()));
    request(RouteNetlinkMessage::GetNeighbour(neighbour), 0)
}

fn request(payload: impl NetlinkMessagePayload, flags: u16) -> Vec<u8> {
    let mut message = NetlinkMessage::from(payload);
    message.header.flags = NLM_F_REQUEST | flags;
    let mut bytes = Vec::new();
    // Only a message that is too long fails. It would stay empty, and get no response.
    let _ = message.emit(&mut bytes);
    bytes
}

fn family_of(address: IpAddr) -> AddressFamily {
    match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}

/// Passes the body of each message in one datagram of a dump to `read`.
pub(crate) fn read_dump(mut datagram: &[u8], mut read: impl FnMut(&[u8])) -> Dump {
    while !datagram.is_empty() {
        let Ok(message) = NetlinkBuffer::new(datagram) else {
            return Dump::Failed;
        };
        if message.flags() & NLM_F_DUMP_INTR != 0 {
            return Dump::Interrupted;
        }
        match i32::from(message.message_type()) {
            libc::NLMSG_DONE => return Dump::Done,
            libc::NLMSG_ERROR => return Dump::Failed,
            _ => read(message.payload()),
        }
        let padded_length = (message.length() as usize).next_multiple_of(4);
        datagram = datagram.get(padded_length..).unwrap_or_default();
    }
    Dump::More
}

/// Appends the addresses in one datagram of a dump.
pub(crate) fn read_addresses(datagram: &[u8], addresses: &mut Vec<KernelAddress>) -> Dump {
    read_dump(datagram, |body| addresses.extend(read_address(body)))
}

fn read_address(body: &[u8]) -> Option<KernelAddress> {
    let header = AddressHeader::parse(body).ok()?;
    let find = |kind| attribute(body, ADDRESS_HEADER_LEN, kind);
    // On a point-to-point link, IFA_ADDRESS holds the peer's address.
    let local = find(libc::IFA_LOCAL).or_else(|| find(libc::IFA_ADDRESS))?;
    Some(KernelAddress {
        address: parse_ip(local.value()).ok()?,
        prefix: header.prefix_len,
        flags: header.flags.bits(),
        scope: header.scope.into(),
        interface: header.index,
    })
}

/// Reads a route response; `None` for an error, or a route that delivers nothing.
pub(super) fn read_route(answer: &[u8]) -> Option<KernelRoute> {
    let message = message_of(answer, libc::RTM_NEWROUTE)?;
    let header = RouteHeader::parse(message.payload()).ok()?;
    if !matches!(header.kind, RouteType::Unicast | RouteType::Local) {
        return None;
    }
    let mut route = KernelRoute {
        hops: Vec::new(),
        bits: header.destination_prefix_length,
        is_ours: header.kind == RouteType::Local,
        from: None,
        mtu: None,
    };
    let mut interface = None;
    let mut router = None;
    let context = (header.address_family, RouteLwEncapType::None);
    for encoded in NlasIterator::new(message.payload().get(ROUTE_HEADER_LEN..)?).ok()? {
        match RouteAttribute::parse_with_param(&encoded, context) {
            Ok(RouteAttribute::Oif(index)) => interface = Some(index),
            Ok(RouteAttribute::Gateway(address)) => router = ip_of(&address),
            Ok(RouteAttribute::Via(via)) => router = ip_of_via(&via),
            Ok(RouteAttribute::MultiPath(hops)) => route.hops = hops.iter().map(hop_of).collect(),
            Ok(RouteAttribute::PrefSource(address)) => route.from = ip_of(&address),
            Ok(RouteAttribute::Metrics(metrics)) => route.mtu = metrics.iter().find_map(mtu_of),
            _ => {}
        }
    }
    if let Some(interface) = interface {
        route.hops = vec![Hop { interface, router }];
    }
    (!route.hops.is_empty()).then_some(route)
}

fn hop_of(hop: &RouteNextHop) -> Hop {
    let router = hop.attributes.iter().find_map(|attribute| match attribute {
        RouteNextHopAttribute::Gateway(address) => ip_of(address),
        RouteNextHopAttribute::Via(via) => ip_of_via(via),
        _ => None,
    });
    let interface = hop.interface_index;
    Hop { interface, router }
}

fn ip_of(address: &RouteAddress) -> Option<IpAddr> {
    match *address {
        RouteAddress::Inet(address) => Some(address.into()),
        RouteAddress::Inet6(address) => Some(address.into()),
        _ => None,
    }
}

/// The address of a router whose family is not the route's.
fn ip_of_via(via: &RouteVia) -> Option<IpAddr> {
    match *via {
        RouteVia::Inet(address) => Some(address.into()),
        RouteVia::Inet6(address) => Some(address.into()),
        _ => None,
    }
}

fn mtu_of(metric: &RouteMetric) -> Option<u32> {
    match *metric {
        RouteMetric::Mtu(mtu) => Some(mtu),
        _ => None,
    }
}

/// Reads a link response.
pub(super) fn read_link(answer: &[u8]) -> Option<KernelLink> {
    let message = message_of(answer, libc::RTM_NEWLINK)?;
    let flags = LinkHeader::parse(message.payload()).ok()?.flags;
    let mtu = attribute(message.payload(), LINK_HEADER_LEN, libc::IFLA_MTU)?;
    Some(KernelLink {
        is_running: flags.contains(LinkFlags::Up | LinkFlags::Running),
        lacks_carrier: flags.contains(LinkFlags::Up) && !flags.contains(LinkFlags::LowerUp),
        mtu: parse_u32(mtu.value()).ok()?,
    })
}

/// Whether a neighbour response says that the kernel's latest ARP or NDP request went unanswered.
pub(super) fn is_silent(answer: &[u8]) -> bool {
    let unanswered = NeighbourState::Incomplete | NeighbourState::Failed;
    message_of(answer, libc::RTM_NEWNEIGH)
        .and_then(|message| NeighbourHeader::parse(message.payload()).ok())
        .is_some_and(|header| header.state.intersects(unanswered))
}

fn message_of(answer: &[u8], kind: u16) -> Option<NetlinkBuffer<&[u8]>> {
    let message = NetlinkBuffer::new(answer).ok()?;
    (message.message_type() == kind).then_some(message)
}

/// The first attribute of this kind in a message's body, whose fixed part has `header_len` bytes.
pub(crate) fn attribute(body: &[u8], header_len: usize, kind: u16) -> Option<NlaBuffer<'_>> {
    let mut all = NlasIterator::new(body.get(header_len..)?).ok()?;
    all.find(|attribute| attribute.kind_bare() == kind)
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::DefaultNla;

    use super::*;

    fn route_with(kind: RouteType, attributes: Vec<RouteAttribute>) -> Option<KernelRoute> {
        let mut route = RouteMessage::default();
        route.header.address_family = AddressFamily::Inet;
        route.header.kind = kind;
        route.attributes = attributes;
        read_route(&request(RouteNetlinkMessage::NewRoute(route), 0))
    }

    #[test]
    fn an_attribute_that_cannot_be_decoded_hides_no_route() {
        let truncated = RouteAttribute::Other(DefaultNla::new(libc::RTA_CACHEINFO, vec![0]));
        let mtu = RouteAttribute::Metrics(vec![RouteMetric::Mtu(1400)]);
        let attributes = vec![truncated, RouteAttribute::Oif(5), mtu];
        let route = route_with(RouteType::Unicast, attributes.clone()).unwrap();
        assert_eq!((route.hops[0].interface, route.mtu), (5, Some(1400)));
        assert_eq!(route_with(RouteType::Unreachable, attributes), None);
    }

    #[test]
    fn each_hop_of_a_multipath_route_has_its_router() {
        let routers: [IpAddr; 2] = ["192.0.2.1", "fe80::1"].map(|text| text.parse().unwrap());
        let hops = [
            RouteNextHopAttribute::Gateway(routers[0].into()),
            RouteNextHopAttribute::Via(routers[1].into()),
        ]
        .map(|router| {
            let mut hop = RouteNextHop::default();
            hop.interface_index = 5;
            hop.attributes.push(router);
            hop
        });
        let route = route_with(
            RouteType::Unicast,
            vec![RouteAttribute::MultiPath(hops.into())],
        );
        let expected = routers.map(|router| Hop {
            interface: 5,
            router: Some(router),
        });
        assert_eq!(route.unwrap().hops, expected);
    }
}
