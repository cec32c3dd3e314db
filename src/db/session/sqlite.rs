//! SQLite connections: one writer at a time, with readers that do not block it.
//!
//! A collector caches rows between transactions, so it must learn whether another connection has written. SQLite's
//! `data_version` shows that, but also changes when the decider writes its *journal*, whose tables no collector caches.
//! The file's `user_version` therefore holds [`WriteMarks`], which tell the two kinds of commit apart.

use std::hash::{BuildHasher as _, RandomState};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use ha_support::clock;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteRow, SqliteSynchronous};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection as _, SqlStr, Sqlite, raw_sql};
use tokio::task::JoinHandle;

use super::checkpoints::{self, Checkpoints};
use super::file::{OpenFile, file_replaced_error};
use super::write_marks::WriteMarks;
use super::{Access, Durability, OtherWriters, SqlDone, SqlValue, arguments};
use crate::error::{StoreError, during, is_sqlite_busy};

/// How long a statement waits for another process's lock before it fails with a transient error. A batch takes tens of
/// milliseconds and a checkpoint takes a second, so a process that holds the lock for longer is stuck. The value is
/// well below a daemon's shutdown timeout, so that the shutdown can still be reported.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between attempts to take a lock to which SQLite's busy timeout does not apply.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The size of the writer's page cache in KiB; SQLite reads a negative number as KiB. The cache holds all pages that a
/// transaction for 10,000 hosts changes. With a smaller cache, some pages would be written twice.
const CACHE_KIB: &str = "-32768";

/// The size of the prepared statement cache, which exceeds the number of distinct statements.
const STATEMENTS_MAX: usize = 256;

/// The mode of a new database file: readable by owner and group, subject to the umask.
const FILE_MODE: u32 = 0o640;

/// A connection to an SQLite file.
#[derive(Debug)]
pub struct SqliteSession {
    conn: SqliteConnection,
    file: OpenFile,
    /// None unless the session is a writer.
    checkpoints: Option<Checkpoints>,
    durability: Durability,
    /// The background task that syncs deferred commits to disk, so that the next synchronous commit finishes quickly.
    log_sync: Option<JoinHandle<std::io::Result<()>>>,
    /// The session's ID in [`WriteMarks`].
    id: u64,
    /// The file's version as of the session's last write transaction.
    last_version: Option<FileVersion>,
}

/// The values that show whether other connections have written to the file.
#[derive(Debug, Clone, Copy)]
struct FileVersion {
    /// SQLite's counter, which changes only when another connection commits.
    data_version: i64,
    marks: WriteMarks,
}

impl FileVersion {
    /// Who may have changed cached rows between the version `before` and this one.
    fn writers_since(self, before: FileVersion) -> OtherWriters {
        let is_unchanged = self.data_version == before.data_version;
        if is_unchanged || self.marks.shows_only_journal_since(before.marks) {
            OtherWriters::Nobody
        } else {
            OtherWriters::Unknown
        }
    }
}

/// Creates the database file if it is missing. Returns a message for the operator if the file was created.
pub(super) async fn create(path: &Path) -> Result<Option<String>, StoreError> {
    let mut options = tokio::fs::OpenOptions::new();
    let options = options.write(true).create_new(true).mode(FILE_MODE);
    match options.open(path).await {
        Ok(_) => Ok(Some(format!(
            "created database file {} (mode {FILE_MODE:04o})",
            path.display()
        ))),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(None),
        Err(source) => Err(StoreError::File(path.to_owned(), source)),
    }
}

fn connect_options(path: &Path, access: Access) -> SqliteConnectOptions {
    let options = SqliteConnectOptions::new()
        .filename(path)
        .create_if_missing(false)
        .busy_timeout(BUSY_TIMEOUT)
        // Meter and resource IDs are cached, so a dangling ID must fail rather than be stored.
        .foreign_keys(true)
        .statement_cache_capacity(STATEMENTS_MAX)
        .pragma("journal_size_limit", checkpoints::LOG_BYTES_KEPT)
        .disable_statement_logging();
    let temp_store = match access {
        Access::Read => return options.read_only(true),
        // The temporary store holds a copy of each page that a running statement changes.
        Access::Write => "MEMORY",
        // A migration also uses it to sort a large table for a new index.
        Access::Migrate => "FILE",
    };
    options
        .synchronous(SqliteSynchronous::Full)
        .pragma("wal_autocheckpoint", checkpoints::AUTOMATIC_PAGES)
        .pragma("cache_size", CACHE_KIB)
        .pragma("temp_store", temp_store)
}

