//! Selects which readings of frequent meters are stored as history.
//!
//! An agent polls about once a second, but existing consumers that count samples expect one every 30 s. Time is
//! therefore divided into *periods*, and the first reading of each period becomes a sample. Its value does not matter,
//! because extra samples during a failure would bias averages. Each state has its own samples.
//!
//! Some meters have a longer period: instance states, which are also stored whenever they change, and, with sparse
//! history, the meters that are marked for it.
//!
//! Pure: no I/O and no clock.

use std::cmp::Ordering;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use ha_model::meters::{self, History};

use crate::plan::rows::AgentReading;

/// The range over which the hosts' downsampling periods are staggered, in microseconds. A fleet that wrote all its
/// history at once would keep the database busy for seconds.
const SPREAD_MICROS: u64 = INSTANCE_STATE_MICROS.unsigned_abs();

/// The hosts' periods begin at multiples of this. Samples that are due together share a transaction.
const SPREAD_STEP_MICROS: u64 = 5_000_000;

/// The interval between history samples of an instance whose state does not change, in microseconds.
const INSTANCE_STATE_MICROS: i64 = 600 * 1_000_000;

/// How often a collector stores an unchanged frame that has a volatile reading, such as a round-trip time. It equals the
/// longer sampling period, so that one write serves both purposes.
pub(crate) const CHECKPOINT_MICROS: i64 = INSTANCE_STATE_MICROS;

/// History keeps one reading per meter, resource and period, or every reading if the period is 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Downsampling {
    period_micros: i64,
    is_sparse: bool,
}

impl From<Duration> for Downsampling {
    fn from(interval: Duration) -> Self {
        Downsampling {
            period_micros: i64::try_from(interval.as_micros()).unwrap_or(i64::MAX),
            is_sparse: false,
        }
    }
}

/// A state's newest sample in history.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct NewestSample {
    /// When the sample was taken, by the reporter's clock.
    pub(crate) at: i64,
    /// The sample's value.
    pub(crate) volume: f64,
}

/// Whether history needs a reading, judging by when it was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SampleNeed {
    /// The meter is not downsampled.
    EveryReading,
    /// The reading's period has no sample yet.
    Due,
    NotDue,
}

impl Downsampling {
    /// Applies `[database] sparse_history`, which has no effect if every reading is kept.
    pub(crate) fn sparse(self, is_sparse: bool) -> Self {
        let is_sparse = is_sparse && !self.keeps_every_reading();
        Downsampling { is_sparse, ..self }
    }

    /// For updating states without writing history: no reading is noted as the sample of its period.
    pub(crate) fn without_periods(self) -> Self {
        Downsampling {
            period_micros: 0,
            ..self
        }
    }

    /// Whether downsampling is off.
    pub(crate) fn keeps_every_reading(self) -> bool {
        self.period_micros == 0
    }

    /// Whether an unchanged reading of this meter is only offered to history, and does not update current state.
    pub(crate) fn is_history_only(self, meter: &str) -> bool {
        self.is_sparse && meters::properties(meter).history == History::Only
    }

