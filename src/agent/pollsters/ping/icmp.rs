//! Encodes ICMP echo requests and classifies the replies and errors (RFC 792, RFC 4443).
//!
//! Pure: no I/O and no clock.
//!
//! surge-ping decodes the packets, including IPv4 options and IPv6 extension headers. They are classified here, because
//! on raw sockets that crate does not distinguish errors from replies.

use std::net::IpAddr;

use ha_model::GatewayStatus;
use pnet_packet::util::checksum;
use surge_ping::{Icmpv4Packet, Icmpv6Packet};

/// Bytes of ICMP header before the payload.
pub(crate) const HEADER_LEN: usize = 8;
/// Length of the cookie in a probe's payload, which identifies its reply.
pub const COOKIE_LEN: usize = 16;
/// Offset of the checksum in the ICMP header, in 16-bit words.
const CHECKSUM_WORD: usize = 1;
/// Total length of a probe.
pub(crate) const PROBE_LEN: usize = HEADER_LEN + COOKIE_LEN;

/// IPv4 or IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Family {
    /// ICMP over IPv4.
    V4,
    /// ICMPv6.
    V6,
}

impl Family {
    /// The family of an address.
    pub fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Family::V4,
            IpAddr::V6(_) => Family::V6,
        }
    }

    /// Returns the ICMP types of an echo request and an echo reply.
    pub(super) fn echo_types(self) -> (u8, u8) {
        match self {
            Family::V4 => (8, 0),
            Family::V6 => (128, 129),
        }
    }
}

/// The type of ICMP socket, which determines the format of received packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketKind {
    /// An unprivileged ICMP socket: the kernel sets and matches the identifier.
    Datagram,
    /// A raw socket (`CAP_NET_RAW`): this code sets the identifier and checksum, and matches replies.
    Raw,
}

/// An echo reply or ICMP error for one of this process's probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeReply {
    /// The probe's sequence number.
    pub seq: u16,
    /// The sender of an echo reply or, for an error, the probe's destination.
    pub address: IpAddr,
    /// The ICMP error; `None` for an echo reply with the expected cookie.
    pub error: Option<GatewayStatus>,
}

/// Maps an ICMP type and code to a status; `None` for a message that is not a probe error, such as a redirect.
pub(crate) fn error_of(family: Family, kind: u8, code: u8) -> Option<GatewayStatus> {
    match family {
        Family::V4 => icmpv4_error(kind, code),
        Family::V6 => icmpv6_error(kind, code),
    }
}

fn icmpv4_error(icmp_type: u8, code: u8) -> Option<GatewayStatus> {
    const DESTINATION_UNREACHABLE: u8 = 3;
    const TIME_EXCEEDED: u8 = 11;
    const PARAMETER_PROBLEM: u8 = 12;
    match (icmp_type, code) {
        // The network, the host or the communication is administratively prohibited.
        (DESTINATION_UNREACHABLE, 9 | 10 | 13) => Some(GatewayStatus::Prohibited),
        (DESTINATION_UNREACHABLE, _) => Some(GatewayStatus::Unreachable),
        (TIME_EXCEEDED, _) => Some(GatewayStatus::TimeExceeded),
        (PARAMETER_PROBLEM, _) => Some(GatewayStatus::PathError),
        _ => None,
    }
}

fn icmpv6_error(icmp_type: u8, code: u8) -> Option<GatewayStatus> {
    const DESTINATION_UNREACHABLE: u8 = 1;
    const PACKET_TOO_BIG: u8 = 2;
    const TIME_EXCEEDED: u8 = 3;
    const PARAMETER_PROBLEM: u8 = 4;
    match (icmp_type, code) {
        // Administratively prohibited, source address refused by a policy, or a reject route.
        (DESTINATION_UNREACHABLE, 1 | 5 | 6) => Some(GatewayStatus::Prohibited),
        (DESTINATION_UNREACHABLE, _) => Some(GatewayStatus::Unreachable),
        (TIME_EXCEEDED, _) => Some(GatewayStatus::TimeExceeded),
        (PACKET_TOO_BIG | PARAMETER_PROBLEM, _) => Some(GatewayStatus::PathError),
        _ => None,
    }
}

