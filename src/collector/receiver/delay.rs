//! Estimates how long a reading was in transit, so that a delayed reading does not make its host look recently alive.
//!
//! The time spent in the socket buffer is computed from the kernel's timestamp. The time spent in the network or broker
//! is computed from the sender's timestamp, but the sender's clock may differ from the collector's. The smallest
//! difference between arrival time and timestamp is therefore taken as the sender's *clock offset*, and any excess as
//! transit time. For example, if an agent's readings arrive 2 s after their timestamps at best, a reading that arrives
//! 7 s after its timestamp was delayed by 5 s.
//!
//! An offset is kept for each host and epoch. To *backdate* a message means to set its arrival time to when it would
//! have arrived without the delay. The monotonic clock is used throughout, so a jump of the collector's wall clock does
//! not make readings appear older.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::time::Instant;

use ha_model::{Identity, Received, Standing, UtcTime, meters};

/// A time or a duration in microseconds.
type Micros = i64;

/// A sender's clock may run slow by up to one tenth, so its offset may grow by 0.1 s per second. This covers
/// chrony, which slows a fast clock by one twelfth to correct it. As a side effect, a lasting delay is eventually
/// mistaken for a clock offset: a constant delay of 3 s is no longer detected after 30 s.
const DRIFT_DIVISOR: i64 = 10;

/// Maximum clock drift that is assumed since a sender's last reading, in microseconds. If a reading is late after a
/// long silence, the cause is taken to be a transit delay rather than a slow clock.
const DRIFT_MAX: Micros = 1_000_000;

/// How far a timestamp may go backwards, in microseconds, before the sender's clock counts as set back. Two sources in
/// one agent may number simultaneous readings in either order.
const REORDER_TOLERANCE: Micros = 100_000;

/// Maximum number of reporters whose clocks are tracked, at about 150 bytes each. If the limit is exceeded, all offsets
/// are discarded. Readings are then dated by their arrival time until the offsets have been estimated again.
const REPORTERS_MAX: usize = 65_536;

/// Maximum number of epochs tracked per reporter. Several are needed because two agents with the same host name have
/// different epochs. The oldest epochs are dropped first.
const EPOCHS_MAX: usize = 4;

/// A reading that waited longer than this in the socket buffer does not update a clock offset. In microseconds. The
/// wait is measured with the wall clock, so a long wait may really be a clock jump.
const IN_SOCKET_MAX: Micros = 1_000_000;

/// The meters from whose readings a sender's clock offset is estimated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClockSource {
    /// The agent's heartbeat, which is the preferred source.
    Heartbeat,
    /// Storage connectivity, which is used until a heartbeat has been seen.
    StorageConnectivity,
}

impl ClockSource {
    /// Returns `None` for any other meter, and for a reading that is not about its own sender.
    pub(super) fn of(message: &Received) -> Option<Self> {
        let identity = message.identity.as_ref()?;
        let meter = &message.meter.name;
        let source = if *meter == meters::HEARTBEAT.name {
            ClockSource::Heartbeat
        } else if *meter == meters::STORAGE_CONNECTIVITY.name {
            ClockSource::StorageConnectivity
        } else {
            return None;
        };
        (message.resource_id == identity.reporter).then_some(source)
    }
}

/// The parts of a reading that the estimate needs. Only live readings are used.
#[derive(Clone, Copy)]
pub(super) struct LiveReading<'a> {
    pub(super) identity: &'a Identity,
    pub(super) observed_at: UtcTime,
    /// `None` for a reading that is backdated, but does not update its sender's clock offset.
    pub(super) clock_source: Option<ClockSource>,
}

impl<'a> LiveReading<'a> {
    /// Returns `None` for a message that is not live, or has no identity or timestamp.
    fn of(message: &'a Received) -> Option<Self> {
        if message.evidence.standing != Standing::Live {
            return None;
        }
        Some(LiveReading {
            identity: message.identity.as_ref()?,
            observed_at: message.timestamp?,
            clock_source: ClockSource::of(message),
        })
    }
}

/// The estimated clock offsets of all senders.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    /// The zero point of all monotonic times in this module: when the first message was processed.
    origin: Option<Instant>,
    /// Each reporter's clock estimates, sorted by epoch. A reporter usually has only one.
    clocks: HashMap<String, Vec<ClockEstimate>>,
}

