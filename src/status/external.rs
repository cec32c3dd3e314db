//! Summarises external probes: pings sent to a host by another node, the observer.
//!
//! An observer reports `host.connectivity` for each host and two meters for each network. It reports a local error as
//! `pollster.failed`. The error can concern the whole poll (`host.connectivity`), a network (`host_network/NETWORK`) or
//! one address (`host_network/HOST/NETWORK`). Readings older than such an error are stale. Probes of the observer's own
//! host are ignored.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{StateRow, meters};
use ha_support::text::printable;

use super::identity::conflict_view;
use super::rows::{
    HostRows, gateway_status, has_answered, is_same_round, is_valid, order, text_of,
};
use super::view::{ObserverView, OutsideNetworkView, OutsideView};

/// The prefix of the pollster names for one network, or for one host on one network.
const NETWORK_POLLSTER: &str = "host_network/";

/// One observer's probe results for other hosts.
pub(super) struct ExternalProbes<'a> {
    rows: &'a HostRows<'a>,
    /// The probed networks of each target host.
    hosts: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// The observer's newest probe result or probe failure.
    newest: &'a StateRow,
}

/// Whether the pollster with this name probes other hosts.
pub(super) fn is_external_pollster(pollster: &str) -> bool {
    pollster == meters::HOST_CONNECTIVITY.name || pollster.starts_with(NETWORK_POLLSTER)
}

impl<'a> ExternalProbes<'a> {
    /// Collects an observer's probe results. Returns `None` if the agent does not probe other hosts.
    pub(super) fn of(rows: &'a HostRows<'a>) -> Option<Self> {
        let mut readings = network_readings(rows);
        readings.extend(rows.of_meter(&meters::HOST_CONNECTIVITY));
        let mut hosts: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for row in &readings {
            let mut parts = row.resource_id.splitn(2, '/');
            let networks = hosts.entry(parts.next().unwrap_or_default()).or_default();
            networks.extend(parts);
        }
        hosts.remove(rows.host);
        let failures = rows.failures().into_iter();
        let failures = failures.filter(|(pollster, _)| is_external_pollster(pollster));
        let all = readings.into_iter().chain(failures.map(|(_, row)| row));
        // An observer that has no targets yet sends only heartbeats.
        let heartbeat = rows.get(&meters::HEARTBEAT, rows.host);
        let role = heartbeat.and_then(|row| row.metadata.get("role")?.as_str());
        let idle = heartbeat.filter(|_| role == Some("observer"));
        Some(ExternalProbes {
            rows,
            hosts,
            newest: all.max_by_key(|row| order(row)).or(idle)?,
        })
    }

    /// Returns the probe results by target host.
    pub(super) fn views(&self) -> Vec<(&'a str, OutsideView)> {
        let hosts = self.hosts.iter();
        hosts
            .filter_map(|(host, networks)| Some((*host, self.view(host, networks)?)))
            .collect()
    }

    /// Builds the view of the observer itself, with counts of its probe results.
    pub(super) fn observer_view(
        &self,
        is_host: bool,
        views: &[(&str, OutsideView)],
    ) -> ObserverView {
        let count = |answers| {
            let hosts = views.iter().filter(|(_, view)| view.answers == answers);
            hosts.count()
        };
        let failures = self.rows.failures().into_iter();
        let failures = failures.filter(|(pollster, row)| self.is_active(pollster, row));
        ObserverView {
            observer: printable(self.rows.host),
            is_host,
            hosts_answering: count(Some(true)),
            hosts_silent: count(Some(false)),
            hosts_unknown: count(None),
            age_seconds: self.newest.age_seconds,
            stale: !is_valid(self.newest),
            conflict: self.rows.observer.and_then(conflict_view),
            clock_behind_seconds: self.rows.clock_behind_seconds(),
            heartbeat: self.rows.heartbeat_view(),
            failures: failures
                .map(|(pollster, row)| self.rows.failure_view(pollster, row))
                .collect(),
            outside: Vec::new(),
            paths: self.rows.path_views(),
        }
    }