/// Builds an echo request. On a datagram socket the kernel fills in the identifier and checksum. It always computes the
/// ICMPv6 checksum, which covers addresses that routing selects.
pub fn echo_request(
    family: Family,
    ident: u16,
    seq: u16,
    cookie: &[u8; COOKIE_LEN],
) -> [u8; PROBE_LEN] {
    let mut packet = [0u8; PROBE_LEN];
    let (header, payload) = packet.split_at_mut(HEADER_LEN);
    payload.copy_from_slice(cookie);
    let [ident_high, ident_low] = ident.to_be_bytes();
    let [seq_high, seq_low] = seq.to_be_bytes();
    let (request_type, _) = family.echo_types();
    // The three zeros are the ICMP code and the checksum, which is filled in afterwards.
    header.copy_from_slice(&[
        request_type,
        0,
        0,
        0,
        ident_high,
        ident_low,
        seq_high,
        seq_low,
    ]);
    if family == Family::V4 {
        fill_in_checksum(&mut packet);
    }
    packet
}

/// Parses a received packet. Returns `None` unless it concerns one of this socket's probes, which excludes other
/// programs' pings, incoming requests, redirects and corrupt packets.
pub fn read(
    family: Family,
    kind: SocketKind,
    ident: u16,
    cookie: &[u8; COOKIE_LEN],
    from: IpAddr,
    bytes: &[u8],
) -> Option<ProbeReply> {
    // Raw IPv4 sockets deliver the IP header as well; nothing else does.
    let icmp = match (family, kind) {
        (Family::V4, SocketKind::Raw) => strip_ip_header(bytes)?,
        _ => bytes,
    };
    let icmp_type = *icmp.first()?;
    let (_, reply_type) = family.echo_types();
    let is_echo_reply = icmp_type == reply_type;
    // An ICMP error need not quote the probe's payload, so only an echo reply must have the cookie.
    if is_echo_reply && icmp.get(HEADER_LEN..PROBE_LEN)? != cookie {
        return None;
    }
    let packet = decode(from, kind, bytes)?;
    // Only a raw socket sees other programs' pings. For a datagram socket, the kernel has checked the identifier.
    if kind == SocketKind::Raw && packet.ident != ident {
        return None;
    }
    // An error usually comes from a router, so it is attributed to the destination of the probe that it quotes.
    let (address, error) = if is_echo_reply {
        (from, None)
    } else {
        let status = error_of(family, icmp_type, packet.code)?;
        (packet.destination, Some(status))
    };
    Some(ProbeReply {
        seq: packet.seq,
        address,
        error,
    })
}

/// Extracts the sequence number from the request that the kernel returns with an error on a datagram socket.
pub fn sequence_of_request(request: &[u8]) -> Option<u16> {
    // The sequence number is the last field of the header.
    let &[.., seq_high, seq_low] = request.first_chunk::<HEADER_LEN>()?;
    Some(u16::from_be_bytes([seq_high, seq_low]))
}

/// The fields of a received packet that identify its probe.
struct Decoded {
    /// The destination of the packet, or of the probe that it quotes.
    destination: IpAddr,
    ident: u16,
    seq: u16,
    /// The ICMP code.
    code: u8,
}

fn decode(from: IpAddr, kind: SocketKind, bytes: &[u8]) -> Option<Decoded> {
    let socket_type = match kind {
        SocketKind::Datagram => socket2::Type::DGRAM,
        SocketKind::Raw => socket2::Type::RAW,
    };
    match from {
        IpAddr::V4(from) => {
            // The destination argument is a placeholder. The decoder only stores it in the packet, and nothing here
            // reads it.
            let packet = Icmpv4Packet::decode(bytes, socket_type, from, from).ok()?;
            Some(Decoded {
                destination: packet.get_real_dest().into(),
                ident: packet.get_identifier().into_u16(),
                seq: packet.get_sequence().into_u16(),
                code: packet.get_icmp_code().0,
            })
        }
        IpAddr::V6(from) => {
            let packet = Icmpv6Packet::decode(bytes, from).ok()?;
            Some(Decoded {
                destination: packet.get_real_dest().into(),
                ident: packet.get_identifier().into_u16(),
                seq: packet.get_sequence().into_u16(),
                code: packet.get_icmpv6_code().0,
            })
        }
    }
}

