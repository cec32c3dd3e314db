//! Estimates how long a reading was in transit.
//!
//! Time in the socket buffer comes from the kernel's timestamp. Time in the network or broker comes from the sender's
//! timestamp: the minimum delay seen during one run of an agent is taken as its clock offset, and any excess as transit
//! time. The monotonic clock is used throughout, so stepping the collector's clock does not age readings.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::time::Instant;

use crate::model::{Identity, Received, Standing, UtcTime, meters};

/// How fast a sender's clock may fall behind, as one part of so many: chrony slows a clock that is ahead down by a
/// twelfth. It is also how soon a delay that lasts is taken for the clock's: after ten times as long.
const DRIFT: i64 = 10;

/// How far it may have fallen behind since its last reading, at the most, in microseconds: after a long silence what
/// comes is old, and not the clock slow.
const DRIFT_MAX: i64 = 1_000_000;

/// Two sources of an agent may number what they made in the same moment the other way round. Microseconds.
const SAME_MOMENT: i64 = 100_000;

/// How many observers' clocks are known, at about 150 bytes each. When there are more, all are learnt anew:
/// until then what waits on its way counts from its arrival.
const OBSERVERS_MAX: usize = 65_536;

/// How many lives of one observer are known. Two agents of one name have one each; the oldest go.
const LIVES_MAX: usize = 4;

/// How long what shows a clock may have been in our socket, in microseconds. That is known by our wall clock alone,
/// which may just have been set.
const IN_SOCKET_MAX: i64 = 1_000_000;

/// A live reading's identity, its timestamp, and what [`is_heartbeat`] returns for it.
type LiveReading<'a> = (&'a Identity, UtcTime, Option<bool>);

/// What is known of the clocks of those who send.
#[derive(Debug, Default)]
pub struct Delays {
    began: Option<Instant>,
    /// By observer, each with its epoch, in their order: mostly there is one.
    lives: HashMap<String, Vec<(u64, Clock)>>,
}

/// The clock of one life of an agent, as the readings of one pollster show it: these are made one after another,
/// so that one that was made before the last one tells of a clock that was set back. Microseconds.
#[derive(Debug, Clone, Copy)]
struct Clock {
    /// What the steady clock shows less what it shows, at the most.
    difference: i64,
    /// By the steady clock: when that was so.
    known_at: i64,
    /// The last reading: its number, and when it was made.
    seq: u64,
    observed_at: i64,
    is_heartbeat: bool,
}

impl Delays {
    /// Whether no sender's clock is known yet. Then whatever comes counts from its arrival.
    pub fn is_empty(&self) -> bool {
        self.lives.is_empty()
    }

    /// Lets a message that was just read have arrived as much earlier as it had waited before. `wall` is our clock,
    /// looked at right before `now`.
    pub fn date(&mut self, message: &mut Received, now: Instant, wall: UtcTime) {
        let is_live = message.evidence.standing == Standing::Live;
        let reading = message.identity.as_ref().zip(message.timestamp);
        let reading = reading.filter(|_| is_live);
        let reading = reading.map(|(identity, at)| (identity, at, is_heartbeat(message)));
        message.arrived_at = Some(self.arrival(reading, message.arrived_at, now, wall));
    }

    /// When a message would have arrived without waiting on its way.
    pub(super) fn arrival(
        &mut self,
        reading: Option<LiveReading<'_>>,
        arrived_at: Option<UtcTime>,
        now: Instant,
        wall: UtcTime,
    ) -> UtcTime {
        let wall = wall.unix_micros();
        let arrived_at = arrived_at.map_or(wall, UtcTime::unix_micros);
        let arrived_at = arrived_at.min(wall);
        let began = *self.began.get_or_insert(now);
        let steady = i64::try_from(now.saturating_duration_since(began).as_micros());
        let in_socket = wall.saturating_sub(arrived_at);
        let steady = steady.unwrap_or(i64::MAX).saturating_sub(in_socket);
        let shows_clock = in_socket < IN_SOCKET_MAX;
        let waited = reading.and_then(|reading| self.waited(reading, steady, shows_clock));
        UtcTime::from_unix_micros(arrived_at.saturating_sub(waited.unwrap_or(0)))
    }

