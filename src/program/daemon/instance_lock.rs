//! Allows only one agent and one collector per `state_path`, so that they cannot corrupt each other's state.
//!
//! It uses `flock`, which the kernel releases when the process exits. The PID in the file is informational.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use crate::clock;
use crate::model::closed_list;
use crate::program::workers::within;
use crate::program::{DaemonError, Stop};

/// How long a start waits for the disk; then it goes on without knowing.
const DISK_LIMIT: Duration = Duration::from_secs(2);
/// How long it waits for one that is about to end, as when somebody restarts it in a hurry.
const PREDECESSOR_LIMIT: Duration = Duration::from_secs(1);
const PREDECESSOR_LOOK: Duration = Duration::from_millis(50);

closed_list! {
    /// What there can be one of.
    pub(crate) Role {
        /// An agent.
        Agent = "agent";
        /// A collector.
        Collector = "collector";
    }
}

/// Why the place could not be had.
#[derive(Debug)]
enum Taken {
    /// Somebody else has it.
    By(String),
    /// Nobody knows.
    Unknown(io::Error),
}

/// Takes the place of this role until the process ends. A disk that hangs, is full or may not be
/// written is no reason to leave a node unwatched: then it is said that nobody knows.
pub(crate) fn claim(state_path: &Path, role: Role) -> Result<(), DaemonError> {
    let path = state_path.join(format!("{role}.lock"));
    let (file, deadline) = (path.clone(), clock::now() + PREDECESSOR_LIMIT);
    let claimed = within("instance", DISK_LIMIT, move || {
        // The lock stays for as long as the process does.
        std::mem::forget(take_by(&file, deadline)?);
        if let Err(error) = fs::write(&file, format!("{}\n", std::process::id())) {
            tracing::debug!(file = %file.display(), %error, "failed to write the PID to the lock file");
        }
        Ok(())
    });
    let unknown = match claimed {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(Taken::By(pid))) if is_ending(&pid) => io::Error::other(format!(
            "process {pid} is exiting but blocked in the kernel, possibly on an unresponsive disk"
        )),
        Ok(Err(Taken::By(pid))) => {
            let what = format!(
                "starting the {role} with state_path {}",
                state_path.display()
            );
            let why = format!("already running as process {pid}");
            return Err(DaemonError::failed(what, why));
        }
        Ok(Err(Taken::Unknown(error))) | Err(error) => error,
    };
    tracing::warn!(file = %path.display(), error = %unknown, "cannot determine whether another {role} is using this state_path");
    Ok(())
}

/// The process that has the place of this role; None if nobody has. It takes no lock itself, which would be
/// in the way of who starts just now.
pub(crate) fn holder(state_path: &Path, role: Role) -> io::Result<Option<u32>> {
    use std::os::unix::fs::MetadataExt;
    let path = state_path.join(format!("{role}.lock"));
    let inode = match fs::metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        found => found?.ino(),
    };
    let said = fs::read_to_string(&path).unwrap_or_default();
    let locks = fs::read_to_string("/proc/locks")?;
    Ok(holder_in(&locks, inode, &said))
}

/// The holder of the lock on an inode in the text of `/proc/locks`. Some file systems number their files
/// otherwise there; then the file's own word counts, as long as that process has such a lock.
fn holder_in(locks: &str, inode: u64, said: &str) -> Option<u32> {
    let held: Vec<(u32, u64)> = locks
        .lines()
        .filter_map(|line| {
            let mut words = line.split_whitespace().skip(1);
            let (kind, pid) = (words.next()?, words.nth(2)?.parse().ok()?);
            let inode = words.next()?.rsplit(':').next()?.parse().ok()?;
            (kind == "FLOCK").then_some((pid, inode))
        })
        .collect();
    let said: Option<u32> = said.trim().parse().ok();
    let by_inode = held.iter().find(|(_, other)| *other == inode);
    let by_word = || held.iter().find(|(pid, _)| Some(*pid) == said);
    by_inode.or_else(by_word).map(|(pid, _)| *pid)
}

/// Takes the lock, and tries again until then while somebody has it.
fn take_by(path: &Path, deadline: Instant) -> Result<Flock<File>, Taken> {
    let pause = Stop::default();
    loop {
        match take(path) {
            Err(Taken::By(_)) if clock::now() < deadline => {
                pause.wait_until(clock::now() + PREDECESSOR_LOOK);
            }
            other => return other,
        }
    }
}

fn take(path: &Path) -> Result<Flock<File>, Taken> {
    let file = open(path).map_err(Taken::Unknown)?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err((_, Errno::EWOULDBLOCK)) => {
            let holder = fs::read_to_string(path).unwrap_or_default();
            Err(Taken::By(holder.trim().to_owned()))
        }
        Err((_, error)) => Err(Taken::Unknown(error.into())),
    }
}

/// Opens it for reading where it is there already: that works on a disk that takes no writes, and is
/// enough for a lock.
fn open(path: &Path) -> io::Result<File> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    let mut options = OpenOptions::new();
    let new = options.write(true).create(true).truncate(false);
    new.mode(0o640).open(path)
}

/// Whether a process is over but for threads that hang in the kernel, which nobody can end.
fn is_ending(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let after_name = stat.rsplit_once(") ");
    after_name.is_some_and(|(_, rest)| rest.starts_with(['Z', 'X']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_one_has_it_until_it_ends() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("state/agent.lock");
        let first = take(&path).unwrap();
        fs::write(&path, "17\n").unwrap();
        let Err(Taken::By(pid)) = take_by(&path, clock::now()) else {
            panic!("a second one");
        };
        assert_eq!(pid, "17");
        drop(first);
        take(&path).unwrap();
    }

    #[test]
    fn who_has_it_is_known_without_taking_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("agent.lock");
        let holder = || holder(folder.path(), Role::Agent).unwrap();
        assert_eq!(holder(), None);
        let held = take(&path).unwrap();
        assert_eq!(holder(), Some(std::process::id()));
        drop(held);
        assert_eq!(holder(), None);
        let locks = "1: POSIX  ADVISORY  WRITE 5 fe:00:77 0 EOF\n\
                     2: FLOCK  ADVISORY  WRITE 812 fe:00:78 0 EOF\n\
                     2: -> FLOCK  ADVISORY  WRITE 9 fe:00:77 0 EOF\n";
        assert_eq!(holder_in(locks, 78, ""), Some(812));
        assert_eq!(holder_in(locks, 77, "812\n"), Some(812));
        assert_eq!(holder_in(locks, 77, "5\n"), None);
    }

    #[test]
    fn one_that_is_about_to_end_is_waited_for() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("agent.lock");
        let first = take(&path).unwrap();
        let second = path.clone();
        let waiting = std::thread::spawn(move || {
            take_by(&second, clock::now() + Duration::from_secs(60)).is_ok()
        });
        drop(first);
        assert!(waiting.join().unwrap());
    }

    #[test]
    fn a_process_that_runs_is_not_ending() {
        assert!(!is_ending(&std::process::id().to_string()));
        assert!(!is_ending("") && !is_ending("no number"));
    }

    #[test]
    fn where_nothing_can_be_written_nobody_knows() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        fs::write(&file, "").unwrap();
        assert!(matches!(take(&file.join("x.lock")), Err(Taken::Unknown(_))));
    }
}
