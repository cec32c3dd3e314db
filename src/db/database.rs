//! The [`Database`] handle: opens and closes the reader and writer connections.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use ha_config::HistorySettings;
use ha_model::{Secret, Shared};
use ha_support::clock;
use tokio::sync::{Mutex, MutexGuard};

use super::connection::ManagedConnection;
use super::error::{StoreError, StoreErrorKind};
use super::plan::liveness::listening::Receptions;
use super::plan::quiet::QuietFrames;
use super::session::{Access, DbTarget};
use super::write::writer::Writer;

/// Runs a query on the reader connection. This is a macro because an async closure that borrows the session cannot be
/// bounded by `Send`.
///
/// Example: `with_reader!(self, |session| session.now())`.
#[macro_export]
macro_rules! with_reader {
    ($database:ident, |$session:ident| $fetch:expr) => {{
        let mut reader = $database.reader.lock().await;
        let (mut session, _) = reader.take().await?;
        let $session = &mut session;
        let answer = $fetch.await;
        reader.put_back(session, answer).await
    }};
}

/// Runs an operation in its own write transaction, and commits it. A dry run is rolled back instead.
///
/// Examples: `with_writer!(self, |transaction| transaction.store_states(readings))` and
/// `with_writer!(self, dry_run: is_dry, |transaction| transaction.reset_identity(host))`.
macro_rules! with_writer {
    ($database:ident, |$transaction:ident| $done:expr) => {
        with_writer!($database, dry_run: false, |$transaction| $done)
    };
    ($database:ident, dry_run: $is_dry:expr, |$transaction:ident| $done:expr) => {{
        let mut writer = $database.writer()?.await;
        let mut $transaction = writer.begin().await?;
        let result = $done.await;
        if $is_dry {
            writer.roll_back($transaction, result).await
        } else {
            writer.commit_or_roll_back($transaction, result).await
        }
    }};
}

pub use with_reader;
pub(crate) use with_writer;

/// An open database. Reads and writes use separate connections, so a read never waits for a write.
/// Each connection is reopened after a failure.
pub struct Database {
    pub(super) target: DbTarget,
    /// None if the database was opened read-only.
    writer: Option<Mutex<Writer>>,
    /// Public only because [`with_reader!`] expands in other crates.
    pub reader: Mutex<ManagedConnection>,
    /// The connection that reads a collector's heartbeats back, and when it must be reopened. It is reopened every few
    /// seconds, because only a new connection shows whether the database was replaced.
    pub(super) heartbeat_reader: Mutex<(ManagedConnection, Instant)>,
    history: Shared<HistorySettings>,
    is_history_sparse: Shared<bool>,
    /// What a collector has received on each path, from which it proves that it was listening.
    pub(super) receptions: Arc<parking_lot::Mutex<Receptions>>,
    /// The unchanged datagrams that a collector keeps in memory instead of storing them.
    pub(super) quiet_frames: Arc<parking_lot::Mutex<QuietFrames>>,
}

impl Database {
    /// Opens a database for reading and writing, given its SQLAlchemy URL.
    ///
    /// Fails if the schema needs [`Database::dbsync`].
    pub async fn open(connection: &Secret) -> Result<Database, StoreError> {
        let is_writable = true;
        let database = Database::new(connection, is_writable)?;
        database.connect().await?;
        Ok(database)
    }

    /// Like [`Database::open`], but tolerates an unavailable server: the transient error is
    /// returned with the handle, which connects on first use.
    pub async fn open_or_wait(
        connection: &Secret,
    ) -> Result<(Database, Option<StoreError>), StoreError> {
        let is_writable = true;
        let database = Database::new(connection, is_writable)?;
        match database.connect().await {
            Ok(()) => Ok((database, None)),
            Err(error) if error.kind() == StoreErrorKind::Passing => Ok((database, Some(error))),
            Err(error) => Err(error),
        }
    }

    /// Opens a database for reading only.
    pub async fn open_read_only(connection: &Secret) -> Result<Database, StoreError> {
        let is_writable = false;
        let database = Database::new(connection, is_writable)?;
        database.connect().await?;
        Ok(database)
    }

    /// Creates a handle that connects on first use.
    pub fn new(connection: &Secret, is_writable: bool) -> Result<Database, StoreError> {
        Ok(Database::of_target(DbTarget::of(connection)?, is_writable))
    }

    fn of_target(target: DbTarget, is_writable: bool) -> Database {
        let history = Shared::new(HistorySettings::EVERYTHING);
        let is_history_sparse = Shared::new(false);
        let receptions = Arc::default();
        let quiet_frames = Arc::default();
        let writer = if is_writable {
            Some(Mutex::new(Writer::new(
                target.clone(),
                history.clone(),
                is_history_sparse.clone(),
                Arc::clone(&receptions),
                Arc::clone(&quiet_frames),
            )))
        } else {
            None
        };
        let reader = || ManagedConnection::new(target.clone(), Access::Read);
        Database {
            reader: Mutex::new(reader()),
            heartbeat_reader: Mutex::new((reader(), clock::now())),
            target,
            writer,
            history,
            is_history_sparse,
            receptions,
            quiet_frames,
        }
    }

    /// Returns a read-only handle with a connection of its own. A server runs each connection's queries on one core, so
    /// two handles can share a long read.
    pub fn sibling(&self) -> Database {
        let is_writable = false;
        Database::of_target(self.target.clone(), is_writable)
    }

    async fn connect(&self) -> Result<(), StoreError> {
        if let Some(writer) = &self.writer {
            writer.lock().await.connect().await?;
        }
        self.reader.lock().await.connect().await
    }

    /// Returns a future that locks the writer connection. Fails at once if the database was opened read-only.
    pub(super) fn writer(
        &self,
    ) -> Result<impl Future<Output = MutexGuard<'_, Writer>>, StoreError> {
        let writer = self.writer.as_ref().ok_or(StoreError::ReadOnly)?;
        Ok(writer.lock())
    }

    /// Attributes stored readings to the collector with this name.
    #[must_use]
    pub fn of_collector(mut self, name: &str) -> Database {
        if let Some(writer) = &mut self.writer {
            name.clone_into(&mut writer.get_mut().collector);
        }
        self
    }

    /// Sets downsampling and retention. By default every sample is stored and kept forever.
    pub fn set_history(&self, history: HistorySettings) {
        self.history.set(history);
    }

    /// Applies `[database] sparse_history`, with which some meters are sampled less often.
    pub fn set_sparse_history(&self, is_sparse: bool) {
        self.is_history_sparse.set(is_sparse);
    }

    /// The current downsampling and retention settings.
    pub fn history(&self) -> HistorySettings {
        *self.history.get()
    }

    /// Closes the connections. Errors are ignored, because all writes are already committed.
    pub async fn close(&self) {
        self.reader.lock().await.close().await;
        {
            let (connection, _reopen_at) = &mut *self.heartbeat_reader.lock().await;
            connection.close().await;
        }
        if let Some(writer) = &self.writer {
            writer.lock().await.close().await;
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database")
            .field("database", &self.target.shown())
            .field("read_only", &self.writer.is_none())
            .finish_non_exhaustive()
    }
}
