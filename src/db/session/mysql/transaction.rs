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
    pub(super) fn start(self, idle_seconds: u32) -> String {
        let mut statements = Vec::with_capacity(4);
        let set_timeout;
        if self.lowers_wait_timeout {
            set_timeout = format!("SET SESSION wait_timeout = {idle_seconds}");
            statements.push(set_timeout.as_str());
        } else if idle_seconds != IDLE_SECONDS_MAX {
            // A writer's session on MariaDB starts with a timeout of `IDLE_SECONDS_MAX`.
            set_timeout = format!("SET SESSION idle_transaction_timeout = {idle_seconds}");
            statements.push(set_timeout.as_str());
        }
        if self.is_on_galera {
            statements.extend(["SET autocommit = 0", "START TRANSACTION", "SAVEPOINT ha"]);
        } else {
            statements.push("START TRANSACTION");
        }
        statements.join("; ")
    }

    /// The server stops at the first statement that fails.
    pub(super) fn commit(self) -> String {
        if self.is_on_galera {
            self.end_with("RELEASE SAVEPOINT ha; COMMIT")
        } else {
            self.end_with("COMMIT")
        }
    }

    /// Statements that fail if the transaction was rolled back without an error, where that can happen.
    pub(super) fn check(self) -> Option<&'static str> {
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