/// The estimated clock of one agent epoch, based on the readings of one meter. The agent produces those in sequence, so
/// a timestamp that goes backwards means that its clock was set back.
#[derive(Debug, Clone, Copy)]
struct ClockEstimate {
    epoch: u64,
    /// The collector's monotonic time minus the agent's time. It is an upper bound for the true offset, because even
    /// the fastest reading spent some time in transit.
    offset: Micros,
    /// The monotonic time at which `offset` was estimated.
    estimated_at: Micros,
    /// The last reading's sequence number.
    seq: u64,
    /// The last reading's timestamp, on the agent's clock.
    observed_at: Micros,
    /// The last reading's meter.
    source: ClockSource,
}

impl Delays {
    /// Returns true if no clock offset is known yet for any sender. Readings are then dated by their arrival time.
    pub(crate) fn is_empty(&self) -> bool {
        self.clocks.is_empty()
    }

    /// Backdates a message's arrival time by its estimated transit delay, and updates its sender's clock offset. `wall`
    /// is the wall-clock time, read immediately before `now`.
    pub(crate) fn backdate(&mut self, message: &mut Received, now: Instant, wall: UtcTime) {
        let reading = LiveReading::of(message);
        message.arrived_at = Some(self.learn_and_backdate(reading, message.arrived_at, now, wall));
    }

    /// Updates the sender's clock offset from a reading, and returns the time at which the reading would have arrived
    /// without any transit delay. `kernel_time` is when the kernel received it, if known.
    pub(super) fn learn_and_backdate(
        &mut self,
        reading: Option<LiveReading<'_>>,
        kernel_time: Option<UtcTime>,
        now: Instant,
        wall: UtcTime,
    ) -> UtcTime {
        let now_wall = wall.unix_micros();
        let arrived_wall = match kernel_time {
            // The kernel's timestamp is in the future if the wall clock was set back since.
            Some(time) => time.unix_micros().min(now_wall),
            None => now_wall,
        };
        let time_in_socket = now_wall.saturating_sub(arrived_wall);

        let origin = *self.origin.get_or_insert(now);
        let now_monotonic = micros_between(origin, now);
        let arrived_monotonic = now_monotonic.saturating_sub(time_in_socket);

        let Some(reading) = reading else {
            return UtcTime::from_unix_micros(arrived_wall);
        };
        if time_in_socket < IN_SOCKET_MAX {
            self.learn_offset(reading, arrived_monotonic);
        }
        let delay = self.transit_delay(reading, arrived_monotonic);
        UtcTime::from_unix_micros(arrived_wall.saturating_sub(delay))
    }

    /// Updates the sender's clock offset, if the reading is a clock source.
    fn learn_offset(&mut self, reading: LiveReading<'_>, arrived_monotonic: Micros) {
        let Some(source) = reading.clock_source else {
            return;
        };
        let observed_at = reading.observed_at.unix_micros();
        let estimate = ClockEstimate {
            epoch: reading.identity.epoch,
            offset: arrived_monotonic.saturating_sub(observed_at),
            estimated_at: arrived_monotonic,
            seq: reading.identity.seq,
            observed_at,
            source,
        };
        self.merge_estimate(&reading.identity.reporter, estimate);
    }

    /// The transit delay of a reading. Zero if its sender's clock offset is unknown.
    fn transit_delay(&self, reading: LiveReading<'_>, arrived_monotonic: Micros) -> Micros {
        let Some(clock) = self.clock_of(reading.identity) else {
            return 0;
        };
        let offset_plus_delay = arrived_monotonic.saturating_sub(reading.observed_at.unix_micros());
        let offset = clock.offset_with_drift(arrived_monotonic);
        offset_plus_delay.saturating_sub(offset).max(0)
    }

    fn clock_of(&self, identity: &Identity) -> Option<&ClockEstimate> {
        let clocks = self.clocks.get(&identity.reporter)?;
        clocks.iter().find(|clock| clock.epoch == identity.epoch)
    }

    /// Merges the estimate from one reading into the estimate of the same reporter and epoch.
    fn merge_estimate(&mut self, reporter: &str, estimate: ClockEstimate) {
        // The entry API would copy the name for every reading.
        if !self.clocks.contains_key(reporter) {
            if self.clocks.len() >= REPORTERS_MAX {
                self.clocks.clear();
            }
            self.clocks
                .insert(reporter.to_owned(), Vec::with_capacity(1));
        }
        let Some(clocks) = self.clocks.get_mut(reporter) else {
            return;
        };
        match clocks.binary_search_by_key(&estimate.epoch, |clock| clock.epoch) {
            Ok(index) => {
                if let Some(clock) = clocks.get_mut(index) {
                    *clock = clock.updated_with(estimate);
                }
            }
            Err(index) => clocks.insert(index, estimate),
        }
        if clocks.len() > EPOCHS_MAX {
            clocks.remove(0);
        }
    }
}

