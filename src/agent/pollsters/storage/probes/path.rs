//! Probes one entry of `storage_paths`, and remembers what it is stored on.
//!
//! The probe reads a file or block device. A read that fails or times out counts as lost storage only if the path has
//! been read before. The path's *location* is its mount point and the storage behind it.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ha_model::{FailReason, GatewayStatus};
use ha_support::clock;

use super::verdict::Outcome;
use super::worker::Attempt;
use crate::pollsters::storage::io_probe::{self, ReadResult};
use crate::pollsters::storage_memory::{PathLocation, SharedMemory};

/// How long an NFS server that still answers may delay a read before the path counts as lost. After a restart, it
/// refuses to open files for its grace period, usually 90 s, while guests go on using the files that they have open.
const NFS_DELAY_MAX: Duration = Duration::from_secs(300);

/// One file or block device.
pub(super) struct PathProbe {
    pub(super) path: PathBuf,
    /// The probe's canonical name.
    pub(super) name: String,
    pub(super) timeout: Duration,
    pub(super) memory: SharedMemory,
    /// Since when every read has timed out.
    pub(super) hung_since: Option<Instant>,
}

impl PathProbe {
    /// Reads the path once, and tells `attempt` whether the read reached a remote server.
    pub(super) fn run(&mut self, attempt: &Attempt) -> Outcome {
        let last_location = self.memory.path_location(&self.name);
        let has_answered_before = last_location.is_some();
        let result = io_probe::read(&self.path, self.timeout);
        if !matches!(result, ReadResult::TimedOut) {
            self.hung_since = None;
        }

        let outcome = match &result {
            ReadResult::Done(took, location) => {
                if is_unmounted(last_location.as_ref(), location) {
                    Outcome::unknown(FailReason::PathChanged, "its file system is not mounted")
                } else {
                    self.memory.path_was_read(&self.name, location);
                    Outcome::up(*took, location.is_local())
                }
            }
            ReadResult::TimedOut => {
                let now = clock::now();
                let hung_since = *self.hung_since.get_or_insert(now);
                if self.may_be_in_grace_period(last_location.as_ref(), now - hung_since) {
                    let error =
                        "the NFS server answers, but delays the read, as in its grace period";
                    Outcome::unknown(FailReason::SystemError, error)
                } else {
                    Outcome::failed(GatewayStatus::Silent, "read timed out", has_answered_before)
                }
            }
            ReadResult::IoError(error) => {
                Outcome::failed(GatewayStatus::Unreachable, error, has_answered_before)
            }
            ReadResult::Inconclusive(error) => Outcome::unknown(FailReason::SystemError, error),
        };

        // Only a successful read from remote storage shows that the network works.
        attempt.reached(outcome.error.is_none() && !outcome.is_local);
        outcome
    }

    /// Whether a read that has just timed out may be waiting only for an NFS server's grace period.
    fn may_be_in_grace_period(&self, location: Option<&PathLocation>, hung_for: Duration) -> bool {
        let Some(mount_point) = location.and_then(PathLocation::nfs_mount_point) else {
            return false;
        };
        if hung_for >= NFS_DELAY_MAX {
            return false;
        }
        // A server in its grace period still answers `statfs`. A cut link or a frozen server does not.
        let answer = io_probe::recheck(Path::new(mount_point), self.timeout);
        matches!(answer, ReadResult::Done(..))
    }
}

/// Whether a read succeeded only on the local directory below a mount point, because the file system that held the path
/// before has been unmounted.
fn is_unmounted(previous: Option<&PathLocation>, current: &PathLocation) -> bool {
    current.is_local() && previous.is_some_and(|previous| previous.hid(current))
}
