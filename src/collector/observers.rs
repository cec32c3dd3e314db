//! Tracks recently seen agents, their clock offsets and duplicate host names, for metrics.
//!
//! Pure: no I/O and no clock.

use std::time::Instant;

use crate::metrics::metrics;
use crate::model::UtcTime;
use crate::receiver::ttl_map::TtlMap;

/// Observers known at once: far above any fleet. Further ones are not counted until others have gone
/// silent.
const OBSERVERS_MAX: usize = 65_536;
/// Conflicts known at once. Cloned images make some; more than these are neither counted nor told one
/// by one.
const CONFLICTS_MAX: usize = 1024;

metrics! {
    /// What is known of who is heard.
    METRICS:
    OBSERVERS = Gauge::new("ceilometer_ha_observers", &[],
        "Agents with a reading stored in the last minute");
    CLOCK_AHEAD = Gauge::new("ceilometer_ha_observer_clock_ahead_seconds", &[],
        "Maximum number of seconds by which an agent's clock is ahead of the collector's; 0 if none is ahead");
    CLOCK_BEHIND = Gauge::new("ceilometer_ha_observer_clock_behind_seconds", &[],
        "Maximum age of an agent's latest reading on arrival, caused by a slow clock or delayed delivery");
    CONFLICTS = Gauge::new("ceilometer_ha_identity_conflicts", &[],
        "Host names used by two agents in the last minute");
}

/// Remembers when each observer was last heard.
#[derive(Debug, Default)]
pub(super) struct Observers {
    /// With our clock less theirs, in seconds.
    heard: TtlMap<f64, OBSERVERS_MAX>,
    conflicts: TtlMap<(), CONFLICTS_MAX>,
}

impl Observers {
    /// A reading of this observer, dated `observed` by its clock, arrived at `wall` by ours.
    pub(super) fn heard(&mut self, observer: &str, observed: UtcTime, wall: UtcTime, at: Instant) {
        self.heard.note(observer, wall.seconds_since(observed), at);
    }

    /// Two agents use this name; true if that is news.
    pub(super) fn conflict(&mut self, observer: &str, now: Instant) -> bool {
        self.conflicts.note(observer, (), now)
    }

    /// Who was heard lately.
    pub(super) fn names(&self, now: Instant) -> impl Iterator<Item = &str> {
        self.heard.all(now).map(|(name, _, _)| name)
    }

    /// Shows how many were heard lately, which clocks are the most wrong, and how many conflicts there are.
    pub(super) fn measure(&self, now: Instant) {
        let offsets = || self.heard.all(now).map(|(_, offset, _)| *offset);
        OBSERVERS.set(&[], offsets().count());
        CLOCK_AHEAD.set(&[], offsets().map(|offset| -offset).fold(0.0, f64::max));
        CLOCK_BEHIND.set(&[], offsets().fold(0.0, f64::max));
        CONFLICTS.set(&[], self.conflicts.all(now).count());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::receiver::ttl_map::TTL;
    use std::time::Duration;

    #[test]
    fn observers_count_for_a_minute_and_the_clocks_that_are_most_wrong_show() {
        let at = |seconds: i64| UtcTime::from_unix_micros(seconds * 1_000_000);
        let start = clock::now();
        let mut book = Observers::default();
        book.heard("a", at(998), at(1000), start);
        book.heard("b", at(1007), at(1000), start);
        book.heard("b", at(1008), at(1001), start + Duration::from_secs(1));
        let shown = |now| {
            book.measure(now);
            [&OBSERVERS, &CLOCK_AHEAD, &CLOCK_BEHIND].map(|gauge| gauge.one(&[]).get())
        };
        assert_eq!(shown(start + Duration::from_secs(2)), [2.0, 7.0, 2.0]);
        assert_eq!(shown(start + TTL), [1.0, 7.0, 0.0], "a has gone silent");
        assert_eq!(shown(start + TTL * 2), [0.0; 3]);
    }
}
