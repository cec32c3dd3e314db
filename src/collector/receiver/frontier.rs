//! Finds the queued readings that must be stored together with a batch, so that each host's readings are stored in
//! order.
//!
//! A host's readings wait in several queues, so a batch from one queue can overtake older readings in another. That
//! would lose information: a reading that is stored after a newer one of the same meter and resource records no change
//! of state. The writer therefore computes the batch's *frontier*, which is the position of each host's newest reading
//! in it, and adds all queued readings that come before that position.
//!
//! Only live readings count.
//!
//! Pure: no I/O and no clock.

use std::sync::Arc;

use foldhash::HashMap;
use ha_model::{Identity, Received};
use ha_wire::RepeatedFrame;

use super::latest_state::live_identity;

/// Where a reading stands in its host's order. Positions compare by epoch first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// Identifies one run of the host's agent.
    epoch: u64,
    /// The sequence number within that run.
    seq: u64,
}

impl Position {
    fn of_reading(identity: &Identity) -> Self {
        Position {
            epoch: identity.epoch,
            seq: identity.seq,
        }
    }

    /// The position of a frame's first reading.
    pub(crate) fn of_frame(frame: &RepeatedFrame) -> Self {
        let first = frame.measurements.first();
        Position {
            epoch: frame.epoch,
            seq: first.map_or(0, |(measurement, _)| measurement.seq),
        }
    }
}

/// The position of each host's newest live reading in a batch.
#[derive(Default)]
pub(crate) struct Frontier<'a> {
    newest_by_host: HashMap<&'a str, Position>,
}

impl<'a> Frontier<'a> {
    /// Computes the frontier of a batch that consists of these decoded messages and undecoded frames.
    pub(crate) fn of(messages: &'a [Arc<Received>], frames: &'a [RepeatedFrame]) -> Self {
        let mut frontier = Frontier::default();
        for message in messages {
            if let Some(identity) = live_identity(message) {
                frontier.advance(&identity.reporter, Position::of_reading(identity));
            }
        }
        for frame in frames {
            frontier.advance(&frame.reporter, Position::of_frame(frame));
        }
        frontier
    }

    fn advance(&mut self, host: &'a str, position: Position) {
        let newest = self.newest_by_host.entry(host).or_default();
        *newest = position.max(*newest);
    }

    /// Whether the batch has a newer reading of the frame's host.
    pub(super) fn overtakes_frame(&self, frame: &RepeatedFrame) -> bool {
        self.overtakes(&frame.reporter, Position::of_frame(frame))
    }

    /// Whether the message is live, and the batch has a newer reading of its host.
    pub(crate) fn overtakes_message(&self, message: &Received) -> bool {
        let Some(identity) = live_identity(message) else {
            return false;
        };
        self.overtakes(&identity.reporter, Position::of_reading(identity))
    }

    fn overtakes(&self, host: &str, position: Position) -> bool {
        let newest = self.newest_by_host.get(host);
        newest.is_some_and(|newest| *newest > position)
    }
}
