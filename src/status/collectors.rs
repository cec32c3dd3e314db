//! Derives each collector's health and counts the hosts whose state is unknown because of it.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::text::printable;
use super::view::{CollectorView, HostView};
use crate::model::{
    CollectorRow, Fleet, INTERVAL, ObserverRow, StateRow, UnknownReason, believed_for,
    declared_interval, is_same_host, may_be_host, meters,
};

/// For how long a host may be overdue before its collector is said to be deaf, in seconds. Signs of life come each
/// second, and until the next one nobody knows whether the host or the collector is at fault.
const IN_DOUBT_SECONDS: f64 = 3.0;

/// How an agent last reached a collector.
#[derive(Debug, Clone)]
pub(super) struct Contact {
    pub(super) agent: ObserverRow,
    /// None if it has no readings.
    beat: Option<Beat>,
}

/// The reading that shows whether an agent is still received.
#[derive(Debug, Clone, Copy)]
struct Beat {
    reason: Option<UnknownReason>,
    /// Negative until it is overdue.
    overdue_seconds: f64,
}

impl Contact {
    /// One for each agent record.
    pub(super) fn all(fleet: &Fleet) -> Vec<Contact> {
        // The heartbeat of its newest life says whether a host is heard, or without one whatever it said last: a gateway that
        // is gone ends readings of a host that is heard.
        let mut beats: BTreeMap<&str, &StateRow> = BTreeMap::new();
        for row in &fleet.states {
            let known = beats.entry(&row.observer).or_insert(row);
            let [rank, known_rank] =
                [row, *known].map(|row| (row.epoch, row.meter == meters::HEARTBEAT.name));
            if rank > known_rank || (rank == known_rank && row.age_seconds < known.age_seconds) {
                *known = row;
            }
        }
        let agents = fleet.observers.iter();
        let agents = agents.filter(|agent| may_be_host(&agent.observer));
        let contacts = agents.map(|agent| Contact {
            agent: agent.clone(),
            beat: beats.get(agent.observer.as_str()).map(|row| {
                let declared = row.metadata.get(INTERVAL).and_then(declared_interval);
                Beat {
                    reason: row.verdict.reason(),
                    overdue_seconds: row.age_seconds - believed_for(declared).as_secs_f64(),
                }
            }),
        });
        contacts.collect()
    }

    /// Whether its heartbeat was valid when it was read.
    pub(super) fn is_current(&self) -> bool {
        self.beat.is_some_and(|beat| beat.reason.is_none())
    }

    pub(super) fn advance_ages(&mut self, seconds: f64) {
        self.agent.age_seconds += seconds;
        if let Some(beat) = &mut self.beat {
            beat.overdue_seconds += seconds;
        }
    }
}

/// All collectors, by name.
pub(super) fn collector_views<'a>(
    collectors: &[CollectorRow],
    contacts: impl Iterator<Item = &'a Contact> + Clone,
) -> Vec<CollectorView> {
    let views = collectors.iter().map(move |row| {
        let its = contacts.clone();
        let its = its.filter(|contact| contact.agent.collector == row.collector);
        // Readings from the collector's own machine do not show that it receives from the network.
        let machine = row
            .collector
            .rsplit_once(':')
            .map_or(&*row.collector, |it| it.0);
        let is_remote = |observer: &str| !is_same_host(observer, machine);
        let has_remote = its.clone().any(|it| is_remote(&it.agent.observer));
        let reasons = its.filter_map(|it| Some((&it.agent, unheard(it.beat?))));
        let reasons =
            reasons.filter(|(it, why)| why.is_some() || !has_remote || is_remote(&it.observer));
        let (its, reasons): (Vec<_>, Vec<Option<UnknownReason>>) = reasons.unzip();
        let heard_last = its.iter().map(|observer| observer.age_seconds);
        let unheard = reasons.iter().flatten();
        let unknown = unheard.filter(|reason| reason.is_of_collector()).count();
        let is_silent = reasons.contains(&Some(UnknownReason::CollectorSilent));
        // Who hears others isn't deaf. Those that were dead before say nothing.
        let is_deaf = unknown > 0 && reasons.iter().all(Option::is_some);
        CollectorView {
            collector: printable(&row.collector),
            age_seconds: row.age_seconds,
            heard_seconds: heard_last.reduce(f64::min),
            hosts: row.hosts,
            lag_seconds: row.lag_seconds,
            refused: row.refused.clone(),
            unknown_hosts: unknown,
            trouble: match is_silent {
                true => Some(UnknownReason::CollectorSilent),
                false => is_deaf.then_some(UnknownReason::CollectorDeaf),
            },
        }
    });
    views.collect()
}

