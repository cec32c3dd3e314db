//! Probes one entry of `storage_paths`, and remembers what it is stored on.
//!
//! The probe reads a file or block device. A read that fails or times out counts as lost storage only if the path has
//! been read before. The path's *location* is its mount point and the storage behind it.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ha_model::{FailReason, GatewayStatus};
use ha_support::clock;

use super::verdict::Outcome;
use super::worker::SharedProgress;
use crate::pollsters::storage::io_probe::{self, ReadResult};
use crate::pollsters::storage_memory::{PathLocation, SharedMemory};

/// How long an NFS server that still answers may delay a read before the path counts as lost. After a restart, it
/// refuses to open files for its grace period, usually 90 s, while guests go on using the files that they have open.
const NFS_DELAY_MAX: Duration = Duration::from_secs(300);

/// One file or block device.
pub(super) struct PathProbe {
    pub(super) path: PathBuf,
    /// The probe's name, under which the path's location is saved.
    pub(super) name: String,
    pub(super) timeout: Duration,
    /// The agent's saved state, which survives restarts.
    pub(super) memory: SharedMemory,
    /// When the current series of timed-out reads began. `None` if the last read did not time out.
    pub(super) hung_since: Option<Instant>,
}

impl PathProbe {
    /// Reads the path once, and records in `progress` whether the read reached a remote server.
    pub(super) fn run(&mut self, progress: &SharedProgress) -> Outcome {
        let last_location = self.memory.path_location(&self.name);
        let was_read_before = last_location.is_some();
        let result = io_probe::read(&self.path, self.timeout);
        if !matches!(result, ReadResult::TimedOut) {
            self.hung_since = None;
        }

        let outcome = match &result {
            ReadResult::Done(_, location) if is_unmounted(last_location.as_ref(), location) => {
                Outcome::unknown(FailReason::PathChanged, "its file system is not mounted")
            }
            ReadResult::Done(took, location) => {
                self.memory.record_path_location(&self.name, location);
                Outcome::up(*took, location.is_local())
            }
            ReadResult::TimedOut => self.handle_timeout(last_location.as_ref()),
            ReadResult::IoError(error) => {
                Outcome::failed(GatewayStatus::Unreachable, error, was_read_before)
            }
            ReadResult::Inconclusive(error) => Outcome::unknown(FailReason::SystemError, error),
        };

        // Only a successful read from remote storage shows that the network works.
        let has_succeeded = outcome.error.is_none();
        if has_succeeded && !outcome.is_local {
            progress.record_server_reached();
        } else {
            progress.record_server_not_reached();
        }
        outcome
    }

    /// Records a timed-out read. It counts as a failure, unless an NFS server's grace period may explain it.
    fn handle_timeout(&mut self, last_location: Option<&PathLocation>) -> Outcome {
        let now = clock::now();
        let hung_since = *self.hung_since.get_or_insert(now);
        if self.may_be_in_grace_period(last_location, now - hung_since) {
            let error = "the NFS server answers, but delays the read, as in its grace period";
            return Outcome::unknown(FailReason::SystemError, error);
        }
        let was_read_before = last_location.is_some();
        Outcome::failed(GatewayStatus::Silent, "read timed out", was_read_before)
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

/// Whether the file system that held the path before has been unmounted. For example, after an NFS share is unmounted
/// from `/mnt/data`, the path `/mnt/data/probe` leads to the root file system, and reading it says nothing about the
/// share.
fn is_unmounted(previous: Option<&PathLocation>, current: &PathLocation) -> bool {
    let Some(previous) = previous else {
        return false;
    };
    let has_left_its_mount = !previous.is_local() || previous.mount_point != current.mount_point;
    current.is_local() && has_left_its_mount
}
