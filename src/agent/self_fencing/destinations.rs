//! Pings the collectors and brokers that this node publishes to, and records which have answered.
//!
//! Self-fencing resets a node only if it has lost its storage and every *destination*, which is where one publisher
//! sends its readings. A destination has one or more hosts, and a host one or more addresses. Each of them has a
//! *reach*: reachable, lost or unknown, or `None` if it is this node itself. One reachable address is enough.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use ha_config::Settings;
use ha_config::pipeline::{Pipeline, Publisher};
use ha_support::clock;

use super::judge::Observation;
use super::reachability::{self, HostReach, PingEvidence};
use crate::pollsters::ping::attempt::{Attempt, probe};
use crate::pollsters::ping::path::LocalPath;
use crate::pollsters::ping::prober;
use crate::pollsters::ping::round::Plan;
use crate::pollsters::ping::routes::{LOOPBACK, Routes};

/// Ping schedule. One reply out of three shows that a host is reachable.
const PLAN: Plan = Plan {
    count: 3,
    spacing: Duration::from_millis(100),
    timeout: Duration::from_millis(500),
    enough: 1,
};
/// Time for which a host's last ping reply is remembered while storage is reachable. A host that has not replied for
/// longer may still be up behind a new ICMP filter, so its missing replies are no longer evidence of an outage.
const REPLY_RETENTION: Duration = Duration::from_secs(600);

/// The destination of one publisher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReportDestination {
    /// The publisher's path, as it appears in readings.
    pub(super) path: String,
    /// Host names or addresses of the destination. One reachable host is sufficient.
    hosts: Vec<String>,
    /// Whether the publisher keeps a connection, which is stronger evidence than a ping.
    has_connection: bool,
}

impl ReportDestination {
    /// Whether all hosts are literally `localhost` or loopback addresses. No names are resolved.
    pub(super) fn is_loopback(&self) -> bool {
        let is_loopback = |host: &String| {
            let address = host.parse::<IpAddr>();
            host == "localhost" || address.is_ok_and(|address| address.is_loopback())
        };
        self.hosts.iter().all(is_loopback)
    }
}

/// Returns the destinations of all publishers in a pipeline.
pub(super) fn destinations(pipeline: &Pipeline, settings: &Settings) -> Vec<ReportDestination> {
    let publishers = pipeline.sinks.iter().flat_map(|sink| &sink.publishers);
    let members = settings.broker.members.iter();
    let destination = |publisher: &Publisher| ReportDestination {
        path: publisher.path().to_owned(),
        hosts: match publisher {
            Publisher::Udp(target) => vec![target.host.clone()],
            Publisher::Notifier(_) => members.clone().map(|member| member.host.clone()).collect(),
        },
        has_connection: matches!(publisher, Publisher::Notifier(_)),
    };
    publishers.map(destination).collect()
}

/// Resolved addresses and last reply times of the destination hosts.
#[derive(Debug, Default)]
pub(super) struct ReportHosts {
    addresses: BTreeMap<String, Vec<IpAddr>>,
    /// When each address last answered a ping.
    answered: BTreeMap<IpAddr, Instant>,
}

impl ReportHosts {
    /// Resolves host names and expires old replies. Call this only while storage is not lost, because resolving can
    /// block.
    pub(super) fn prepare(&mut self, destinations: &[ReportDestination]) {
        let hosts: BTreeSet<&String> = destinations
            .iter()
            .flat_map(|destination| &destination.hosts)
            .collect();
        self.addresses.retain(|host, _| hosts.contains(host));
        for host in hosts {
            // A name that no longer resolves keeps its previous addresses.
            if let Ok(resolved) = (host.as_str(), 0).to_socket_addrs() {
                let addresses = resolved.map(|address| address.ip()).collect();
                self.addresses.insert(host.clone(), addresses);
            }
        }
        let now = clock::now();
        self.answered
            .retain(|_, at| now.saturating_duration_since(*at) <= REPLY_RETENTION);
    }

