//! Tracks recently seen agents, their clock offsets and duplicate host names, for metrics.
//!
//! Pure: no I/O and no clock.

use std::time::Instant;

use ha_model::UtcTime;
use ha_support::metrics::metrics;

use crate::receiver::ttl_map::TtlMap;

/// Maximum number of tracked reporters, far above any fleet size. Additional reporters are not counted until entries
/// expire.
const REPORTERS_MAX: usize = 65_536;
/// Maximum number of tracked host name conflicts, such as those caused by cloned images. Additional conflicts are
/// neither counted nor logged individually.
const CONFLICTS_MAX: usize = 1024;

metrics! {
    /// Metrics about recently seen agents.
    METRICS:
    REPORTERS = Gauge::new("ceilometer_ha_observers", &[],
        "Agents with a reading stored in the last minute");
    CLOCK_AHEAD = Gauge::new("ceilometer_ha_observer_clock_ahead_seconds", &[],
        "Maximum number of seconds by which an agent's clock is ahead of the collector's; 0 if none is ahead");
    CLOCK_BEHIND = Gauge::new("ceilometer_ha_observer_clock_behind_seconds", &[],
        "Maximum age of an agent's latest reading on arrival, caused by a slow clock or delayed delivery");
    CONFLICTS = Gauge::new("ceilometer_ha_identity_conflicts", &[],
        "Host names used by two agents in the last minute");
}

/// The reporters that were seen in the last minute.
#[derive(Debug, Default)]
pub(super) struct Reporters {
    /// How far each reporter's clock is behind the collector's. Negative if it is ahead.
    seconds_behind: TtlMap<f64, REPORTERS_MAX>,
    /// The host names that two agents use.
    conflicts: TtlMap<(), CONFLICTS_MAX>,
}

impl Reporters {
    /// Records the arrival of a reading. `observed_at` is on the agent's clock, and `arrived_at` on the collector's.
    pub(super) fn record_reading(
        &mut self,
        reporter: &str,
        observed_at: UtcTime,
        arrived_at: UtcTime,
        now: Instant,
    ) {
        let seconds_behind = arrived_at.seconds_since(observed_at);
        self.seconds_behind.note(reporter, seconds_behind, now);
    }

    /// Records that two agents use this host name. Returns true if the conflict is new.
    pub(super) fn record_conflict(&mut self, reporter: &str, now: Instant) -> bool {
        self.conflicts.note(reporter, (), now)
    }

    /// The names of recently seen reporters.
    pub(super) fn names(&self, now: Instant) -> impl Iterator<Item = &str> {
        self.seconds_behind.all(now).map(|(name, _, _)| name)
    }

    /// Updates the gauges for the number of reporters, the maximum clock offsets and the number of conflicts.
    pub(super) fn measure(&self, now: Instant) {
        let mut count = 0_usize;
        let mut most_ahead = 0.0_f64;
        let mut most_behind = 0.0_f64;
        for (_, &seconds_behind, _) in self.seconds_behind.all(now) {
            count += 1;
            most_ahead = most_ahead.max(-seconds_behind);
            most_behind = most_behind.max(seconds_behind);
        }
        REPORTERS.set(&[], count);
        CLOCK_AHEAD.set(&[], most_ahead);
        CLOCK_BEHIND.set(&[], most_behind);
        CONFLICTS.set(&[], self.conflicts.all(now).count());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ha_support::clock;

    use super::*;
    use crate::receiver::ttl_map::TTL;

    #[test]
    fn gauges_report_reporters_and_clock_offsets_for_one_minute() {
        let at = |seconds: i64| UtcTime::from_unix_micros(seconds * 1_000_000);
        let start = clock::now();
        let mut reporters = Reporters::default();
        reporters.record_reading("a", at(998), at(1000), start);
        reporters.record_reading("b", at(1007), at(1000), start);
        reporters.record_reading("b", at(1008), at(1001), start + Duration::from_secs(1));
        let gauges = |now| {
            reporters.measure(now);
            [&REPORTERS, &CLOCK_AHEAD, &CLOCK_BEHIND].map(|gauge| gauge.one(&[]).get())
        };
        assert_eq!(gauges(start + Duration::from_secs(2)), [2.0, 7.0, 2.0]);
        assert_eq!(gauges(start + TTL), [1.0, 7.0, 0.0], "a has gone silent");
        assert_eq!(gauges(start + TTL * 2), [0.0; 3]);
    }
}
