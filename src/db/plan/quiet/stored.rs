//! Interprets the registrations that the database holds about a host, from any collector.
//!
//! They answer three questions: until when a stored reading was repeated ([`repeats_of`]), whether a new reading is a
//! replay of such a repeat ([`StoredHost::first_arrival`]), and which registrations can be deleted.
//!
//! A *frame* is a datagram with the readings of one poll, and a *path* is the publisher URL over which it arrives. An
//! *epoch* is one run of a host's agent, in which its readings have increasing sequence numbers.
//!
//! A *registration* is a collector's record that it keeps receiving repeats of a stored frame, without storing them. It
//! names the frame by its range of sequence numbers. A *watermark* records when the repeats of many registrations last
//! arrived, and such a repeat is then *accounted for*. See [`crate::plan::quiet`].
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::watermark::{self, RowKey};
use crate::plan::batch::KnownState;
use crate::plan::rows::{AgentReading, ReadingOrder};

/// A host has stopped repeating itself if no collector has accounted for it for this long.
const STOPPED_MICROS: i64 = 2_000_000;

/// How exactly a timestamp and a host's stored clock offset predict an arrival.
const PREDICTION_MICROS: i64 = 250_000;

/// The arrival of each reading that is a host's stored current state.
pub(crate) type StoredReadings = BTreeMap<ReadingOrder, i64>;

/// A registration in `ha_steady`, with its watermark applied.
#[derive(Debug, Clone)]
pub(crate) struct StoredRow {
    pub(crate) key: RowKey,
    pub(crate) last_seq: i64,
    /// False once the registration was closed, for example because a newer reading has replaced one of the frame's.
    pub(crate) is_open: bool,
    pub(crate) path: String,
    /// How long the frame's readings stay valid after an arrival, in microseconds.
    pub(crate) believed_for: i64,
    /// The earliest and the latest time at which the last repeat can have arrived.
    pub(crate) earliest: i64,
    pub(crate) latest: i64,
    /// A lower bound of the number of repeats.
    pub(crate) polls: i64,
}

impl StoredRow {
    /// Whether the registration covers everything that the host sends on a path, instead of one frame.
    pub(crate) fn is_of_path(&self) -> bool {
        self.key.first_seq == 0
    }

    pub(crate) fn blocks(&self) -> RangeInclusive<i64> {
        watermark::blocks(self.key.first_seq, self.last_seq)
    }

    /// Whether the registered frame includes this reading.
    pub(crate) fn covers(&self, order: ReadingOrder) -> bool {
        !self.is_of_path()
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
        readings.range(first..=last).next().is_some()
    }

    /// Whether a fresh registration states at least as much, on another watermark of the same path.
    fn is_replaced_by(&self, fresh: &NewRegistration) -> bool {
        let is_successor = fresh.path == self.path
            && fresh.key.watermark != self.key.watermark
            && fresh.received_at >= self.latest;
        let has_same_base =
            fresh.key.epoch == self.key.epoch && fresh.key.first_seq == self.key.first_seq;
        is_successor && (self.is_of_path() || has_same_base)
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
    pub(crate) rows: Vec<StoredRow>,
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
        let is_obsolete = |row: &&StoredRow| {
            let is_needed = if row.is_of_path() {
                self.epoch == Some(row.key.epoch)
            } else {
                row.covers_any(readings)
            };
            if !is_needed {
                return true;
            }
            let is_expired = row.latest < now - row.believed_for;
            is_expired && fresh.iter().any(|fresh| row.is_replaced_by(fresh))
        };
        self.rows
            .iter()
            .filter(is_obsolete)
            .map(|row| row.key.clone())
            .collect()
    }