    /// How long a message had waited that arrived at `steady`; None if its sender's clock isn't known.
    fn waited(&mut self, reading: LiveReading<'_>, steady: i64, shows_clock: bool) -> Option<i64> {
        let (identity, observed_at, is_heartbeat) = reading;
        let observed_at = observed_at.unix_micros();
        let delay = steady.saturating_sub(observed_at);
        if let Some(is_heartbeat) = is_heartbeat
            && shows_clock
        {
            let shown = Clock {
                difference: delay,
                known_at: steady,
                seq: identity.seq,
                observed_at,
                is_heartbeat,
            };
            self.learn(identity, shown);
        }
        let lives = self.lives.get(&identity.observer)?;
        let (_, clock) = lives.iter().find(|(epoch, _)| *epoch == identity.epoch)?;
        Some(delay.saturating_sub(clock.difference_at(steady)).max(0))
    }

    fn learn(&mut self, identity: &Identity, shown: Clock) {
        let observer = &identity.observer;
        if !self.lives.contains_key(observer) {
            if self.lives.len() >= OBSERVERS_MAX {
                self.lives.clear();
            }
            self.lives.insert(observer.clone(), Vec::with_capacity(1));
        }
        let Some(lives) = self.lives.get_mut(observer) else {
            return;
        };
        match lives.binary_search_by_key(&identity.epoch, |(epoch, _)| *epoch) {
            Ok(at) => {
                if let Some((_, clock)) = lives.get_mut(at) {
                    *clock = clock.then(shown);
                }
            }
            Err(at) => lives.insert(at, (identity.epoch, shown)),
        }
        if lives.len() > LIVES_MAX {
            lives.remove(0);
        }
    }
}

impl Clock {
    fn difference_at(&self, steady: i64) -> i64 {
        let since = steady.saturating_sub(self.known_at).max(0);
        self.difference
            .saturating_add((since / DRIFT).min(DRIFT_MAX))
    }

    /// After another reading. What comes late, and whatever isn't the heartbeat once there is one, shows nothing.
    fn then(self, next: Clock) -> Clock {
        let is_less = self.is_heartbeat && !next.is_heartbeat;
        if is_less || self.seq >= next.seq {
            return self;
        }
        let is_set_back = self.is_heartbeat == next.is_heartbeat
            && next.observed_at.saturating_add(SAME_MOMENT) < self.observed_at;
        let difference = match is_set_back {
            true => next.difference,
            false => next.difference.min(self.difference_at(next.known_at)),
        };
        Clock { difference, ..next }
    }
}

