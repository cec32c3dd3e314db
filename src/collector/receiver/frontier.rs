//! Tells which waiting readings must be stored together with a batch.
//!
//! A reading that is stored after a newer one of its state records no change. A host's readings wait in several
//! queues, so each batch takes along whatever its hosts sent earlier.
//!
//! Pure: no I/O and no clock.

use foldhash::HashMap;
use ha_model::Received;
use ha_wire::RepeatedFrame;

use super::latest_state::live_identity;
use super::write_queue::Batch;

/// The epoch and sequence number of each host's newest live reading in a batch.
pub(crate) struct Frontier<'a>(HashMap<&'a str, (u64, u64)>);

impl<'a> Frontier<'a> {
    pub(crate) fn of(batch: &'a Batch) -> Self {
        let mut newest: HashMap<&str, (u64, u64)> = HashMap::default();
        for identity in batch.messages.iter().filter_map(|it| live_identity(it)) {
            let order = newest.entry(&identity.observer).or_default();
            *order = (identity.epoch, identity.seq).max(*order);
        }
        Frontier(newest)
    }

    pub(crate) fn follows_frame(&self, frame: &RepeatedFrame) -> bool {
        frame
            .measurements
            .first()
            .is_some_and(|(it, _)| self.follows(&frame.observer, frame.epoch, it.seq))
    }

    pub(super) fn follows_message(&self, message: &Received) -> bool {
        live_identity(message).is_some_and(|it| self.follows(&it.observer, it.epoch, it.seq))
    }

    fn follows(&self, observer: &str, epoch: u64, seq: u64) -> bool {
        self.0
            .get(observer)
            .is_some_and(|newest| (epoch, seq) < *newest)
    }
}
