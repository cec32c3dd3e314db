//! Fuzz target for input on the probe sockets: ICMP packets from any sender, and netlink replies.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ceilometer_ha::agent::pollsters::ping::icmp::{self, Family, SocketKind};
use ceilometer_ha::agent::pollsters::ping::netlink;

const COOKIE: [u8; icmp::COOKIE_LEN] = [0xc0; icmp::COOKIE_LEN];
const IDENT: u16 = 0x1234;

/// Parsing must never panic, and never accept an echo reply without the probe's cookie.
pub(super) fn replies(bytes: &[u8]) {
    let families = [
        (Family::V4, IpAddr::from(Ipv4Addr::LOCALHOST)),
        (Family::V6, IpAddr::from(Ipv6Addr::LOCALHOST)),
    ];
    for (family, from) in families {
        for kind in [SocketKind::Raw, SocketKind::Datagram] {
            let reply = icmp::read(family, kind, IDENT, &COOKIE, from, bytes);
            if reply.is_some_and(|reply| reply.error.is_none()) {
                let mut windows = bytes.windows(COOKIE.len());
                assert!(windows.any(|window| window == COOKIE));
            }
        }
    }
    let _ = icmp::sequence_of_request(bytes);
    let _ = (netlink::read_route(bytes), netlink::read_link(bytes));
    let _ = netlink::is_silent(bytes);
}
