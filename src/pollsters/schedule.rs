//! Schedules polling rounds at fixed intervals, without drift or overlap, staggered across hosts.
//!
//! Pure: no I/O and no clock.

use std::hash::{Hash, Hasher};
use std::time::{Duration, Instant};

/// The longest a first round is put off for the sake of spreading: a start should be seen soon.
const SPREAD_MAX: Duration = Duration::from_millis(500);

/// When the rounds of one pollster in one source are due: at points one interval apart.
#[derive(Debug, Clone, Copy)]
pub struct Schedule {
    /// When the next round is.
    pub due: Instant,
    interval: Duration,
}

impl Schedule {
    /// For an agent that starts at `now`. The first round is put off by up to half an interval, by a hash of who asks,
    /// so that a fleet started at once doesn't send at once.
    pub fn new(now: Instant, interval: Duration, who: impl Hash) -> Self {
        let mut hasher = std::hash::DefaultHasher::new();
        who.hash(&mut hasher);
        let thousandths = u32::try_from(hasher.finish() % 1000).unwrap_or(0);
        Schedule {
            due: now + (interval / 2).min(SPREAD_MAX) * thousandths / 1000,
            interval,
        }
    }

    /// The round that was due is over: the next one is due at the next point or, if that has gone by already, at the
    /// latest one that has. That one starts late, at once; those between are missed, and this is how many.
    pub fn advance(&mut self, now: Instant) -> u64 {
        let gone = now.saturating_duration_since(self.due).as_nanos();
        let passed = gone / self.interval.as_nanos().max(1);
        let steps = u32::try_from(passed).unwrap_or(u32::MAX).max(1);
        self.due += self.interval.saturating_mul(steps);
        u64::from(steps - 1)
    }

    /// Another interval from `now` on; the last round was due at `last`, if there was one. The next round comes no later
    /// than it would have, and one new interval after the last one; if that has gone by, at the first of the new
    /// intervals counted from there that hasn't, so that a fleet which was spread stays spread.
    pub fn change(&mut self, now: Instant, last: Option<Instant>, interval: Duration) {
        let base = last.unwrap_or(now);
        let gone = now.saturating_duration_since(base).as_nanos();
        let steps = gone.div_ceil(interval.as_nanos().max(1)).max(1);
        let steps = u32::try_from(steps).unwrap_or(u32::MAX);
        self.due = self.due.min(base + interval.saturating_mul(steps));
        self.interval = interval;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use proptest::prelude::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_grid_does_not_drift() {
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
    fn a_round_that_ends_a_little_late_starts_the_next_at_once() {
        let mut schedule = Schedule::new(clock::now(), SECOND, "host");
        let first = schedule.due;
        assert_eq!(schedule.advance(first + Duration::from_millis(1005)), 0);
        assert_eq!(schedule.due, first + SECOND);
    }

    #[test]
    fn rounds_that_were_slept_through_are_counted_and_not_made_up_for() {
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
        /// A pollster is told new intervals at any time, again and again: no round is put off because of
        /// it, and none is due in the past.
        #[test]
        fn a_new_interval_never_puts_a_round_off(
            first in 1..100_000u64,
            changes in prop::collection::vec((1..100_000u64, 0.0..1.0f64, 0..4u8), 1..20),
        ) {
            let ms = Duration::from_millis;
            let start = clock::now();
            let mut schedule = Schedule::new(start, ms(first), "host");
            let (mut last, mut earlier) = (None, start);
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
    fn the_same_interval_keeps_the_grid() {
        let mut schedule = Schedule::new(clock::now(), SECOND, "host");
        let first = schedule.due;
        schedule.advance(first + SECOND / 3);
        schedule.change(first + SECOND / 3, Some(first), SECOND);
        assert_eq!(schedule.due, first + SECOND);
    }

    #[test]
    fn a_fleet_that_is_told_a_shorter_interval_stays_spread() {
        let (start, now) = (clock::now(), clock::now() + SECOND * 50);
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
    fn a_fleet_is_spread_and_a_start_is_seen_soon() {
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