/// Whether a reading that shows its sender's clock is the heartbeat; None if it shows none.
pub(super) fn is_heartbeat(message: &Received) -> Option<bool> {
    let identity = message.identity.as_ref()?;
    let meter = &message.meter.name;
    let is_heartbeat = *meter == meters::HEARTBEAT.name;
    let does = is_heartbeat || *meter == meters::STORAGE_CONNECTIVITY.name;
    (does && message.resource_id == identity.observer).then_some(is_heartbeat)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::model::{Evidence, ReceivedMeter, Value};
    use std::time::Duration;

    const SECOND: i64 = 1_000_000;

    fn message(meter: &str, epoch: u64, seq: u64, observed: i64) -> Received {
        Received {
            identity: Some(Identity {
                observer: "n".into(),
                epoch,
                seq,
            }),
            path: None,
            evidence: Evidence::default(),
            arrived_at: None,
            message_id: String::new(),
            signature: String::new(),
            source: String::new(),
            meter: ReceivedMeter {
                name: meter.into(),
                kind: None,
                unit: None,
            },
            volume: None,
            resource_id: "n".into(),
            user_id: None,
            project_id: None,
            timestamp: Some(UtcTime::from_unix_micros(observed * SECOND)),
            metadata: Value::Null.into(),
        }
    }

    /// Messages as (meter, epoch, seq, made at, arrived at, read at): how long each had waited before it arrived,
    /// in seconds. Our clock began at 1,000 s; the sender's is its own.
    fn waited(messages: &[(&str, u64, u64, i64, i64, i64)]) -> Vec<i64> {
        let began = clock::now();
        let mut delays = Delays::default();
        let waited = messages
            .iter()
            .map(|(meter, epoch, seq, made, arrived, read)| {
                let mut message = message(meter, *epoch, *seq, *made);
                let arrived = UtcTime::from_unix_micros((1000 + arrived) * SECOND);
                message.arrived_at = Some(arrived);
                let now = began + Duration::from_secs(read.unsigned_abs());
                let wall = UtcTime::from_unix_micros((1000 + read) * SECOND);
                delays.date(&mut message, now, wall);
                let dated = message.arrived_at.unwrap();
                (arrived.unix_micros() - dated.unix_micros()) / SECOND
            });
        waited.collect()
    }

    const BEAT: &str = "compute.heartbeat";
    const STORAGE: &str = "storage_connectivity";

    #[test]
    fn what_took_longer_than_ever_before_has_waited() {
        type Case<'a> = (&'a str, &'a [(&'a str, u64, u64, i64, i64, i64)], &'a [i64]);
        let cases: [Case<'_>; 9] = [
            (
                "a clock that is off is no delay",
                &[(BEAT, 1, 1, 7000, 0, 0), (BEAT, 1, 2, 7001, 1, 1)],
                &[0, 0],
            ),
            (
                "held back on the way",
                &[
                    (BEAT, 1, 1, 0, 0, 0),
                    (BEAT, 1, 2, 1, 61, 61),
                    (STORAGE, 1, 3, 2, 62, 62),
                ],
                &[0, 59, 58],
            ),
            (
                "what waited in the socket has arrived before",
                &[(BEAT, 1, 1, 0, 0, 0), (BEAT, 1, 2, 1, 1, 61)],
                &[0, 0],
            ),
            (
                "the clock was set back",
                &[
                    (BEAT, 1, 1, 100, 0, 0),
                    (BEAT, 1, 2, 41, 1, 1),
                    (STORAGE, 1, 3, 42, 2, 2),
                ],
                &[0, 0, 0],
            ),
            (
                "a probe that began before that",
                &[
                    (BEAT, 1, 1, 100, 0, 0),
                    (BEAT, 1, 2, 41, 1, 1),
                    (STORAGE, 1, 3, 101, 1, 1),
                    (BEAT, 1, 4, 42, 2, 2),
                ],
                &[0, 0, 0, 0],
            ),
            (
                "the clock was set forward",
                &[
                    (BEAT, 1, 1, 0, 0, 0),
                    (BEAT, 1, 2, 61, 1, 1),
                    (BEAT, 1, 3, 62, 2, 2),
                ],
                &[0, 0, 0],
            ),
            (
                "a copy that comes late by another path",
                &[
                    (BEAT, 1, 1, 0, 0, 0),
                    (BEAT, 1, 2, 30, 30, 30),
                    (BEAT, 1, 1, 0, 30, 30),
                    (BEAT, 1, 3, 31, 31, 31),
                ],
                &[0, 0, 30, 0],
            ),
            (
                "another life has a clock of its own",
                &[
                    (BEAT, 1, 1, 100, 0, 0),
                    (BEAT, 2, 1, 0, 1, 1),
                    (BEAT, 1, 2, 101, 1, 1),
                ],
                &[0, 0, 0],
            ),
            (
                "without a heartbeat",
                &[(STORAGE, 1, 1, 0, 0, 0), (STORAGE, 1, 2, 30, 90, 90)],
                &[0, 59],
            ),
        ];
        for (case, messages, expected) in cases {
            assert_eq!(waited(messages), expected, "{case}");
        }
    }

    /// The price of believing a clock that is slowed down: what is always held back is taken for its clock.
    #[test]
    fn a_delay_that_lasts_is_the_clock_s_after_ten_times_as_long() {
        let all: Vec<_> = (1..80_i64)
            .map(|second| {
                let arrived = if second < 10 { second } else { second + 6 };
                (BEAT, 1, second.unsigned_abs(), second, arrived, arrived)
            })
            .collect();
        let waited = waited(&all);
        assert_eq!((waited[8], waited[9], waited[40], waited[78]), (0, 5, 2, 0));
    }

    #[test]
    fn more_observers_than_a_fleet_has_are_learnt_anew() {
        let mut delays = Delays::default();
        for number in 0..=OBSERVERS_MAX {
            let mut message = message(BEAT, 1, 1, 0);
            message.resource_id = number.to_string();
            message.identity.as_mut().unwrap().observer = number.to_string();
            delays.date(&mut message, clock::now(), UtcTime::from_unix_micros(0));
        }
        assert_eq!(delays.lives.len(), 1);
        for epoch in 0..9 {
            delays.date(
                &mut message(BEAT, epoch, 1, 0),
                clock::now(),
                UtcTime::from_unix_micros(0),
            );
        }
        assert_eq!(delays.lives["n"].len(), LIVES_MAX);
    }
}