/// Returns the payload after the variable-length IPv4 header.
pub(super) fn strip_ip_header(bytes: &[u8]) -> Option<&[u8]> {
    // The low four bits are the header's length in 32-bit words. A valid header has at least 20 bytes.
    let header_len = usize::from(bytes.first()? & 0x0f) * 4;
    if header_len < 20 {
        return None;
    }
    bytes.get(header_len..)
}

/// Computes and stores a packet's Internet checksum (RFC 1071).
pub(super) fn fill_in_checksum(packet: &mut [u8]) {
    let sum = checksum(packet, CHECKSUM_WORD).to_be_bytes();
    let checksum_field = packet.iter_mut().skip(2 * CHECKSUM_WORD);
    for (field_byte, sum_byte) in checksum_field.zip(sum) {
        *field_byte = sum_byte;
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use proptest::prelude::*;

    use super::*;

    const COOKIE: [u8; COOKIE_LEN] = *b"sixteen bytes ok";
    const GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 7));
    const ROUTER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const GATEWAY6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 7));

    fn v4_header(from: IpAddr, to: IpAddr, payload: &[u8]) -> Vec<u8> {
        let IpAddr::V4(from) = from else {
            unreachable!()
        };
        let IpAddr::V4(to) = to else { unreachable!() };
        let mut bytes = vec![
            0x45,
            0,
            0,
            u8::try_from(20 + payload.len()).unwrap(),
            0,
            0,
            0,
            0,
            64,
            1,
            0,
            0,
        ];
        bytes.extend(from.octets());
        bytes.extend(to.octets());
        bytes.extend(payload);
        bytes
    }

    fn v6_header(to: IpAddr, payload: &[u8]) -> Vec<u8> {
        let IpAddr::V6(to) = to else { unreachable!() };
        let mut bytes = vec![
            0x60,
            0,
            0,
            0,
            0,
            u8::try_from(payload.len()).unwrap(),
            58,
            64,
        ];
        bytes.extend(Ipv6Addr::LOCALHOST.octets());
        bytes.extend(to.octets());
        bytes.extend(payload);
        bytes
    }

    fn reply_to(family: Family, request: &[u8]) -> Vec<u8> {
        let mut reply = request.to_vec();
        reply[0] = family.echo_types().1;
        reply
    }

    #[test]
    fn echo_request_has_a_valid_checksum() {
        let packet = echo_request(Family::V4, 0x1234, 7, &COOKIE);
        let words = packet
            .chunks(2)
            .map(|two| u32::from(two[0]) << 8 | u32::from(two[1]));
        let sum: u32 = words.sum();
        assert_eq!((sum & 0xffff) + (sum >> 16), 0xffff);
    }

    #[test]
    fn echo_reply_must_match_identifier_and_cookie() {
        let request = echo_request(Family::V4, 0x1234, 7, &COOKIE);
        let raw = v4_header(GATEWAY, ROUTER, &reply_to(Family::V4, &request));
        let parse = |ident, cookie, bytes: &[u8]| {
            read(Family::V4, SocketKind::Raw, ident, cookie, GATEWAY, bytes)
        };
        assert_eq!(
            parse(0x1234, &COOKIE, &raw),
            Some(ProbeReply {
                seq: 7,
                address: GATEWAY,
                error: None
            })
        );
        assert_eq!(parse(0x1235, &COOKIE, &raw), None, "another process's ping");
        assert_eq!(
            parse(0x1234, b"another process.", &raw),
            None,
            "another round's ping"
        );
        let own_request = v4_header(GATEWAY, ROUTER, &request);
        assert_eq!(
            parse(0x1234, &COOKIE, &own_request),
            None,
            "an echo request is no reply"
        );
        let datagram = reply_to(Family::V4, &request);
        assert_eq!(
            read(
                Family::V4,
                SocketKind::Datagram,
                0,
                &COOKIE,
                GATEWAY,
                &datagram
            ),
            Some(ProbeReply {
                seq: 7,
                address: GATEWAY,
                error: None
            })
        );
    }

    #[test]
    fn icmpv4_errors_are_classified_and_matched_to_their_probe() {
        use GatewayStatus::{PathError, Prohibited, TimeExceeded, Unreachable};
        let quoted = v4_header(
            ROUTER,
            GATEWAY,
            &echo_request(Family::V4, 0x1234, 9, &COOKIE),
        );
        for (kind, code, expected) in [
            (3, 0, Some(Unreachable)),
            (3, 1, Some(Unreachable)),
            (3, 3, Some(Unreachable)),
            (3, 9, Some(Prohibited)),
            (3, 10, Some(Prohibited)),
            (3, 13, Some(Prohibited)),
            (11, 0, Some(TimeExceeded)),
            (12, 0, Some(PathError)),
            (5, 0, None), // a redirect: the probe was passed on
        ] {
            let mut icmp = vec![kind, code, 0, 0, 0, 0, 0, 0];
            icmp.extend(&quoted);
            let packet = v4_header(ROUTER, ROUTER, &icmp);
            let parsed = read(
                Family::V4,
                SocketKind::Raw,
                0x1234,
                &COOKIE,
                ROUTER,
                &packet,
            );
            assert_eq!(
                parsed,
                expected.map(|error| ProbeReply {
                    seq: 9,
                    address: GATEWAY,
                    error: Some(error)
                }),
                "{kind}/{code}"
            );
        }
    }

    #[test]
    fn icmpv6_errors_are_classified_and_matched_to_their_probe() {
        use GatewayStatus::{PathError, Prohibited, TimeExceeded, Unreachable};
        let quoted = v6_header(GATEWAY6, &echo_request(Family::V6, 0x1234, 9, &COOKIE));
        for (kind, code, expected) in [
            (1, 0, Some(Unreachable)),
            (1, 3, Some(Unreachable)),
            (1, 1, Some(Prohibited)),
            (1, 6, Some(Prohibited)),
            (2, 0, Some(PathError)),
            (3, 0, Some(TimeExceeded)),
            (136, 0, None), // a neighbour advertisement
        ] {
            let mut icmp = vec![kind, code, 0, 0, 0, 0, 0, 0];
            icmp.extend(&quoted);
            let parsed = read(
                Family::V6,
                SocketKind::Raw,
                0x1234,
                &COOKIE,
                GATEWAY6,
                &icmp,
            );
            assert_eq!(
                parsed,
                expected.map(|error| ProbeReply {
                    seq: 9,
                    address: GATEWAY6,
                    error: Some(error)
                }),
                "{kind}/{code}"
            );
        }
    }

    proptest! {
        #[test]
        fn arbitrary_packets_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), raw: bool, v6: bool) {
            let (family, from) = if v6 { (Family::V6, GATEWAY6) } else { (Family::V4, GATEWAY) };
            let kind = if raw { SocketKind::Raw } else { SocketKind::Datagram };
            let _ = read(family, kind, 1, &COOKIE, from, &bytes);
        }

        #[test]
        fn corrupt_icmp_errors_do_not_panic(at in 0usize..56, to: u8, cut in 0usize..60) {
            let quoted = v4_header(ROUTER, GATEWAY, &echo_request(Family::V4, 0x1234, 9, &COOKIE));
            let mut icmp = vec![3, 1, 0, 0, 0, 0, 0, 0];
            icmp.extend(&quoted);
            let mut packet = v4_header(ROUTER, ROUTER, &icmp);
            packet[at] = to;
            let cut = cut.min(packet.len());
            let _ = read(Family::V4, SocketKind::Raw, 0x1234, &COOKIE, ROUTER, &packet[..cut]);
        }
    }
}
