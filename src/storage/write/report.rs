//! The result of storing a batch.
//!
//! Pure: no I/O and no clock.

use crate::storage::plan::identity::IdentityConflict;
use crate::storage::plan::rows::{HeldBack, RowRefusal};

/// What became of a batch. Each row is counted once, in `stored`, `duplicates` or `refused`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreReport {
    /// Rows that are new.
    pub stored: usize,
    /// Of these: those that history doesn't get, because it has another one of their time.
    pub thinned: usize,
    /// Whether history gets only some readings of fast meters.
    pub thins: bool,
    /// Rows that were there already; nothing was changed but the paths they were heard by.
    pub duplicates: usize,
    /// Of the stored ones: those that came after a newer one of their meter and resource, and so
    /// moved no state.
    pub late: usize,
    /// Of the stored ones: those that are history alone, however new they are, by
    /// [`HeldBack::ALL`].
    pub held_back: [usize; HeldBack::ALL.len()],
    /// States that moved.
    pub moved: u64,
    /// Gaps in what was seen that were closed because there were too many: a reading that would
    /// still come there will count as a duplicate.
    pub closed_gaps: usize,
    /// Rows that can't be stored, by their index in the batch, in no order.
    pub refused: Vec<(usize, RowRefusal)>,
    /// How many of these are in quarantine now and weren't before.
    pub quarantined: u64,
    /// Messages that are in quarantine no more, or couldn't even be put there.
    pub quarantine_dropped: u64,
    /// How many messages are in quarantine, where that may have changed.
    pub quarantine_size: Option<u64>,
    /// Observers of which an earlier life goes on beside the newest.
    pub conflicts: Vec<IdentityConflict>,
}
