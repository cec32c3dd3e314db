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

/// What SQLite puts beside a database's file and knows by its name alone.
const LOG: &str = "-wal";
const INDEX: &str = "-shm";
/// What is added to the name of the log of a file that was replaced.
const ASIDE: &str = ".replaced";

/// A file that is open.
#[derive(Debug, Clone)]
pub(super) struct OpenFile {
    path: PathBuf,
    own: Option<Id>,
    log: Option<Id>,
    index: Option<Id>,
}

impl OpenFile {
    /// The file that a path leads to, before it is opened.
    pub(super) async fn at(path: &Path) -> Self {
        let path = path.to_owned();
        let look = move || OpenFile {
            own: id_of(&path),
            log: None,
            index: None,
            path,
        };
        in_thread(look).await
    }

    /// Whether its path still leads to it. If not, its log is put aside: SQLite would take that for the log of
    /// the file that is there now, and undo by it what was restored.
    pub(super) async fn is_in_place(&mut self) -> bool {
        let mut file = self.clone();
        let (file, is_in_place) = in_thread(move || {
            let is_in_place = file.look();
            (file, is_in_place)
        })
        .await;
        *self = file;
        is_in_place
    }

    /// Starts writing its log to the disk. Errors are left to the next synchronous commit.
    ///
    /// Closing a file releases the process's locks on it, but SQLite takes none on the log.
    pub(super) fn start_log_sync(&self) -> JoinHandle<io::Result<()>> {
        let log = self.beside(LOG);
        tokio::task::spawn_blocking(move || fs::File::open(log)?.sync_data())
    }

    fn look(&mut self) -> bool {
        let (log, index) = (self.beside(LOG), self.beside(INDEX));
        if self.own.is_some() && id_of(&self.path) == self.own {
            (self.log, self.index) = (id_of(&log), id_of(&index));
            return true;
        }
        // Whoever comes first has done it, and what is there now may belong to the new file.
        if self.log.is_some() && id_of(&log) == self.log {
            let _ = fs::rename(&log, self.beside(&format!("{LOG}{ASIDE}")));
        }
        if self.index.is_some() && id_of(&index) == self.index {
            let _ = fs::remove_file(&index);
        }
        false
    }

    fn beside(&self, suffix: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(suffix);
        name.into()
    }
}

/// What is said of a transaction that went into a file which isn't there any more.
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

/// Disks may hang.
async fn in_thread<T: Send + 'static>(look: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(look).await {
        Ok(found) => found,
        // It has not panicked, so the runtime ends, and with it whoever waits.
        Err(_) => std::future::pending().await,
    }
}
