//! Identifies the states that a frame reports, whatever their values and metadata.
//!
//! Pure: no I/O and no clock.

use std::hash::BuildHasher as _;

use ha_model::{Received, UtcTime, meters};

use crate::plan::rows::ReadingOrder;

/// A set of one host's states, each a pair of meter and resource. It holds only their hashes, sorted for binary search.
#[derive(Debug, Clone)]
pub(super) struct StateSet(Box<[u64]>);

impl StateSet {
    pub(super) fn of(readings: &[Received]) -> Self {
        let mut hashes: Box<[u64]> = readings.iter().map(state_hash).collect();
        hashes.sort_unstable();
        StateSet(hashes)
    }

    pub(super) fn contains(&self, reading: &Received) -> bool {
        self.0.binary_search(&state_hash(reading)).is_ok()
    }

    pub(super) fn overlaps(&self, other: &StateSet) -> bool {
        self.0
            .iter()
            .any(|state| other.0.binary_search(state).is_ok())
    }
}

fn state_hash(reading: &Received) -> u64 {
    foldhash::quality::FixedState::default().hash_one((&reading.meter.name, &reading.resource_id))
}

/// A frame that is being stored, and so supersedes older frames that report one of its states on the same path. The
/// series of those frames must stop keeping them in memory.
#[derive(Debug)]
pub(crate) struct Interruption {
    pub(super) reporter: String,
    pub(super) path: String,
    pub(super) order: ReadingOrder,
    pub(super) states: StateSet,
    /// The timestamp of the frame's part of an instance poll, if it has one.
    pub(super) instances_observed_at: Option<UtcTime>,
}

impl Interruption {
    /// Describes the frame that has these readings. None if it is empty, or lacks a path or an agent's sequence
    /// numbers.
    pub(crate) fn by(readings: &[Received]) -> Option<Self> {
        let first = readings.first()?;
        let identity = first.identity.as_ref()?;
        Some(Interruption {
            reporter: identity.reporter.clone(),
            path: first.path.clone()?,
            order: ReadingOrder {
                epoch: identity.epoch.try_into().ok()?,
                seq: identity.seq.try_into().ok()?,
            },
            states: StateSet::of(readings),
            instances_observed_at: readings
                .iter()
                .rfind(|reading| meters::is_of_instance_poll(&reading.meter.name))
                .and_then(|reading| reading.timestamp),
        })
    }
}
