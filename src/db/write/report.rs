//! The result of storing a batch.
//!
//! Pure: no I/O and no clock.

use crate::plan::rows::{HeldBack, RowRefusal};
use crate::plan::state::identity::IdentityConflict;

/// The result of storing a batch. Each row is counted once, in `stored`, `duplicates` or `refused`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreReport {
    /// Rows that are new.
    pub stored: usize,
    /// Stored rows that downsampling omitted from history.
    pub thinned: usize,
    /// Whether downsampling is enabled.
    pub is_downsampled: bool,
    /// Rows that were already stored, or left to another collector under overload. Only their paths were recorded.
    pub duplicates: usize,
    /// Stored rows that arrived after a newer reading of their meter and resource, and so updated no state.
    pub late: usize,
    /// The number of stored rows that went only to history although they may be the newest. There is one count per
    /// reason, in the order of [`HeldBack::ALL`].
    pub held_back: [usize; HeldBack::ALL.len()],
    /// States that advanced to a newer reading.
    pub moved: u64,
    /// Sequence number gaps that were closed because there were too many. A reading that later arrives for a closed gap
    /// counts as a duplicate.
    pub closed_gaps: usize,
    /// Rows that cannot be stored, with their index in the batch, unordered.
    pub refused: Vec<(usize, RowRefusal)>,
    /// The number of refused rows that were newly quarantined.
    pub quarantined: u64,
    /// Messages that were evicted from the quarantine or could not be quarantined.
    pub quarantine_dropped: u64,
    /// The number of quarantined messages, if it may have changed.
    pub quarantine_size: Option<u64>,
    /// Reporters with an older epoch that is still reporting alongside the newest.
    pub conflicts: Vec<IdentityConflict>,
}
