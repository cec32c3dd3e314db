//! Tracks the progress of a fence through a host's levels.

use std::time::Duration;

use ha_model::UtcTime;

use crate::Timer;

/// One pass through a host's fence levels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct FenceRound {
    /// The levels that failed in this round.
    failed: Vec<String>,
    /// When the current level first reported off after its `off` was sent. Unlike `Reads::off_since`, a sign of the
    /// host does not clear it, so it shows how long the device has reported off for a running host.
    off_at: Option<UtcTime>,
    /// Reads with a greater request ID were sent after the host was seen off, so the evacuation may use them.
    off_mark: Option<u64>,
    /// When the last remaining level of this round failed.
    exhausted_at: Option<UtcTime>,
    /// Whether this or an earlier round failed.
    has_failed: bool,
    /// Whether the storage level precedes the power levels.
    is_storage_first: bool,
    /// A power level that did not answer during the grace period, and is therefore tried last.
    deferred: Option<String>,
    /// When the storage level began to wait for Ceph to mark the host's daemons as down.
    awaits_ceph_since: Option<UtcTime>,
    /// When the last attempt to blocklist a host that is already off ended.
    reinforced_at: Option<UtcTime>,
}

impl FenceRound {
    pub(crate) fn off_at(&self) -> Option<UtcTime> {
        self.off_at
    }

    pub(crate) fn off_mark(&self) -> Option<u64> {
        self.off_mark
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(crate) fn is_storage_first(&self) -> bool {
        self.is_storage_first
    }

    pub(crate) fn deferred(&self) -> Option<&String> {
        self.deferred.as_ref()
    }

    pub(crate) fn reinforced_at(&self) -> Option<UtcTime> {
        self.reinforced_at
    }

    pub(crate) fn has_level_failed(&self, level: &str) -> bool {
        self.failed.iter().any(|failed| failed == level)
    }

    pub(crate) fn awaits_ceph(&self) -> bool {
        self.awaits_ceph_since.is_some()
    }

    /// Moves an unresponsive power level, if there is one, to the end of the round.
    pub(crate) fn defer(&mut self, unresponsive: Option<String>) {
        self.deferred = unresponsive;
    }

    pub(crate) fn put_storage_first(&mut self) {
        self.is_storage_first = true;
    }

    pub(crate) fn on_reported_off(&mut self, at: UtcTime) {
        self.off_at.get_or_insert(at);
    }

    pub(crate) fn on_not_reported_off(&mut self) {
        self.off_at = None;
    }

    /// Returns the last request ID at the time the host was first seen off. `mark` is the last one so far.
    pub(crate) fn mark_seen_off(&mut self, mark: u64) -> u64 {
        *self.off_mark.get_or_insert(mark)
    }

    pub(crate) fn discard_off_mark(&mut self) {
        self.off_mark = None;
    }

    /// Returns when the wait for Ceph to mark the host's daemons as down began.
    pub(crate) fn await_ceph(&mut self, now: UtcTime) -> UtcTime {
        *self.awaits_ceph_since.get_or_insert(now)
    }

    pub(crate) fn on_power_level_failed(&mut self, level: String) {
        self.off_at = None;
        self.off_mark = None;
        self.failed.push(level);
    }

    pub(crate) fn on_storage_level_failed(&mut self, level: String) {
        self.awaits_ceph_since = None;
        self.failed.push(level);
    }

    /// Begins the next round once this one has been exhausted for `pause`.
    pub(crate) fn on_all_levels_failed(&mut self, pause: Duration, timer: Timer) {
        self.has_failed = true;
        let exhausted_at = *self.exhausted_at.get_or_insert(timer.now);
        if timer.age(exhausted_at) >= pause {
            self.failed.clear();
            self.exhausted_at = None;
        }
    }

    pub(crate) fn on_reinforcement_ended(&mut self, now: UtcTime) {
        self.reinforced_at = Some(now);
    }

    /// Discards an "off" that lies in the future because the clock was set back.
    pub(crate) fn discard_future_off(&mut self, now: UtcTime) {
        self.off_at.take_if(|at| *at > now);
    }
}
