//! Collects what must still be written for the frames that a publication has accounted for.
//!
//! Pure: no I/O and no clock.

use ha_wire::RepeatedFrame;

use super::frame::KeptFrame;
use crate::plan::seq_set::{MAX_GAPS, SeqSet};

/// What must still be written for a host's kept frames: the samples that are due for history, and the sequence numbers
/// for `ha_seen`, by which later copies are recognised as duplicates.
#[derive(Debug, Clone, Default)]
pub(crate) struct DueSamples {
    pub(crate) epoch: i64,
    /// The frames that began a history period, or that prompt the recording of the sequence numbers.
    pub(crate) frames: Vec<KeptFrame>,
    /// When the first of them arrived.
    pub(crate) since: i64,
    /// The sequence numbers of all frames that were accounted for since `ha_seen` was last written for them.
    pub(crate) seqs: SeqSet,
}

impl DueSamples {
    /// Adds a frame's sequence numbers, and returns whether any was new. If none was, the frame has already arrived on
    /// another path. Whatever is due for another epoch is discarded.
    pub(super) fn add_seqs(&mut self, epoch: i64, frame: &RepeatedFrame) -> bool {
        if self.epoch != epoch {
            *self = DueSamples {
                epoch,
                ..DueSamples::default()
            };
        }
        let mut is_new = false;
        for seq in seqs_of(frame) {
            is_new |= self.seqs.insert(seq);
        }
        self.seqs.close_gaps(MAX_GAPS);
        is_new
    }

    pub(super) fn add_frame(&mut self, kept: &KeptFrame, received_at: i64) {
        if self.frames.is_empty() {
            self.since = received_at;
        }
        self.frames.push(kept.clone());
    }
}

/// The sequence numbers of a frame's readings.
pub(super) fn seqs_of(frame: &RepeatedFrame) -> impl Iterator<Item = u64> {
    frame
        .measurements
        .iter()
        .map(|(measurement, _)| measurement.seq)
}