    /// The shortest downsampling period among the meters of a frame with this polling interval. None if history needs
    /// all of the frame's readings.
    pub(crate) fn period_of_frame<'m>(
        self,
        meters: impl Iterator<Item = &'m str>,
        interval: Option<i64>,
    ) -> Option<i64> {
        let rules: Vec<Self> = meters.map(|meter| self.for_meter(meter)).collect();
        if rules.iter().all(|rule| rule.period(interval).is_none()) {
            return None;
        }
        rules.iter().map(|rule| rule.period_micros).min()
    }

    /// Whether two timestamps of a host lie in different periods.
    pub(crate) fn differ_in_period(self, reporter: &str, first: i64, second: i64) -> bool {
        let number = |at| period_number(reporter, at, self.period_micros.max(1));
        number(first) != number(second)
    }

    /// Decides whether a new reading is stored in history. `newest` is the newest sample of the reading's state, and is
    /// updated if the reading is stored. It is not tracked for meters that are not downsampled.
    ///
    /// A change of an instance's state is always stored. Any other sample can be deferred to the next reading, so it is
    /// stored only while `budget` is above zero, and decrements it.
    pub(crate) fn select_and_record(
        self,
        meter: &str,
        reading: &AgentReading<'_>,
        newest: &mut Option<NewestSample>,
        budget: &mut usize,
    ) -> bool {
        let need = self.sample_need(meter, reading, *newest);
        if need == SampleNeed::EveryReading {
            return true;
        }
        let at = reading.observed_at.unix_micros();
        if !is_instance_change(meter, reading, *newest) {
            if need == SampleNeed::NotDue || *budget == 0 {
                return false;
            }
            *budget -= 1;
        }
        // A late reading does not replace a newer sample.
        if newest.is_none_or(|newest| newest.at <= at) {
            *newest = Some(NewestSample {
                at,
                volume: reading.volume,
            });
        }
        true
    }

    /// Whether history lacks a sample of the reading's period. `newest` is the newest sample of the reading's state.
    fn sample_need(
        self,
        meter: &str,
        reading: &AgentReading<'_>,
        newest: Option<NewestSample>,
    ) -> SampleNeed {
        let Some(period) = self.for_meter(meter).period(reading.interval) else {
            return SampleNeed::EveryReading;
        };
        let Some(newest) = newest else {
            return SampleNeed::Due;
        };
        let reading_period =
            period_number(reading.reporter, reading.observed_at.unix_micros(), period);
        let sampled_period = period_number(reading.reporter, newest.at, period);
        let is_due = match reading_period.cmp(&sampled_period) {
            Ordering::Greater => true,
            Ordering::Equal => false,
            // It is unknown whether an earlier period has a sample, so the timestamp alone decides there.
            Ordering::Less => is_first_of_period(period, reading),
        };
        if is_due {
            SampleNeed::Due
        } else {
            SampleNeed::NotDue
        }
    }

    /// Like [`Self::select_and_record`], but decides by the timestamp alone. Used when the state's newest sample is
    /// unknown.
    pub(crate) fn selects_by_time(self, meter: &str, reading: &AgentReading<'_>) -> bool {
        let may_be_change = meters::properties(meter).history == History::OnChange;
        match self.for_meter(meter).period(reading.interval) {
            Some(period) => may_be_change || is_first_of_period(period, reading),
            // The meter is not downsampled.
            None => true,
        }
    }

    /// How many of a thousand readings with this polling interval are the first of their downsampling period. Returns 0
    /// if the meter is not downsampled.
    pub(crate) fn samples_per_thousand(self, meter: &str, interval: Option<i64>) -> usize {
        if let Some(period) = self.for_meter(meter).period(interval)
            && let Some(interval) = interval
        {
            usize::try_from(interval.saturating_mul(1000) / period).unwrap_or_default()
        } else {
            0
        }
    }

    /// The downsampling that applies to a meter. Instance states and sparse meters use a longer period.
    fn for_meter(self, meter: &str) -> Self {
        let has_long_period = match meters::properties(meter).history {
            History::OnChange => true,
            History::Sparse => self.is_sparse,
            History::Regular | History::Only => false,
        };
        if has_long_period && !self.keeps_every_reading() {
            Downsampling {
                period_micros: self.period_micros.max(INSTANCE_STATE_MICROS),
                ..self
            }
        } else {
            self
        }
    }

    /// The length of a downsampling period; None if every reading with this polling interval is kept.
    fn period(self, interval: Option<i64>) -> Option<i64> {
        if self.keeps_every_reading() {
            return None;
        }
        let has_several_readings = interval.is_some_and(|interval| interval < self.period_micros);
        has_several_readings.then_some(self.period_micros)
    }
}

