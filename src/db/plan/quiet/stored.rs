//! Interprets the registrations that the database holds about a host, from any collector.
//!
//! They answer three questions: until when a stored reading was repeated ([`repeats_of`]), whether a new reading is a
//! replay of such a repeat ([`StoredHost::original_arrival_of_replay`]), and which registrations can be deleted.
//!
//! A registration names its frame by the range of sequence numbers. See [`crate::plan::quiet`].
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::watermark::{self, RowKey};
use super::{INTERVALS_PER_TIMEOUT, WHOLE_PATH_SEQ};
use crate::plan::batch::KnownState;
use crate::plan::rows::{AgentReading, ReadingOrder};

/// A host has stopped repeating itself if no collector has accounted for it for this long.
const STOPPED_MICROS: i64 = 2_000_000;

/// How far a reading's arrival may be from its timestamp plus the host's stored clock offset.
const ARRIVAL_JITTER_MICROS: i64 = 250_000;

/// The readings that are a host's stored current state.
#[derive(Debug, Default)]
pub(crate) struct StoredReadings {
    /// When each of them arrived.
    pub(crate) arrivals: BTreeMap<ReadingOrder, i64>,
    /// The newest of them that reports an instance's state.
    pub(crate) newest_instance: Option<ReadingOrder>,
    /// The newest of them whose instance has no history sample yet.
    pub(crate) newest_unsampled_instance: Option<ReadingOrder>,
}

/// A registration in `ha_steady`, with its watermark applied.
#[derive(Debug, Clone)]
pub(crate) struct StoredRegistration {
    pub(crate) key: RowKey,
    pub(crate) last_seq: i64,
    /// False once the registration was closed, for example because a newer reading has replaced one of the frame's.
    pub(crate) is_open: bool,
    pub(crate) path: String,
    /// How long the frame's readings stay valid after an arrival, in microseconds.
    pub(crate) timeout: i64,
    /// The earliest and the latest time at which the last repeat can have arrived.
    pub(crate) earliest: i64,
    pub(crate) latest: i64,
    /// A lower bound of the number of repeats.
    pub(crate) polls: i64,
}

impl StoredRegistration {
    /// Whether the registration covers everything that the host sends on a path, instead of one frame.
    pub(crate) fn is_for_whole_path(&self) -> bool {
        self.key.first_seq == WHOLE_PATH_SEQ
    }

    pub(crate) fn blocks(&self) -> RangeInclusive<i64> {
        watermark::blocks(self.key.first_seq, self.last_seq)
    }

    /// Whether the registered frame includes this reading.
    pub(crate) fn covers(&self, order: ReadingOrder) -> bool {
        !self.is_for_whole_path()
            && self.key.epoch == order.epoch
            && (self.key.first_seq..=self.last_seq).contains(&order.seq)
    }

    /// Whether the registered frame includes any of these readings.
    fn covers_any(&self, readings: &StoredReadings) -> bool {
        let RowKey {
            epoch, first_seq, ..
        } = self.key;
        let first = ReadingOrder {
            epoch,
            seq: first_seq,
        };
        // `range` panics if its end precedes its start, as it could in a corrupt row.
        let last = ReadingOrder {
            epoch,
            seq: self.last_seq.max(first_seq),
        };
        readings.arrivals.range(first..=last).next().is_some()
    }

    /// The frame's polling interval. Only its timeout is stored, so the interval is taken from `reading` if that has
    /// the same timeout, and is otherwise estimated.
    fn polling_interval(&self, reading: &AgentReading<'_>) -> i64 {
        match reading.interval {
            Some(interval) if reading.timeout_micros == self.timeout => interval,
            _ => self.timeout / INTERVALS_PER_TIMEOUT,
        }
    }

    /// The maximum number of readings that the frame's repeats can have delivered from the time `since` on.
    fn readings_max_since(&self, since: i64, interval: i64) -> i64 {
        let elapsed_micros = self.latest + ARRIVAL_JITTER_MICROS - since;
        // A span of n whole intervals can hold n + 1 polls, one at each end.
        let polls = elapsed_micros.div_euclid(interval.max(1)) + 1;
        let readings_per_poll = self.last_seq - self.key.first_seq + 1;
        polls.saturating_mul(readings_per_poll)
    }

