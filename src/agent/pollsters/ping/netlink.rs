//! Encodes rtnetlink(7) route, link, address and neighbour requests and decodes the responses.
//!
//! Pure: no I/O and no clock.
//!
//! The layouts come from linux/netlink.h, linux/rtnetlink.h, linux/if_link.h and linux/neighbour.h, in host byte order.
//!
//! rtnetlink is the socket protocol through which Linux reports its network configuration. A message consists of a
//! header, a fixed-size structure that depends on the message's kind, and a list of *attributes*. Each attribute has a
//! 2-byte length, a 2-byte kind and a value. A *dump* is a request for a whole table, whose response can span several
//! datagrams.

use std::net::IpAddr;

/// Size of the buffer for one response. An interface description without statistics is about 2 KiB.
pub(crate) const ANSWER_MAX: usize = 32 * 1024;

/// Size of `struct nlmsghdr`.
const HEADER_LEN: usize = 16;
/// Size of `struct rtmsg`.
const ROUTE_LEN: usize = 12;
/// Size of `struct rtnexthop`.
const HOP_LEN: usize = 8;
/// Size of `struct ifinfomsg`.
const LINK_LEN: usize = 16;
/// Size of `struct ifaddrmsg`.
const ADDRESS_LEN: usize = 8;
/// Size of `struct rtattr`: an attribute's length and kind.
const ATTRIBUTE_HEADER_LEN: usize = 4;
/// Messages, attributes and next hops start at multiples of this many bytes.
const ALIGNMENT: usize = 4;

// Byte offsets of the fields that are read, named after the fields of the C structures.
const NLMSG_LEN_OFFSET: usize = 0;
const NLMSG_TYPE_OFFSET: usize = 4;
const NLMSG_FLAGS_OFFSET: usize = 6;
const RTA_LEN_OFFSET: usize = 0;
const RTA_TYPE_OFFSET: usize = 2;
const RTM_DST_LEN_OFFSET: usize = 1;
const RTM_TYPE_OFFSET: usize = 7;
const RTNH_LEN_OFFSET: usize = 0;
const RTNH_IFINDEX_OFFSET: usize = 4;
const IFI_FLAGS_OFFSET: usize = 8;
const IFA_INDEX_OFFSET: usize = 4;
const NDM_STATE_OFFSET: usize = 8;
const RTVIA_ADDR_OFFSET: usize = 2;

/// The attribute that holds the MTU within a route's `RTA_METRICS`.
const RTAX_MTU: u16 = 2;
/// The attribute of a link request whose flags select what the response includes.
const IFLA_EXT_MASK: u16 = 29;
/// The flag in [`IFLA_EXT_MASK`] that omits the interface's statistics.
const RTEXT_FILTER_SKIP_STATS: u32 = 8;

/// The kind of result that a route lookup returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteLookup {
    /// The route that packets take. If the given interface has no such route, the kernel responds as if the address
    /// were on-link.
    Route = 0,
    /// The entry of the routing table that matches (`RTM_F_FIB_MATCH`).
    Entry = 0x2000,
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
    build_request(libc::RTM_GETADDR, libc::NLM_F_DUMP, &[0; ADDRESS_LEN])
}

/// Appends the addresses in one datagram of a dump.
pub(crate) fn read_addresses(datagram: &[u8], addresses: &mut Vec<KernelAddress>) -> Dump {
    read_dump(datagram, |message| addresses.extend(read_address(message)))
}

/// Passes each message in one datagram of a dump to `read`.
pub(crate) fn read_dump(mut datagram: &[u8], mut read: impl FnMut(&[u8])) -> Dump {
    while !datagram.is_empty() {
        let Some(Header {
            length,
            kind,
            flags,
        }) = Header::read(datagram)
        else {
            return Dump::Failed;
        };
        if i32::from(flags) & libc::NLM_F_DUMP_INTR != 0 {
            return Dump::Interrupted;
        }
        match i32::from(kind) {
            libc::NLMSG_DONE => return Dump::Done,
            libc::NLMSG_ERROR => return Dump::Failed,
            _ => read(datagram),
        }
        datagram = skip_aligned(datagram, length);
    }
    Dump::More
}

/// The leading fields of `struct nlmsghdr`.
struct Header {
    /// The length of the message, including this header.
    length: usize,
    kind: u16,
    flags: u16,
}

impl Header {
    fn read(message: &[u8]) -> Option<Self> {
        let length = usize::try_from(u32_at(message, NLMSG_LEN_OFFSET)?).ok()?;
        if length < HEADER_LEN {
            return None;
        }
        Some(Header {
            length,
            kind: u16_at(message, NLMSG_TYPE_OFFSET)?,
            flags: u16_at(message, NLMSG_FLAGS_OFFSET)?,
        })
    }
}

