//! Derives each collector's health, and counts the hosts whose state is unknown because of a collector problem.
//!
//! A collector can fail in two ways. It is silent if its own heartbeat has stopped. It is deaf if it still writes its
//! heartbeat, but no readings from its hosts reach it. In both cases the hosts look unresponsive although they may be
//! healthy.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::{
    CollectorRow, Fleet, INTERVAL, ReporterRow, StateRow, UnknownReason, believed_for,
    declared_interval, is_same_host, may_be_host, meters,
};
use ha_support::text::printable;

use super::view::{CollectorView, HostView};

/// Number of seconds for which a host's heartbeat may be overdue before its collector is reported as deaf (receiving
/// nothing). A collector writes its own heartbeat every second. Until the next collector heartbeat, it is unclear
/// whether the host or the collector is at fault.
const OVERDUE_GRACE_SECONDS: f64 = 3.0;

/// Returns a view of each collector, in the order of `collectors`.
pub(super) fn collector_views<'a>(
    collectors: &[CollectorRow],
    contacts: impl Iterator<Item = &'a Contact> + Clone,
) -> Vec<CollectorView> {
    collectors
        .iter()
        .map(move |row| {
            let assigned: Vec<&Contact> = contacts
                .clone()
                .filter(|contact| contact.agent.collector == row.collector)
                .collect();
            collector_view(row, &assigned)
        })
        .collect()
}

/// Derives a collector's health from the agents that report to it.
fn collector_view(row: &CollectorRow, assigned: &[&Contact]) -> CollectorView {
    let Reception {
        silence_reasons,
        is_receiving,
        heard_seconds,
    } = Reception::of(row, assigned);
    let unknown_hosts = silence_reasons
        .iter()
        .filter(|reason| reason.is_of_collector())
        .count();
    // The collector is deaf if some host's state is unknown because of the collector, and no host's readings get
    // through. A host that is known to be silent itself counts neither for nor against the collector.
    let is_deaf = unknown_hosts > 0 && !is_receiving;
    let trouble = if silence_reasons.contains(&UnknownReason::CollectorSilent) {
        Some(UnknownReason::CollectorSilent)
    } else if is_deaf {
        Some(UnknownReason::CollectorDeaf)
    } else {
        None
    };
    CollectorView {
        collector: printable(&row.collector),
        age_seconds: row.age_seconds,
        heard_seconds,
        hosts: row.hosts,
        lag_seconds: row.lag_seconds,
        refused: row.refused.clone(),
        unknown_hosts,
        trouble,
    }
}

/// What a collector receives from the agents that report to it.
struct Reception {
    /// For each agent that has stopped reporting, the reason.
    silence_reasons: Vec<UnknownReason>,
    /// Whether any agent's readings still get through.
    is_receiving: bool,
    /// Seconds since any agent was last seen.
    heard_seconds: Option<f64>,
}

impl Reception {
    fn of(row: &CollectorRow, assigned: &[&Contact]) -> Self {
        // A collector is named `MACHINE:PORT`.
        let machine = match row.collector.rsplit_once(':') {
            Some((machine, _port)) => machine,
            None => &row.collector,
        };
        let is_local = |contact: &Contact| is_same_host(&contact.agent.reporter, machine);
        let has_remote_agent = assigned.iter().any(|contact| !is_local(contact));

        let mut ages = Vec::new();
        let mut silence_reasons = Vec::new();
        let mut is_receiving = false;
        for contact in assigned {
            let Some(liveness) = contact.liveness else {
                continue;
            };
            if let Some(reason) = silence_reason(liveness) {
                silence_reasons.push(reason);
                ages.push(contact.agent.age_seconds);
                continue;
            }
            // Readings from the collector's own machine do not prove that it can receive from the network, so they
            // count only if it has no other agents.
            if !is_local(contact) || !has_remote_agent {
                is_receiving = true;
                ages.push(contact.agent.age_seconds);
            }
        }
        Reception {
            silence_reasons,
            is_receiving,
            heard_seconds: ages.into_iter().reduce(f64::min),
        }
    }
}

/// An agent's latest contact with a collector.
#[derive(Debug, Clone)]
pub(super) struct Contact {
    pub(crate) agent: ReporterRow,
    /// The agent's liveness reading, or `None` if it has no readings.
    liveness: Option<LivenessReading>,
}

