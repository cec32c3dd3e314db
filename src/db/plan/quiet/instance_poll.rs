//! Joins the frames of an instance poll into one.
//!
//! A poll shows that an instance has left only by not listing it. It is therefore unchanged only as a whole: if one of
//! its frames is stored, so are the others. The frames of a poll have the same timestamp.
//!
//! Pure: no I/O and no clock.

use std::hash::BuildHasher as _;

use ha_model::{Received, UtcTime, as_count};
use ha_wire::{FrameContent, PollPart, RepeatedFrame};

use super::due::seqs_of;

/// The maximum number of frames in a poll. Through RabbitMQ, each instance has a frame of its own.
const FRAMES_MAX: usize = 4096;

/// How long a poll's frames wait for the next one. An agent sends them all at once.
const WAIT_MICROS: i64 = 250_000;

/// The unchanged frames of a poll whose other frames have not arrived.
#[derive(Debug)]
pub(crate) struct IncompletePoll {
    pub(crate) reporter: String,
    pub(super) path: String,
    pub(crate) readings: Vec<Received>,
}

/// The instance poll that is arriving from one host on one path.
#[derive(Debug)]
pub(super) struct ArrivingPoll {
    pub(super) path: String,
    frames: Vec<RepeatedFrame>,
    /// The timestamp of the latest poll that has a frame which is being stored.
    stored_poll: Option<UtcTime>,
}

impl ArrivingPoll {
    pub(super) fn on(path: &str) -> Self {
        ArrivingPoll {
            path: path.to_owned(),
            frames: Vec::new(),
            stored_poll: None,
        }
    }

    pub(super) fn frames(&self) -> &[RepeatedFrame] {
        &self.frames
    }

    pub(super) fn take_frames(&mut self) -> Vec<RepeatedFrame> {
        std::mem::take(&mut self.frames)
    }

    /// Records that a frame with this timestamp is being stored. Returns the waiting frames, which must precede it.
    pub(super) fn interrupt(&mut self, observed_at: UtcTime) -> Vec<RepeatedFrame> {
        self.stored_poll = Some(observed_at);
        self.take_frames()
    }

    /// Whether a frame cannot be part of an unchanged poll.
    pub(super) fn must_store(&self, frame: &RepeatedFrame) -> bool {
        frame.poll_part == PollPart::Mixed || timestamp_of(frame) == self.stored_poll
    }

    /// Whether the waiting frames must be stored before this one, because it does not continue their poll.
    pub(super) fn is_ended_by(&self, frame: &RepeatedFrame) -> bool {
        self.frames.last().is_some_and(|last| {
            let is_same_poll =
                last.epoch == frame.epoch && timestamp_of(last) == timestamp_of(frame);
            !is_same_poll || last.poll_part == PollPart::End || self.frames.len() == FRAMES_MAX
        })
    }

    /// Adds a frame, and returns the whole poll as one frame if that is now complete.
    pub(super) fn add(&mut self, frame: RepeatedFrame) -> Option<RepeatedFrame> {
        self.frames.push(frame);
        if !self.is_complete() {
            return None;
        }
        let parts = self.take_frames();
        let last = parts.last()?;
        let layouts: Vec<u64> = parts.iter().map(|part| part.layout).collect();
        let measurements = parts.iter().flat_map(|part| &part.measurements);
        Some(RepeatedFrame {
            reporter: last.reporter.clone(),
            epoch: last.epoch,
            path: last.path.clone(),
            proof: last.proof,
            layout: foldhash::quality::FixedState::default().hash_one(layouts),
            poll_part: PollPart::End,
            measurements: measurements.copied().collect(),
            content: FrameContent::Joined(parts.into()),
        })
    }

    /// Whether the frames end with `instance.round`, and before it have exactly the readings that it counts.
    fn is_complete(&self) -> bool {
        if let Some(last) = self.frames.last()
            && last.poll_part == PollPart::End
            && let Some((round, _)) = last.measurements.last()
            && let Some(instances) = as_count(round.volume)
            && let Some(first_seq) = round.seq.checked_sub(instances.into())
        {
            let seqs = self.frames.iter().flat_map(seqs_of);
            seqs.eq(first_seq..=round.seq)
        } else {
            false
        }
    }

    /// The waiting frames, if no further one has arrived for too long. `now` is by this machine's clock.
    pub(super) fn overdue(&self, now: i64) -> Option<IncompletePoll> {
        let last = self.frames.last()?;
        let (_, arrived_at) = last.measurements.last()?;
        // The time is negative if the clock was set back, which must not prolong the wait.
        let is_waiting = (0..WAIT_MICROS).contains(&now.saturating_sub(arrived_at.unix_micros()));
        (!is_waiting).then(|| IncompletePoll {
            reporter: last.reporter.clone(),
            path: self.path.clone(),
            readings: self
                .frames
                .iter()
                .flat_map(RepeatedFrame::readings)
                .collect(),
        })
    }
}

fn timestamp_of(frame: &RepeatedFrame) -> Option<UtcTime> {
    let (last, _) = frame.measurements.last()?;
    Some(last.observed_at)
}

/// Replaces each joined poll by its frames, so that the queues and batches can divide it.
pub(super) fn split_polls(frames: Vec<RepeatedFrame>) -> Vec<RepeatedFrame> {
    let mut split = Vec::with_capacity(frames.len());
    for frame in frames {
        match frame.content {
            FrameContent::Joined(parts) => split.extend(parts),
            _ => split.push(frame),
        }
    }
    split
}
