//! A database connection that opens on demand, checks the schema and reconnects after a failure.

use super::error::{StoreError, StoreErrorKind};
use super::schema;
use super::session::{Access, DbSession, DbTarget};

/// A database target and its session, if one is open.
pub struct ManagedConnection {
    target: DbTarget,
    access: Access,
    session: Option<DbSession>,
}

impl ManagedConnection {
    /// Creates a handle that connects on first use.
    pub fn new(target: DbTarget, access: Access) -> Self {
        ManagedConnection {
            target,
            access,
            session: None,
        }
    }

    /// Opens the session unless a usable one exists.
    pub(crate) async fn connect(&mut self) -> Result<(), StoreError> {
        let (session, _) = self.take().await?;
        self.session = Some(session);
        Ok(())
    }

    /// Takes the session, connecting if necessary, and returns whether it was reused. If the caller does not put it
    /// back, because of an error or a cancellation, the next call reconnects. Fails unless the schema version matches
    /// this build's.
    pub async fn take(&mut self) -> Result<(DbSession, bool), StoreError> {
        if let Some(mut session) = self.session.take() {
            if session.check_usable().await {
                let is_reused = true;
                return Ok((session, is_reused));
            }
            // SQLite's file was replaced, or the server has closed the connection.
            session.close().await;
        }
        let is_reused = false;
        Ok((self.open_session().await?, is_reused))
    }

    async fn open_session(&mut self) -> Result<DbSession, StoreError> {
        let mut session = self.target.connect(self.access).await?;
        schema::check(&mut session, &self.target).await?;
        if self.access == Access::Write
            && let DbSession::Sqlite(sqlite) = &mut session
        {
            sqlite.enable_write_ahead_log().await?;
        }
        // This check is run for its side effect: it records the inodes of SQLite's log and index files, which the
        // queries above have created. They are needed to clean up if the database file is later replaced.
        session.check_usable().await;
        Ok(session)
    }

    /// Hands the session back after an operation and passes its result through. After a transient error, the
    /// transaction is rolled back. After any other error, or a failed rollback, the session is discarded because it may
    /// be unusable. For example, SQLite never writes on a connection that was opened while its file was read-only.
    pub async fn put_back<T>(
        &mut self,
        mut session: DbSession,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let is_reusable = match &result {
            Ok(_) => true,
            Err(error) if error.kind() == StoreErrorKind::Passing => session
                .rollback("failed to roll back the transaction")
                .await
                .is_ok(),
            Err(_) => false,
        };
        self.session = is_reusable.then_some(session);
        result
    }

    /// Closes the session.
    pub async fn close(&mut self) {
        if let Some(session) = self.session.take() {
            session.close().await;
        }
    }
}