/// The reading that shows whether an agent is still reporting.
#[derive(Debug, Clone, Copy)]
struct LivenessReading {
    /// Why the reading is no longer valid, or `None` while it is valid.
    reason: Option<UnknownReason>,
    /// Seconds since the reading expired; negative while it is valid.
    overdue_seconds: f64,
}

impl LivenessReading {
    fn from_row(row: &StateRow) -> Self {
        let interval = row.metadata.get(INTERVAL).and_then(declared_interval);
        LivenessReading {
            reason: row.verdict.reason(),
            overdue_seconds: row.age_seconds - validity_seconds(interval),
        }
    }
}

/// Returns how long a reading with this polling interval stays valid.
fn validity_seconds(interval_seconds: Option<f64>) -> f64 {
    believed_for(interval_seconds).as_secs_f64()
}

impl Contact {
    /// Returns one contact per agent record.
    pub(crate) fn all_in_fleet(fleet: &Fleet) -> Vec<Contact> {
        let readings = liveness_readings(&fleet.states);
        fleet
            .reporters
            .iter()
            .filter(|agent| may_be_host(&agent.reporter))
            .map(|agent| Contact {
                agent: agent.clone(),
                liveness: readings
                    .get(agent.reporter.as_str())
                    .map(|row| LivenessReading::from_row(row)),
            })
            .collect()
    }

    /// Whether the agent's heartbeat was valid when it was read.
    pub(super) fn is_current(&self) -> bool {
        self.liveness
            .is_some_and(|liveness| liveness.reason.is_none())
    }

    pub(super) fn advance_ages(&mut self, seconds: f64) {
        self.agent.age_seconds += seconds;
        if let Some(liveness) = &mut self.liveness {
            liveness.overdue_seconds += seconds;
        }
    }
}

/// Picks each agent's liveness reading: the heartbeat of the newest epoch or, without one, the latest reading.
fn liveness_readings(states: &[StateRow]) -> BTreeMap<&str, &StateRow> {
    let mut readings = BTreeMap::new();
    for row in states {
        let best = readings.entry(row.reporter.as_str()).or_insert(row);
        if shows_liveness_better(row, best) {
            *best = row;
        }
    }
    readings
}

fn shows_liveness_better(row: &StateRow, other: &StateRow) -> bool {
    // The epoch grows with each restart of the agent.
    if row.epoch != other.epoch {
        return row.epoch > other.epoch;
    }
    // The heartbeat is preferred because other readings can expire on a live host, for example when a gateway is
    // removed.
    let is_heartbeat = |row: &StateRow| row.meter == meters::HEARTBEAT.name;
    if is_heartbeat(row) != is_heartbeat(other) {
        return is_heartbeat(row);
    }
    row.age_seconds < other.age_seconds
}

impl CollectorView {
    /// Describes the messages rejected since the collector started, such as `153 bad signature`. Empty if there were
    /// none.
    pub fn refusals(&self) -> String {
        let counts: Vec<String> = self
            .refused
            .iter()
            .map(|(reason, count)| format!("{count} {}", reason.replace('_', " ")))
            .collect();
        counts.join(", ")
    }
}

/// Whether a host's heartbeat has been overdue for so long that a working collector would have confirmed the host as
/// silent.
pub(crate) fn is_long_overdue(host: &HostView) -> bool {
    let interval_seconds = host
        .heartbeat
        .as_ref()
        .and_then(|heartbeat| heartbeat.interval_seconds);
    let timeout = validity_seconds(interval_seconds);
    host.heard_seconds
        .is_some_and(|seconds| seconds >= timeout + OVERDUE_GRACE_SECONDS)
}