    /// When a reading arrived first, if it is a replay of a frame that a collector has accounted for.
    ///
    /// The sequence numbers of such frames are recorded only every half minute, and a restarted collector does not know
    /// the host's clock. Without this, replaying the last of them would make a dead host look alive.
    pub(crate) fn first_arrival(&self, reading: &AgentReading<'_>) -> Option<i64> {
        let epoch = reading.order.epoch;
        if self.epoch != Some(epoch) {
            return None;
        }
        // After the host's clock was set back, the stored offset predicts nothing.
        let observed_at = reading.observed_at.unix_micros();
        let is_set_back =
            reading.order.seq > self.seq && observed_at < self.observed_at - reading.believed_for;
        if is_set_back {
            return None;
        }
        let until = self
            .rows
            .iter()
            .filter(|row| row.is_of_path() && row.key.epoch == epoch)
            .map(|row| row.latest)
            .max()?;
        // `predicted` is when a reading with this timestamp would normally have arrived, and `until` is the host's last
        // recorded arrival. The reading is a replay if the host has since stopped, and both its timestamp and its
        // sequence number lie before that stop.
        let predicted = observed_at.saturating_add(self.clock_offset);
        let has_stopped = until < reading.received_at - STOPPED_MICROS;
        let is_replay = has_stopped
            && predicted <= until + PREDICTION_MICROS
            && reading.order.seq <= self.last_accounted_seq(reading);
        is_replay.then_some(predicted)
    }

    /// The highest sequence number that the registered frames can have reached since the newest stored reading.
    fn last_accounted_seq(&self, reading: &AgentReading<'_>) -> i64 {
        let stored_at = self.observed_at.saturating_add(self.clock_offset);
        // Several collectors register the same frame.
        let mut by_frame: BTreeMap<i64, i64> = BTreeMap::new();
        for row in &self.rows {
            if row.is_of_path() || row.key.epoch != reading.order.epoch {
                continue;
            }
            // Only a registration's timeout is stored, which is three polling intervals.
            let interval = match reading.interval {
                Some(interval) if reading.believed_for == row.believed_for => interval,
                _ => row.believed_for / 3,
            };
            let polls =
                (row.latest + PREDICTION_MICROS - stored_at).div_euclid(interval.max(1)) + 1;
            let readings = polls.saturating_mul(row.last_seq - row.key.first_seq + 1);
            let max_readings = by_frame.entry(row.key.first_seq).or_default();
            *max_readings = readings.max(*max_readings);
        }
        by_frame.into_values().fold(self.seq, i64::saturating_add)
    }
}

/// When a stored reading was last repeated, and how often.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Repeated {
    pub(crate) received_at: i64,
    pub(crate) polls: i64,
}

impl Repeated {
    pub(crate) fn max(self, other: Self) -> Self {
        Repeated {
            received_at: self.received_at.max(other.received_at),
            polls: self.polls.max(other.polls),
        }
    }

    /// Whether a reading with the same value is older than the last repeat, and so adds nothing to the state.
    pub(crate) fn includes(self, reading: &AgentReading<'_>, now: i64) -> bool {
        let margin = reading.interval.unwrap_or(reading.believed_for) / 2;
        // A repeat in the future predates a step of the database's clock.
        reading.received_at + margin < self.received_at && self.received_at <= now
    }

    /// The state as it would be had the repeats before the reading `next` been stored.
    pub(crate) fn apply(self, mut state: KnownState, next: &AgentReading<'_>) -> KnownState {
        // Another collector may already have accounted for frames that follow `next`.
        let received_at = self.received_at.min(next.received_at);
        let interval = next.interval.unwrap_or(next.believed_for).max(1);
        // Count the repeats that must not be added: those after `next`, rounded to whole intervals, and `next` itself
        // if a watermark has already counted it.
        let mut later_polls = (self.received_at - received_at + interval / 2) / interval;
        let includes_next = self.received_at > next.received_at - interval / 2;
        if includes_next {
            later_polls += 1;
        }
        state.run.received_at = state.run.received_at.max(received_at);
        state.run.rounds += (self.polls - later_polls).max(0);
        // The history periods that the repeats covered already have their samples, so advance the time of the newest
        // sample. Half an interval is subtracted, so that jitter cannot make a period appear sampled that is not.
        let sampled_at = next.observed_at.unix_micros()
            - (next.received_at - received_at).max(interval)
            - interval / 2;
        if let Some(sample) = &mut state.in_history {
            sample.at = sample.at.max(sampled_at);
        }
        state
    }
}

/// The repeats of a stored reading, according to these registrations.
pub(crate) fn repeats_of(rows: &[StoredRow], stored: ReadingOrder) -> Option<Repeated> {
    rows.iter()
        .filter(|row| row.covers(stored))
        .map(|row| Repeated {
            received_at: row.earliest,
            polls: row.polls,
        })
        .reduce(Repeated::max)
}
