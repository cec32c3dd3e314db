//! Finds hosts that failed at the same time, for example because a switch rebooted. This works without failure domain
//! tags, across clusters, and across a change of leader.

use std::time::Duration;

use ha_model::UtcTime;

use crate::Outages;
use crate::data::timer::{Timer, between, seconds};

/// Failures that start within this interval are assumed to have a common cause.
const SHARED_CAUSE_WINDOW: Duration = seconds(15);

/// Minimum duration of an outage that is remembered after it ends. Otherwise the frequent short glitches in a large
/// cluster would delay its failovers.
const OUTAGE_MIN: Duration = seconds(10);

/// Maximum number of ended outages that are stored.
const ENDED_MAX: usize = 100;

/// Whether another host's outage began at about the same time as `began`. `outages` must be sorted by start time.
pub(crate) fn has_companion(
    outages: &[(UtcTime, impl AsRef<str>)],
    host: &str,
    began: UtcTime,
) -> bool {
    let earlier = outages.partition_point(|(at, _)| between(*at, began) > SHARED_CAUSE_WINDOW);
    let later = outages.iter().skip(earlier);
    let mut close = later.take_while(|(at, _)| between(began, *at) <= SHARED_CAUSE_WINDOW);
    close.any(|(_, other)| other.as_ref() != host)
}

impl Outages {
    /// Records that a host has returned from an outage that started at `began`.
    pub(crate) fn add_return(&mut self, host: &str, began: UtcTime, now: UtcTime) {
        if between(began, now) < OUTAGE_MIN {
            return;
        }
        let index = self.ended.partition_point(|(at, _)| *at <= began);
        self.ended.insert(index, (began, host.to_owned()));
        let excess = self.ended.len().saturating_sub(ENDED_MAX);
        self.ended.drain(..excess);
        self.returned_at = Some(now);
        // An ended outage that did not start earlier lies within this one.
        self.returns.retain(|(start, _)| *start < began);
        self.returns.push((began, now));
    }

    /// When a host last returned that was down when, or just after, an outage `began`. An outage that began later does
    /// not count, so each host can delay another's failover only once.
    pub(crate) fn last_return_from(&self, began: UtcTime) -> Option<UtcTime> {
        let shared = self
            .returns
            .iter()
            .filter(|(start, end)| between(began, *start) <= SHARED_CAUSE_WINDOW && *end > began);
        shared.map(|(_, end)| *end).max()
    }

    /// Forgets the ended outages once no host has returned for `period`.
    pub(crate) fn expire(&mut self, period: Duration, timer: Timer) {
        if self.returned_at.is_some_and(|at| timer.held(at) >= period) {
            self.returned_at = None;
            self.ended.clear();
        }
        self.returns.retain(|(_, end)| timer.held(*end) < period);
        // The clock may have been set back.
        self.widespread_at = self.widespread_at.min(Some(timer.now));
    }

    /// Records that most hosts are down now. The record changes only every few seconds, since each change is committed.
    pub(crate) fn note_widespread(&mut self, timer: Timer) {
        if timer.is_due(self.widespread_at, SHARED_CAUSE_WINDOW) {
            self.widespread_at = Some(timer.now);
        }
    }

    /// Whether a host that has been down since `began` was down together with most others.
    pub(crate) fn is_widespread(&self, began: UtcTime) -> bool {
        self.widespread_at
            .is_some_and(|at| between(at, began) <= SHARED_CAUSE_WINDOW)
    }
}
