//! Remembers the latest purge of a fenced host's queues, across the phases of its incident.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::UtcTime;

use crate::Timer;

/// The purges that this leader has sent for one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Purges {
    latest: Option<Purge>,
    /// Whether the latest one that has ended has failed.
    is_failing: bool,
    /// Since when the queues may hold a request for an instance that has left.
    needed_since: Option<UtcTime>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Purge {
    pub(crate) sent_at: UtcTime,
    /// The instances whose requests are gone if it succeeds, each with the ID of its evacuation.
    pub(crate) departures: BTreeMap<String, u64>,
}

impl Purges {
    pub(crate) fn sent_at(&self) -> Option<UtcTime> {
        self.latest.as_ref().map(|purge| purge.sent_at)
    }

    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing
    }

    /// Whether the latest purge was sent to remove the requests of departures.
    pub(crate) fn was_late(&self) -> bool {
        self.latest
            .as_ref()
            .is_some_and(|purge| !purge.departures.is_empty())
    }

    /// Whether the latest purge was sent for these departures.
    pub(crate) fn has_tried(&self, departures: &BTreeMap<String, u64>) -> bool {
        self.latest
            .as_ref()
            .is_some_and(|purge| purge.departures == *departures)
    }

    pub(crate) fn has_been_needed_for(&self, period: Duration, timer: Timer) -> bool {
        self.needed_since
            .is_some_and(|since| timer.has_passed(since, period))
    }

    pub(crate) fn set_needed(&mut self, is_needed: bool, now: UtcTime) {
        if is_needed {
            self.needed_since.get_or_insert(now);
        } else {
            self.needed_since = None;
        }
    }

    pub(crate) fn on_sent(&mut self, purge: Purge) {
        self.latest = Some(purge);
    }

    /// Returns the purge that has ended.
    pub(crate) fn on_ended(&mut self, has_succeeded: bool) -> Option<Purge> {
        self.is_failing = !has_succeeded;
        self.latest.clone()
    }
}