    /// Whether a fresh registration states at least as much, on another watermark of the same path.
    fn is_replaced_by(&self, fresh: &NewRegistration) -> bool {
        let is_successor = fresh.path == self.path
            && fresh.key.watermark != self.key.watermark
            && fresh.received_at >= self.latest;
        let has_same_base =
            fresh.key.epoch == self.key.epoch && fresh.key.first_seq == self.key.first_seq;
        is_successor && (self.is_for_whole_path() || has_same_base)
    }
}

/// What the database holds about one host.
#[derive(Debug, Default)]
pub(crate) struct StoredHost {
    /// The host's current epoch; None if the host has no row in `ha_observer`.
    pub(crate) epoch: Option<i64>,
    /// The arrival time of the host's newest stored reading, minus that reading's timestamp.
    pub(crate) clock_offset: i64,
    /// That reading's sequence number and timestamp.
    pub(crate) seq: i64,
    pub(crate) observed_at: i64,
    pub(crate) rows: Vec<StoredRegistration>,
    /// Whether the registrations of frames are yet to be read.
    pub(crate) has_only_paths: bool,
}

/// A registration that has just been made.
pub(super) struct NewRegistration {
    pub(super) key: RowKey,
    pub(super) path: String,
    pub(super) received_at: i64,
}

impl StoredHost {
    /// The registrations that cover no current state, and the expired ones that a fresh one replaces.
    pub(super) fn obsolete_registrations(
        &self,
        readings: &StoredReadings,
        fresh: &[NewRegistration],
        now: i64,
    ) -> Vec<RowKey> {
        let mut obsolete = Vec::new();
        for row in &self.rows {
            let describes_current_state = if row.is_for_whole_path() {
                self.epoch == Some(row.key.epoch)
            } else {
                row.covers_any(readings)
            };
            let is_expired = row.latest < now - row.timeout;
            let is_replaced = is_expired && fresh.iter().any(|fresh| row.is_replaced_by(fresh));
            if !describes_current_state || is_replaced {
                obsolete.push(row.key.clone());
            }
        }
        obsolete
    }

    /// When a reading arrived first, if it is a replay of a frame that a collector has accounted for.
    ///
    /// The sequence numbers of such frames are recorded only every half minute, and a restarted collector does not know
    /// the host's clock. Without this, replaying the last of them would make a dead host look alive.
    pub(crate) fn original_arrival_of_replay(&self, reading: &AgentReading<'_>) -> Option<i64> {
        let expected_arrival = self.arrival_before_stop(reading)?;
        let is_accounted_for = reading.order.seq <= self.last_accounted_seq(reading);
        is_accounted_for.then_some(expected_arrival)
    }

    /// When a reading should have arrived, if that was before its host stopped repeating itself. Only such a reading can be
    /// a replay.
    pub(crate) fn arrival_before_stop(&self, reading: &AgentReading<'_>) -> Option<i64> {
        let epoch = reading.order.epoch;
        if self.epoch != Some(epoch) {
            return None;
        }
        // After the host's clock was set back, the stored offset predicts nothing.
        let observed_at = reading.observed_at.unix_micros();
        let is_set_back =
            reading.order.seq > self.seq && observed_at < self.observed_at - reading.timeout_micros;
        if is_set_back {
            return None;
        }
        let last_arrival = self.last_recorded_arrival(epoch)?;

        // A replay arrives after the host has stopped, but its timestamp lies before that stop.
        let has_stopped = last_arrival < reading.received_at - STOPPED_MICROS;
        let expected_arrival = observed_at.saturating_add(self.clock_offset);
        let was_taken_before_stop = expected_arrival <= last_arrival + ARRIVAL_JITTER_MICROS;
        (has_stopped && was_taken_before_stop).then_some(expected_arrival)
    }

    /// The latest time at which anything of this epoch can have arrived on any path, according to the registrations.
    fn last_recorded_arrival(&self, epoch: i64) -> Option<i64> {
        self.rows
            .iter()
            .filter(|row| row.is_for_whole_path() && row.key.epoch == epoch)
            .map(|row| row.latest)
            .max()
    }

