//! The statements that start and end a transaction on each kind of server.
//!
//! A Galera node rolls a transaction back as soon as it applies a conflicting one from another node. If that happens
//! while a statement is being prepared, MariaDB reports no error, and would commit each remaining statement on its own.
//! On a cluster node, a write transaction therefore runs without autocommit and starts with a savepoint. A rollback
//! deletes the savepoint, so releasing it before the commit fails unless the whole transaction is still open.
//!
//! Pure: no I/O and no clock.

use super::IDLE_SECONDS_MAX;

/// What a server needs around a write transaction.
#[derive(Debug, Clone, Copy)]
pub(super) struct WriteTransaction {
    /// MySQL has no `idle_transaction_timeout`, so `wait_timeout` is used instead. It would also close a connection
    /// that is idle between transactions, so it is lowered only while a transaction is open.
    pub(super) lowers_wait_timeout: bool,
    pub(super) is_on_galera: bool,
}

impl WriteTransaction {
    /// The statements that start the transaction. The server ends it if it stays idle for `idle_seconds`.
    pub(super) fn start(self, idle_seconds: u32) -> String {
        let start = if self.is_on_galera {
            "SET autocommit = 0; START TRANSACTION; SAVEPOINT ha"
        } else {
            "START TRANSACTION"
        };
        if self.lowers_wait_timeout {
            format!("SET SESSION wait_timeout = {idle_seconds}; {start}")
        } else if idle_seconds == IDLE_SECONDS_MAX {
            // A writer's session on MariaDB starts with this timeout.
            start.to_owned()
        } else {
            format!("SET SESSION idle_transaction_timeout = {idle_seconds}; {start}")
        }
    }

    /// The statements that commit. The server stops at the first one that fails, so it never reaches `COMMIT` if the
    /// savepoint is gone.
    pub(super) fn commit(self) -> String {
        if self.is_on_galera {
            self.end_with("RELEASE SAVEPOINT ha; COMMIT")
        } else {
            self.end_with("COMMIT")
        }
    }

    /// Statements that fail if Galera has silently rolled the transaction back, and otherwise leave it as it is. None
    /// on other servers, which report every rollback.
    pub(super) fn rollback_check(self) -> Option<&'static str> {
        self.is_on_galera
            .then_some("RELEASE SAVEPOINT ha; SAVEPOINT ha")
    }

    pub(super) fn rollback(self) -> String {
        self.end_with("ROLLBACK")
    }

    /// Follows the statement that ends the transaction with those that restore the session's settings.
    fn end_with(self, statement: &str) -> String {
        let mut text = statement.to_owned();
        if self.is_on_galera {
            text.push_str("; SET autocommit = 1");
        }
        if self.lowers_wait_timeout {
            text.push_str("; SET SESSION wait_timeout = DEFAULT");
        }
        text
    }
}
