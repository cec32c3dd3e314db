//! Storage errors, classified as transient or permanent.

use std::path::PathBuf;

use ha_config::ConnectionError;
use sqlx::error::DatabaseError;
use sqlx::mysql::MySqlDatabaseError;
use thiserror::Error;

/// A failed database operation. Nothing of its batch was stored.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The connection string is not a supported URL. It is not shown because it may contain a password.
    #[error("invalid database connection URL: expected {0}")]
    Connection(ConnectionError),
    /// The SQLite database file does not exist.
    #[error("database {0} does not exist: run ceilometer-collector-ha dbsync")]
    NoDatabase(String),
    /// The MySQL database does not exist, or the user has no access to it.
    #[error(
        "database {database} does not exist, or {user} has no access to it: as a database administrator, run \
         CREATE DATABASE {database} CHARACTER SET utf8; GRANT ALL ON {database}.* TO {user}; \
         then run ceilometer-collector-ha dbsync"
    )]
    NoMysqlDatabase {
        /// The database name.
        database: String,
        /// The database user.
        user: String,
    },
    /// The server is unreachable or refused the login.
    #[error("failed to connect to the database at {place} as {user}")]
    Connecting {
        /// The database user.
        user: String,
        /// The server's address.
        place: String,
        /// The driver's error.
        source: sqlx::Error,
    },
    /// The server is read-only, for example because it is a replica.
    #[error("database server {0} is read-only")]
    ReadOnlyServer(String),
    /// The server is cut off from its Galera cluster, or has not synchronized with it yet.
    #[error("Galera node {0} is not ready (wsrep_ready is OFF)")]
    OutsideCluster(String),
    /// The connection URL has no host.
    #[error("database URL {0} has no host")]
    NoServer(String),
    /// The database exists but has no `ha_*` tables.
    #[error("database {0} has no ha tables yet: run ceilometer-collector-ha dbsync")]
    NoSchema(String),
    /// The schema is older than this build requires.
    #[error(
        "database schema is at version {found}, this build needs {known}: run ceilometer-collector-ha dbsync, \
         or with separate accounts compute-ha setup-database"
    )]
    OlderSchema {
        /// The database's schema version.
        found: i64,
        /// The schema version that this build requires.
        known: i64,
    },
    /// The schema is newer than this build supports.
    #[error(
        "database schema is at version {found}, this build supports up to {known}: install the newer package"
    )]
    NewerSchema {
        /// The database's schema version.
        found: i64,
        /// The newest schema version that this build supports.
        known: i64,
    },
    /// The existing tables belong to an unsupported Ceilometer version or to another application.
    #[error("cannot use the existing database: {0}")]
    Foreign(String),
    /// A write was attempted on a database that was opened read-only.
    #[error("cannot write: the database was opened read-only")]
    ReadOnly,
    /// A new connection does not see previously committed data, so the database was replaced.
    #[error("the database was replaced: a new connection does not see previously committed data")]
    Elsewhere,
    /// A row is corrupt: no version of this code could have written it.
    #[error("corrupt row in table {table} for {subject}")]
    Damaged {
        /// The table name.
        table: &'static str,
        /// A description that identifies the row.
        subject: String,
    },
    /// The SQLite database file could not be created.
    #[error("failed to create database file {}", .0.display())]
    File(PathBuf, #[source] std::io::Error),
    /// The database engine or its driver returned an error.
    #[error("{operation}")]
    Engine {
        /// The error message, which names the failed operation.
        operation: &'static str,
        /// The driver's error.
        source: sqlx::Error,
    },
}

/// Whether an error is transient or permanent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StoreErrorKind {
    /// A transient error, such as a lock timeout, a full disk or an I/O error. A retry may succeed.
    Passing,
    /// A permanent error. Retries fail until an operator intervenes.
    Lasting,
}

impl StoreError {
    /// Classifies the error as transient or permanent.
    pub fn kind(&self) -> StoreErrorKind {
        let is_transient = match self {
            StoreError::Engine { source, .. } | StoreError::Connecting { source, .. } => {
                is_transient(source)
            }
            StoreError::File(..)
            | StoreError::ReadOnlyServer(_)
            | StoreError::OutsideCluster(_)
            | StoreError::Elsewhere => true,
            // An operator must create, install, repair or configure something.
            _ => false,
        };
        if is_transient {
            StoreErrorKind::Passing
        } else {
            StoreErrorKind::Lasting
        }
    }
}

