//! Remembers across leaders how the deciders were set up, so that a change of mode is journalled and a lost standby is
//! noticed.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{Decider, Event, EventKind, Policy};
use ha_model::UtcTime;
use serde::{Deserialize, Serialize};

use crate::journal::{Journal, JournalError};

/// The kind and name of the published document.
const KIND: &str = "deciders";
const NAME: &str = "arrangement";

/// For how many seconds a decider is missing before it is reported, and before it is taken as removed. A restart takes
/// less than the first. The alert rule uses the same period as the second.
const REPORT_AFTER_SECONDS: f64 = 60.0;
const FORGET_AFTER_SECONDS: f64 = 86_400.0;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Arrangement {
    /// The modes in words; empty before the first leader.
    modes: String,
    is_stopped: bool,
    running: BTreeSet<String>,
    /// Since when each host's decider has been missing.
    missing: BTreeMap<String, UtcTime>,
}

impl Arrangement {
    pub(super) async fn load(journal: &Journal) -> Result<Arrangement, JournalError> {
        let document = journal.published_one(KIND, NAME).await?;
        Ok(document.map(|(_, stored)| stored).unwrap_or_default())
    }

    /// Takes in the leader's settings and standbys, and stores and journals what has changed.
    pub(super) async fn update(
        &mut self,
        journal: &Journal,
        token: u64,
        policy: &Policy,
        leader: &Decider,
    ) -> Result<(), JournalError> {
        let mut next = self.clone();
        next.modes = describe_modes(policy);
        next.is_stopped = leader.is_stopped;
        let running = leader.standbys.iter().chain([&leader.host]);
        next.set_running(running.cloned().collect(), leader.read_at);
        if next == *self {
            return Ok(());
        }
        let events = self.describe_changes(&next, &leader.host).into_iter();
        let events = events.map(|message| Event {
            at: leader.read_at,
            host: String::new(),
            incident: None,
            kind: EventKind::Command,
            message,
            basis: None,
        });
        let events: Vec<Event> = events.collect();
        journal.add_entries(token, &events).await?;
        journal
            .publish(token, KIND, &[(NAME.to_owned(), &next)], &[])
            .await?;
        *self = next;
        Ok(())
    }

    /// The hosts whose decider has stopped and has not been replaced.
    pub(super) fn lost_standbys(&self, now: UtcTime) -> Vec<String> {
        let missing = self.missing.iter();
        let lost = missing.filter(|(_, since)| now.seconds_since(**since) >= REPORT_AFTER_SECONDS);
        lost.map(|(host, _)| host.clone()).collect()
    }

    fn set_running(&mut self, running: BTreeSet<String>, now: UtcTime) {
        for host in self.running.difference(&running) {
            self.missing.insert(host.clone(), now);
        }
        for host in running.difference(&self.running) {
            // A decider on a new host replaces a missing one.
            if self.missing.remove(host).is_none() {
                self.missing.pop_first();
            }
        }
        self.missing
            .retain(|_, since| now.seconds_since(*since) < FORGET_AFTER_SECONDS);
        self.running = running;
    }

    fn describe_changes(&self, next: &Arrangement, host: &str) -> Vec<String> {
        let mut messages = Vec::new();
        if !self.modes.is_empty() && self.modes != next.modes {
            messages.push(format!(
                "the configuration on {host} has changed the mode from {} to {}",
                self.modes, next.modes
            ));
        }
        if self.is_stopped != next.is_stopped {
            messages.push(if next.is_stopped {
                format!("the stop file on {host} suspends all actions")
            } else {
                format!("the leader on {host} has no stop file; actions resume")
            });
        }
        messages
    }
}

/// Such as `auto` or `auto (east: observe)`.
fn describe_modes(policy: &Policy) -> String {
    let clusters = policy.cluster_modes.iter();
    let clusters: Vec<String> = clusters
        .map(|(cluster, mode)| format!("{cluster}: {mode}"))
        .collect();
    if clusters.is_empty() {
        policy.mode.to_string()
    } else {
        format!("{} ({})", policy.mode, clusters.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_is_lost_after_a_minute_until_it_returns_is_replaced_or_forgotten() {
        let mut arrangement = Arrangement::default();
        for (second, running, lost) in [
            (0, "a b", ""),
            (10, "a", ""),
            (70, "a", "b"),
            (80, "a b", ""),
            (90, "b", ""),
            (200, "b", "a"),
            (210, "b c", ""),
            (220, "c", ""),
            (86_000, "c", "b"),
            (87_000, "c", ""),
        ] {
            let now = UtcTime::from_unix_micros(second * 1_000_000);
            arrangement.set_running(running.split(' ').map(str::to_owned).collect(), now);
            assert_eq!(arrangement.lost_standbys(now).join(" "), lost, "{second}");
        }
    }
}