/// Returns the reason why a host has stopped reporting, based on its heartbeat. Returns `None` if the host is still
/// reporting, or might be.
fn silence_reason(liveness: LivenessReading) -> Option<UnknownReason> {
    match liveness.reason {
        // The heartbeat is valid.
        None => None,
        // The host's clock is wrong, but its readings arrive.
        Some(UnknownReason::ClockOff) => None,
        // The database has already found out whether the host or its collector has stopped.
        Some(UnknownReason::Silent | UnknownReason::CollectorSilent) => liveness.reason,
        // Any other reason counts only after the grace period.
        Some(_) if liveness.overdue_seconds >= OVERDUE_GRACE_SECONDS => liveness.reason,
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ha_model::{Metadata, ReadingStatus, UtcTime};

    use super::*;

    fn reading(reporter: &str, age_seconds: f64, reason: Option<UnknownReason>) -> StateRow {
        let at = UtcTime::from_unix_micros(0);
        StateRow {
            reporter: reporter.to_owned(),
            meter: "m".to_owned(),
            resource_id: reporter.to_owned(),
            epoch: 1,
            seq: 1,
            volume: 1.0,
            since: at,
            rounds: 1,
            age_seconds,
            verdict: reason.map_or(ReadingStatus::Up, ReadingStatus::Unknown),
            place: None,
            cluster: None,
            quality: String::new(),
            observed_at: at,
            metadata: Metadata::from([(INTERVAL.to_owned(), 1_u64.into())]),
            paths: BTreeSet::new(),
            confirmed_age_seconds: None,
        }
    }

    /// Returns the problem reported for a collector that received these states.
    fn trouble(states: &[StateRow]) -> Option<UnknownReason> {
        let hosts: BTreeSet<&String> = states.iter().map(|row| &row.reporter).collect();
        let reporter = |host: &String| ReporterRow {
            reporter: host.clone(),
            epoch: 1,
            seq: 1,
            age_seconds: 0.0,
            clock_behind_seconds: 0.0,
            rival: None,
            collector: "c".to_owned(),
        };
        let fleet = Fleet {
            counted: Default::default(),
            now: UtcTime::from_unix_micros(0),
            reporters: hosts.into_iter().map(reporter).collect(),
            states: states.to_vec(),
            paths: Vec::new(),
            rounds: Vec::new(),
            collectors: vec![CollectorRow {
                collector: "c".to_owned(),
                age_seconds: 0.5,
                hosts: 2,
                lag_seconds: 0.1,
                refused: BTreeMap::new(),
            }],
        };
        collector_views(&fleet.collectors, Contact::all_in_fleet(&fleet).iter())[0].trouble
    }

    #[test]
    fn collector_is_deaf_only_if_no_host_is_reporting() {
        let deaf = Some(UnknownReason::CollectorDeaf);
        let silent = Some(UnknownReason::CollectorSilent);
        for (case, states, expected) in [
            (
                "a removed gateway",
                vec![reading("a", 0.4, None), reading("a", 60.0, deaf)],
                None,
            ),
            (
                "a host that has just died",
                vec![reading("a", 3.8, deaf)],
                None,
            ),
            (
                "one of two",
                vec![reading("a", 60.0, deaf), reading("b", 0.4, None)],
                None,
            ),
            (
                "all",
                vec![reading("a", 60.0, deaf), reading("b", 61.0, deaf)],
                deaf,
            ),
            (
                "all that were alive",
                vec![
                    reading("a", 60.0, deaf),
                    reading("b", 900.0, Some(UnknownReason::Silent)),
                ],
                deaf,
            ),
            (
                "all, and one had just reported its instances",
                vec![
                    StateRow {
                        meter: "compute.heartbeat".to_owned(),
                        ..reading("a", 9.5, deaf)
                    },
                    StateRow {
                        metadata: Metadata::from([(INTERVAL.to_owned(), 30_u64.into())]),
                        ..reading("a", 9.0, deaf)
                    },
                ],
                deaf,
            ),
            (
                "all, and two agents shared a host name",
                vec![
                    reading("a", 60.0, deaf),
                    reading("b", 61.0, Some(UnknownReason::IdentityConflict)),
                ],
                deaf,
            ),
            (
                "all, and send-sample had tested the path",
                vec![
                    reading("a", 60.0, deaf),
                    reading("send-sample@b", 61.0, None),
                ],
                deaf,
            ),
            (
                "one that is reporting, and whose clock is off",
                vec![
                    reading("a", 60.0, deaf),
                    reading("b", 61.0, Some(UnknownReason::ClockOff)),
                ],
                None,
            ),
            (
                "a dead collector",
                vec![reading("a", 0.4, silent), reading("b", 61.0, silent)],
                silent,
            ),
        ] {
            assert_eq!(trouble(&states), expected, "{case}");
        }
    }
}