    /// The highest sequence number that the host can have reached by repeating its registered frames.
    ///
    /// For example, if the stored sequence number is 100, and a frame of 4 readings can have arrived 5 times since, the
    /// result is 120.
    fn last_accounted_seq(&self, reading: &AgentReading<'_>) -> i64 {
        let stored_at = self.observed_at.saturating_add(self.clock_offset);
        // Several collectors register the same frame, so count each frame once, by its first sequence number.
        let mut readings_by_frame: BTreeMap<i64, i64> = BTreeMap::new();
        for row in &self.rows {
            if row.is_for_whole_path() || row.key.epoch != reading.order.epoch {
                continue;
            }
            let readings = row.readings_max_since(stored_at, row.polling_interval(reading));
            let readings_max = readings_by_frame.entry(row.key.first_seq).or_default();
            *readings_max = readings.max(*readings_max);
        }
        readings_by_frame
            .into_values()
            .fold(self.seq, i64::saturating_add)
    }
}

/// When a stored reading was last repeated, and how often.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Repeated {
    pub(crate) received_at: i64,
    pub(crate) polls: i64,
}

impl Repeated {
    /// Combines what two sources know about the same reading. Each gives a lower bound, so the higher values hold.
    pub(crate) fn max(self, other: Self) -> Self {
        Repeated {
            received_at: self.received_at.max(other.received_at),
            polls: self.polls.max(other.polls),
        }
    }

    /// Whether a reading with the same value is older than the last repeat, and so adds nothing to the state.
    pub(crate) fn already_counts(self, reading: &AgentReading<'_>, now: i64) -> bool {
        // A repeat can lie in the future only if the database's clock was set back, so its time proves nothing.
        if self.received_at > now {
            return false;
        }
        // Arrivals within half an interval of each other may be copies of the same poll.
        let half_interval = interval_or_timeout(reading) / 2;
        reading.received_at + half_interval < self.received_at
    }

    /// The state as it would be had the repeats before the reading `next` been stored.
    pub(crate) fn apply(self, mut state: KnownState, next: &AgentReading<'_>) -> KnownState {
        let interval = interval_or_timeout(next).max(1);
        // Another collector may already have accounted for frames that follow `next`. Those must not be applied.
        let last_repeat_at = self.received_at.min(next.received_at);
        let polls_before_next = (self.polls - self.polls_from(next, interval)).max(0);
        state.run.received_at = state.run.received_at.max(last_repeat_at);
        state.run.rounds += polls_before_next;
        // Only complete instance polls are repeated.
        state.confirmed_at = state.confirmed_at.map(|at| at.max(last_repeat_at));

        // The history periods that the repeats covered already have their samples, so advance the time of the newest
        // sample. Half an interval is subtracted, so that jitter cannot make a period appear sampled that is not.
        if let Some(sample) = &mut state.in_history {
            let gap_before_next = (next.received_at - last_repeat_at).max(interval);
            let last_repeat_timestamp = next.observed_at.unix_micros() - gap_before_next;
            sample.at = sample.at.max(last_repeat_timestamp - interval / 2);
        }
        state
    }

    /// How many of the counted repeats are `next` itself or follow it. Times are rounded to whole intervals: with one
    /// poll a second, a last repeat 2.1 s after `next` gives 3, one 0.1 s before it gives 1, and one 0.9 s before it 0.
    fn polls_from(self, next: &AgentReading<'_>, interval: i64) -> i64 {
        let half_interval = interval / 2;
        let micros_after_next = (self.received_at - next.received_at).max(0);
        let polls_after_next = (micros_after_next + half_interval) / interval;
        let counts_next = self.received_at > next.received_at - half_interval;
        polls_after_next + i64::from(counts_next)
    }
}

/// A reading's polling interval in microseconds, or its timeout if it declares no interval.
fn interval_or_timeout(reading: &AgentReading<'_>) -> i64 {
    reading.interval.unwrap_or(reading.timeout_micros)
}

/// The repeats of a stored reading, according to these registrations.
pub(crate) fn repeats_of(rows: &[StoredRegistration], stored: ReadingOrder) -> Option<Repeated> {
    rows.iter()
        .filter(|row| row.covers(stored))
        .map(|row| Repeated {
            received_at: row.earliest,
            polls: row.polls,
        })
        .reduce(Repeated::max)
}