    /// Returns the reachability of each destination. `is_disconnected` reports whether a broker publisher has lost its
    /// connection.
    pub(super) fn check(
        &mut self,
        destinations: &[ReportDestination],
        is_disconnected: impl Fn(&str) -> bool,
    ) -> Vec<HostReach> {
        let pinged = self.ping();
        // An address has no result if its route could not be looked up, or if a local problem made the whole round
        // unreliable. It then counts as unknown, never as lost.
        let address_reach = |address: &IpAddr| match pinged.get(address) {
            Some(reach) => *reach,
            None => Some(Observation::Unknown),
        };
        let host_reach = |host: &String| {
            let addresses = self.addresses.get(host).into_iter().flatten();
            let reaches: Vec<HostReach> = addresses.map(address_reach).collect();
            reachability::any_of(&reaches)
        };
        let destination_reach = |destination: &ReportDestination| {
            if destination.has_connection && !is_disconnected(&destination.path) {
                return Some(Observation::Reachable);
            }
            let reaches: Vec<HostReach> = destination.hosts.iter().map(host_reach).collect();
            reachability::any_of(&reaches)
        };
        destinations.iter().map(destination_reach).collect()
    }

    /// Pings every remote address. Returns no results if routes cannot be looked up or the round is void.
    fn ping(&mut self) -> BTreeMap<IpAddr, HostReach> {
        let Ok(mut routes) = Routes::open() else {
            return BTreeMap::new();
        };
        let addresses: BTreeSet<IpAddr> = self.addresses.values().flatten().copied().collect();
        let attempts = addresses.into_iter().filter_map(|address| {
            let path = routes.path(address, None, None).ok()?;
            // The attempt's `target` field carries the state of the path.
            Some(Attempt::new(path.state, address, Ok(path)))
        });
        let is_local = |path: LocalPath| path.interface == Some(LOOPBACK);
        let (local, mut remote): (Vec<_>, Vec<_>) =
            attempts.partition(|attempt| attempt.path.is_ok_and(is_local));
        let void_reason = probe(
            &mut remote,
            // Treat every address as free of recent packet loss, so that one reply is enough.
            |_| true,
            |targets| prober::probe(PLAN, targets, &[]),
        );
        if void_reason.is_some() {
            return BTreeMap::new();
        }
        let now = clock::now();
        let mut reaches: BTreeMap<IpAddr, HostReach> = local
            .iter()
            .map(|attempt| (attempt.address, None))
            .collect();
        for attempt in remote {
            let Attempt {
                target: path_state,
                address,
                tally,
                ..
            } = attempt;
            let is_silent = tally.is_some_and(|tally| tally.answered == 0);
            let evidence = PingEvidence {
                path: path_state,
                tally,
                next_hop_is_silent: is_silent
                    && routes.next_hop_is_silent(address).unwrap_or(false),
                answered_before: self.answered.contains_key(&address),
            };
            let finding = reachability::host(&evidence, PLAN.count);
            if finding == Observation::Reachable {
                self.answered.insert(address, now);
            }
            reaches.insert(address, Some(finding));
        }
        reaches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_connection_counts_as_reachable_and_local_hosts_are_ignored() {
        let to = |host: &str, has_connection| ReportDestination {
            path: host.to_owned(),
            hosts: vec![host.to_owned()],
            has_connection,
        };
        // A name with an empty label fails without a DNS query.
        let destinations = [
            to("127.0.0.1", false),
            to("127.0.0.1", true),
            to("collector..invalid", false),
        ];
        let mut hosts = ReportHosts::default();
        hosts.prepare(&destinations);
        let reachable = Some(Observation::Reachable);
        let unknown = Some(Observation::Unknown);
        let connected = [None, reachable, unknown];
        assert_eq!(hosts.check(&destinations, |_| false), connected);
        assert_eq!(hosts.check(&destinations, |_| true), [None, None, unknown]);
        assert!(destinations[0].is_loopback() && !destinations[2].is_loopback());
    }
}
