//! Selects which readings of frequent meters are stored as history.
//!
//! Existing consumers that count samples expect one every 30 s. The first reading of each interval
//! is stored regardless of its value, because extra samples during a failure would bias averages.
//!
//! Pure: no I/O and no clock.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use super::rows::AgentReading;
use crate::model::meters;

/// Over how long the beginnings of stretches are spread, in microseconds: a fleet whose history is written at one moment
/// would keep the database busy for seconds.
const SPREAD_MICROS: u64 = INSTANCE_STATE_MICROS.unsigned_abs();

/// How often history gets the state of an instance that doesn't change, in microseconds.
const INSTANCE_STATE_MICROS: i64 = 600 * 1_000_000;

/// How much of what comes goes into history: one reading of each meter and resource in so many microseconds, or with 0
/// every one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Downsampling(i64);

impl From<Duration> for Downsampling {
    fn from(interval: Duration) -> Self {
        Downsampling(i64::try_from(interval.as_micros()).unwrap_or(i64::MAX))
    }
}

/// The newest reading of a state that history has.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct NewestSample {
    /// When it was taken, by the observer's clock.
    pub(crate) at: i64,
    /// What it says.
    pub(crate) volume: f64,
}

impl Downsampling {
    /// Whether a new reading goes into history. `newest` is the newest one of its state there, and is moved on; of a meter
    /// that loses none nobody has to know. An instance's state always goes if it differs from that, or is older: nobody
    /// knows what was there then. Where the next reading does as well, it goes only if there is `room`, which it takes.
    pub(crate) fn takes(
        self,
        meter: &str,
        ours: &AgentReading<'_>,
        newest: &mut Option<NewestSample>,
        room: &mut usize,
    ) -> bool {
        let Some(is_due) = self.is_due(meter, ours, *newest) else {
            return true;
        };
        let at = ours.observed_at.unix_micros();
        let is_other =
            |newest: NewestSample| newest.at > at || newest.volume.total_cmp(&ours.volume).is_ne();
        let must_go = meter == meters::INSTANCE_STATE.name && newest.is_some_and(is_other);
        let is_taken = must_go || (is_due && *room > 0);
        if is_taken {
            let volume = ours.volume;
            *newest = (*newest).filter(|newest| newest.at > at);
            newest.get_or_insert(NewestSample { at, volume });
            *room = room.saturating_sub(usize::from(!must_go));
        }
        is_taken
    }

    /// Whether history lacks a sample of the reading's interval; None if the meter is not downsampled.
    pub(crate) fn is_due(
        self,
        meter: &str,
        ours: &AgentReading<'_>,
        newest: Option<NewestSample>,
    ) -> Option<bool> {
        let stretch = self.for_meter(meter).stretch(ours.interval)?;
        Some(newest.is_none_or(|newest| {
            let begin = begin(ours.observer);
            let number = |at: i64| (at - begin).div_euclid(stretch);
            let stretches = number(ours.observed_at.unix_micros()) - number(newest.at);
            stretches > 0 || (stretches < 0 && is_first(stretch, ours))
        }))
    }

    /// Like [`Self::takes`], for a reading of which nobody knows what history has of its state.
    pub(crate) fn takes_by_time(self, meter: &str, ours: &AgentReading<'_>) -> bool {
        let is_instance = meter == meters::INSTANCE_STATE.name;
        let stretch = self.for_meter(meter).stretch(ours.interval);
        stretch.is_none_or(|stretch| is_instance || is_first(stretch, ours))
    }

    /// How many of a thousand readings with this interval have to be the first of their stretch.
    pub(crate) fn of_a_thousand(self, meter: &str, interval: Option<i64>) -> usize {
        self.for_meter(meter).usual_share(interval)
    }

    /// Like [`Self::of_a_thousand`], for any meter but `instance.state`.
    pub(crate) fn usual_share(self, interval: Option<i64>) -> usize {
        let thinned = interval.zip(self.stretch(interval));
        let share = thinned.map_or(0, |(interval, stretch)| {
            interval.saturating_mul(1000) / stretch
        });
        usize::try_from(share).unwrap_or_default()
    }

    /// Instances are sampled less often.
    fn for_meter(self, meter: &str) -> Self {
        match self.0 != 0 && meter == meters::INSTANCE_STATE.name {
            true => Downsampling(self.0.max(INSTANCE_STATE_MICROS)),
            false => self,
        }
    }

    /// The length of the stretches that have one reading each; None if there is one for every reading.
    fn stretch(self, interval: Option<i64>) -> Option<i64> {
        (self.0 != 0 && interval? < self.0).then_some(self.0)
    }
}

/// When the stretches of a host begin.
fn begin(observer: &str) -> i64 {
    let mut hasher = DefaultHasher::new();
    observer.hash(&mut hasher);
    (hasher.finish() % SPREAD_MICROS).cast_signed()
}

