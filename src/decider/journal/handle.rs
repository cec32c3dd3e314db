//! The [`Journal`] handle: its connections and transactions.
//!
//! The journal is the set of database tables in which the decider keeps its lease, incidents and events. The methods
//! that use these tables are in the neighbouring modules, and run their SQL through the two macros defined here.

use std::fmt;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::Arc;

use ha_db::connection::ManagedConnection;
use ha_db::error::{StoreError, StoreErrorKind, is_conflict};
use ha_db::schema::unless_outdated;
use ha_db::session::{Access, DbSession, DbTarget};
use ha_model::{Secret, UtcTime};
use tokio::sync::Mutex;

use super::amendments::RecordCache;
use super::error::JournalError;
use super::takeover::Timers;

/// The maximum number of attempts at a transaction that the server rolls back because of a conflict.
pub(super) const ATTEMPTS_MAX: u32 = 4;

/// Runs a block of queries on one of the connections. This is a macro because an async closure that borrows the session
/// cannot be bounded by `Send`.
///
/// Example: `query!(self.reader, |session| Ok(session.now().await?))`.
macro_rules! query {
    ($connection:expr, |$session:ident| $body:expr) => {{
        let mut connection = $connection.lock().await;
        let (mut session, _) = connection.take().await?;
        let $session = &mut session;
        // The async block makes a `?` in the body end only that block, so that the session is always put back.
        let result = async { $body }.await;
        $crate::journal::handle::put_back(&mut connection, session, result).await
    }};
}

/// Runs a block in a write transaction. The transaction is committed if the block succeeds, and retried after a
/// conflict, so the block may run several times.
///
/// Example: `transaction!(self, |session| Ok(session.put(&TABLE, rows()).await?))`.
macro_rules! transaction {
    ($journal:ident, |$session:ident| $body:expr) => {{
        let mut attempt = 1;
        loop {
            let result = $crate::journal::handle::query!($journal.writer, |$session| {
                let operation = "failed to start a journal transaction";
                $session.begin_concurrent_write(operation).await?;
                let result: Result<_, JournalError> = async { $body }.await;
                let value = result?;
                $session.commit("failed to commit to the journal").await?;
                Ok(value)
            });
            let has_conflicted = $crate::journal::handle::has_conflicted(&result);
            if !has_conflicted || attempt == $crate::journal::handle::ATTEMPTS_MAX {
                break result;
            }
            attempt += 1;
        }
    }};
}

pub(super) use {query, transaction};

/// A handle to the decider's database tables. Each new handle acts as a separate lease holder.
///
/// The handle connects on first use and reconnects after a failure. Read-only methods use a read-only connection.
/// Dropping a method's future closes its connection, which rolls back any uncommitted changes.
pub struct Journal {
    /// The random name under which this handle holds the lease.
    pub(super) holder: String,
    pub(super) reader: Mutex<ManagedConnection>,
    pub(super) writer: Mutex<ManagedConnection>,
    /// Local measurements of the lease's age, which do not depend on the database's clock.
    pub(super) timers: Arc<parking_lot::Mutex<Timers>>,
    /// A copy of the records that this handle has loaded or committed, and the lease token under which it did so.
    pub(super) record_cache: parking_lot::Mutex<Option<(u64, RecordCache)>>,
}

impl Journal {
    /// Creates a handle, given the database's SQLAlchemy URL. Fails only if the URL is invalid.
    pub fn new(connection: &Secret) -> Result<Journal, StoreError> {
        let target = DbTarget::of(connection)?;
        Ok(Journal {
            holder: format!("{:016x}{:016x}", random(), random()),
            reader: Mutex::new(ManagedConnection::new(target.clone(), Access::Read)),
            writer: Mutex::new(ManagedConnection::new(target, Access::Write)),
            timers: Arc::default(),
            record_cache: parking_lot::Mutex::default(),
        })
    }

    /// Creates a handle that acts as the same lease holder but has its own connections, for use on another runtime.
    pub fn sibling(&self, connection: &Secret) -> Result<Journal, StoreError> {
        Ok(Journal {
            holder: self.holder.clone(),
            timers: Arc::clone(&self.timers),
            ..Journal::new(connection)?
        })
    }

    /// The random name under which this handle holds the lease.
    pub fn holder(&self) -> &str {
        &self.holder
    }

    /// Returns the current time by the database's clock.
    pub async fn now(&self) -> Result<UtcTime, JournalError> {
        query!(self.reader, |session| {
            Ok(UtcTime::from_unix_micros(session.now().await?))
        })
    }

    /// Closes the connections.
    pub async fn close(&self) {
        self.reader.lock().await.close().await;
        self.writer.lock().await.close().await;
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal")
            .field("holder", &self.holder)
            .finish_non_exhaustive()
    }
}

/// Returns a random number that is, in practice, unique across all calls and processes.
pub(super) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Whether the server rolled the transaction back because of a concurrent one, so that a retry may succeed.
pub(super) fn has_conflicted<T>(result: &Result<T, JournalError>) -> bool {
    matches!(result, Err(JournalError::Store(error)) if is_conflict(error))
}

/// Returns the session to its connection if it can be used again, and passes `result` on.
pub(super) async fn put_back<T>(
    connection: &mut ManagedConnection,
    mut session: DbSession,
    result: Result<T, JournalError>,
) -> Result<T, JournalError> {
    match result {
        Ok(value) => Ok(connection.put_back(session, Ok(value)).await?),
        // A transient error, after which the connection rolls the transaction back and keeps the session.
        Err(JournalError::Store(error)) if error.kind() == StoreErrorKind::Passing => {
            Ok(connection.put_back(session, Err(error)).await?)
        }
        // After any other database error, the session may be unusable.
        Err(JournalError::Store(error)) => {
            let error = diagnose(&mut session, error).await;
            session.close().await;
            Err(error)
        }
        // The journal's own errors, such as a lost lease, leave the session intact but its transaction open.
        Err(error) => {
            // Return the original error even if the rollback fails. In that case the session is dropped.
            let rolled_back = session.rollback("failed to roll back").await;
            if rolled_back.is_ok() {
                connection.put_back(session, rolled_back).await?;
            }
            Err(error)
        }
    }
}

/// Returns [`JournalError::NotMigrated`] if the database's schema is out of date, and otherwise the query's own error.
async fn diagnose(session: &mut DbSession, error: StoreError) -> JournalError {
    // `unless_outdated` swallows an error only if a migration is pending.
    match unless_outdated::<()>(session, Err(error)).await {
        Ok(_) => JournalError::NotMigrated,
        Err(error) => error.into(),
    }
}
