//! Detects steps of the system clock, and then gives the agent a new epoch (run ID) as a restart would.
//!
//! A step typically happens once, when NTP corrects the clock after boot.

use std::time::Duration;

use parking_lot::Mutex;

use super::state;
use crate::clock;
use crate::pipeline::Emitter;

/// Notices when the clock is set by more than collectors tolerate, if they have a limit.
pub(super) struct ClockWatch {
    tolerance: Option<Duration>,
    offset: Mutex<Duration>,
}

impl ClockWatch {
    pub(super) fn new(tolerance: Option<Duration>) -> Self {
        ClockWatch {
            tolerance,
            offset: Mutex::new(offset()),
        }
    }

    /// Begins another epoch if the clock was set since the last look. One from a clock that was ahead is refused by collectors, and one
    /// from a clock that was behind is older than that of the life before: a single reading of it with the right
    /// time would be taken for another agent's. So this comes before each is numbered.
    pub(super) fn look(&self, emitter: &Emitter) {
        let Some(tolerance) = self.tolerance else {
            return;
        };
        let mut before = self.offset.lock();
        let now = offset();
        let by = now.abs_diff(*before);
        if by > tolerance {
            let epoch = state::next_epoch(emitter.epoch(), clock::utc(), Some(tolerance));
            emitter.begin(epoch);
            state::EPOCH.set(&[], epoch);
            let direction = if now > *before { "forward" } else { "back" };
            let seconds = by.as_secs();
            tracing::warn!(
                epoch,
                "system clock stepped {direction} by {seconds} s; starting a new epoch"
            );
            *before = now;
        }
    }
}

/// How far the wall clock is from one that nobody sets. It moves by slow corrections too, which are no news.
fn offset() -> Duration {
    clock::wall().saturating_sub(clock::monotonic())
}