fn read_address(message: &[u8]) -> Option<KernelAddress> {
    let body = body_of(message, libc::RTM_NEWADDR)?;
    // The body is `struct ifaddrmsg`, followed by attributes.
    let &[_family, prefix, flags, scope] = body.first_chunk()?;
    let attributes = body.get(ADDRESS_LEN..)?;
    // Prefer IFA_LOCAL, because on a point-to-point link IFA_ADDRESS holds the peer's address.
    let local = find_attribute(attributes, libc::IFA_LOCAL)
        .or_else(|| find_attribute(attributes, libc::IFA_ADDRESS))?;
    Some(KernelAddress {
        address: decode_address(local)?,
        prefix,
        flags,
        scope,
        interface: u32_at(body, IFA_INDEX_OFFSET)?,
    })
}

/// Whether a link response describes an interface that is enabled but has no carrier.
pub(crate) fn lacks_carrier(answer: &[u8]) -> bool {
    let Some(body) = body_of(answer, libc::RTM_NEWLINK) else {
        return false;
    };
    let is_enabled = has_link_flag(body, libc::IFF_UP);
    let has_carrier = has_link_flag(body, libc::IFF_LOWER_UP);
    is_enabled && !has_carrier
}

/// Whether an `IFF_*` flag is set in the body of a link response.
fn has_link_flag(body: &[u8], flag: i32) -> bool {
    u32_at(body, IFI_FLAGS_OFFSET).is_some_and(|flags| flags.cast_signed() & flag != 0)
}

/// Builds a route request for `target`, optionally with a source address and an outgoing interface.
pub(crate) fn ask_route(
    lookup: RouteLookup,
    target: IpAddr,
    source: Option<IpAddr>,
    interface: Option<u32>,
) -> Vec<u8> {
    let bits = if target.is_ipv4() { 32 } else { 128 };
    let source_bits = if source.is_some() { bits } else { 0 };
    let (family, target) = encode_address(target);
    // `struct rtmsg`: the family, the two prefix lengths, five unused fields and the flags.
    let mut body = vec![family, bits, source_bits, 0, 0, 0, 0, 0];
    body.extend((lookup as u32).to_ne_bytes());
    append_attribute(&mut body, libc::RTA_DST, &target);
    if let Some(source) = source {
        append_attribute(&mut body, libc::RTA_SRC, &encode_address(source).1);
    }
    if let Some(interface) = interface {
        append_attribute(&mut body, libc::RTA_OIF, &interface.to_ne_bytes());
    }
    simple_request(libc::RTM_GETROUTE, &body)
}

/// Builds a request for the interface with this index.
pub(crate) fn ask_link(index: u32) -> Vec<u8> {
    // `struct ifinfomsg`, in which only the index is set.
    let mut body = [[0; 4], index.to_ne_bytes(), [0; 4], [0; 4]].concat();
    let without_statistics = RTEXT_FILTER_SKIP_STATS.to_ne_bytes();
    append_attribute(&mut body, IFLA_EXT_MASK, &without_statistics);
    simple_request(libc::RTM_GETLINK, &body)
}

/// Builds a request for the neighbour table entry of `address` on this interface.
pub(crate) fn ask_neighbour(interface: u32, address: IpAddr) -> Vec<u8> {
    let (family, address) = encode_address(address);
    // `struct ndmsg`, in which only the family and the interface are set.
    let mut body = [[family, 0, 0, 0], interface.to_ne_bytes(), [0; 4]].concat();
    append_attribute(&mut body, libc::NDA_DST, &address);
    simple_request(libc::RTM_GETNEIGH, &body)
}

/// Parses a route response; `None` for an error or a malformed message.
pub fn read_route(answer: &[u8]) -> Option<KernelRoute> {
    let body = body_of(answer, libc::RTM_NEWROUTE)?;
    let kind = *body.get(RTM_TYPE_OFFSET)?;
    if kind != libc::RTN_UNICAST && kind != libc::RTN_LOCAL {
        return None;
    }
    let attributes = body.get(ROUTE_LEN..)?;
    let hops = match find_attribute(attributes, libc::RTA_OIF) {
        Some(interface) => vec![Hop {
            interface: u32_at(interface, 0)?,
            router: read_router(attributes),
        }],
        None => read_hops(find_attribute(attributes, libc::RTA_MULTIPATH)?),
    };
    let metrics = find_attribute(attributes, libc::RTA_METRICS);
    let mtu = metrics.and_then(|metrics| find_attribute(metrics, RTAX_MTU));
    Some(KernelRoute {
        hops,
        bits: *body.get(RTM_DST_LEN_OFFSET)?,
        is_ours: kind == libc::RTN_LOCAL,
        from: find_attribute(attributes, libc::RTA_PREFSRC).and_then(decode_address),
        mtu: mtu.and_then(|value| u32_at(value, 0)),
    })
}

