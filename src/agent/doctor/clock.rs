//! Checks NTP synchronization and the clock offset between this node and a collector.
//!
//! The order of readings does not depend on clocks. However, a reading whose timestamp is off by minutes does not
//! update the current state.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ha_config::pipeline::Publisher;
use ha_doctor::Code;
use ha_doctor::ntp::check_ntp;
use ha_doctor::runner::{Findings, resolve};
use ha_doctor::skew::offset as diagnose_offset;

use super::Node;
use crate::pollsters::ping::remote_clock;

/// Timeout for an ICMP timestamp reply from a collector's host.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of collector hosts queried. A fleet usually has two or three.
const HOSTS_MAX: usize = 8;

/// Runs the clock checks.
pub(super) fn check(node: &Node, findings: &Findings) {
    findings.add(check_ntp());
    let tolerance = node.settings().collector.trust.clock_tolerance;
    let hosts = collector_addresses(node);
    let mut has_any_replied = false;
    for host in &hosts {
        let Ok(Some(behind_ms)) = remote_clock::behind_ms(*host, RESPONSE_TIMEOUT) else {
            continue;
        };
        has_any_replied = true;
        // An ICMP timestamp is a time of day, so the offset is at most half a day and fits an `i32`.
        let behind_ms = i32::try_from(behind_ms).unwrap_or(i32::MAX);
        let behind_seconds = f64::from(behind_ms) / 1000.0;
        let other_clock = format!("the collector's at {host}");
        findings.add(diagnose_offset(
            behind_seconds,
            &other_clock,
            "ICMP timestamps",
            tolerance,
        ));
    }
    if !hosts.is_empty() && !has_any_replied {
        let why =
            "no collector host answered an ICMP timestamp request (sending one needs CAP_NET_RAW)";
        findings.add(Code::clock_unchecked.found(why));
    }
}

/// Returns the IPv4 addresses of the UDP destinations, except loopback. ICMPv6 has no timestamp request.
fn collector_addresses(node: &Node) -> BTreeSet<Ipv4Addr> {
    node.publishers()
        .into_iter()
        .filter_map(remote_ipv4_address)
        .take(HOSTS_MAX)
        .collect()
}

fn remote_ipv4_address(publisher: &Publisher) -> Option<Ipv4Addr> {
    let Publisher::Udp(target) = publisher else {
        return None;
    };
    let addresses = resolve(&target.host, target.port).ok()?;
    addresses.iter().find_map(|address| match address.ip() {
        IpAddr::V4(address) if !address.is_loopback() => Some(address),
        _ => None,
    })
}