    fn view(&self, host: &str, on: &BTreeSet<&str>) -> Option<OutsideView> {
        let views = on
            .iter()
            .filter_map(|network| self.network_view(host, network));
        let networks: Vec<OutsideNetworkView> = views.collect();
        let whole = self.rows.get(&meters::HOST_CONNECTIVITY, host);
        let is_known = |row: &&StateRow| !self.is_stale(row, host, on);
        let ages = networks.iter().map(|network| network.age_seconds);
        let ages = ages.chain(whole.map(|row| row.age_seconds));
        Some(OutsideView {
            observer: printable(self.rows.host),
            answers: match whole.filter(is_known).map(|row| row.volume) {
                Some(1.0) => Some(true),
                Some(0.0) => Some(false),
                _ => None,
            },
            age_seconds: ages.reduce(f64::min)?,
            stale: !whole.is_some_and(|row| is_known(&row))
                && networks.iter().all(|network| network.stale),
            networks,
        })
    }

    fn network_view(&self, host: &str, network: &str) -> Option<OutsideNetworkView> {
        let resource_id = format!("{host}/{network}");
        let connectivity = self
            .rows
            .get(&meters::HOST_NETWORK_CONNECTIVITY, &resource_id);
        let status = self.rows.get(&meters::HOST_NETWORK_STATUS, &resource_id);
        let anchor = connectivity.or(status)?;
        let status = status.filter(|row| is_same_round(row, anchor));
        let answered = match connectivity {
            Some(row) => row.volume == 1.0,
            None => status.is_some_and(has_answered),
        };
        let stale = self.is_stale(anchor, host, &[network].into());
        Some(OutsideNetworkView {
            network: printable(network),
            address: anchor.metadata.get("address").and_then(text_of),
            status: status.map(|row| gateway_status(row.volume)),
            age_seconds: anchor.age_seconds,
            held_seconds: self.rows.held_seconds(anchor),
            stale,
            answers: answered && !stale,
        })
    }

    /// Whether a reading about a host on these networks is stale. A reading is stale if it has expired, or if the
    /// pollster that produced it has failed since.
    fn is_stale(&self, row: &StateRow, host: &str, networks: &BTreeSet<&str>) -> bool {
        let prevents = |pollster: &str| {
            let pollster = format!("{}/{pollster}", self.rows.host);
            let failure = self.rows.get(&meters::POLLSTER_FAILED, &pollster);
            failure.is_some_and(|failure| is_after(failure, row))
        };
        !is_valid(row)
            || prevents(&meters::HOST_CONNECTIVITY.name)
            || networks.iter().any(|network| {
                prevents(&format!("{NETWORK_POLLSTER}{network}"))
                    || prevents(&format!("{NETWORK_POLLSTER}{host}/{network}"))
            })
    }

    /// Whether a pollster's failure to probe other hosts is still active: its reading has not expired, and no
    /// successful reading has arrived since.
    fn is_active(&self, pollster: &str, failure: &StateRow) -> bool {
        let is_after = |row: &StateRow| is_after(row, failure);
        let is_over = match pollster.strip_prefix(NETWORK_POLLSTER) {
            None => is_after(self.newest),
            Some(place) if place.contains('/') => {
                let reading = self.rows.get(&meters::HOST_NETWORK_CONNECTIVITY, place);
                reading.is_some_and(is_after)
            }
            Some(network) => {
                let network = format!("/{network}");
                let mut readings = network_readings(self.rows).into_iter();
                readings.any(|row| row.resource_id.ends_with(&network) && is_after(row))
            }
        };
        is_external_pollster(pollster) && is_valid(failure) && !is_over
    }
}

/// Returns all per-network probe readings.
fn network_readings<'a>(rows: &HostRows<'a>) -> Vec<&'a StateRow> {
    let mut readings = rows.of_meter(&meters::HOST_NETWORK_CONNECTIVITY);
    readings.extend(rows.of_meter(&meters::HOST_NETWORK_STATUS));
    readings
}

/// Whether `row` is from a later poll than `other`. Comparing sequence numbers is not enough, because each reading
/// within a poll has its own number.
fn is_after(row: &StateRow, other: &StateRow) -> bool {
    order(row) > order(other) && !is_same_round(row, other)
}
