//! Finds hosts that failed at the same time, for example because a switch rebooted. This works without failure domain
//! tags, across clusters, and across a change of leader.
//!
//! Such hosts are *companions*. They will probably return together too, so each gets a longer grace period before it is
//! powered off. An outage is *widespread* if most hosts of the fleet were down at once.
//!
//! [`Outages`] keeps two lists of the outages that have ended recently. `ended` has the start time and host of each, to
//! find a companion that has already returned. `returns` has start and end times, to find when the last one returned.

use std::time::Duration;

use ha_model::UtcTime;

use crate::Outages;
use crate::data::timer::{Timer, between, seconds};

/// Failures that start within this interval are assumed to have a common cause.
const SHARED_CAUSE_WINDOW: Duration = seconds(15);

/// Minimum duration of an outage that is remembered after it ends. A shorter one only delays a guest's requests, and the
/// frequent glitches in a large cluster would delay its failovers.
pub(crate) const OUTAGE_MIN: Duration = seconds(10);

/// Maximum number of ended outages that are stored.
const ENDED_MAX: usize = 100;

/// Whether another host's outage began at about the same time as `began`. `outages` must be sorted by start time.
pub(crate) fn has_companion(
    outages: &[(UtcTime, impl AsRef<str>)],
    host: &str,
    began: UtcTime,
) -> bool {
    let first_in_window =
        outages.partition_point(|(other_began, _)| exceeds_window(*other_began, began));
    for (other_began, other_host) in outages.iter().skip(first_in_window) {
        if exceeds_window(began, *other_began) {
            break;
        }
        if other_host.as_ref() != host {
            return true;
        }
    }
    false
}

/// Whether `second` is more than `SHARED_CAUSE_WINDOW` after `first`. An earlier `second` never is.
fn exceeds_window(first: UtcTime, second: UtcTime) -> bool {
    between(first, second) > SHARED_CAUSE_WINDOW
}

impl Outages {
    /// Records that a host has returned from an outage that started at `began`.
    pub(crate) fn add_return(&mut self, host: &str, began: UtcTime, now: UtcTime) {
        if between(began, now) < OUTAGE_MIN {
            return;
        }
        // Keep `ended` sorted by start time, and drop its oldest entries if it is full.
        let index = self.ended.partition_point(|(start, _)| *start <= began);
        self.ended.insert(index, (began, host.to_owned()));
        let excess = self.ended.len().saturating_sub(ENDED_MAX);
        self.ended.drain(..excess);
        self.returned_at = Some(now);
        // Drop the outages that lie entirely within this one. `last_return_from` would always prefer this one to them.
        self.returns.retain(|(start, _)| *start < began);
        self.returns.push((began, now));
    }

    /// Returns when a host last came back from the same outage as a host that has been down since `began`.
    ///
    /// An ended outage is the same one if it started no later than `SHARED_CAUSE_WINDOW` after `began`, and ended after
    /// `began`. A return restarts the long grace period. Later outages do not count, since a host that fails again and
    /// again could otherwise delay a failover for ever.
    pub(crate) fn last_return_from(&self, began: UtcTime) -> Option<UtcTime> {
        self.returns
            .iter()
            .filter(|(start, end)| !exceeds_window(began, *start) && *end > began)
            .map(|(_, end)| *end)
            .max()
    }

    /// Forgets the ended outages once no host has returned for `period`.
    pub(crate) fn expire(&mut self, period: Duration, timer: Timer) {
        if self
            .returned_at
            .is_some_and(|at| timer.observed_for(at) >= period)
        {
            self.returned_at = None;
            self.ended.clear();
        }
        self.returns
            .retain(|(_, end)| timer.observed_for(*end) < period);
        // If the clock was set back, this time may lie in the future.
        if self.widespread_at.is_some_and(|at| at > timer.now) {
            self.widespread_at = Some(timer.now);
        }
    }

    /// Records that most hosts are down now. Each change is a database write, so the time is not updated in every step.
    pub(crate) fn note_widespread(&mut self, timer: Timer) {
        if timer.is_due(self.widespread_at, SHARED_CAUSE_WINDOW) {
            self.widespread_at = Some(timer.now);
        }
    }

    /// Whether a host that has been down since `began` was down together with most others. That is so if most hosts
    /// were seen down at some time after `began`, or up to `SHARED_CAUSE_WINDOW` before it.
    pub(crate) fn is_widespread(&self, began: UtcTime) -> bool {
        self.widespread_at
            .is_some_and(|widespread_at| !exceeds_window(widespread_at, began))
    }
}
