//! Sets up a daemon's process: umask, core dumps, logging, memory locking and the instance lock.

use std::path::Path;

use ha_config::Settings;
use nix::errno::Errno;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::prctl;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};
use procfs_core::FromRead as _;
use procfs_core::process::Status;

use super::instance_lock::{self, Role};
use super::process_metrics;
use crate::logging::{self, LogGuard};
use crate::{DaemonError, output};

/// The bit of `CAP_IPC_LOCK` in a capability set.
const CAP_IPC_LOCK: u64 = 1 << 14;

/// Sets up the process, starts logging and acquires the instance lock of each role. `instead_of_stderr` is a log file
/// to use when the terminal is needed for other output.
pub fn begin(
    settings: &Settings,
    instead_of_stderr: Option<&Path>,
    roles: &[Role],
) -> Result<LogGuard, DaemonError> {
    process_metrics::record_startup();
    keep_files_private();
    configure_core_dumps(settings.process.core_dumps);
    let log = logging::start(&settings.log, instead_of_stderr)?;
    if settings.process.lock_memory && roles.contains(&Role::Agent) {
        lock_memory();
    }
    for role in roles {
        instance_lock::claim(&settings.state_path, *role)?;
    }
    Ok(log)
}

/// Sets the umask to 027, so that new files are readable by the group and inaccessible to others.
pub fn keep_files_private() {
    umask(Mode::S_IWGRP | Mode::S_IRWXO);
}

/// The process's memory holds secrets. Unless `is_allowed` is set, this therefore disables core dumps and prevents
/// other processes of the same user from inspecting it. A failure is only a warning, so that monitoring continues.
fn configure_core_dumps(is_allowed: bool) {
    let result = if is_allowed {
        prctl::set_dumpable(true)
    } else {
        // Apply both protections, even if the first one fails.
        let limited = setrlimit(Resource::RLIMIT_CORE, 0, 0);
        prctl::set_dumpable(false).and(limited)
    };
    if let Err(error) = result {
        output::print_to_stderr(format_args!(
            "warning: failed to apply [DEFAULT] core_dumps: {error}"
        ));
    }
}

/// Keeps the agent's memory from being swapped out. Locking is skipped if a finite `RLIMIT_MEMLOCK` applies, because
/// later allocations could then fail.
fn lock_memory() {
    if !may_lock_memory() {
        tracing::info!(
            "memory is not locked: this requires CAP_IPC_LOCK or an unlimited RLIMIT_MEMLOCK"
        );
        return;
    }
    // Lock each page only when it is first used. Otherwise every thread stack would be committed in full at once.
    let on_fault = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    let flags = MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault;
    match mlockall(flags) {
        Ok(()) => tracing::debug!("memory is locked"),
        // In a user namespace, the capability is reported but has no effect.
        Err(Errno::EPERM | Errno::ENOMEM) => {
            tracing::info!("memory is not locked: mlockall is not permitted");
        }
        Err(error) => tracing::warn!(%error, "failed to lock memory"),
    }
}

/// Whether the process has an unlimited `RLIMIT_MEMLOCK` or the capability `CAP_IPC_LOCK`.
fn may_lock_memory() -> bool {
    let is_unlimited =
        getrlimit(Resource::RLIMIT_MEMLOCK).is_ok_and(|(soft, _)| soft == RLIM_INFINITY);
    if is_unlimited {
        return true;
    }
    Status::from_file("/proc/self/status").is_ok_and(|status| status.capeff & CAP_IPC_LOCK != 0)
}
