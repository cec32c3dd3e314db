//! Defines the journal's errors.

use ha_db::error::{StoreError, StoreErrorKind};
use thiserror::Error;

/// A failed journal operation.
#[derive(Debug, Error)]
pub enum JournalError {
    /// The database failed. If it did so during a commit, the transaction may have been committed.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "the database has no decider tables yet: upgrade a collector, or run ceilometer-collector-ha dbsync"
    )]
    NotMigrated,
    /// This decider no longer holds the lease. Nothing was committed.
    #[error("the lease has expired or passed to another decider")]
    Deposed,
    /// An operator command expired or was withdrawn, so nothing was committed. The step must be repeated without that
    /// command.
    #[error("command {0} expired or was withdrawn before it was answered")]
    CommandWithdrawn(u64),
    #[error("unreadable record of {subject} in table {table}")]
    Unreadable {
        table: &'static str,
        subject: String,
        source: serde_json::Error,
    },
    #[error("failed to encode a record as JSON")]
    Encoding(#[source] serde_json::Error),
}

impl JournalError {
    /// Whether the database is unavailable or busy, so that the same call may succeed later.
    pub fn is_transient(&self) -> bool {
        matches!(self, JournalError::Store(error) if error.kind() == StoreErrorKind::Passing)
    }
}