fn micros_between(earlier: Instant, later: Instant) -> Micros {
    let elapsed = later.saturating_duration_since(earlier);
    Micros::try_from(elapsed.as_micros()).unwrap_or(Micros::MAX)
}

impl ClockEstimate {
    /// The largest value that the offset can have drifted to by the monotonic time `at`.
    fn offset_with_drift(&self, at: Micros) -> Micros {
        let elapsed = at.saturating_sub(self.estimated_at).max(0);
        let drift = (elapsed / DRIFT_DIVISOR).min(DRIFT_MAX);
        self.offset.saturating_add(drift)
    }

    /// Updates the estimate with another reading. Out-of-order readings are ignored. Once a heartbeat has been seen,
    /// readings of other meters are ignored too.
    fn updated_with(self, next: ClockEstimate) -> ClockEstimate {
        let is_weaker_source =
            self.source == ClockSource::Heartbeat && next.source != ClockSource::Heartbeat;
        let is_out_of_order = next.seq <= self.seq;
        if is_weaker_source || is_out_of_order {
            return self;
        }
        let is_set_back = self.source == next.source
            && next.observed_at.saturating_add(REORDER_TOLERANCE) < self.observed_at;
        // The smaller offset is the more accurate one, because it contains less transit time. But if the sender's clock
        // was set back, its true offset has grown, so the estimate starts again from this reading.
        let offset = if is_set_back {
            next.offset
        } else {
            next.offset.min(self.offset_with_drift(next.estimated_at))
        };
        ClockEstimate { offset, ..next }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ha_model::{Evidence, ReceivedMeter, Value};
    use ha_support::clock;

    use super::*;

    const SECOND: i64 = 1_000_000;

    fn message(meter: &str, epoch: u64, seq: u64, observed: i64) -> Received {
        Received {
            identity: Some(Identity {
                reporter: "n".into(),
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

    /// Takes messages as (meter, epoch, seq, timestamp, arrival time, read time), and returns each one's estimated
    /// delay in seconds. The collector's wall clock starts at 1,000 s; the sender's clock is independent.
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
                delays.backdate(&mut message, now, wall);
                let dated = message.arrived_at.unwrap();
                (arrived.unix_micros() - dated.unix_micros()) / SECOND
            });
        waited.collect()
    }

    const BEAT: &str = "compute.heartbeat";
    const STORAGE: &str = "storage_connectivity";

    #[test]
    fn transit_delay_is_measured_relative_to_the_fastest_delivery() {
        type Case<'a> = (&'a str, &'a [(&'a str, u64, u64, i64, i64, i64)], &'a [i64]);
        let cases: [Case<'_>; 9] = [
            (
                "a clock that is off is no delay",
                &[(BEAT, 1, 1, 7000, 0, 0), (BEAT, 1, 2, 7001, 1, 1)],
                &[0, 0],
            ),
            (
                "delayed in transit",
                &[
                    (BEAT, 1, 1, 0, 0, 0),
                    (BEAT, 1, 2, 1, 61, 61),
                    (STORAGE, 1, 3, 2, 62, 62),
                ],
                &[0, 59, 58],
            ),
            (
                "time in the socket buffer is no transit delay",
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
                "a probe that began before the clock was set back",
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
                "each epoch has its own clock",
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

    /// This is the cost of tolerating slewed clocks: a constant delay is eventually treated as a clock offset.
    #[test]
    fn persistent_delay_is_eventually_treated_as_a_clock_offset() {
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
    fn tracked_reporters_and_epochs_are_bounded() {
        let mut delays = Delays::default();
        for number in 0..=REPORTERS_MAX {
            let mut message = message(BEAT, 1, 1, 0);
            message.resource_id = number.to_string();
            message.identity.as_mut().unwrap().reporter = number.to_string();
            delays.backdate(&mut message, clock::now(), UtcTime::from_unix_micros(0));
        }
        assert_eq!(delays.clocks.len(), 1);
        for epoch in 0..9 {
            delays.backdate(
                &mut message(BEAT, epoch, 1, 0),
                clock::now(),
                UtcTime::from_unix_micros(0),
            );
        }
        assert_eq!(delays.clocks["n"].len(), EPOCHS_MAX);
    }
}
