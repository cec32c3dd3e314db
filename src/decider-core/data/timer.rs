//! Measures time in a way that tolerates gaps in the evidence and jumps of the clock.

use std::time::Duration;

use ha_model::UtcTime;

/// The time of one step, with the ways to measure from an earlier time to it.
///
/// The methods differ in how they treat a gap in the evidence (such as a database outage), and an earlier time that
/// lies in the future because the clock was set back:
///
/// | method | use | a gap | a time in the future |
/// |---|---|---|---|
/// | `observed_for` | a wait that must not end early | restarts the count | counts from the clock's jump |
/// | `has_passed` | a wait that gaps must not prolong | counts as time | counts from the clock's jump |
/// | `age`, `is_due` | whether a reading is still fresh | counts as time | is infinitely old |
/// | `is_within` | the window of a rate limit | counts as time | is within the window |
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timer {
    pub(crate) now: UtcTime,
    /// Since when the decider has had evidence without a gap or a clock jump.
    pub(crate) continuous_since: UtcTime,
}

impl Timer {
    /// Returns how long a condition that began at `since` has been observed without interruption. A gap in the evidence
    /// or a clock jump restarts the count, so that neither can end a wait early.
    pub(crate) fn observed_for(self, since: UtcTime) -> Duration {
        let start = if since > self.now {
            // The clock was set back, so only the time since the jump is known to have passed.
            self.continuous_since
        } else {
            since.max(self.continuous_since)
        };
        between(start, self.now)
    }

    /// Whether something that last happened at `last`, or never, is due again.
    pub(crate) fn is_due(self, last: Option<UtcTime>, interval: Duration) -> bool {
        last.is_none_or(|at| self.age(at) >= interval)
    }

    /// Whether `at` lies within the last `period`, or in the future.
    pub(crate) fn is_within(self, at: UtcTime, period: Duration) -> bool {
        between(at, self.now) < period
    }

    /// Whether `period` has passed since `at`, counting gaps in the evidence. If the clock was set back, it is enough
    /// that `period` has passed since the jump.
    pub(crate) fn has_passed(self, at: UtcTime, period: Duration) -> bool {
        let elapsed = if at > self.now {
            between(self.continuous_since, self.now)
        } else {
            between(at, self.now)
        };
        elapsed >= period
    }

    /// Returns the time elapsed since `at`. A timestamp in the future, which is possible after a clock jump, counts as
    /// infinitely old.
    pub(crate) fn age(self, at: UtcTime) -> Duration {
        let ahead_by = between(self.now, at);
        if ahead_by > CLOCK_SLACK {
            Duration::MAX
        } else {
            between(at, self.now)
        }
    }
}

/// Maximum age of a power or blocklist reading on which an effect may be based.
pub(crate) const POWER_AGE_MAX: Duration = seconds(5);

/// How far a timestamp from the same clock may be ahead of `now` before it counts as a future time.
const CLOCK_SLACK: Duration = seconds(1);

/// The time from `start` to `end`, or zero if `end` is earlier.
pub(crate) fn between(start: UtcTime, end: UtcTime) -> Duration {
    let micros = end.unix_micros().saturating_sub(start.unix_micros());
    Duration::from_micros(u64::try_from(micros).unwrap_or(0))
}

/// The time at which `period` has passed since `start`.
pub(crate) fn after(start: UtcTime, period: Duration) -> UtcTime {
    let micros = i64::try_from(period.as_micros()).unwrap_or(i64::MAX);
    UtcTime::from_unix_micros(start.unix_micros().saturating_add(micros))
}

pub(crate) const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The polling interval for something that last changed `age` ago: 2 s in the first minute, and then a tenth of the
/// age, up to 30 s.
pub(crate) fn backoff(age: Duration) -> Duration {
    if age < seconds(60) {
        seconds(2)
    } else {
        (age / 10).min(seconds(30))
    }
}

/// The pause after the first failed attempt at anything.
const RETRY_PAUSE_MIN: Duration = seconds(10);

/// The longest pause between attempts. It bounds how long a guest stays down after the cause has ended.
pub(crate) const RETRY_PAUSE_MAX: Duration = seconds(120);

/// Returns the pause before the next attempt, after `attempts` failed ones. It starts at 10 s and doubles up to
/// `RETRY_PAUSE_MAX`.
pub(crate) fn retry_pause(attempts: u32) -> Duration {
    let Some(doublings) = attempts.checked_sub(1) else {
        return Duration::ZERO;
    };
    let factor = 2_u32.saturating_pow(doublings);
    RETRY_PAUSE_MIN.saturating_mul(factor).min(RETRY_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_pause_doubles_from_ten_seconds_to_two_minutes() {
        let pauses = [0, 1, 2, 3, 4, 5, 6, u32::MAX].map(|count| retry_pause(count).as_secs());
        assert_eq!(pauses, [0, 10, 20, 40, 80, 120, 120, 120]);
    }
}
