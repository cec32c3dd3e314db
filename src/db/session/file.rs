//! Detects that an open SQLite file has been replaced, for example by a restored backup.
//!
//! Without this check a collector would keep writing to the old, unlinked file.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tokio::task::JoinHandle;

/// Device and inode.
type Id = (u64, u64);

/// The suffixes of SQLite's log and index files, which it finds by name alone.
const LOG: &str = "-wal";
const INDEX: &str = "-shm";
/// The suffix appended to the log of a database file that was replaced.
const REPLACED_SUFFIX: &str = ".replaced";

/// The identity of an open database file and of its log and index.
#[derive(Debug, Clone)]
pub(super) struct OpenFile {
    path: PathBuf,
    own: Option<Id>,
    log: Option<Id>,
    index: Option<Id>,
}

impl OpenFile {
    /// Records the identity of the file at a path, before it is opened.
    pub(super) async fn at(path: &Path) -> Self {
        let path = path.to_owned();
        let inspect = move || OpenFile {
            own: id_of(&path),
            log: None,
            index: None,
            path,
        };
        in_thread(inspect).await
    }

    /// Whether the path still refers to the open file. If not, the old log is renamed, because SQLite would apply it to
    /// the new file and undo the restore.
    pub(super) async fn is_in_place(&mut self) -> bool {
        let mut file = self.clone();
        let (file, is_in_place) = in_thread(move || {
            let is_in_place = file.inspect();
            (file, is_in_place)
        })
        .await;
        *self = file;
        is_in_place
    }

    /// Starts syncing the log to disk. Errors are left to the next synchronous commit.
    ///
    /// Closing a file releases all of the process's locks on it. That is safe here, because SQLite takes no locks on
    /// the log.
    pub(super) fn start_log_sync(&self) -> JoinHandle<io::Result<()>> {
        let log = self.with_suffix(LOG);
        tokio::task::spawn_blocking(move || fs::File::open(log)?.sync_data())
    }

    fn inspect(&mut self) -> bool {
        let log = self.with_suffix(LOG);
        let index = self.with_suffix(INDEX);
        if self.own.is_some() && id_of(&self.path) == self.own {
            self.log = id_of(&log);
            self.index = id_of(&index);
            return true;
        }
        // Compare inodes first: another connection may have cleaned up already, and these names may belong to the new
        // database.
        if self.log.is_some() && id_of(&log) == self.log {
            let _ = fs::rename(&log, self.with_suffix(&format!("{LOG}{REPLACED_SUFFIX}")));
        }
        if self.index.is_some() && id_of(&index) == self.index {
            let _ = fs::remove_file(&index);
        }
        false
    }

    fn with_suffix(&self, suffix: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(suffix);
        name.into()
    }
}

/// The error for a transaction that was committed to a file that has since been replaced.
pub(super) fn replaced() -> sqlx::Error {
    sqlx::Error::Io(io::Error::new(
        io::ErrorKind::NotFound,
        "the database file was replaced; reopening it",
    ))
}

fn id_of(path: &Path) -> Option<Id> {
    let found = fs::metadata(path).ok()?;
    Some((found.dev(), found.ino()))
}

/// Runs file system calls on a blocking thread, because a disk can hang.
async fn in_thread<T: Send + 'static>(inspect: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(inspect).await {
        Ok(found) => found,
        // The task cannot panic, so the runtime is shutting down and will drop the caller.
        Err(_) => std::future::pending().await,
    }
}