impl SqliteSession {
    pub(super) async fn connect(path: &Path, access: Access) -> Result<Self, StoreError> {
        let found = tokio::fs::metadata(path).await;
        if found.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            // SQLite would only report "unable to open".
            return Err(StoreError::NoDatabase(path.display().to_string()));
        }
        let options = connect_options(path, access);
        let file = OpenFile::at(path).await;
        let connecting = options.connect().await;
        Ok(SqliteSession {
            conn: connecting.map_err(during("failed to open the SQLite database"))?,
            file,
            checkpoints: (access == Access::Write).then(|| Checkpoints::new(options)),
            durability: Durability::Synchronous,
            log_sync: None,
            id: RandomState::new().hash_one(std::process::id()),
            last_version: None,
        })
    }

    /// Switches the file to write-ahead logging, in which readers and the writer do not block each other. The mode
    /// is stored in the file.
    pub(crate) async fn enable_write_ahead_log(&mut self) -> Result<(), StoreError> {
        // Retry here, because changing the mode upgrades a read lock. To avoid a deadlock, SQLite does not apply its
        // busy timeout to such an upgrade.
        let deadline = clock::now() + BUSY_TIMEOUT;
        loop {
            match self.run_all("PRAGMA journal_mode = WAL").await {
                Err(error) if is_sqlite_busy(&error) && clock::now() < deadline => {
                    tokio::time::sleep(BUSY_RETRY_DELAY).await;
                }
                result => {
                    return result.map_err(during("failed to enable SQLite write-ahead logging"));
                }
            }
        }
    }

    /// Whether the database's path still leads to the file that this session has open.
    pub(super) async fn is_in_place(&mut self) -> bool {
        self.file.check_not_replaced().await
    }

    pub(super) async fn set_durability(&mut self, wanted: Durability) -> Result<(), sqlx::Error> {
        if wanted != self.durability {
            let text = match wanted {
                Durability::Synchronous => "PRAGMA synchronous = FULL",
                Durability::Deferred => "PRAGMA synchronous = NORMAL",
            };
            self.run_all(text).await?;
            self.durability = wanted;
        }
        Ok(())
    }

    /// Begins a write transaction, and returns who may have changed cached rows since the last one. SQLite cannot tell
    /// a collector's writes from those of other programs.
    pub(super) async fn begin_write(&mut self) -> Result<OtherWriters, sqlx::Error> {
        // `IMMEDIATE` takes the write lock before any read, so the rows read cannot change.
        self.run_all("BEGIN IMMEDIATE").await?;
        let found = self.read_version().await?;
        let others = match self.last_version {
            Some(before) => found.writers_since(before),
            // This is the session's first transaction.
            None => OtherWriters::Unknown,
        };

        // Mark this session as the last writer, so that other collectors do not mistake its commit for the decider's.
        let marks = found.marks.after_write_by(self.id);
        if marks != found.marks {
            self.set_marks(marks).await?;
        }
        self.last_version = Some(FileVersion { marks, ..found });
        Ok(others)
    }

    /// Begins a transaction on the decider's tables, which leaves the caches of collectors valid.
    pub(super) async fn begin_journal_write(&mut self) -> Result<(), sqlx::Error> {
        self.run_all("BEGIN IMMEDIATE").await?;
        let marks = self.read_marks().await?;
        self.set_marks(marks.after_journal_commit()).await
    }

    async fn read_version(&mut self) -> Result<FileVersion, sqlx::Error> {
        let data_version: i64 = sqlx::query_scalar("PRAGMA data_version")
            .fetch_one(&mut self.conn)
            .await?;
        let marks = self.read_marks().await?;
        Ok(FileVersion {
            data_version,
            marks,
        })
    }

    async fn read_marks(&mut self) -> Result<WriteMarks, sqlx::Error> {
        let version = sqlx::query_scalar("PRAGMA user_version")
            .fetch_one(&mut self.conn)
            .await?;
        Ok(WriteMarks::from_user_version(version))
    }

    async fn set_marks(&mut self, marks: WriteMarks) -> Result<(), sqlx::Error> {
        let text = format!("PRAGMA user_version = {}", marks.user_version());
        self.run_all(&text).await
    }

    /// Commits. Fails if the file was replaced meanwhile, as by a restore, because the new file lacks the commit.
    pub(super) async fn commit(&mut self) -> Result<(), sqlx::Error> {
        self.run_all("COMMIT").await?;
        if !self.file.check_not_replaced().await {
            return Err(file_replaced_error());
        }
        if self.durability == Durability::Deferred && !self.is_syncing_log() {
            self.log_sync = Some(self.file.start_log_sync());
        }
        if let Some(checkpoints) = &mut self.checkpoints {
            checkpoints.after_commit(&mut self.conn).await;
        }
        Ok(())
    }

    fn is_syncing_log(&self) -> bool {
        self.log_sync
            .as_ref()
            .is_some_and(|task| !task.is_finished())
    }

    pub(super) async fn rollback(&mut self) -> Result<(), sqlx::Error> {
        // This fails only if no transaction is open: after some errors, SQLite rolls back by itself.
        let _ = self.run_all("ROLLBACK").await;
        Ok(())
    }

    pub(super) async fn run(
        &mut self,
        text: SqlStr,
        values: Vec<SqlValue>,
    ) -> Result<SqlDone, sqlx::Error> {
        let query = sqlx::query_with(text, arguments::<Sqlite>(values)?);
        let done = query.execute(&mut self.conn).await?;
        Ok(SqlDone {
            changed: done.rows_affected(),
            last_id: done.last_insert_rowid(),
        })
    }

    pub(super) async fn run_all(&mut self, texts: &str) -> Result<(), sqlx::Error> {
        raw_sql(AssertSqlSafe(texts))
            .execute(&mut self.conn)
            .await
            .map(|_| ())
    }

    /// Converts each row as it arrives. Buffering the raw rows would take several times as much memory.
    pub(super) async fn fetch_all<T>(
        &mut self,
        text: SqlStr,
        values: Vec<SqlValue>,
        read: impl Fn(&SqliteRow) -> T,
    ) -> Result<Vec<T>, sqlx::Error> {
        let query = sqlx::query_with(text, arguments::<Sqlite>(values)?);
        let rows = query.fetch(&mut self.conn);
        rows.map_ok(|row| read(&row)).try_collect().await
    }

    pub(super) async fn close(mut self) {
        if let Some(checkpoints) = self.checkpoints {
            checkpoints.finish().await;
        }
        let _ = self.conn.close().await;
        // If the file was replaced, clean up its log now; this may be the last connection to it.
        self.file.check_not_replaced().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StoreErrorKind;

    #[tokio::test]
    async fn writer_cache_is_invalidated_by_all_foreign_commits_except_the_deciders() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let connect = async || {
            SqliteSession::connect(file.path(), Access::Write)
                .await
                .unwrap()
        };
        let mut writer = connect().await;
        let mut other = connect().await;
        writer.run_all("CREATE TABLE t (n)").await.unwrap();
        for (commits, expected) in [
            (&[][..], true),
            (&[], false),
            (&["journal"], false),
            (&["journal", "journal"], false),
            (&["collector"], true),
            (&["journal", "collector", "journal"], true),
            (&["unmarked"], true),
            (&["journal"], false),
        ] {
            for kind in commits {
                match *kind {
                    "journal" => other.begin_journal_write().await.unwrap(),
                    "collector" => drop(other.begin_write().await.unwrap()),
                    _ => other.run_all("BEGIN").await.unwrap(),
                }
                let write = "INSERT INTO t VALUES (1); COMMIT";
                other.run_all(write).await.unwrap();
            }
            let is_stale = writer.begin_write().await.unwrap() == OtherWriters::Unknown;
            assert_eq!(is_stale, expected, "{commits:?}");
            writer.commit().await.unwrap();
        }
    }

    #[tokio::test]
    async fn enabling_write_ahead_logging_waits_for_another_writer() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("database");
        create(&path).await.unwrap();
        let connect = async || SqliteSession::connect(&path, Access::Write).await.unwrap();
        let mut writer = connect().await;
        let mut other = connect().await;
        let lock = "CREATE TABLE t (n); BEGIN IMMEDIATE";
        other.run_all(lock).await.unwrap();

        let start = clock::now();
        let error = writer.enable_write_ahead_log().await.unwrap_err();
        assert!(clock::now() - start >= BUSY_TIMEOUT);
        assert_eq!(error.kind(), StoreErrorKind::Passing);

        let (enabled, _) = tokio::join!(writer.enable_write_ahead_log(), other.rollback());
        enabled.unwrap();
        let mode = sqlx::query_scalar::<_, String>("PRAGMA journal_mode");
        assert_eq!(mode.fetch_one(&mut writer.conn).await.unwrap(), "wal");
    }

    #[tokio::test]
    async fn commits_are_synchronous_again_after_deferred_ones() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let connecting = SqliteSession::connect(file.path(), Access::Write);
        let mut session = connecting.await.unwrap();
        let full = (Durability::Synchronous, 2);
        let normal = (Durability::Deferred, 1);
        for (durability, expected) in [full, normal, normal, full, normal, full] {
            session.set_durability(durability).await.unwrap();
            session.begin_write().await.unwrap();
            let level = raw_sql("PRAGMA synchronous").fetch_one(&mut session.conn);
            assert_eq!(sqlx::Row::get::<i64, _>(&level.await.unwrap(), 0), expected);
            session.commit().await.unwrap();
        }
    }
}
