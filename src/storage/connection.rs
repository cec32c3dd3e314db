//! A database connection that opens on demand, checks the schema and reconnects after a failure.

use super::error::{StoreError, StoreErrorKind};
use super::schema;
use super::session::{Access, DbSession, DbTarget};

/// A database and, most of the time, an open session to it.
pub(crate) struct ManagedConnection {
    target: DbTarget,
    access: Access,
    session: Option<DbSession>,
}

impl ManagedConnection {
    /// Leaves connecting to whoever uses it first.
    pub(crate) fn new(target: DbTarget, access: Access) -> Self {
        ManagedConnection {
            target,
            access,
            session: None,
        }
    }

    /// Connects.
    pub(crate) async fn connect(&mut self) -> Result<(), StoreError> {
        let (session, _) = self.take().await?;
        self.session = Some(session);
        Ok(())
    }

    /// Takes the session out, and tells whether it is the one of last time. Whoever doesn't put it
    /// back, because of an error or because nobody waits any more, leaves the next one to connect anew. A database whose
    /// tables aren't exactly those of this build is refused.
    pub(crate) async fn take(&mut self) -> Result<(DbSession, bool), StoreError> {
        if let Some(mut session) = self.session.take() {
            if session.is_in_place().await {
                return Ok((session, true));
            }
            session.close().await;
        }
        let mut session = self.target.connect(self.access).await?;
        schema::check(&mut session, &self.target).await?;
        if let (Access::Write, DbSession::Sqlite(sqlite)) = (self.access, &mut session) {
            sqlite.enable_write_ahead_log().await?;
        }
        // What was asked so far has made all that belongs to it: it learns what that is.
        session.is_in_place().await;
        Ok((session, false))
    }

    /// Puts the session back after a use that came to this. After an error that passes by itself its
    /// transaction is given up; after another one, or if even that fails, the session is: SQLite, for
    /// one, never writes again on a connection that was made while its file was read-only.
    pub(crate) async fn put_back<T>(
        &mut self,
        mut session: DbSession,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let is_good = match &result {
            Ok(_) => true,
            Err(error) if error.kind() == StoreErrorKind::Passing => session
                .rollback("failed to roll back the transaction")
                .await
                .is_ok(),
            Err(_) => false,
        };
        self.session = is_good.then_some(session);
        result
    }

    /// Closes the session.
    pub(crate) async fn close(&mut self) {
        if let Some(session) = self.session.take() {
            session.close().await;
        }
    }
}
