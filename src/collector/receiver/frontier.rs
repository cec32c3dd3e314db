//! Finds the queued readings that must be stored together with a batch, so that each host's readings are stored in
//! order.
//!
//! A host's readings wait in several queues, so a batch from one queue can overtake older readings in another. That
//! would lose information: a reading that is stored after a newer one of the same meter and resource records no change
//! of state. The writer therefore computes the batch's *frontier*, which is the position of each host's newest reading
//! in it, and adds all queued readings that come before that position.
//!
//! A position is a pair of an epoch, which identifies one run of an agent, and a sequence number within that run. Only
//! *live* readings count: those that arrived in time to update the current state.
//!
//! Pure: no I/O and no clock.

use std::sync::Arc;

use foldhash::HashMap;
use ha_model::Received;
use ha_wire::RepeatedFrame;

use super::latest_state::live_identity;

/// The epoch and sequence number of each host's newest live reading in a batch.
pub(crate) struct Frontier<'a>(HashMap<&'a str, (u64, u64)>);

impl<'a> Frontier<'a> {
    pub(crate) fn of(messages: &'a [Arc<Received>], frames: &'a [RepeatedFrame]) -> Self {
        let of_messages = messages
            .iter()
            .filter_map(|message| live_identity(message))
            .map(|identity| (&identity.observer, (identity.epoch, identity.seq)));
        let of_frames = frames
            .iter()
            .map(|frame| (&frame.observer, order_of(frame)));
        let mut newest: HashMap<&str, (u64, u64)> = HashMap::default();
        for (observer, order) in of_messages.chain(of_frames) {
            let newest_order = newest.entry(observer).or_default();
            *newest_order = order.max(*newest_order);
        }
        Frontier(newest)
    }

    /// Whether the batch has a newer reading of the frame's host.
    pub(super) fn follows_frame(&self, frame: &RepeatedFrame) -> bool {
        self.follows(&frame.observer, order_of(frame))
    }

    /// Whether the message is live, and the batch has a newer reading of its host.
    pub(crate) fn follows_message(&self, message: &Received) -> bool {
        let Some(identity) = live_identity(message) else {
            return false;
        };
        self.follows(&identity.observer, (identity.epoch, identity.seq))
    }

    /// Whether the batch has a reading of `observer` that is newer than `order`, an epoch and a sequence number.
    fn follows(&self, observer: &str, order: (u64, u64)) -> bool {
        self.0.get(observer).is_some_and(|newest| order < *newest)
    }
}

/// A frame's epoch and first sequence number.
pub(crate) fn order_of(frame: &RepeatedFrame) -> (u64, u64) {
    let first = frame.measurements.first();
    let seq = first.map_or(0, |(measurement, _)| measurement.seq);
    (frame.epoch, seq)
}