/// Parses the next hops of a multipath route, up to the first malformed one. Each is a `struct rtnexthop`, followed by
/// attributes.
fn read_hops(mut bytes: &[u8]) -> Vec<Hop> {
    let mut hops = Vec::new();
    while let Some(length) = u16_at(bytes, RTNH_LEN_OFFSET).map(usize::from) {
        let Some(interface) = u32_at(bytes, RTNH_IFINDEX_OFFSET) else {
            break;
        };
        let Some(attributes) = bytes.get(HOP_LEN..length) else {
            break;
        };
        hops.push(Hop {
            interface,
            router: read_router(attributes),
        });
        bytes = skip_aligned(bytes, length);
    }
    hops
}

/// Extracts the router from the attributes of a route or next hop. A router of another address family is in `RTA_VIA`,
/// after a family field.
fn read_router(attributes: &[u8]) -> Option<IpAddr> {
    if let Some(gateway) = find_attribute(attributes, libc::RTA_GATEWAY) {
        return decode_address(gateway);
    }
    let via = find_attribute(attributes, libc::RTA_VIA)?;
    decode_address(via.get(RTVIA_ADDR_OFFSET..)?)
}

/// Parses a link response.
pub fn read_link(answer: &[u8]) -> Option<KernelLink> {
    let body = body_of(answer, libc::RTM_NEWLINK)?;
    let attributes = body.get(LINK_LEN..)?;
    let mtu = find_attribute(attributes, libc::IFLA_MTU)?;
    Some(KernelLink {
        is_running: has_link_flag(body, libc::IFF_UP) && has_link_flag(body, libc::IFF_RUNNING),
        mtu: u32_at(mtu, 0)?,
    })
}

/// Parses a neighbour response, and returns whether the kernel's latest ARP or NDP request went unanswered.
pub fn is_silent(answer: &[u8]) -> bool {
    let state = body_of(answer, libc::RTM_NEWNEIGH).and_then(|body| u16_at(body, NDM_STATE_OFFSET));
    state.is_some_and(|state| state & (libc::NUD_INCOMPLETE | libc::NUD_FAILED) != 0)
}

/// Returns what follows the header, if the message is of this kind.
pub(crate) fn body_of(answer: &[u8], kind: u16) -> Option<&[u8]> {
    let header = Header::read(answer)?;
    if header.kind != kind {
        return None;
    }
    answer.get(HEADER_LEN..header.length.min(answer.len()))
}

fn simple_request(kind: u16, body: &[u8]) -> Vec<u8> {
    build_request(kind, 0, body)
}

/// Builds a netlink message: `struct nlmsghdr`, followed by `body`.
pub(crate) fn build_request(kind: u16, flags: i32, body: &[u8]) -> Vec<u8> {
    // Neither conversion can fail: requests are short, and netlink's flags have 16 bits.
    let length = u32::try_from(HEADER_LEN + body.len()).unwrap_or(0);
    let flags = u16::try_from(libc::NLM_F_REQUEST | flags).unwrap_or(1);
    let mut message = length.to_ne_bytes().to_vec();
    message.extend(kind.to_ne_bytes());
    message.extend(flags.to_ne_bytes());
    message.extend([0; 8]); // sequence number and port ID, left to the kernel
    message.extend(body);
    message
}

/// Appends an attribute: its length, kind and value, padded to four bytes.
fn append_attribute(body: &mut Vec<u8>, kind: u16, value: &[u8]) {
    let length = u16::try_from(ATTRIBUTE_HEADER_LEN + value.len()).unwrap_or(4);
    body.extend(length.to_ne_bytes());
    body.extend(kind.to_ne_bytes());
    body.extend(value);
    body.resize(body.len().next_multiple_of(ALIGNMENT), 0);
}

/// Returns the value of the first attribute of the wanted kind.
pub(crate) fn find_attribute(mut bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    while !bytes.is_empty() {
        let length = usize::from(u16_at(bytes, RTA_LEN_OFFSET)?);
        let kind = u16_at(bytes, RTA_TYPE_OFFSET)?;
        let value = bytes.get(ATTRIBUTE_HEADER_LEN..length)?;
        if kind == wanted {
            return Some(value);
        }
        bytes = skip_aligned(bytes, length);
    }
    None
}

/// Returns what follows an item of `length` bytes and its padding.
fn skip_aligned(bytes: &[u8], length: usize) -> &[u8] {
    bytes
        .get(length.next_multiple_of(ALIGNMENT)..)
        .unwrap_or_default()
}

/// Returns the address family and octets of an address.
fn encode_address(address: IpAddr) -> (u8, Vec<u8>) {
    let (family, octets) = match address {
        IpAddr::V4(address) => (libc::AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::AF_INET6, address.octets().to_vec()),
    };
    (u8::try_from(family).unwrap_or(0), octets)
}

