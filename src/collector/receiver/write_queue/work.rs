//! The two kinds of work that the database writer takes from the write queue.
//!
//! A [`Batch`] stores messages both as history and as current state. [`States`] stores only current state, which keeps
//! it fresh while history is delayed.
//!
//! Either kind can carry a collector heartbeat.
//!
//! Pure: no I/O and no clock.

use std::sync::Arc;
use std::time::Instant;

use ha_model::Received;
use ha_wire::RepeatedFrame;

use crate::receiver::fair_queue::Sender;
use crate::receiver::latest_state::Arrived;
use crate::receiver::receipt::Receipt;

/// Messages to be stored together.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The messages in order of arrival.
    pub(crate) messages: Vec<Arc<Received>>,
    /// One receipt for each message from RabbitMQ. Settling it, once the batch is stored, acknowledges the message.
    pub(crate) receipts: Vec<Receipt>,
    /// When the first message arrived.
    pub(crate) since: Instant,
    /// The number of the collector heartbeat, if any, to mark as completed once these messages are stored.
    pub(crate) heartbeat: Option<u64>,
}

impl Batch {
    /// A batch without messages, which counts as waiting from `since`.
    pub(crate) fn empty(since: Instant) -> Self {
        Batch {
            messages: Vec::new(),
            receipts: Vec::new(),
            since,
            heartbeat: None,
        }
    }

    /// Decodes frames, of which the first arrived at `since`.
    pub(crate) fn of_frames(frames: &[RepeatedFrame], since: Instant) -> Self {
        let readings = frames.iter().flat_map(RepeatedFrame::readings);
        Batch {
            messages: readings.map(Arc::new).collect(),
            ..Batch::empty(since)
        }
    }

    /// Adds another batch, so that one transaction stores both. Each host's readings are put in the order of their
    /// numbers, which their samples' IDs then follow.
    pub(crate) fn merged_with(mut self, other: Batch) -> Self {
        let may_interleave = !self.messages.is_empty() && !other.messages.is_empty();
        self.messages.extend(other.messages);
        if may_interleave {
            self.messages.sort_by(|a, b| position(a).cmp(&position(b)));
        }
        self.receipts.extend(other.receipts);
        self.since = self.since.min(other.since);
        // Heartbeat numbers grow with time, and completing a heartbeat also covers all earlier ones.
        self.heartbeat = self.heartbeat.max(other.heartbeat);
        self
    }

    /// The number of messages that are lost if this batch is not stored. RabbitMQ redelivers those with a receipt.
    pub(crate) fn count_without_receipt(&self) -> usize {
        self.messages.len().saturating_sub(self.receipts.len())
    }
}

fn position(message: &Received) -> Option<(&str, u64, u64)> {
    let identity = message.identity.as_ref()?;
    Some((&identity.reporter, identity.epoch, identity.seq))
}

/// Readings whose states are to be stored immediately.
#[derive(Debug, Default)]
pub(crate) struct States {
    /// Readings whose history is still queued, in order of arrival for each sender.
    pub(crate) waiting: Vec<Arc<Received>>,
    /// Readings whose history is not queued: it was dropped, or arrives separately.
    pub(crate) alone: Vec<Arrived>,
    /// The number of the collector heartbeat, if any, to mark as completed once these states are stored.
    pub(crate) heartbeat: Option<u64>,
    /// The number of readings in `waiting` from each sender. If the write fails, the queue uses these counts to mark
    /// the readings as pending again.
    pub(super) peeked_per_sender: Vec<(Sender, usize)>,
}

impl States {
    /// All readings of the update, whether or not their history is queued.
    pub(crate) fn readings(&self) -> impl Iterator<Item = &Arc<Received>> {
        let without_history = self.alone.iter().map(|arrived| &arrived.message);
        self.waiting.iter().chain(without_history)
    }

    /// The number of readings that are lost if this update is not stored. The others are still queued as history.
    pub(crate) fn count_without_history(&self) -> usize {
        self.alone.len()
    }
}
