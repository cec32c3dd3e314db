//! Fuzz target for replies: ICMP packets from any sender, the kernel's list of connections, Ceph's sessions and a BMC's event log.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ha_agent::pollsters::ping::icmp::{self, Family, SocketKind};
use ha_agent::pollsters::storage::connections;
use ha_decider_core::{BmcLog, LogEntry};
use ha_fence::CephClient;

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
    let _ = connections::read_sockets(bytes, &mut connections::Sockets::default());
    let _ = CephClient::parse_sessions(&String::from_utf8_lossy(bytes))
        .map(|all| all.iter().all(CephClient::may_break_locks));
    let entries: Vec<_> = bytes.as_chunks().0.iter().copied().map(LogEntry).collect();
    let log = |clock, entries: &[LogEntry]| BmcLog::Events {
        clock,
        entries: entries.to_vec(),
        has_ac_failed: false,
    };
    let _ = log(1 << 31, &entries).power_failure_since(&log(0, &[]));
    let _ = log(1 << 31, &entries).crash_since(&log(0, &[]));
    // No entry before the mark is proof of a crash.
    assert_eq!(log(u32::MAX, &entries).crash_since(&log(0, &entries)), None);
}
