//! Allows only one agent and one collector per `state_path`, so that they cannot corrupt each other's state.
//!
//! The lock is an `flock`, which the kernel releases when the process exits. The PID in the file is informational.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ha_model::closed_list;
use ha_support::clock;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use procfs_core::process::Stat;
use procfs_core::{FromRead as _, Lock, LockType, Locks};

use crate::workers::within;
use crate::{DaemonError, Stop};

/// Timeout for taking the lock. If the disk does not respond in time, startup continues without the lock.
const DISK_LIMIT: Duration = Duration::from_secs(2);
/// How long to wait for the previous daemon process to exit and release the lock, for example during a quick restart.
const PREDECESSOR_LIMIT: Duration = Duration::from_secs(1);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

closed_list! {
    /// A kind of daemon, of which only one may run per `state_path`.
    pub Role {
        /// An agent.
        Agent = "agent";
        /// A collector.
        Collector = "collector";
    }
}

/// Why the lock could not be acquired.
#[derive(Debug)]
enum LockError {
    /// The process with this PID holds the lock.
    HeldBy(String),
    /// An I/O error occurred, so it is unknown whether the lock is held.
    Unknown(io::Error),
}

/// Acquires the lock for this role until the process exits. Fails only if another running daemon holds it. If the disk
/// is hung, full or read-only, logs a warning and succeeds, because monitoring must continue.
pub fn claim(state_path: &Path, role: Role) -> Result<(), DaemonError> {
    let path = state_path.join(format!("{role}.lock"));
    match lock_for_process_lifetime(path.clone()) {
        Ok(()) => {}
        Err(LockError::Unknown(error)) => warn_about_missing_lock(&path, role, &error),
        // A daemon that has exited can keep its lock for as long as one of its threads hangs on a disk.
        Err(LockError::HeldBy(pid)) if is_exiting(&pid) => {
            let error = io::Error::other(format!(
                "process {pid} is exiting but blocked in the kernel, possibly on an unresponsive disk"
            ));
            warn_about_missing_lock(&path, role, &error);
        }
        Err(LockError::HeldBy(pid)) => {
            let action = format!(
                "starting the {role} with state_path {}",
                state_path.display()
            );
            let why = format!("already running as process {pid}");
            return Err(DaemonError::failed(action, why));
        }
    }
    Ok(())
}

fn warn_about_missing_lock(path: &Path, role: Role, error: &io::Error) {
    tracing::warn!(file = %path.display(), %error, "cannot determine whether another {role} is using this state_path");
}

/// Takes the lock and writes this process's PID to its file. The work is done in another thread, because the disk may
/// hang.
fn lock_for_process_lifetime(file: PathBuf) -> Result<(), LockError> {
    let deadline = clock::now() + PREDECESSOR_LIMIT;
    let finished = within("instance", DISK_LIMIT, move || {
        let guard = lock_with_retries(&file, deadline)?;
        // Leak the guard, so that the lock is held until the process exits.
        std::mem::forget(guard);
        if let Err(error) = fs::write(&file, format!("{}\n", std::process::id())) {
            tracing::debug!(file = %file.display(), %error, "failed to write the PID to the lock file");
        }
        Ok(())
    });
    match finished {
        Ok(outcome) => outcome,
        // The thread timed out or could not start.
        Err(error) => Err(LockError::Unknown(error)),
    }
}

