//! Copies SQLite's write-ahead log into the database file on a second connection.
//!
//! SQLite's automatic checkpoint runs within a commit, and so stalls the writer. This module runs the checkpoint in the
//! background instead. Afterwards, the writer copies only the pages that it committed in the meantime. That last step
//! is needed because SQLite restarts the log only if all of it has been copied when a transaction begins.
//!
//! Checkpoints concurrent with a writer need SQLite 3.51.3; in earlier versions they could corrupt the database.

use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{ConnectOptions as _, Connection as _};
use tokio::task::JoinHandle;

/// The length of the log, in pages of 4 KiB, at which a checkpoint starts: 96 MiB. A page that changes many times
/// between two checkpoints is copied only once.
const BACKGROUND_PAGES: i64 = 24_576;

/// The log length in pages at which SQLite runs its own checkpoint, in case the background ones fail: 256 MiB.
pub(super) const AUTOMATIC_PAGES: &str = "65536";

/// The size to which the log file is truncated: 128 MiB. Without a limit, one long-running reader could leave a log
/// file of several gigabytes.
pub(super) const LOG_BYTES_KEPT: &str = "134217728";

/// Copies the log pages that no reader needs, without waiting for any lock.
const CHECKPOINT: &str = "PRAGMA wal_checkpoint(PASSIVE)";

/// The checkpoints of one writer.
#[derive(Debug)]
pub(super) struct Checkpoints {
    options: Box<SqliteConnectOptions>,
    start_at_pages: i64,
    running: Option<JoinHandle<Result<(), sqlx::Error>>>,
}

impl Checkpoints {
    pub(super) fn new(options: SqliteConnectOptions) -> Self {
        Checkpoints {
            options: Box::new(options),
            start_at_pages: BACKGROUND_PAGES,
            running: None,
        }
    }

    /// Starts or completes a checkpoint if one is due. Errors are ignored, as in SQLite's own
    /// checkpoints: the data stays in the log, and a later commit tries again.
    pub(super) async fn after_commit(&mut self, writer: &mut SqliteConnection) {
        match &self.running {
            None => self.start_if_due(writer).await,
            Some(task) if task.is_finished() => {
                self.running = None;
                // Copy what was committed during the checkpoint, so that SQLite can restart the log.
                let _ = sqlx::raw_sql(CHECKPOINT).execute(writer).await;
            }
            Some(_still_running) => {}
        }
    }

    /// Starts a checkpoint on a new connection if the log is long enough.
    async fn start_if_due(&mut self, writer: &mut SqliteConnection) {
        let Ok(pages) = log_pages(writer).await else {
            return;
        };
        if pages < self.start_at_pages {
            return;
        }
        let options = self.options.clone();
        self.running = Some(tokio::spawn(async move {
            let mut connection = options.connect().await?;
            sqlx::raw_sql(CHECKPOINT).execute(&mut connection).await?;
            connection.close().await
        }));
    }

    /// Waits for a running checkpoint.
    pub(super) async fn finish(self) {
        if let Some(running) = self.running {
            let _ = running.await;
        }
    }
}

/// The length of the log in pages. The mode `NOOP` only reports it, and copies nothing.
async fn log_pages(connection: &mut SqliteConnection) -> Result<i64, sqlx::Error> {
    let query = sqlx::query_as("PRAGMA wal_checkpoint(NOOP)");
    let (_is_busy, pages, _copied): (bool, i64, i64) = query.fetch_one(connection).await?;
    Ok(pages)
}

#[cfg(test)]
mod tests {
    use sqlx::sqlite::SqliteJournalMode;

    use super::*;

    #[tokio::test]
    async fn write_ahead_log_restarts_despite_commits_during_a_checkpoint() {
        let directory = tempfile::tempdir().unwrap();
        let options = SqliteConnectOptions::new()
            .filename(directory.path().join("database"))
            .create_if_missing(true)
            .journal_mode(SqliteJournalMode::Wal)
            .pragma("wal_autocheckpoint", "0");
        let mut writer = options.connect().await.unwrap();
        let mut checkpoints = Checkpoints {
            start_at_pages: 50,
            ..Checkpoints::new(options)
        };
        let write = async |writer: &mut SqliteConnection| {
            let text = "CREATE TABLE IF NOT EXISTS t (n); INSERT INTO t VALUES (zeroblob(40000))";
            sqlx::raw_sql(text).execute(&mut *writer).await.unwrap();
            log_pages(writer).await.unwrap()
        };
        while write(&mut writer).await < 50 {
            checkpoints.after_commit(&mut writer).await;
            assert!(checkpoints.running.is_none());
        }
        let mut other = checkpoints.options.connect().await.unwrap();
        let mut run = async |text| sqlx::raw_sql(text).execute(&mut other).await.unwrap();
        run("BEGIN IMMEDIATE").await;
        checkpoints.after_commit(&mut writer).await;
        let running = checkpoints.running.as_mut().unwrap();
        running.await.unwrap().unwrap();
        run("DELETE FROM t; COMMIT").await;
        assert!(log_pages(&mut writer).await.unwrap() > 50);
        checkpoints.after_commit(&mut writer).await;
        assert!(write(&mut writer).await < 20);
    }

    #[tokio::test]
    async fn bundled_sqlite_supports_checkpoints_concurrent_with_a_writer() {
        let mut connection = SqliteConnection::connect("sqlite::memory:").await.unwrap();
        let version = sqlx::query_scalar("SELECT sqlite_version()");
        let version: String = version.fetch_one(&mut connection).await.unwrap();
        let numbers = version.split('.').map(|part| part.parse::<u32>().unwrap());
        assert!(numbers.ge([3, 51, 3]), "{version}");
    }
}
