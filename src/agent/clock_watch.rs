//! Detects steps of the system clock, and then gives the agent a new epoch (run ID) as a restart would.
//!
//! Every reading carries the epoch, which is derived from the clock at startup and must increase from run to run. An
//! epoch taken from a wrong clock must therefore be replaced. This typically happens once, when NTP corrects the clock
//! after boot.

use std::time::Duration;

use ha_config::pipeline::Emitter;
use ha_support::clock;
use parking_lot::Mutex;

use super::state;

/// Detects clock steps larger than the collectors' clock tolerance, if one is configured.
pub(super) struct ClockWatch {
    tolerance: Option<Duration>,
    /// The offset of the wall clock from the monotonic clock, at startup or after the last detected step.
    offset: Mutex<Duration>,
}

impl ClockWatch {
    pub(super) fn new(tolerance: Option<Duration>) -> Self {
        ClockWatch {
            tolerance,
            offset: Mutex::new(wall_clock_offset()),
        }
    }

    /// Starts a new epoch if the clock has stepped since the last check. Call this before numbering any reading.
    ///
    /// If the clock was ahead, the old epoch lies in the future, and collectors reject it. If the clock was behind, the
    /// old epoch is lower than that of the previous run, and collectors take its readings for those of a second agent.
    pub(super) fn check(&self, emitter: &Emitter) {
        let Some(tolerance) = self.tolerance else {
            return;
        };
        let mut last_offset = self.offset.lock();
        let new_offset = wall_clock_offset();
        let step = new_offset.abs_diff(*last_offset);
        if step <= tolerance {
            return;
        }

        let epoch = state::next_epoch(emitter.epoch(), clock::utc(), Some(tolerance));
        emitter.begin(epoch);
        state::EPOCH.set(&[], epoch);
        let direction = if new_offset > *last_offset {
            "forward"
        } else {
            "back"
        };
        let seconds = step.as_secs();
        tracing::warn!(
            epoch,
            "system clock stepped {direction} by {seconds} s; starting a new epoch"
        );
        *last_offset = new_offset;
    }
}

/// Offset of the wall clock from the monotonic clock. Slow corrections also change it, but are not steps.
fn wall_clock_offset() -> Duration {
    clock::wall().saturating_sub(clock::monotonic())
}
