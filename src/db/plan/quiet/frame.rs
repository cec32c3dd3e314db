//! Describes the frames of a series: what they all have in common, and what distinguishes each.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher as _, Hasher as _};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ha_model::meters;
use ha_wire::RepeatedFrame;

use super::WHOLE_PATH_SEQ;
use crate::plan::history::downsampling::{self, CHECKPOINT_MICROS, Downsampling};
use crate::plan::rows::Row;

/// The length of the periods in which searches for a base are counted. Periods follow the host's timestamps, so all
/// collectors start their searches at the same frame, and stop storing the series together.
const SEARCH_PERIOD_MICROS: i64 = 30_000_000;

/// The polling interval and the timeout of a frame's readings.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timing {
    /// The polling interval in microseconds, if the readings declare one.
    pub(super) interval: Option<i64>,
    /// How long a reading remains valid after its arrival, in microseconds.
    pub(super) timeout: i64,
}

/// What all frames of a series have in common.
#[derive(Debug)]
pub(super) struct Shape {
    /// The shortest downsampling period of the frame's meters.
    pub(super) history_period: i64,
    /// For each reading, whether its value differs in every poll without meaning a change.
    is_volatile: Box<[bool]>,
}

impl Shape {
    /// None if frames of this kind must always be stored.
    pub(super) fn of(
        frame: &RepeatedFrame,
        rows: &[Row<'_>],
        downsampling: Downsampling,
    ) -> Option<Self> {
        let interval = rows.first()?.live()?.interval;
        let names = || rows.iter().map(|row| row.received.meter.name.as_str());
        let are_all_valid = rows.len() == frame.measurements.len();
        // The series has one timing, so all readings must declare the same interval.
        let has_one_interval = rows.iter().all(|row| {
            row.live()
                .is_some_and(|reading| reading.interval == interval)
        });
        if !are_all_valid || !has_one_interval || !names().all(meters::may_stay_unwritten) {
            return None;
        }
        Some(Shape {
            history_period: downsampling.period_of_frame(names(), interval)?,
            is_volatile: names()
                .map(|meter| meters::properties(meter).is_volatile)
                .collect(),
        })
    }

    /// Hashes the frame's values, so that two frames with the same hash count as unchanged. Of a volatile reading,
    /// whose value differs in every poll, the hash includes only whether the value is finite.
    pub(super) fn hash_values(&self, frame: &RepeatedFrame) -> u64 {
        let mut hasher = foldhash::quality::FixedState::default().build_hasher();
        for ((measurement, _), is_volatile) in frame.measurements.iter().zip(&self.is_volatile) {
            let stable_part = if *is_volatile {
                // A value that is not finite must end the series, because its reading is invalid.
                measurement.volume.is_finite().into()
            } else {
                measurement.volume.to_bits()
            };
            hasher.write_u64(stable_part);
        }
        hasher.finish()
    }
}

/// A summary of one frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameSummary {
    pub(super) first_seq: i64,
    pub(super) last_seq: i64,
    /// Whether the frame has every sequence number from `first_seq` to `last_seq`. Only such a frame can be a base,
    /// because a registration names its readings by that range.
    pub(super) is_consecutive: bool,
    /// The latest timestamp, by the host's clock.
    pub(super) observed_at: i64,
    /// The earliest arrival of the frame's readings, by this machine's clock.
    pub(super) first_arrival: i64,
    /// The latest arrival of the frame's readings, by this machine's clock.
    pub(super) last_arrival: i64,
    /// The frame's position in its run of unchanged frames, from 0.
    pub(super) index_in_run: i64,
    /// The number of the period of [`SEARCH_PERIOD_MICROS`] in which the frame was taken.
    pub(super) search_period: i64,
    /// The number of the period of [`CHECKPOINT_MICROS`] in which the frame was taken; 0 in a series without checkpoints.
    pub(super) checkpoint_period: i64,
}

impl FrameSummary {
    /// Summarises a frame. Returns None if it is empty, or if a registration could not hold its sequence numbers.
    pub(super) fn of(frame: &RepeatedFrame, shape: &Shape) -> Option<Self> {
        let measurements = || {
            frame
                .measurements
                .iter()
                .map(|(measurement, _)| measurement)
        };
        let seqs = || measurements().map(|measurement| measurement.seq);
        let arrivals = || frame.measurements.iter().map(|(_, at)| at.unix_micros());
        let first_seq = i64::try_from(seqs().min()?).ok()?;
        let last_seq = i64::try_from(seqs().max()?).ok()?;
        // `ha_steady` reserves this number, so it cannot name a frame.
        if first_seq == WHOLE_PATH_SEQ {
            return None;
        }
        let observed_at = measurements()
            .map(|measurement| measurement.observed_at.unix_micros())
            .max()?;
        let period_number =
            |period| downsampling::period_number(&frame.reporter, observed_at, period);
        Some(FrameSummary {
            first_seq,
            last_seq,
            is_consecutive: usize::try_from(last_seq - first_seq)
                == Ok(frame.measurements.len() - 1),
            observed_at,
            first_arrival: arrivals().min()?,
            last_arrival: arrivals().max()?,
            index_in_run: 0,
            search_period: period_number(SEARCH_PERIOD_MICROS),
            checkpoint_period: if shape.is_volatile.contains(&true) {
                period_number(CHECKPOINT_MICROS)
            } else {
                0
            },
        })
    }

    /// The frame's arrival time minus its timestamp.
    pub(super) fn clock_offset(&self) -> i64 {
        self.last_arrival - self.observed_at
    }

    pub(super) fn seqs(&self) -> RangeInclusive<i64> {
        self.first_seq..=self.last_seq
    }
}

/// A frame that is kept in memory.
#[derive(Debug, Clone)]
pub(crate) struct KeptFrame {
    pub(crate) frame: Arc<RepeatedFrame>,
    pub(super) summary: FrameSummary,
    /// The timestamp of the frame before it in its run.
    pub(crate) previous_at: i64,
    /// Whether this is the first frame of a downsampling period, so that it may be due as a history sample.
    pub(super) begins_period: bool,
    /// Whether this is the first frame of a period of [`SEARCH_PERIOD_MICROS`]. In a host's most frequent series, such a
    /// frame prompts the recording of the kept frames' sequence numbers in `ha_seen`.
    pub(super) prompts_recording: bool,
}
