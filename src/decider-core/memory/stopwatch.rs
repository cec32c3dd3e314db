//! Measures a wait that a gap in the evidence pauses. [`Timer::observed_for`] restarts instead, so a database that
//! fails every few minutes would never let a long wait end.

use std::time::Duration;

use ha_model::UtcTime;

use crate::Timer;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Stopwatch {
    /// The start that was last passed to `advance`. Another value resets the watch.
    start: Option<UtcTime>,
    /// When `elapsed` was last updated.
    read_at: Option<UtcTime>,
    elapsed: Duration,
}

impl Stopwatch {
    /// Advances the watch to now, and returns the time that it has counted. Call it in every step.
    ///
    /// `start` only identifies the wait: a different value resets the watch to zero, and None also stops it. For
    /// example, 100 s of evidence, a database outage and another 50 s of evidence give 150 s.
    pub(crate) fn advance(&mut self, start: Option<UtcTime>, timer: Timer) -> Duration {
        if start.is_none() || start != self.start {
            *self = Stopwatch {
                start,
                ..Stopwatch::default()
            };
        }
        if let Some(read_at) = self.read_at {
            self.elapsed += timer.observed_for(read_at);
        }
        if start.is_some() {
            self.read_at = Some(timer.now);
        }
        self.elapsed
    }
}