/// Converts 4 or 16 octets into an IPv4 or IPv6 address.
pub(crate) fn decode_address(octets: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(octets) {
        return Some(v4.into());
    }
    let v6 = <[u8; 16]>::try_from(octets).ok()?;
    Some(v6.into())
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn answer(kind: u16, body: &[u8]) -> Vec<u8> {
        simple_request(kind, body)
    }

    #[test]
    fn parses_route_link_neighbour_and_error_responses() {
        let mut route = vec![2, 24, 0, 0, 254, 0, 0, libc::RTN_UNICAST, 0, 0, 0, 0];
        append_attribute(&mut route, libc::RTA_DST, &[192, 0, 2, 7]);
        let mut several = route.clone();
        append_attribute(&mut route, libc::RTA_OIF, &5u32.to_ne_bytes());
        append_attribute(&mut route, libc::RTA_PREFSRC, &[192, 0, 2, 2]);
        let found = KernelRoute {
            hops: vec![Hop {
                interface: 5,
                router: None,
            }],
            bits: 24,
            is_ours: false,
            from: Some([192, 0, 2, 2].into()),
            mtu: None,
        };
        assert_eq!(
            read_route(&answer(libc::RTM_NEWROUTE, &route)),
            Some(found.clone())
        );
        let mut metrics = Vec::new();
        append_attribute(&mut metrics, RTAX_MTU, &1400u32.to_ne_bytes());
        append_attribute(&mut route, libc::RTA_METRICS, &metrics);
        append_attribute(&mut route, libc::RTA_GATEWAY, &[192, 0, 2, 1]);
        let by_router = Hop {
            interface: 5,
            router: Some([192, 0, 2, 1].into()),
        };
        assert_eq!(
            read_route(&answer(libc::RTM_NEWROUTE, &route)),
            Some(KernelRoute {
                hops: vec![by_router],
                mtu: Some(1400),
                ..found.clone()
            })
        );

        // A route with several hops, the second of which has a router of the other family.
        let mut hop = vec![16, 0, 0, 0, 5, 0, 0, 0];
        append_attribute(&mut hop, libc::RTA_GATEWAY, &[192, 0, 2, 1]);
        let mut other = vec![32, 0, 0, 0, 6, 0, 0, 0];
        let router = "fe80::1".parse::<std::net::Ipv6Addr>().unwrap();
        append_attribute(
            &mut other,
            libc::RTA_VIA,
            &[&[10, 0][..], &router.octets()].concat(),
        );
        append_attribute(&mut several, libc::RTA_MULTIPATH, &[hop, other].concat());
        let by_other = Hop {
            interface: 6,
            router: Some(router.into()),
        };
        assert_eq!(
            read_route(&answer(libc::RTM_NEWROUTE, &several)),
            Some(KernelRoute {
                hops: vec![by_router, by_other],
                from: None,
                ..found
            })
        );
        route[7] = libc::RTN_UNREACHABLE;
        assert_eq!(read_route(&answer(libc::RTM_NEWROUTE, &route)), None);

        let mut link = vec![0; LINK_LEN];
        link[8] = u8::try_from(libc::IFF_UP | libc::IFF_RUNNING).unwrap();
        append_attribute(&mut link, libc::IFLA_MTU, &9000u32.to_ne_bytes());
        let expected = KernelLink {
            is_running: true,
            mtu: 9000,
        };
        assert_eq!(read_link(&answer(libc::RTM_NEWLINK, &link)), Some(expected));

        for (state, is_silent) in [
            (libc::NUD_REACHABLE, false),
            (libc::NUD_PROBE, false),
            (libc::NUD_INCOMPLETE, true),
            (libc::NUD_FAILED, true),
        ] {
            let mut neighbour = vec![0; 12];
            neighbour[8..10].copy_from_slice(&state.to_ne_bytes());
            let answer = answer(libc::RTM_NEWNEIGH, &neighbour);
            assert_eq!(super::is_silent(&answer), is_silent);
        }

        let errno = (-libc::ENETUNREACH).to_ne_bytes();
        let error = u16::try_from(libc::NLMSG_ERROR).unwrap();
        assert_eq!(read_route(&answer(error, &errno)), None);
    }

    proptest! {
        #[test]
        fn arbitrary_responses_do_not_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..40),
            kind in prop_oneof![Just(libc::RTM_NEWROUTE), Just(libc::RTM_NEWLINK), 0u16..40],
        ) {
            for answer in [answer(kind, &bytes), bytes] {
                let _ = (read_route(&answer), read_link(&answer), is_silent(&answer));
                read_addresses(&answer, &mut Vec::new());
            }
        }
    }
}