impl CollectorView {
    /// What it has refused since its start, such as `153 bad signature`; empty if that is nothing.
    pub fn refusals(&self) -> String {
        let refused = self.refused.iter();
        let refused = refused.map(|(why, count)| format!("{count} {}", why.replace('_', " ")));
        Vec::from_iter(refused).join(", ")
    }
}

/// Whether a host has been overdue for longer than a working collector needs to prove its silence.
pub(super) fn is_long_overdue(host: &HostView) -> bool {
    let declared = host.heartbeat.as_ref().and_then(|it| it.interval_seconds);
    let timeout = believed_for(declared).as_secs_f64();
    host.heard_seconds >= Some(timeout + IN_DOUBT_SECONDS)
}

/// Why a host isn't heard any more, by its heartbeat; None if it is heard, or may be.
fn unheard(beat: Beat) -> Option<UnknownReason> {
    let reason = beat.reason?;
    match reason {
        UnknownReason::Silent | UnknownReason::CollectorSilent => Some(reason),
        // It lives, and is heard.
        UnknownReason::ClockOff => None,
        _ => (beat.overdue_seconds >= IN_DOUBT_SECONDS).then_some(reason),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::model::{Metadata, UtcTime, Verdict};

    fn said(observer: &str, age_seconds: f64, reason: Option<UnknownReason>) -> StateRow {
        let at = UtcTime::from_unix_micros(0);
        StateRow {
            observer: observer.to_owned(),
            meter: "m".to_owned(),
            resource_id: observer.to_owned(),
            epoch: 1,
            seq: 1,
            volume: 1.0,
            since: at,
            rounds: 1,
            age_seconds,
            verdict: reason.map_or(Verdict::Up, Verdict::Unknown),
            place: None,
            cluster: None,
            quality: String::new(),
            observed_at: at,
            metadata: Metadata::from([(INTERVAL.to_owned(), 1_u64.into())]),
            paths: BTreeSet::new(),
            confirmed_age_seconds: None,
        }
    }

    /// What is said of a collector that hears these hosts.
    fn trouble(states: &[StateRow]) -> Option<UnknownReason> {
        let hosts: BTreeSet<&String> = states.iter().map(|row| &row.observer).collect();
        let observer = |host: &String| ObserverRow {
            observer: host.clone(),
            epoch: 1,
            seq: 1,
            age_seconds: 0.0,
            clock_behind_seconds: 0.0,
            rival: None,
            collector: "c".to_owned(),
        };
        let fleet = Fleet {
            now: UtcTime::from_unix_micros(0),
            observers: hosts.into_iter().map(observer).collect(),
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
        collector_views(&fleet.collectors, Contact::all(&fleet).iter())[0].trouble
    }

    #[test]
    fn a_collector_is_deaf_if_nobody_is_heard_and_not_for_a_detail() {
        let deaf = Some(UnknownReason::CollectorDeaf);
        let silent = Some(UnknownReason::CollectorSilent);
        for (case, states, expected) in [
            (
                "a gateway that is gone",
                vec![said("a", 0.4, None), said("a", 60.0, deaf)],
                None,
            ),
            (
                "a host that has just died",
                vec![said("a", 3.8, deaf)],
                None,
            ),
            (
                "one of two",
                vec![said("a", 60.0, deaf), said("b", 0.4, None)],
                None,
            ),
            (
                "all",
                vec![said("a", 60.0, deaf), said("b", 61.0, deaf)],
                deaf,
            ),
            (
                "all that were alive",
                vec![
                    said("a", 60.0, deaf),
                    said("b", 900.0, Some(UnknownReason::Silent)),
                ],
                deaf,
            ),
            (
                "all, and one had just told of its instances",
                vec![
                    StateRow {
                        meter: "compute.heartbeat".to_owned(),
                        ..said("a", 9.5, deaf)
                    },
                    StateRow {
                        metadata: Metadata::from([(INTERVAL.to_owned(), 30_u64.into())]),
                        ..said("a", 9.0, deaf)
                    },
                ],
                deaf,
            ),
            (
                "all, and two agents had the name of one",
                vec![
                    said("a", 60.0, deaf),
                    said("b", 61.0, Some(UnknownReason::IdentityConflict)),
                ],
                deaf,
            ),
            (
                "all, and somebody had tried the way to it",
                vec![said("a", 60.0, deaf), said("send-sample@b", 61.0, None)],
                deaf,
            ),
            (
                "one that is heard, and whose clock is off",
                vec![
                    said("a", 60.0, deaf),
                    said("b", 61.0, Some(UnknownReason::ClockOff)),
                ],
                None,
            ),
            (
                "one that is dead",
                vec![said("a", 0.4, silent), said("b", 61.0, silent)],
                silent,
            ),
        ] {
            assert_eq!(trouble(&states), expected, "{case}");
        }
    }
}