/// Whether a reading of a meter that is stored on every change may be such a change: its value differs from the newest
/// sample, or it is older than that sample, so that the value before it is unknown.
fn is_instance_change(
    meter: &str,
    reading: &AgentReading<'_>,
    newest: Option<NewestSample>,
) -> bool {
    let Some(newest) = newest else {
        return false;
    };
    let is_late = reading.observed_at.unix_micros() < newest.at;
    let has_other_value = newest.volume.total_cmp(&reading.volume).is_ne();
    (is_late || has_other_value) && meters::properties(meter).history == History::OnChange
}

/// The number of the period in which a host's timestamp lies.
pub(crate) fn period_number(reporter: &str, at: i64, period: i64) -> i64 {
    at.saturating_sub(period_offset(reporter))
        .div_euclid(period)
}

/// The offset at which a host's downsampling periods begin. It is derived from the name, to stagger the hosts.
fn period_offset(reporter: &str) -> i64 {
    let mut hasher = DefaultHasher::new();
    reporter.hash(&mut hasher);
    let offset = hasher.finish() % SPREAD_MICROS;
    (offset - offset % SPREAD_STEP_MICROS).cast_signed()
}

/// Whether a reading is the first of its period, judging by its timestamp. With irregular polls, a period may have no
/// such reading or two.
fn is_first_of_period(period: i64, reading: &AgentReading<'_>) -> bool {
    let at = reading.observed_at.unix_micros();
    let time_into_period = (at - period_offset(reading.reporter)).rem_euclid(period);
    reading
        .interval
        .is_some_and(|interval| time_into_period < interval)
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;
    use crate::plan::rows::ReadingOrder;

    const SECOND: i64 = 1_000_000;

    fn taken_at(at: f64, volume: f64, interval: Option<i64>) -> AgentReading<'static> {
        let order = ReadingOrder { epoch: 1, seq: 1 };
        #[allow(clippy::cast_possible_truncation)] // test times are small
        let observed_at = UtcTime::from_unix_micros(period_offset("n") + (at * 1e6) as i64);
        AgentReading {
            reporter: "n",
            order,
            volume,
            observed_at,
            received_at: 0,
            unbroken_since: None,
            interval: interval.map(|seconds| seconds * SECOND),
            timeout_micros: 3 * SECOND,
        }
    }

    /// Downsamples (time, value) readings as the writer does, and returns the times of those selected for history.
    fn history(every: u64, meter: &str, readings: &[(f64, f64)], interval: i64) -> Vec<f64> {
        let downsampling = Downsampling::from(Duration::from_secs(every));
        let mut newest = None;
        let mut taken = readings.to_vec();
        taken.retain(|(at, volume)| {
            let reading = taken_at(*at, *volume, Some(interval));
            downsampling.select_and_record(meter, &reading, &mut newest, &mut 1000)
        });
        taken.into_iter().map(|(at, _)| at).collect()
    }

    #[test]
    fn a_fast_meter_keeps_one_reading_per_period_regardless_of_value() {
        let rounds: Vec<(f64, f64)> = (0..95)
            .map(|n| (f64::from(n) + 0.4, f64::from(n / 10 % 2)))
            .collect();
        let meter = "storage_connectivity";
        assert_eq!(history(30, meter, &rounds, 1), [0.4, 30.4, 60.4, 90.4]);
        assert_eq!(history(0, meter, &rounds, 1).len(), 95);
        assert_eq!(history(10, meter, &rounds, 1).len(), 10);
        // The first readings of a period are lost, and polls jitter around a period boundary.
        let odd = [29.999, 30.0, 31.0, 64.0, 65.0, 89.9999, 91.0].map(|at| (at, 1.0));
        assert_eq!(history(30, meter, &odd, 1), [29.999, 30.0, 64.0, 91.0]);
    }

    #[test]
    fn a_slow_meter_is_not_downsampled() {
        let rounds = [0.001, 29.999, 60.001, 89.999].map(|at| (at, 1.0));
        assert_eq!(history(30, "power.state", &rounds, 30).len(), 4);
        let downsampling = Downsampling::from(Duration::from_secs(30));
        let mut newest = None;
        for _ in 0..2 {
            let reading = taken_at(1.5, 1.0, None);
            assert!(downsampling.select_and_record("strange", &reading, &mut newest, &mut 1000));
        }
        assert_eq!(newest, None, "there is nothing to count");
    }

    #[test]
    fn an_instance_is_sampled_on_change_and_every_ten_minutes() {
        let value = |n| if (7..30).contains(&n) { 1.0 } else { 0.0 };
        let rounds: Vec<(f64, f64)> = (0..60).map(|n| (f64::from(n) * 30.0, value(n))).collect();
        let taken = history(30, "instance.state", &rounds, 30);
        assert_eq!(taken, [0.0, 210.0, 600.0, 900.0, 1200.0]);
    }

    #[test]
    fn an_empty_budget_defers_samples_except_instance_changes() {
        let downsampling = Downsampling::from(Duration::from_secs(30));
        let mut newest = None;
        let mut selects = |meter, at, volume, budget: &mut usize| {
            downsampling.select_and_record(
                meter,
                &taken_at(at, volume, Some(1)),
                &mut newest,
                budget,
            )
        };
        assert!(!selects("storage_connectivity", 0.4, 1.0, &mut 0));
        let mut budget = 1;
        assert!(selects("storage_connectivity", 1.4, 1.0, &mut budget));
        assert_eq!(budget, 0);
        assert!(selects("instance.state", 2.4, 0.0, &mut budget));
    }

    #[test]
    fn instance_samples_are_staggered_over_ten_minutes() {
        let mut hosts_by_minute = [0; 10];
        for host in 0..1000 {
            let minute = period_offset(&format!("compute-{host}")) / (60 * SECOND);
            hosts_by_minute[usize::try_from(minute).unwrap()] += 1;
        }
        assert!(
            hosts_by_minute.iter().all(|hosts| *hosts < 150),
            "{hosts_by_minute:?}"
        );
    }

    #[test]
    fn a_slower_source_keeps_a_larger_share_of_readings() {
        let downsampling = Downsampling::from(Duration::from_secs(30));
        let samples_per_thousand = |meter, interval| {
            downsampling.samples_per_thousand(meter, taken_at(0.0, 1.0, Some(interval)).interval)
        };
        let meter = "storage_connectivity";
        assert_eq!(
            [1, 10, 30].map(|every| samples_per_thousand(meter, every)),
            [33, 333, 0]
        );
        assert_eq!(samples_per_thousand("instance.state", 30), 50);
    }

    #[test]
    fn late_readings_are_downsampled_by_timestamp_alone() {
        let downsampling = Downsampling::from(Duration::from_secs(30));
        let meter = "storage_connectivity";
        let late = |at| downsampling.selects_by_time(meter, &taken_at(at, 1.0, Some(1)));
        let taken: Vec<u32> = (0..90).filter(|n| late(f64::from(*n) + 0.4)).collect();
        assert_eq!(taken, [0, 30, 60]);
        // The same holds if history already has newer samples, as after the clock was set back.
        let back = |n: &u32| {
            let at = period_offset("n") + 1000 * SECOND;
            let mut newest = Some(NewestSample { at, volume: 1.0 });
            let reading = taken_at(f64::from(*n) + 0.4, 1.0, Some(1));
            downsampling.select_and_record(meter, &reading, &mut newest, &mut 1000)
        };
        assert_eq!((0..90).filter(back).collect::<Vec<u32>>(), [0, 30, 60]);
        assert!(Downsampling::default().selects_by_time(meter, &taken_at(7.0, 1.0, Some(1))));
    }
}
