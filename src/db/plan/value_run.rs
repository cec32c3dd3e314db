//! Tracks when a state took its current value, and how many consecutive readings have had that value.
//!
//! Such a sequence of equal readings is called a run. For example, the readings 1, 1, 0, 0, 0 end in a run of three.
//! A new run begins when the value changes, or when the previous reading expired before the next one arrived.
//!
//! Readings can arrive out of order. A late one never extends the run, so the recorded length is a lower bound.
//!
//! Pure: no I/O and no clock.

use crate::plan::rows::{AgentReading, ReadingOrder};

/// The newest reading of a state, and for how long its value has held.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ValueRun {
    /// The epoch and sequence number of the newest reading.
    pub(crate) order: ReadingOrder,
    /// The newest reading's value.
    pub(crate) volume: f64,
    /// When the newest reading was received, by the database's clock.
    pub(crate) received_at: i64,
    /// When the first reading with this value was received, by the database's clock.
    pub(crate) since: i64,
    /// The epoch and sequence number of the first reading with this value.
    pub(crate) began: ReadingOrder,
    /// The number of consecutive readings with this value.
    pub(crate) rounds: i64,
}

impl ValueRun {
    /// Starts a run with this reading.
    pub(crate) fn starting_with(first: &AgentReading<'_>) -> Self {
        ValueRun {
            order: first.order,
            volume: first.volume,
            received_at: first.received_at,
            since: first.received_at,
            began: first.order,
            rounds: 1,
        }
    }

    /// The run after a newer reading.
    pub(crate) fn with_newer_reading(self, next: &AgentReading<'_>) -> Self {
        if self.differs_from(next) || self.expired_before(next) {
            return ValueRun::starting_with(next);
        }
        ValueRun {
            order: next.order,
            received_at: next.received_at,
            // Keep `since` out of the future if the database's clock was set back.
            since: self.since.min(next.received_at),
            rounds: self.rounds.saturating_add(1),
            ..self
        }
    }

    /// The run after an older reading arrived late. If that reading lies within the run and has a different value, the
    /// run restarts at the newest reading.
    pub(crate) fn with_late_reading(self, late: &AgentReading<'_>) -> Self {
        let is_within_run = late.order > self.began;
        if is_within_run && self.differs_from(late) {
            // The readings between the late and the newest one are not kept, so only the newest is certain to count.
            return ValueRun {
                since: self.received_at,
                began: self.order,
                rounds: 1,
                ..self
            };
        }
        self
    }

    /// Whether the value had expired by the time this newer reading arrived.
    pub(crate) fn expired_before(&self, next: &AgentReading<'_>) -> bool {
        let expires_at = self.received_at.saturating_add(next.timeout_micros);
        // If a full queue dropped the readings before `next`, the gap ended when the first of those arrived.
        let gap_ended_at = next.unbroken_since.unwrap_or(next.received_at);
        gap_ended_at > expires_at
    }

    /// Whether a reading has a different value.
    pub(crate) fn differs_from(&self, other: &AgentReading<'_>) -> bool {
        self.volume.total_cmp(&other.volume).is_ne()
    }
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;
    use proptest::prelude::*;

    use super::*;

    /// A reading received at `second` that is valid for three seconds.
    fn reading(epoch: i64, seq: i64, volume: f64, second: i64) -> AgentReading<'static> {
        AgentReading {
            reporter: "n",
            order: ReadingOrder { epoch, seq },
            volume,
            observed_at: UtcTime::from_unix_micros(0),
            received_at: second,
            unbroken_since: None,
            interval: None,
            timeout_micros: 3,
        }
    }

    fn run(readings: &[AgentReading<'_>]) -> (i64, i64) {
        let (first, rest) = readings.split_first().unwrap();
        let run = rest
            .iter()
            .fold(ValueRun::starting_with(first), |run, next| {
                if next.order > run.order {
                    run.with_newer_reading(next)
                } else {
                    run.with_late_reading(next)
                }
            });
        (run.since, run.rounds)
    }

    #[test]
    fn run_restarts_on_a_new_value_an_expiry_or_a_conflicting_late_reading() {
        let [a, b, c] = [1, 2, 3].map(|seq| reading(1, seq, 0.0, seq));
        let up = |seq| reading(1, seq, 1.0, seq);
        for (case, readings, expected) in [
            ("in order", vec![a, b, c], (1, 3)),
            ("another value", vec![up(1), b, c], (2, 2)),
            (
                "a restart changes no value",
                vec![a, b, reading(2, 1, 0.0, 4)],
                (1, 3),
            ),
            (
                "overdue for a while",
                vec![a, b, reading(1, 9, 0.0, 6)],
                (6, 1),
            ),
            ("late with the same value", vec![a, c, b], (1, 2)),
            ("late with a different value", vec![a, c, up(2)], (3, 1)),
            ("late from before the run", vec![b, c, up(1)], (2, 2)),
            (
                "late in this epoch, with a run from the previous one",
                vec![a, reading(2, 2, 0.0, 4), reading(2, 1, 1.0, 3)],
                (4, 1),
            ),
            (
                "late from an earlier epoch, within the run",
                vec![a, reading(2, 1, 0.0, 3), up(2)],
                (3, 1),
            ),
        ] {
            assert_eq!(run(&readings), expected, "{case}");
        }
    }

    proptest! {
        /// In any arrival order, the run is never longer than the received readings support. In order, it is exact.
        #[test]
        fn run_is_never_longer_than_the_received_readings_support(
            volumes in prop::collection::vec(0..2_u8, 1..12),
            order in prop::collection::vec(any::<prop::sample::Index>(), 12),
        ) {
            let all: Vec<_> = (1..).zip(&volumes).map(|(seq, volume)| reading(1, seq, f64::from(*volume), seq)).collect();
            let trailing = |known: &[AgentReading<'_>]| {
                let mut known = known.to_vec();
                known.sort_by_key(|reading| std::cmp::Reverse(reading.order));
                let same = known.iter().take_while(|reading| reading.volume == known[0].volume);
                same.map(|reading| reading.received_at).collect::<Vec<_>>()
            };
            let whole = trailing(&all);
            prop_assert_eq!(run(&all), (*whole.last().unwrap(), i64::try_from(whole.len()).unwrap()));
            let mut rest = all;
            let mut known = Vec::new();
            for pick in order {
                if rest.is_empty() {
                    break;
                }
                known.push(rest.swap_remove(pick.index(rest.len())));
                let (since, rounds) = run(&known);
                let supported = trailing(&known);
                prop_assert!(supported.contains(&since), "{since} {supported:?}");
                prop_assert!(usize::try_from(rounds).unwrap() <= supported.len(), "{rounds} {supported:?}");
            }
        }
    }
}
