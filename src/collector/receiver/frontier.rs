//! Tells which waiting readings must be stored together with a batch.
//!
//! A reading that is stored after a newer one of its state records no change. A host's readings wait in several
//! queues, so each batch takes along whatever its hosts sent earlier.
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
            .filter_map(|it| live_identity(it))
            .map(|it| (&it.observer, (it.epoch, it.seq)));
        let of_frames = frames.iter().map(|it| (&it.observer, order_of(it)));
        let mut newest: HashMap<&str, (u64, u64)> = HashMap::default();
        for (observer, order) in of_messages.chain(of_frames) {
            let known = newest.entry(observer).or_default();
            *known = order.max(*known);
        }
        Frontier(newest)
    }

    pub(super) fn follows_frame(&self, frame: &RepeatedFrame) -> bool {
        self.follows(&frame.observer, order_of(frame))
    }

    pub(crate) fn follows_message(&self, message: &Received) -> bool {
        live_identity(message).is_some_and(|it| self.follows(&it.observer, (it.epoch, it.seq)))
    }

    fn follows(&self, observer: &str, order: (u64, u64)) -> bool {
        self.0.get(observer).is_some_and(|newest| order < *newest)
    }
}

/// A frame's epoch and first sequence number.
pub(crate) fn order_of(frame: &RepeatedFrame) -> (u64, u64) {
    (
        frame.epoch,
        frame.measurements.first().map_or(0, |(it, _)| it.seq),
    )
}