/// Returns the PID of the process that holds this role's lock, if any. Does not take the lock, which could make a
/// starting daemon fail.
pub fn holder(state_path: &Path, role: Role) -> io::Result<Option<u32>> {
    let path = state_path.join(format!("{role}.lock"));
    let inode = match fs::metadata(&path) {
        Ok(metadata) => metadata.ino(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let recorded_pid = fs::read_to_string(&path).unwrap_or_default();
    let locks = fs::read_to_string("/proc/locks")?;
    Ok(find_holder(&locks, inode, &recorded_pid))
}

/// Finds the PID that holds the lock on `inode`, given the text of `/proc/locks`. On some file systems, that file shows
/// a different inode number than `stat`. The fallback is therefore the PID recorded in the lock file, provided that
/// this process holds any `flock`.
fn find_holder(locks: &str, inode: u64, recorded_pid: &str) -> Option<u32> {
    let held: Vec<Lock> = locks
        .lines()
        // An arrow marks a process that waits for the lock.
        .filter(|line| !line.contains("->"))
        .filter_map(|line| Locks::from_read(line.as_bytes()).ok()?.0.pop())
        .filter(|lock| lock.lock_type == LockType::FLock)
        .collect();
    let recorded_pid = recorded_pid.trim().parse().ok();
    let by_inode = held.iter().find(|lock| lock.inode == inode);
    let lock = by_inode.or_else(|| held.iter().find(|lock| lock.pid == recorded_pid))?;
    lock.pid?.try_into().ok()
}

/// Acquires the lock, retrying until `deadline` while another process holds it.
fn lock_with_retries(path: &Path, deadline: Instant) -> Result<Flock<File>, LockError> {
    loop {
        match try_lock(path) {
            Err(LockError::HeldBy(_)) if clock::now() < deadline => sleep(LOCK_RETRY_INTERVAL),
            other => return other,
        }
    }
}

/// Sleeps for the whole duration, by waiting on a shutdown flag that is never set.
fn sleep(duration: Duration) {
    Stop::default().wait_until(clock::now() + duration);
}

fn try_lock(path: &Path) -> Result<Flock<File>, LockError> {
    let file = open_lock_file(path).map_err(LockError::Unknown)?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err((_, Errno::EWOULDBLOCK)) => {
            let holder = fs::read_to_string(path).unwrap_or_default();
            Err(LockError::HeldBy(holder.trim().to_owned()))
        }
        Err((_, error)) => Err(LockError::Unknown(error.into())),
    }
}

/// Opens or creates the lock file. An existing file is opened read-only, which suffices for `flock` and works on a
/// read-only disk.
fn open_lock_file(path: &Path) -> io::Result<File> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o640)
        .open(path)
}

/// Whether a process has exited except for threads that are blocked in the kernel and cannot be killed.
fn is_exiting(pid: &str) -> bool {
    // Z is a zombie, and X is dead.
    Stat::from_file(format!("/proc/{pid}/stat")).is_ok_and(|stat| matches!(stat.state, 'Z' | 'X'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_exclusive_until_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state/agent.lock");
        let first = try_lock(&path).unwrap();
        fs::write(&path, "17\n").unwrap();
        let Err(LockError::HeldBy(pid)) = lock_with_retries(&path, clock::now()) else {
            panic!("the lock was acquired twice");
        };
        assert_eq!(pid, "17");
        drop(first);
        try_lock(&path).unwrap();
    }

    #[test]
    fn holder_is_found_without_taking_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.lock");
        let holder = || holder(directory.path(), Role::Agent).unwrap();
        assert_eq!(holder(), None);
        let held = try_lock(&path).unwrap();
        assert_eq!(holder(), Some(std::process::id()));
        drop(held);
        assert_eq!(holder(), None);
        let locks = "1: POSIX  ADVISORY  WRITE 5 fe:00:77 0 EOF\n\
                     2: FLOCK  ADVISORY  WRITE 812 fe:00:78 0 EOF\n\
                     2: -> FLOCK  ADVISORY  WRITE 9 fe:00:77 0 EOF\n";
        assert_eq!(find_holder(locks, 78, ""), Some(812));
        assert_eq!(find_holder(locks, 77, "812\n"), Some(812));
        assert_eq!(find_holder(locks, 77, "5\n"), None);
    }

    #[test]
    fn lock_waits_for_an_exiting_predecessor() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.lock");
        let first = try_lock(&path).unwrap();
        let second = path.clone();
        let waiting = std::thread::spawn(move || {
            lock_with_retries(&second, clock::now() + Duration::from_secs(60)).is_ok()
        });
        drop(first);
        assert!(waiting.join().unwrap());
    }

    #[test]
    fn running_process_is_not_reported_as_exiting() {
        assert!(!is_exiting(&std::process::id().to_string()));
        assert!(!is_exiting("") && !is_exiting("no number"));
    }

    #[test]
    fn lock_state_is_unknown_if_the_lock_file_cannot_be_created() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        fs::write(&file, "").unwrap();
        assert!(matches!(
            try_lock(&file.join("x.lock")),
            Err(LockError::Unknown(_))
        ));
    }
}
