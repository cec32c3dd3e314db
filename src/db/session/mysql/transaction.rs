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
        let own_limit = format!("SET SESSION idle_transaction_timeout = {idle_seconds}");
        let idle_limit = format!("SET SESSION wait_timeout = {idle_seconds}");
        join(&[
            (self.lowers_wait_timeout, &idle_limit),
            (
                !self.lowers_wait_timeout && idle_seconds != IDLE_SECONDS_MAX,
                &own_limit,
            ),
            (self.is_on_galera, "SET autocommit = 0"),
            (true, "START TRANSACTION"),
            (self.is_on_galera, "SAVEPOINT ha"),
        ])
    }

    /// The server stops at the first statement that fails.
    pub(super) fn commit(self) -> String {
        join(&[
            (self.is_on_galera, "RELEASE SAVEPOINT ha"),
            (true, &self.end_with("COMMIT")),
        ])
    }

    /// Statements that fail if the transaction was rolled back without an error, where that can happen.
    pub(super) fn check(self) -> Option<&'static str> {
        self.is_on_galera
            .then_some("RELEASE SAVEPOINT ha; SAVEPOINT ha")
    }

    pub(super) fn rollback(self) -> String {
        self.end_with("ROLLBACK")
    }

    fn end_with(self, statement: &str) -> String {
        let idle_limit = "SET SESSION wait_timeout = DEFAULT";
        join(&[
            (true, statement),
            (self.is_on_galera, "SET autocommit = 1"),
            (self.lowers_wait_timeout, idle_limit),
        ])
    }
}

fn join(statements: &[(bool, &str)]) -> String {
    let needed = statements.iter().filter(|(is_needed, _)| *is_needed);
    Vec::from_iter(needed.map(|(_, text)| *text)).join("; ")
}