/// Returns a function that wraps a driver error with the message of the failed operation.
pub(crate) fn during(operation: &'static str) -> impl Fn(sqlx::Error) -> StoreError {
    move |source| StoreError::Engine { operation, source }
}

/// Whether an error was caused by the values of individual rows, in which case the rest of the batch can be stored.
/// Foreign key violations are included, although a stale cached ID can also cause them.
pub(crate) fn is_data_error(error: &StoreError) -> bool {
    let StoreError::Engine {
        source: sqlx::Error::Database(database_error),
        ..
    } = error
    else {
        return false;
    };
    match database_error.try_downcast_ref::<MySqlDatabaseError>() {
        Some(mysql) => {
            is_mysql_data_error(mysql.number(), mysql.code()) && !is_id_exhaustion(mysql.message())
        }
        None => {
            sqlite_primary_code(&**database_error).is_some_and(|code| SQLITE_DATA.contains(&code))
        }
    }
}

/// Whether an error is a foreign key violation, on any engine.
pub(crate) fn is_foreign_key_error(error: &StoreError) -> bool {
    let StoreError::Engine { source, .. } = error else {
        return false;
    };
    source
        .as_database_error()
        .is_some_and(DatabaseError::is_foreign_key_violation)
}

/// Whether the server rolled the transaction back because of a deadlock or a Galera certification conflict.
pub fn is_conflict(error: &StoreError) -> bool {
    let StoreError::Engine {
        source: sqlx::Error::Database(database_error),
        ..
    } = error
    else {
        return false;
    };
    let mysql = database_error.try_downcast_ref::<MySqlDatabaseError>();
    mysql.is_some_and(|mysql| MYSQL_CONFLICTS.contains(&mysql.number()))
}

/// Whether an error from SQLite is `SQLITE_BUSY`: another connection holds a lock.
pub(crate) fn is_sqlite_busy(error: &sqlx::Error) -> bool {
    error.as_database_error().and_then(sqlite_primary_code) == Some(SQLITE_BUSY)
}

const SQLITE_BUSY: u32 = 5;

/// SQLite's transient primary result codes (sqlite.org/rescode.html): BUSY, LOCKED, NOMEM, INTERRUPT, IOERR, FULL,
/// CANTOPEN.
const SQLITE_TRANSIENT: [u32; 7] = [5, 6, 7, 9, 10, 13, 14];

/// SQLite's result codes for invalid row values: TOOBIG, CONSTRAINT, MISMATCH, RANGE.
const SQLITE_DATA: [u32; 4] = [18, 19, 20, 25];

/// `ER_LOCK_DEADLOCK`, with which Galera also reports a certification conflict, and `ER_SP_DOES_NOT_EXIST` for the
/// savepoint of a transaction that Galera has rolled back without an error.
pub(super) const MYSQL_CONFLICTS: [u16; 2] = [1213, 1305];

/// MySQL and MariaDB errors after which a retry, possibly on another server, may succeed.
const MYSQL_TRANSIENT: [u16; 25] = [
    3,    // file write failed
    1021, // disk full
    1030, // storage engine error, such as a full disk
    1040, // too many connections
    1047, // Galera node not ready, e.g. cut off from its cluster
    1053, // shutting down
    1114, // table or tablespace full
    1135, // cannot create a connection thread
    1159, // packet read timeout
    1161, // packet write timeout
    1180, // the commit failed
    1203, // the user has too many connections
    1205, // lock wait timeout
    1213, // deadlock, or Galera's certification failed
    1226, // per-user resource limit exceeded
    1290, // read-only server, such as a replica
    1305, // Galera has rolled the transaction back, with its savepoint
    1317, // interrupted
    1792, // the transaction is read-only
    1836, // running in read-only mode
    1927, // the connection was killed
    2006, // server has gone away
    2013, // connection lost during a query
    3024, // statement timeout
    4031, // idle timeout
];

/// MySQL errors for invalid row values, whose SQLSTATE may be generic: null, duplicate or foreign key, out of range,
/// incorrect value.
const MYSQL_DATA: [u16; 10] = [1048, 1062, 1264, 1265, 1292, 1366, 1367, 1406, 1452, 4025];

