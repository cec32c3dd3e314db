//! Detects that an open SQLite file has been replaced, for example by a restored backup.
//!
//! Without this check a collector would keep writing to the old, unlinked file.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tokio::task::JoinHandle;

/// Device and inode.
type FileId = (u64, u64);

/// The suffixes of SQLite's write-ahead log and of that log's index, which it finds by name alone.
const LOG: &str = "-wal";
const INDEX: &str = "-shm";
/// The suffix appended to the log of a database file that was replaced.
const REPLACED_SUFFIX: &str = ".replaced";

/// The identity of an open database file and of its log and index.
#[derive(Debug, Clone)]
pub(super) struct OpenFile {
    path: PathBuf,
    database: Option<FileId>,
    log: Option<FileId>,
    index: Option<FileId>,
}

impl OpenFile {
    /// Records the identity of the file at a path, before it is opened.
    pub(super) async fn at(path: &Path) -> Self {
        let path = path.to_owned();
        let inspect = move || OpenFile {
            database: file_id(&path),
            log: None,
            index: None,
            path,
        };
        run_blocking(inspect).await
    }

    /// Returns whether the path still refers to the open file, and updates the bookkeeping for either case.
    pub(super) async fn check_not_replaced(&mut self) -> bool {
        // The blocking thread needs a copy that it owns.
        let mut file = self.clone();
        let (file, is_in_place) = run_blocking(move || {
            let is_in_place = is_same_file(&file.path, file.database);
            if is_in_place {
                file.record_log_and_index();
            } else {
                file.discard_old_log_and_index();
            }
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

    /// Records which log and index belong to the open file. SQLite creates them only after the file was opened.
    fn record_log_and_index(&mut self) {
        self.log = file_id(&self.with_suffix(LOG));
        self.index = file_id(&self.with_suffix(INDEX));
    }

    /// Renames the log of a replaced file, and removes its index. SQLite would otherwise apply that log to the new file
    /// and undo the restore.
    fn discard_old_log_and_index(&self) {
        let log = self.with_suffix(LOG);
        let index = self.with_suffix(INDEX);
        // Compare inodes first: another connection may have cleaned up already, and these names may belong to the new
        // database.
        if is_same_file(&log, self.log) {
            let _ = fs::rename(&log, self.with_suffix(&format!("{LOG}{REPLACED_SUFFIX}")));
        }
        if is_same_file(&index, self.index) {
            let _ = fs::remove_file(&index);
        }
    }

    fn with_suffix(&self, suffix: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(suffix);
        name.into()
    }
}

/// The error for a transaction that was committed to a file that has since been replaced.
pub(super) fn file_replaced_error() -> sqlx::Error {
    sqlx::Error::Io(io::Error::new(
        io::ErrorKind::NotFound,
        "the database file was replaced; reopening it",
    ))
}

/// Whether a path refers to the file that was recorded. False if none was.
fn is_same_file(path: &Path, recorded: Option<FileId>) -> bool {
    recorded.is_some() && file_id(path) == recorded
}

fn file_id(path: &Path) -> Option<FileId> {
    let found = fs::metadata(path).ok()?;
    Some((found.dev(), found.ino()))
}

/// Runs file system calls on a blocking thread, because a disk can hang.
async fn run_blocking<T: Send + 'static>(inspect: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(inspect).await {
        Ok(found) => found,
        // The task cannot panic, so the runtime is shutting down and will drop the caller.
        Err(_) => std::future::pending().await,
    }
}
