//! Probes one entry of `storage_paths`, and remembers what it is stored on.

use std::path::PathBuf;
use std::time::Duration;

use ha_model::{FailReason, GatewayStatus};

use super::verdict::Outcome;
use super::worker::Attempt;
use crate::pollsters::storage::io_probe::{self, ReadResult};
use crate::pollsters::storage_memory::SharedMemory;

/// One file or block device.
pub(super) struct PathProbe {
    pub(super) path: PathBuf,
    /// The probe's canonical name.
    pub(super) name: String,
    pub(super) timeout: Duration,
    pub(super) memory: SharedMemory,
}

impl PathProbe {
    /// Makes one attempt.
    pub(super) fn run(&self, attempt: &Attempt) -> Outcome {
        let known = self.memory.path_location(&self.name);
        let failed = |status, error| Outcome::failed(status, error, known.is_some());
        let outcome = match &io_probe::read(&self.path, self.timeout) {
            ReadResult::Done(_, location)
                if location.is_local() && known.as_ref().is_some_and(|it| it.hid(location)) =>
            {
                let error = "its file system is not mounted";
                Outcome::unknown(FailReason::PathChanged, error)
            }
            ReadResult::Done(took, location) => {
                self.memory.path_was_read(&self.name, location);
                Outcome::up(*took, location.is_local())
            }
            ReadResult::TimedOut => failed(GatewayStatus::Silent, "read timed out"),
            ReadResult::IoError(error) => failed(GatewayStatus::Unreachable, error),
            ReadResult::Inconclusive(error) => Outcome::unknown(FailReason::SystemError, error),
        };
        attempt.reached(outcome.error.is_none() && !outcome.is_local);
        outcome
    }
}
