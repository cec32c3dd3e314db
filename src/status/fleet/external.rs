//! Summarises external probes: pings sent to a host by another node, the observer.
//!
//! An observer reports `host.connectivity` for each host and two meters for each network. It reports a local error as
//! `pollster.failed`. The error can concern the whole poll (`host.connectivity`), a network (`host_network/NETWORK`) or
//! one address (`host_network/HOST/NETWORK`). Readings older than such an error are stale. Probes of the observer's own
//! host are ignored.
//!
//! The `volume` of a connectivity reading is 1 if the host has replied, and 0 if not.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{StateRow, Value, meters};
use ha_support::text::printable;

use super::identity::conflict_view;
use super::rows::{
    HostRows, gateway_status, has_answered, is_same_poll, is_valid, metadata_text, recency,
};
use super::view::{ObserverView, OutsideNetworkView, OutsideView};

/// The prefix of the pollster names for one network, or for one host on one network.
const NETWORK_POLLSTER: &str = "host_network/";

/// One observer's probe results for other hosts.
pub(super) struct ExternalProbes<'a> {
    rows: &'a HostRows<'a>,
    /// The probed networks of each target host.
    networks_by_host: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// The observer's newest probe result or probe failure. Without either, its heartbeat.
    newest: &'a StateRow,
}

/// Whether the pollster with this name probes other hosts.
pub(super) fn is_external_pollster(pollster: &str) -> bool {
    pollster == meters::HOST_CONNECTIVITY.name || pollster.starts_with(NETWORK_POLLSTER)
}

impl<'a> ExternalProbes<'a> {
    /// Collects an observer's probe results. Returns `None` if the agent does not probe other hosts.
    pub(crate) fn from_rows(rows: &'a HostRows<'a>) -> Option<Self> {
        let mut readings = network_readings(rows);
        readings.extend(rows.readings_of_meter(&meters::HOST_CONNECTIVITY));
        let mut networks_by_host = probed_networks(&readings);
        networks_by_host.remove(rows.host);

        let failures = rows
            .failure_rows()
            .into_iter()
            .filter(|(pollster, _)| is_external_pollster(pollster))
            .map(|(_, row)| row);
        let newest_result = readings
            .into_iter()
            .chain(failures)
            .max_by_key(|row| recency(row));
        // An observer that has no targets yet sends only heartbeats.
        let observer_heartbeat = rows
            .get(&meters::HEARTBEAT, rows.host)
            .filter(|row| row.metadata.get("role").and_then(Value::as_str) == Some("observer"));
        // An agent with neither is not an observer.
        let newest = newest_result.or(observer_heartbeat)?;
        Some(ExternalProbes {
            rows,
            networks_by_host,
            newest,
        })
    }

    /// Returns the probe results by target host.
    pub(crate) fn target_views(&self) -> Vec<(&'a str, OutsideView)> {
        self.networks_by_host
            .iter()
            .filter_map(|(host, networks)| Some((*host, self.target_view(host, networks)?)))
            .collect()
    }

    /// Builds the view of the observer itself, with counts of its probe results.
    pub(super) fn observer_view(
        &self,
        is_host: bool,
        views: &[(&str, OutsideView)],
    ) -> ObserverView {
        // `answers` is `None` for a host without a valid result.
        let count_hosts = |answers| {
            views
                .iter()
                .filter(|(_, view)| view.answers == answers)
                .count()
        };
        let failures = self
            .rows
            .failure_rows()
            .into_iter()
            .filter(|(pollster, row)| self.is_failure_active(pollster, row))
            .map(|(pollster, row)| self.rows.failure_view(pollster, row))
            .collect();
        ObserverView {
            observer: printable(self.rows.host),
            is_host,
            hosts_answering: count_hosts(Some(true)),
            hosts_silent: count_hosts(Some(false)),
            hosts_unknown: count_hosts(None),
            age_seconds: self.newest.age_seconds,
            stale: !is_valid(self.newest),
            conflict: self.rows.agent_record.and_then(conflict_view),
            clock_behind_seconds: self.rows.clock_behind_seconds(),
            heartbeat: self.rows.heartbeat_view(),
            failures,
            outside: Vec::new(),
            paths: self.rows.path_views(),
        }
    }

    /// Returns the results for one target host, or `None` if there is no reading about it.
    fn target_view(&self, host: &str, network_names: &BTreeSet<&str>) -> Option<OutsideView> {
        let networks: Vec<OutsideNetworkView> = network_names
            .iter()
            .filter_map(|network| self.network_view(host, network))
            .collect();
        // The overall reading tells whether the host replied on any network.
        let overall = self.rows.get(&meters::HOST_CONNECTIVITY, host);
        let valid_overall = overall.filter(|row| !self.is_stale(row, host, network_names));
        let age_seconds = networks
            .iter()
            .map(|network| network.age_seconds)
            .chain(overall.map(|row| row.age_seconds))
            .reduce(f64::min)?;
        Some(OutsideView {
            observer: printable(self.rows.host),
            answers: match valid_overall.map(|row| row.volume) {
                Some(1.0) => Some(true),
                Some(0.0) => Some(false),
                _ => None,
            },
            age_seconds,
            stale: valid_overall.is_none() && networks.iter().all(|network| network.stale),
            networks,
        })
    }

