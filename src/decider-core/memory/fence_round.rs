//! Remembers how far the attempt to fence a host has come.
//!
//! Levels are identified by name.
//!
//! A *round* tries each level once, until one succeeds. If all fail, the next round begins after a pause. The `fence`
//! module sends the requests, and reports here what happened. Everything is reset when the incident changes its phase.

use std::time::Duration;

use ha_model::UtcTime;

use crate::{Power, Timer};

/// The progress of the current round.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct FenceRound {
    /// The levels that have failed in this round.
    failed_levels: Vec<String>,
    /// When the current power level first reported "off" after it was told to switch the host off.
    reported_off_since: Option<UtcTime>,
    /// The ID of the last request that was sent before the host was seen off. Request IDs only grow, so a read with a
    /// greater ID shows the state after the power-off.
    last_request_before_off: Option<u64>,
    /// The level whose pending `off` is the first that may have reached it since it was last switched on.
    first_off: Option<String>,
    /// What the latest successful `off` has shown, until it is taken.
    switching: Option<Switching>,
    /// When the pause before the next round began.
    paused_since: Option<UtcTime>,
    /// Whether all levels have failed, in this round or an earlier one.
    has_any_round_failed: bool,
    /// Whether the storage level is tried before the power levels, instead of after them.
    is_storage_first: bool,
    /// A power level that is tried last, because it has not answered since the host failed.
    deferred_level: Option<String>,
    /// When the storage level began to wait for Ceph to mark the host's monitor or OSD as down.
    ceph_wait_since: Option<UtcTime>,
    /// When the decider last tried to blocklist the host although it is off, in case someone switches it on.
    extra_blocklist_tried_at: Option<UtcTime>,
}

/// What a fence agent has found when it was told to switch a level off.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Switching {
    pub(crate) level: String,
    pub(crate) was: Power,
    /// Whether no earlier `off` can have switched the level off.
    pub(crate) is_first: bool,
}

// The order of the levels, and the end of a round.
impl FenceRound {
    pub(crate) fn deferred_level(&self) -> Option<&String> {
        self.deferred_level.as_ref()
    }

    pub(crate) fn set_deferred_level(&mut self, level: Option<String>) {
        self.deferred_level = level;
    }

    pub(crate) fn is_storage_first(&self) -> bool {
        self.is_storage_first
    }

    pub(crate) fn put_storage_first(&mut self) {
        self.is_storage_first = true;
    }

    pub(crate) fn has_level_failed(&self, level: &str) -> bool {
        self.failed_levels.iter().any(|failed| failed == level)
    }

    pub(crate) fn has_any_round_failed(&self) -> bool {
        self.has_any_round_failed
    }

    /// Records that no level is left to try, and starts the pause unless it is running.
    pub(crate) fn on_all_levels_failed(&mut self, now: UtcTime) {
        self.has_any_round_failed = true;
        self.paused_since.get_or_insert(now);
    }

    /// Begins the next round, in which each level is tried again, if the pause has lasted for `pause`.
    pub(crate) fn restart_after_pause(&mut self, pause: Duration, timer: Timer) {
        if let Some(paused_since) = self.paused_since
            && timer.age(paused_since) >= pause
        {
            self.failed_levels.clear();
            self.paused_since = None;
        }
    }
}

// The power level that is being tried.
impl FenceRound {
    pub(crate) fn on_off_sent(&mut self, level: &str, is_first: bool) {
        self.first_off = is_first.then(|| level.to_owned());
    }

    pub(crate) fn on_switched_off(&mut self, level: &String, was: Power) {
        self.switching = Some(Switching {
            level: level.clone(),
            was,
            is_first: self.first_off.as_ref() == Some(level),
        });
    }

    pub(crate) fn take_switching(&mut self) -> Option<Switching> {
        self.switching.take()
    }

    pub(crate) fn reported_off_since(&self) -> Option<UtcTime> {
        self.reported_off_since
    }

    /// Records an "off" reading. If the device has reported off before, that earlier time is kept.
    pub(crate) fn on_reported_off(&mut self, at: UtcTime) {
        self.reported_off_since.get_or_insert(at);
    }

    /// Records that the device has reported "on", or has failed to answer.
    pub(crate) fn on_not_reported_off(&mut self) {
        self.reported_off_since = None;
    }

    /// Discards an "off" that lies in the future because the clock was set back.
    pub(crate) fn discard_future_off(&mut self, now: UtcTime) {
        if self.reported_off_since.is_some_and(|since| since > now) {
            self.reported_off_since = None;
        }
    }

    pub(crate) fn last_request_before_off(&self) -> Option<u64> {
        self.last_request_before_off
    }

    /// Stores the ID unless one is stored already, and returns the stored one.
    pub(crate) fn get_or_set_last_request_before_off(&mut self, request_id: u64) -> u64 {
        *self.last_request_before_off.get_or_insert(request_id)
    }

    pub(crate) fn clear_last_request_before_off(&mut self) {
        self.last_request_before_off = None;
    }

    /// Skips the level for the rest of this round, and forgets what it has reported.
    pub(crate) fn on_power_level_failed(&mut self, level: String) {
        self.reported_off_since = None;
        self.last_request_before_off = None;
        self.failed_levels.push(level);
    }
}

// The storage level.
impl FenceRound {
    pub(crate) fn is_waiting_for_ceph(&self) -> bool {
        self.ceph_wait_since.is_some()
    }

    /// Starts the wait for Ceph unless it is running, and returns when it started.
    pub(crate) fn get_or_start_ceph_wait(&mut self, now: UtcTime) -> UtcTime {
        *self.ceph_wait_since.get_or_insert(now)
    }

    /// Skips the level for the rest of this round, and ends its wait for Ceph.
    pub(crate) fn on_storage_level_failed(&mut self, level: String) {
        self.ceph_wait_since = None;
        self.failed_levels.push(level);
    }

    pub(crate) fn extra_blocklist_tried_at(&self) -> Option<UtcTime> {
        self.extra_blocklist_tried_at
    }

    pub(crate) fn on_extra_blocklist_tried(&mut self, now: UtcTime) {
        self.extra_blocklist_tried_at = Some(now);
    }
}
