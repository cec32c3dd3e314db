//! Defines the messages between the agent and its I/O probe process.
//!
//! Pure: no I/O and no clock.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::pollsters::storage_memory::PathLocation;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) id: u64,
    pub(super) access: Access,
    pub(super) path: PathBuf,
    pub(super) timeout: Duration,
}

/// What a request does with its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Access {
    /// Reads the first block of a file or device.
    Read,
    /// Queries the file system that is mounted there.
    Stat,
    /// Like [`Access::Stat`], but used after a read has timed out. The helper keeps separate state for it, so that it
    /// never waits behind a blocked `Stat`.
    Recheck,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Response {
    pub(super) id: u64,
    pub(super) result: ReadResult,
}

/// The result of one direct read.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum ReadResult {
    /// The read succeeded, with this latency and backing storage.
    Done(Duration, PathLocation),
    /// The read, or an earlier read of this path, has not returned.
    TimedOut,
    /// The storage reported this error.
    IoError(String),
    /// The probe gave no information about the storage. The string is the reason.
    Inconclusive(String),
}