fn is_mysql_data_error(number: u16, state: Option<&str>) -> bool {
    // The standard SQLSTATE classes 22 (data exception) and 23 (constraint violation).
    let has_data_error_class =
        state.is_some_and(|state| state.starts_with("22") || state.starts_with("23"));
    has_data_error_class || MYSQL_DATA.contains(&number)
}

/// Whether an error message concerns an auto-increment ID. A table that has run out of IDs rejects every row, yet
/// reports the error code of an invalid value.
fn is_id_exhaustion(message: &str) -> bool {
    ["column 'id'", "column 'internal_id'", "PRIMARY'"]
        .iter()
        .any(|part| message.contains(part))
}

/// Extracts the primary result code, which is the low byte of SQLite's extended code.
fn sqlite_primary_code(database_error: &dyn DatabaseError) -> Option<u32> {
    let code: u32 = database_error.code()?.parse().ok()?;
    Some(code & 0xff)
}

/// Whether a retry may succeed after this driver error.
fn is_transient(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::Io(_)
        | sqlx::Error::Tls(_)
        | sqlx::Error::Protocol(_)
        | sqlx::Error::PoolTimedOut
        | sqlx::Error::WorkerCrashed => true,
        sqlx::Error::Database(database_error) => {
            match database_error.try_downcast_ref::<MySqlDatabaseError>() {
                Some(mysql) => MYSQL_TRANSIENT.contains(&mysql.number()),
                None => sqlite_primary_code(&**database_error)
                    .is_some_and(|code| SQLITE_TRANSIENT.contains(&code)),
            }
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;
    use std::time::Duration;

    use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
    use sqlx::{ConnectOptions, raw_sql};

    use super::*;

    async fn database_error(conn: &mut SqliteConnection, text: &'static str) -> StoreError {
        let error = raw_sql(text).execute(conn).await.map(|_| ());
        error.map_err(during("trying")).unwrap_err()
    }

    #[tokio::test]
    async fn lock_errors_are_transient_and_syntax_errors_permanent() {
        let dir = tempfile::tempdir().unwrap();
        let options = SqliteConnectOptions::new()
            .filename(dir.path().join("db"))
            .create_if_missing(true)
            .busy_timeout(Duration::ZERO);
        let mut holder = options.connect().await.unwrap();
        let mut other = options.connect().await.unwrap();
        raw_sql("BEGIN IMMEDIATE")
            .execute(&mut holder)
            .await
            .unwrap();

        let locked = database_error(&mut other, "BEGIN IMMEDIATE").await;
        assert_eq!(locked.kind(), StoreErrorKind::Passing);
        let mistaken = database_error(&mut other, "SELECT FROM").await;
        assert_eq!(mistaken.kind(), StoreErrorKind::Lasting);
        assert!(!is_data_error(&locked) && !is_data_error(&mistaken));

        let source = locked.source().unwrap().to_string();
        assert!(!locked.to_string().contains(&source));
    }

    #[tokio::test]
    async fn row_data_errors_are_distinguished_from_database_errors() {
        let mut conn = SqliteConnectOptions::new().connect().await.unwrap();
        raw_sql(
            "CREATE TABLE t (a INTEGER PRIMARY KEY, b TEXT NOT NULL);
             CREATE TABLE of_t (a INTEGER REFERENCES t (a));",
        )
        .execute(&mut conn)
        .await
        .unwrap();
        for (text, is_data) in [
            ("INSERT INTO t VALUES (1, NULL)", true),
            ("INSERT INTO t VALUES ('x', '')", true),
            ("INSERT INTO t VALUES (1, zeroblob(1 << 31))", true),
            ("INSERT INTO of_t VALUES (7)", true),
            ("INSERT INTO nowhere VALUES (1)", false),
        ] {
            let error = database_error(&mut conn, text).await;
            assert_eq!(is_data_error(&error), is_data, "{text}: {error:?}");
            let is_missing = text.contains("of_t");
            assert_eq!(is_foreign_key_error(&error), is_missing, "{text}");
            assert_eq!(error.kind(), StoreErrorKind::Lasting, "{text}");
        }
        assert!(is_mysql_data_error(1366, Some("HY000")));
        assert!(is_mysql_data_error(4025, Some("23000")));
        assert!(!is_mysql_data_error(1146, Some("42S02")));
    }
}
