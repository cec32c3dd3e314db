//! Interprets the registrations that the database holds about a host, from any collector.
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
    pub(crate) is_open: bool,
    pub(crate) path: String,
    pub(crate) believed_for: i64,
    /// The bounds of its last arrival.
    pub(crate) earliest: i64,
    pub(crate) latest: i64,
    pub(crate) polls: i64,
}

impl StoredRow {
    pub(crate) fn is_of_path(&self) -> bool {
        self.key.first_seq == 0
    }

    pub(crate) fn blocks(&self) -> RangeInclusive<i64> {
        watermark::blocks(self.key.first_seq, self.last_seq)
    }

    pub(crate) fn covers(&self, order: ReadingOrder) -> bool {
        !self.is_of_path()
            && self.key.epoch == order.epoch
            && (self.key.first_seq..=self.last_seq).contains(&order.seq)
    }
}

/// What the database holds about one host.
#[derive(Debug, Default)]
pub(crate) struct StoredHost {
    /// Its current epoch; None if it has no row in `ha_observer`.
    pub(crate) epoch: Option<i64>,
    /// The arrival of its newest stored reading, minus that reading's timestamp.
    pub(crate) clock_offset: i64,
    /// That reading's sequence number and timestamp.
    pub(crate) seq: i64,
    pub(crate) observed_at: i64,
    pub(crate) rows: Vec<StoredRow>,
}

/// A registration that has just been made.
pub(super) struct Fresh {
    pub(super) key: RowKey,
    pub(super) path: String,
    pub(super) received_at: i64,
}

impl StoredHost {
    /// The registrations that cover no current state, and the expired ones that a fresh one replaces.
    pub(super) fn useless(
        &self,
        readings: &StoredReadings,
        fresh: &[Fresh],
        now: i64,
    ) -> Vec<RowKey> {
        let is_useless = |row: &&StoredRow| {
            let RowKey {
                epoch,
                first_seq,
                watermark,
                ..
            } = row.key;
            let order = |seq| ReadingOrder { epoch, seq };
            let is_needed = if row.is_of_path() {
                self.epoch == Some(epoch)
            } else {
                readings
                    .range(order(first_seq)..=order(row.last_seq.max(first_seq)))
                    .next()
                    .is_some()
            };
            let replaces = |it: &Fresh| {
                it.path == row.path
                    && it.key.watermark != watermark
                    && it.received_at >= row.latest
                    && (row.is_of_path() || (it.key.epoch, it.key.first_seq) == (epoch, first_seq))
            };
            !is_needed || (row.latest < now - row.believed_for && fresh.iter().any(replaces))
        };
        self.rows
            .iter()
            .filter(is_useless)
            .map(|row| row.key.clone())
            .collect()
    }

    /// When a reading arrived first, if it is a replay of a frame that a collector has accounted for.
    ///
    /// The sequence numbers of such frames are recorded only every half minute, and a restarted collector does not know
    /// the host's clock. Without this, replaying the last of them would make a dead host look alive.
    pub(crate) fn first_arrival(&self, reading: &AgentReading<'_>) -> Option<i64> {
        let epoch = self.epoch.filter(|it| *it == reading.order.epoch)?;
        let is_set_back = reading.order.seq > self.seq
            && reading.observed_at.unix_micros() < self.observed_at - reading.believed_for;
        if is_set_back {
            return None;
        }
        let of_paths = self
            .rows
            .iter()
            .filter(|it| it.is_of_path() && it.key.epoch == epoch);
        let until = of_paths.map(|it| it.latest).max()?;
        let predicted = reading
            .observed_at
            .unix_micros()
            .saturating_add(self.clock_offset);
        let is_replay = until < reading.received_at - STOPPED_MICROS
            && predicted <= until + PREDICTION_MICROS
            && reading.order.seq <= self.last_accounted_seq(reading);
        is_replay.then_some(predicted)
    }

    /// The highest sequence number that the registered frames can have reached since the newest stored reading.
    fn last_accounted_seq(&self, reading: &AgentReading<'_>) -> i64 {
        let stored_at = self.observed_at.saturating_add(self.clock_offset);
        // Several collectors register the same frame.
        let mut by_frame: BTreeMap<i64, i64> = BTreeMap::new();
        for row in self
            .rows
            .iter()
            .filter(|it| !it.is_of_path() && it.key.epoch == reading.order.epoch)
        {
            let own_interval = reading
                .interval
                .filter(|_| reading.believed_for == row.believed_for);
            let interval = own_interval.unwrap_or(row.believed_for / 3).max(1);
            let polls = (row.latest + PREDICTION_MICROS - stored_at).div_euclid(interval) + 1;
            let readings = by_frame.entry(row.key.first_seq).or_default();
            *readings = polls
                .saturating_mul(row.last_seq - row.key.first_seq + 1)
                .max(*readings);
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
        let later_polls = (self.received_at - received_at + interval / 2) / interval
            + i64::from(self.received_at > next.received_at - interval / 2);
        state.run.received_at = state.run.received_at.max(received_at);
        state.run.rounds += (self.polls - later_polls).max(0);
        // The periods of the repeats have their samples. The margin keeps jitter from skipping a period.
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
    let covering = rows.iter().filter(|row| row.covers(stored));
    let repeats = covering.map(|row| Repeated {
        received_at: row.earliest,
        polls: row.polls,
    });
    repeats.reduce(Repeated::max)
}