/// Whether it is the first in its stretch, as far as its time can tell. Where rounds aren't quite regular, that may be true
/// of none or of two.
fn is_first(stretch: i64, ours: &AgentReading<'_>) -> bool {
    let at = ours.observed_at.unix_micros();
    let into = (at - begin(ours.observer)).rem_euclid(stretch);
    ours.interval.is_some_and(|interval| into < interval)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::UtcTime;
    use crate::storage::plan::rows::ReadingOrder;

    const SECOND: i64 = 1_000_000;

    fn taken_at(at: f64, volume: f64, interval: Option<i64>) -> AgentReading<'static> {
        let order = ReadingOrder { epoch: 1, seq: 1 };
        #[allow(clippy::cast_possible_truncation)] // some seconds
        let observed_at = UtcTime::from_unix_micros(begin("n") + (at * 1e6) as i64);
        AgentReading {
            observer: "n",
            order,
            volume,
            observed_at,
            received_at: 0,
            interval: interval.map(|seconds| seconds * SECOND),
            believed_for: 3 * SECOND,
        }
    }

    /// Goes through readings, each with its time and value, as the writer does; tells when those were taken that history gets.
    fn history(every: u64, meter: &str, readings: &[(f64, f64)], interval: i64) -> Vec<f64> {
        let thinning = Downsampling::from(Duration::from_secs(every));
        let mut newest = None;
        let mut taken = readings.to_vec();
        taken.retain(|(at, volume)| {
            let ours = taken_at(*at, *volume, Some(interval));
            thinning.takes(meter, &ours, &mut newest, &mut 1000)
        });
        taken.into_iter().map(|(at, _)| at).collect()
    }

    #[test]
    fn a_fast_meter_has_one_reading_in_each_stretch_whatever_it_says() {
        let rounds: Vec<(f64, f64)> = (0..95)
            .map(|n| (f64::from(n) + 0.4, f64::from(n / 10 % 2)))
            .collect();
        let meter = "storage_connectivity";
        assert_eq!(history(30, meter, &rounds, 1), [0.4, 30.4, 60.4, 90.4]);
        assert_eq!(history(0, meter, &rounds, 1).len(), 95);
        assert_eq!(history(10, meter, &rounds, 1).len(), 10);
        // The first ones of a stretch were lost, and rounds that jitter around its border.
        let odd = [29.999, 30.0, 31.0, 64.0, 65.0, 89.9999, 91.0].map(|at| (at, 1.0));
        assert_eq!(history(30, meter, &odd, 1), [29.999, 30.0, 64.0, 91.0]);
    }

    #[test]
    fn a_slow_meter_loses_nothing() {
        let rounds = [0.001, 29.999, 60.001, 89.999].map(|at| (at, 1.0));
        assert_eq!(history(30, "power.state", &rounds, 30).len(), 4);
        let thinning = Downsampling::from(Duration::from_secs(30));
        let mut newest = None;
        for _ in 0..2 {
            let ours = taken_at(1.5, 1.0, None);
            assert!(thinning.takes("strange", &ours, &mut newest, &mut 1000));
        }
        assert_eq!(newest, None, "there is nothing to count");
    }

    #[test]
    fn an_instance_is_in_history_when_it_changes_and_every_ten_minutes() {
        let value = |n| f64::from(u8::from((7..30).contains(&n)));
        let rounds: Vec<(f64, f64)> = (0..60).map(|n| (f64::from(n) * 30.0, value(n))).collect();
        let taken = history(30, "instance.state", &rounds, 30);
        assert_eq!(taken, [0.0, 210.0, 600.0, 900.0, 1200.0]);
    }

    #[test]
    fn without_room_the_next_reading_goes_unless_this_one_is_a_change_of_an_instance() {
        let thinning = Downsampling::from(Duration::from_secs(30));
        let mut newest = None;
        let mut takes = |meter, at, volume, room: &mut usize| {
            thinning.takes(meter, &taken_at(at, volume, Some(1)), &mut newest, room)
        };
        assert!(!takes("storage_connectivity", 0.4, 1.0, &mut 0));
        let mut room = 1;
        assert!(takes("storage_connectivity", 1.4, 1.0, &mut room));
        assert_eq!(room, 0);
        assert!(takes("instance.state", 2.4, 0.0, &mut room));
    }

    #[test]
    fn the_instances_of_a_fleet_are_due_all_through_their_ten_minutes() {
        let mut hosts_by_minute = [0; 10];
        for host in 0..1000 {
            let minute = begin(&format!("compute-{host}")) / (60 * SECOND);
            hosts_by_minute[usize::try_from(minute).unwrap()] += 1;
        }
        assert!(
            hosts_by_minute.iter().all(|hosts| *hosts < 150),
            "{hosts_by_minute:?}"
        );
    }

    #[test]
    fn a_slower_source_has_more_of_its_readings_in_history() {
        let thinning = Downsampling::from(Duration::from_secs(30));
        let of_a_thousand = |meter, interval| {
            thinning.of_a_thousand(meter, taken_at(0.0, 1.0, Some(interval)).interval)
        };
        let meter = "storage_connectivity";
        assert_eq!(
            [1, 10, 30].map(|every| of_a_thousand(meter, every)),
            [33, 333, 0]
        );
        assert_eq!(of_a_thousand("instance.state", 30), 50);
    }

    #[test]
    fn what_is_older_than_history_is_thinned_by_its_time_alone() {
        let thinning = Downsampling::from(Duration::from_secs(30));
        let meter = "storage_connectivity";
        let late = |at| thinning.takes_by_time(meter, &taken_at(at, 1.0, Some(1)));
        let taken: Vec<u32> = (0..90).filter(|n| late(f64::from(*n) + 0.4)).collect();
        assert_eq!(taken, [0, 30, 60]);
        // Also where newer ones are in history already, as after a clock was set back.
        let back = |n: &u32| {
            let at = begin("n") + 1000 * SECOND;
            let mut newest = Some(NewestSample { at, volume: 1.0 });
            let ours = taken_at(f64::from(*n) + 0.4, 1.0, Some(1));
            thinning.takes(meter, &ours, &mut newest, &mut 1000)
        };
        assert_eq!((0..90).filter(back).collect::<Vec<u32>>(), [0, 30, 60]);
        assert!(Downsampling::default().takes_by_time(meter, &taken_at(7.0, 1.0, Some(1))));
    }
}
