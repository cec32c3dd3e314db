//! Pings the collectors and brokers that this node publishes to, and records which have answered.
//!
//! Self-fencing resets a node only if it has lost its storage and every *destination*, which is where one publisher
//! sends its readings. A destination has one or more hosts, and a host one or more addresses. One reachable address is
//! enough for the destination to count as reachable.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use ha_config::Settings;
use ha_config::pipeline::{Pipeline, Publisher};
use ha_support::clock;

use super::judge::Observation;
use super::reachability::{self, PingEvidence, Reach};
use crate::pollsters::ping::attempt::{Attempt, probe};
use crate::pollsters::ping::path::PathState;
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
pub(super) struct Destination {
    /// The publisher's path as it appears in readings, such as `udp://192.0.2.6:4953`.
    pub(super) path: String,
    /// Host names or addresses of the destination. One reachable host is sufficient.
    hosts: Vec<String>,
    /// Whether the publisher keeps a connection, which is stronger evidence than a ping.
    uses_connection: bool,
}

impl Destination {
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
pub(super) fn destinations(pipeline: &Pipeline, settings: &Settings) -> Vec<Destination> {
    let publishers = pipeline.sinks.iter().flat_map(|sink| &sink.publishers);
    let members = settings.broker.members.iter();
    let destination = |publisher: &Publisher| Destination {
        path: publisher.path().to_owned(),
        hosts: match publisher {
            Publisher::Udp(target) => vec![target.host.clone()],
            Publisher::Notifier(_) => members.clone().map(|member| member.host.clone()).collect(),
        },
        uses_connection: matches!(publisher, Publisher::Notifier(_)),
    };
    publishers.map(destination).collect()
}

/// Pings the destinations' hosts, and remembers their addresses and replies.
#[derive(Debug, Default)]
pub(super) struct DestinationMonitor {
    addresses_by_host: BTreeMap<String, Vec<IpAddr>>,
    last_reply_at: BTreeMap<IpAddr, Instant>,
}

impl DestinationMonitor {
    /// Resolves the destinations' host names. This can block.
    pub(super) fn resolve_hosts(&mut self, destinations: &[Destination]) {
        let hosts: BTreeSet<&String> = destinations
            .iter()
            .flat_map(|destination| &destination.hosts)
            .collect();
        self.addresses_by_host
            .retain(|host, _| hosts.contains(host));
        for host in hosts {
            // A name that no longer resolves keeps its previous addresses.
            if let Ok(resolved) = (host.as_str(), 0).to_socket_addrs() {
                let addresses = resolved.map(|address| address.ip()).collect();
                self.addresses_by_host.insert(host.clone(), addresses);
            }
        }
    }

    /// Forgets the replies that are older than [`REPLY_RETENTION`].
    pub(super) fn expire_old_replies(&mut self) {
        let now = clock::now();
        self.last_reply_at
            .retain(|_, at| now.saturating_duration_since(*at) <= REPLY_RETENTION);
    }

    /// Pings all hosts, and returns the reachability of each destination. `is_disconnected` reports whether the broker
    /// publisher with a given path has lost its connection.
    pub(super) fn check(
        &mut self,
        destinations: &[Destination],
        is_disconnected: impl Fn(&str) -> bool,
    ) -> Vec<Reach> {
        let ping_results = self.ping_all_addresses();
        let mut reaches = Vec::with_capacity(destinations.len());
        for destination in destinations {
            let is_connected = destination.uses_connection && !is_disconnected(&destination.path);
            if is_connected {
                reaches.push(Reach::Remote(Observation::Reachable));
                continue;
            }
            let host_reaches: Vec<Reach> = destination
                .hosts
                .iter()
                .map(|host| self.host_reach(host, &ping_results))
                .collect();
            reaches.push(reachability::any_of(&host_reaches));
        }
        reaches
    }

    /// Combines the ping results of a host's addresses. An address without a result counts as unknown, never as lost.
    fn host_reach(&self, host: &str, ping_results: &BTreeMap<IpAddr, Reach>) -> Reach {
        let unknown = Reach::Remote(Observation::Unknown);
        let addresses = self.addresses_by_host.get(host).into_iter().flatten();
        let reaches: Vec<Reach> = addresses
            .map(|address| ping_results.get(address).copied().unwrap_or(unknown))
            .collect();
        reachability::any_of(&reaches)
    }

    /// Pings every remote address, and records the replies. An address gets no result if its route cannot be looked up.
    /// The map is empty if a local problem, such as late timers, makes the whole round unreliable.
    fn ping_all_addresses(&mut self) -> BTreeMap<IpAddr, Reach> {
        let Ok(mut routes) = Routes::open() else {
            return BTreeMap::new();
        };
        let addresses: BTreeSet<IpAddr> =
            self.addresses_by_host.values().flatten().copied().collect();
        let mut results = BTreeMap::new();
        let mut attempts = Vec::new();
        for address in addresses {
            let Ok(path) = routes.path(address, None, None) else {
                continue;
            };
            if path.interface == Some(LOOPBACK) {
                results.insert(address, Reach::Local);
            } else {
                attempts.push(Attempt::new(path.state, address, Ok(path)));
            }
        }

        // Treat every address as free of recent packet loss, so that one reply is enough.
        let was_lossless = |_address: IpAddr| true;
        let local_fault = probe(&mut attempts, was_lossless, |targets| {
            prober::probe(PLAN, targets, &[])
        });
        if local_fault.is_some() {
            return BTreeMap::new();
        }

        let now = clock::now();
        for attempt in &attempts {
            let observation = self.evaluate(attempt, &mut routes);
            if observation == Observation::Reachable {
                self.last_reply_at.insert(attempt.address, now);
            }
            results.insert(attempt.address, Reach::Remote(observation));
        }
        results
    }

    /// Evaluates the pings to one address. The attempt's `target` field carries the state of its path.
    fn evaluate(&self, attempt: &Attempt<PathState>, routes: &mut Routes) -> Observation {
        let address = attempt.address;
        let has_no_reply = attempt.tally.is_some_and(|tally| tally.answered == 0);
        let evidence = PingEvidence {
            path: attempt.target,
            tally: attempt.tally,
            next_hop_is_silent: has_no_reply && routes.next_hop_is_silent(address).unwrap_or(false),
            answered_before: self.last_reply_at.contains_key(&address),
        };
        reachability::judge_host(&evidence, PLAN.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_connection_counts_as_reachable_and_local_hosts_are_ignored() {
        let to = |host: &str, uses_connection| Destination {
            path: host.to_owned(),
            hosts: vec![host.to_owned()],
            uses_connection,
        };
        // A name with an empty label fails without a DNS query.
        let destinations = [
            to("127.0.0.1", false),
            to("127.0.0.1", true),
            to("collector..invalid", false),
        ];
        let mut monitor = DestinationMonitor::default();
        monitor.resolve_hosts(&destinations);
        let reachable = Reach::Remote(Observation::Reachable);
        let unknown = Reach::Remote(Observation::Unknown);
        let connected = [Reach::Local, reachable, unknown];
        assert_eq!(monitor.check(&destinations, |_| false), connected);
        let disconnected = [Reach::Local, Reach::Local, unknown];
        assert_eq!(monitor.check(&destinations, |_| true), disconnected);
        assert!(destinations[0].is_loopback() && !destinations[2].is_loopback());
    }
}
