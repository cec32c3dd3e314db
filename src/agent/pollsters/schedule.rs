//! Schedules polling rounds at fixed intervals, without drift or overlap, staggered across hosts.
//!
//! Pure: no I/O and no clock.

use std::hash::{Hash, Hasher};
use std::time::{Duration, Instant};

/// Maximum start offset of the first round. It is short, so that a started agent is seen promptly.
const SPREAD_MAX: Duration = Duration::from_millis(500);

/// The schedule of one pollster in one source. Rounds are due at fixed times, one interval apart.
#[derive(Debug, Clone, Copy)]
pub struct Schedule {
    /// When the next round is due.
    pub due: Instant,
    interval: Duration,
}

impl Schedule {
    /// Creates the schedule of an agent that starts at `now`. The first round is delayed by up to half an interval,
    /// derived from a hash of `key`, so that agents started together do not send together.
    pub fn new(now: Instant, interval: Duration, key: impl Hash) -> Self {
        let mut hasher = std::hash::DefaultHasher::new();
        key.hash(&mut hasher);
        let thousandths = u32::try_from(hasher.finish() % 1000).unwrap_or(0);
        let offset_max = (interval / 2).min(SPREAD_MAX);
        let offset = offset_max * thousandths / 1000;
        Schedule {
            due: now + offset,
            interval,
        }
    }

    /// Advances to the next scheduled time after a round, and returns the number of missed rounds. If several scheduled
    /// times have already passed, the latest round is due immediately and the earlier rounds count as missed.
    ///
    /// For example, with an interval of 1 s, if the round due at 0 s ends at 3.4 s, the round of 3 s is due next, and
    /// those of 1 s and 2 s are missed.
    pub fn advance(&mut self, now: Instant) -> u64 {
        let elapsed = now.saturating_duration_since(self.due);
        let whole_intervals = elapsed.as_nanos() / divisor_nanos(self.interval);
        let steps = saturating_u32(whole_intervals).max(1);
        self.due += self.interval.saturating_mul(steps);
        let missed = steps - 1;
        u64::from(missed)
    }

    /// Changes the interval at `now`. `last` is when the previous round was due, if there was one.
    ///
    /// The next round is due at the first future time that is a multiple of the new interval after `last`. This keeps
    /// the hosts of a fleet staggered. The round is never due later than it would have been with the old interval.
    pub fn change(&mut self, now: Instant, last: Option<Instant>, interval: Duration) {
        let base = last.unwrap_or(now);
        let elapsed = now.saturating_duration_since(base);
        let started_intervals = elapsed.as_nanos().div_ceil(divisor_nanos(interval));
        let steps = saturating_u32(started_intervals).max(1);
        let due_with_new_interval = base + interval.saturating_mul(steps);
        self.due = self.due.min(due_with_new_interval);
        self.interval = interval;
    }
}

/// Returns the interval in nanoseconds, but at least 1, to avoid a division by zero.
fn divisor_nanos(interval: Duration) -> u128 {
    interval.as_nanos().max(1)
}

fn saturating_u32(count: u128) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use ha_support::clock;
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn schedule_does_not_drift() {
        let mut schedule = Schedule::new(clock::now(), Duration::from_millis(100), "host");
        let first = schedule.due;
        for _ in 0..100_000 {
            assert_eq!(
                schedule.advance(schedule.due + Duration::from_millis(70)),
                0
            );
        }
        assert_eq!(schedule.due, first + Duration::from_secs(10_000));
    }

    #[test]
    fn next_round_starts_immediately_after_a_slight_overrun() {
        let mut schedule = Schedule::new(clock::now(), SECOND, "host");
        let first = schedule.due;
        assert_eq!(schedule.advance(first + Duration::from_millis(1005)), 0);
        assert_eq!(schedule.due, first + SECOND);
    }

    #[test]
    fn missed_rounds_are_counted_and_not_repeated() {
        let mut schedule = Schedule::new(clock::now(), SECOND, "host");
        let first = schedule.due;
        assert_eq!(schedule.advance(first + Duration::from_millis(5300)), 4);
        assert_eq!(schedule.due, first + SECOND * 5);
        assert_eq!(
            schedule.advance(schedule.due + Duration::from_millis(600)),
            0
        );
        assert_eq!(schedule.due, first + SECOND * 6);
    }

    proptest! {
        /// Repeated interval changes at arbitrary times never postpone a round or schedule one in the past.
        #[test]
        fn interval_change_never_postpones_a_round(
            first in 1..100_000u64,
            changes in prop::collection::vec((1..100_000u64, 0.0..1.0f64, 0..4u8), 1..20),
        ) {
            let ms = Duration::from_millis;
            let start = clock::now();
            let mut schedule = Schedule::new(start, ms(first), "host");
            let mut last = None;
            let mut earlier = start;
            for (interval, part, rounds) in changes {
                for _ in 0..rounds {
                    last = Some(schedule.due);
                    earlier = schedule.due;
                    prop_assert_eq!(schedule.advance(earlier), 0);
                }
                let before = schedule.due;
                let now = earlier + (before - earlier).mul_f64(part);
                earlier = now;
                schedule.change(now, last, ms(interval));
                let due = schedule.due;
                prop_assert!(due <= before, "no later than it would have been");
                prop_assert!(due >= now.min(before), "not in the past");
                prop_assert!(due <= now + ms(interval), "within a new interval");
                if let Some(last) = last.filter(|last| *last + ms(interval) >= now) {
                    prop_assert!(due <= last + ms(interval));
                }
                let mut next = schedule;
                next.advance(due);
                prop_assert_eq!(next.due - due, ms(interval));
            }
        }
    }

    #[test]
    fn unchanged_interval_keeps_the_schedule() {
        let mut schedule = Schedule::new(clock::now(), SECOND, "host");
        let first = schedule.due;
        schedule.advance(first + SECOND / 3);
        schedule.change(first + SECOND / 3, Some(first), SECOND);
        assert_eq!(schedule.due, first + SECOND);
    }

    #[test]
    fn fleet_stays_staggered_after_an_interval_change() {
        let start = clock::now();
        let now = clock::now() + SECOND * 50;
        let due = |host: u32| {
            let mut schedule = Schedule::new(start, SECOND * 100, host);
            let first = schedule.due;
            schedule.advance(now);
            schedule.change(now, Some(first), SECOND);
            (schedule.due - start).as_millis() % 1000
        };
        let spread: std::collections::BTreeSet<u128> = (0..100).map(due).collect();
        assert!(spread.len() > 50, "{spread:?}");
    }

    #[test]
    fn start_offsets_are_spread_and_bounded() {
        let now = clock::now();
        let offsets: Vec<Duration> = (0..1000)
            .map(|host| Schedule::new(now, SECOND, host).due - now)
            .collect();
        assert!(offsets.iter().all(|offset| *offset <= SPREAD_MAX));
        let early = offsets
            .iter()
            .filter(|offset| **offset < SPREAD_MAX / 2)
            .count();
        assert!(
            (400..600).contains(&early),
            "{early} of 1000 in the first half"
        );
    }
}