    /// Returns the result for a host on one network. The connectivity reading tells whether the host replied, and the
    /// status reading adds why not. Either can be lost on the way, so each stands in for the other.
    fn network_view(&self, host: &str, network: &str) -> Option<OutsideNetworkView> {
        let resource_id = format!("{host}/{network}");
        let connectivity = self
            .rows
            .get(&meters::HOST_NETWORK_CONNECTIVITY, &resource_id);
        let status = self.rows.get(&meters::HOST_NETWORK_STATUS, &resource_id);
        let latest = connectivity.or(status)?;
        // If this poll's status did not arrive, the database still holds that of an earlier poll.
        let status = status.filter(|row| is_same_poll(row, latest));
        let answered = match connectivity {
            Some(row) => row.volume == 1.0,
            None => status.is_some_and(has_answered),
        };
        let stale = self.is_stale(latest, host, &[network].into());
        Some(OutsideNetworkView {
            network: printable(network),
            address: metadata_text(latest, "address"),
            status: status.map(|row| gateway_status(row.volume)),
            age_seconds: latest.age_seconds,
            held_seconds: self.rows.seconds_since_change(latest),
            stale,
            answers: answered && !stale,
        })
    }

    /// Whether a reading about a host on these networks is stale. A reading is stale if it has expired, or if the
    /// pollster that produced it has failed since.
    fn is_stale(&self, row: &StateRow, host: &str, networks: &BTreeSet<&str>) -> bool {
        let has_failed_since = |pollster: &str| {
            let failure = self.rows.get_part(&meters::POLLSTER_FAILED, pollster);
            failure.is_some_and(|failure| is_from_later_poll(failure, row))
        };
        if !is_valid(row) {
            return true;
        }
        let whole_poll: &str = &meters::HOST_CONNECTIVITY.name;
        has_failed_since(whole_poll)
            || networks.iter().any(|network| {
                let whole_network = format!("{NETWORK_POLLSTER}{network}");
                let one_address = format!("{NETWORK_POLLSTER}{host}/{network}");
                has_failed_since(&whole_network) || has_failed_since(&one_address)
            })
    }

    /// Whether a pollster's failure to probe other hosts is still active: its reading has not expired, and no
    /// successful reading has arrived since.
    fn is_failure_active(&self, pollster: &str, failure: &StateRow) -> bool {
        is_external_pollster(pollster)
            && is_valid(failure)
            && !self.has_recovered(pollster, failure)
    }

    /// Whether a later poll has given a result for what the pollster failed to probe.
    fn has_recovered(&self, pollster: &str, failure: &StateRow) -> bool {
        let is_later = |row: &StateRow| is_from_later_poll(row, failure);
        match pollster.strip_prefix(NETWORK_POLLSTER) {
            // The whole poll failed, so any later result ends the failure.
            None => is_later(self.newest),
            // One address failed, and the rest of the name is `HOST/NETWORK`.
            Some(resource_id) if resource_id.contains('/') => self
                .rows
                .get(&meters::HOST_NETWORK_CONNECTIVITY, resource_id)
                .is_some_and(is_later),
            // One network failed, so a later result for any host on that network ends the failure.
            Some(network) => {
                let suffix = format!("/{network}");
                network_readings(self.rows)
                    .into_iter()
                    .any(|row| row.resource_id.ends_with(&suffix) && is_later(row))
            }
        }
    }
}

/// Returns the hosts that the readings are about, each with the networks on which it was probed.
fn probed_networks<'a>(readings: &[&'a StateRow]) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let mut networks_by_host: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for &row in readings {
        // The resource is `HOST/NETWORK`, or `HOST` for the result across all networks.
        if let Some((host, network)) = row.resource_id.split_once('/') {
            networks_by_host.entry(host).or_default().insert(network);
        } else {
            networks_by_host
                .entry(row.resource_id.as_str())
                .or_default();
        }
    }
    networks_by_host
}

/// Returns all per-network probe readings.
fn network_readings<'a>(rows: &HostRows<'a>) -> Vec<&'a StateRow> {
    let mut readings = rows.readings_of_meter(&meters::HOST_NETWORK_CONNECTIVITY);
    readings.extend(rows.readings_of_meter(&meters::HOST_NETWORK_STATUS));
    readings
}

/// Whether `row` is from a later poll than `other`. Comparing sequence numbers is not enough, because each reading
/// within a poll has its own number.
fn is_from_later_poll(row: &StateRow, other: &StateRow) -> bool {
    recency(row) > recency(other) && !is_same_poll(row, other)
}
