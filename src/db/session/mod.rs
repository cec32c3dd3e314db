//! A database connection with one interface for SQLite, MySQL and MariaDB.
//!
//! Most methods take an `operation`, such as "failed to store samples", which becomes the message of the error if the
//! call fails. The methods for many rows or keys combine them into few statements; see `statements`.

mod checkpoints;
mod engine;
mod file;
mod mysql;
mod sqlite;
mod statements;
mod value;
mod write_marks;
mod writer_log;

use std::iter;
use std::path::PathBuf;

use futures_util::future::join;
use ha_config::{Connection, MysqlConnection};
use ha_model::Secret;
use sqlx::mysql::MySqlRow;
use sqlx::sqlite::SqliteRow;
use sqlx::{AssertSqlSafe, SqlSafeStr};

pub use self::engine::Engine;
use self::mysql::{MysqlServers, MysqlSession};
use self::sqlite::SqliteSession;
pub(crate) use self::statements::UpdateClauses;
use self::statements::{
    Dialect, Padding, REPEAT_ROW, ROWS_PER_STATEMENT, insert, lookup, statements, update, writes,
};
pub use self::statements::{OnConflict, SqlColumn, SqlTable, table};
pub(crate) use self::value::intact;
use self::value::{EngineRow, arguments};
pub use self::value::{FromRow, SqlRow, SqlValue, values};
pub(crate) use self::writer_log::OtherWriters;
use super::error::{StoreError, during};

/// A database that can be connected to.
#[derive(Debug, Clone)]
pub enum DbTarget {
    /// An SQLite file.
    Sqlite(PathBuf),
    /// A MySQL or MariaDB database.
    Mysql(MysqlServers),
}

/// What a session is opened for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Creating and altering tables.
    Migrate,
    /// Writing rows.
    Write,
    /// Reading only.
    Read,
}

/// When a commit reaches the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Before the commit returns.
    Synchronous,
    /// On SQLite, the commit reaches the disk with the next synchronous commit at the latest. Until then, a power loss
    /// can undo it.
    Deferred,
}

impl DbTarget {
    /// Parses a SQLAlchemy URL.
    pub fn of(connection: &Secret) -> Result<DbTarget, StoreError> {
        match Connection::parse(connection.expose()).map_err(StoreError::Connection)? {
            Connection::Sqlite(file) => Ok(DbTarget::Sqlite(file)),
            Connection::Mysql(mysql) => Ok(DbTarget::mysql(mysql)),
        }
    }

    pub(crate) fn mysql(connection: MysqlConnection) -> DbTarget {
        DbTarget::Mysql(MysqlServers::new(connection))
    }

    /// The database's display name, without the password.
    pub(crate) fn shown(&self) -> String {
        match self {
            DbTarget::Sqlite(file) => file.display().to_string(),
            DbTarget::Mysql(servers) => servers.shown(),
        }
    }

    /// Creates the SQLite file if it is missing. Returns a message for the operator if the file was created.
    pub(crate) async fn create(&self) -> Result<Option<String>, StoreError> {
        match self {
            DbTarget::Sqlite(file) => sqlite::create(file).await,
            DbTarget::Mysql(_) => Ok(None),
        }
    }

    /// Opens a session.
    pub(crate) async fn connect(&self, access: Access) -> Result<DbSession, StoreError> {
        Ok(match self {
            DbTarget::Sqlite(file) => {
                DbSession::Sqlite(SqliteSession::connect(file, access).await?)
            }
            DbTarget::Mysql(servers) => DbSession::Mysql(Box::new(servers.connect(access).await?)),
        })
    }
}

/// One database connection. No call blocks forever: where an engine can hang, the session applies a timeout.
///
/// After an error, a transaction may still be open. Call [`DbSession::rollback`], and drop the session if that fails
/// too. Also drop the session after cancelling one of its futures.
#[derive(Debug)]
pub enum DbSession {
    Sqlite(SqliteSession),
    Mysql(Box<MysqlSession>),
}

/// The result of a statement.
#[derive(Debug, Clone, Copy)]
pub struct SqlDone {
    /// The number of affected rows.
    pub changed: u64,
    /// The ID of the last inserted row.
    pub(crate) last_id: i64,
}

/// Calls and awaits the method of this name on the SQLite or MySQL session. Example: `dispatch!(self.commit())`.
macro_rules! dispatch {
    ($session:ident.$method:ident($($argument:expr),*)) => {
        match $session {
            DbSession::Sqlite(session) => session.$method($($argument),*).await,
            DbSession::Mysql(session) => session.$method($($argument),*).await,
        }
    };
}

impl DbSession {
    /// The session's SQL dialect.
    pub fn engine(&self) -> Engine {
        match self {
            DbSession::Sqlite(_) => Engine::Sqlite,
            DbSession::Mysql(_) => Engine::Mysql,
        }
    }

    fn dialect(&self) -> Dialect {
        match self {
            DbSession::Sqlite(_) => Dialect::Sqlite,
            DbSession::Mysql(session) if session.is_mariadb => Dialect::Mariadb,
            DbSession::Mysql(_) => Dialect::Mysql,
        }
    }

    /// Whether the server is a node of a Galera cluster.
    pub(crate) fn is_on_galera(&self) -> bool {
        matches!(self, DbSession::Mysql(session) if session.is_on_galera())
    }

    /// Returns whether the session can be reused: its file was not replaced, or its server has not closed it. On
    /// SQLite, this also cleans up after a replaced file.
    pub(crate) async fn check_usable(&mut self) -> bool {
        match self {
            DbSession::Sqlite(session) => session.is_in_place().await,
            DbSession::Mysql(session) => session.is_alive().await,
        }
    }

    /// Sets the durability of subsequent transactions. This has no effect on MySQL, where one setting applies to all
    /// sessions.
    pub(crate) async fn set_durability(&mut self, wanted: Durability) -> Result<(), StoreError> {
        let DbSession::Sqlite(session) = self else {
            return Ok(());
        };
        session
            .set_durability(wanted)
            .await
            .map_err(during("failed to start a write transaction"))
    }

    /// Begins a transaction that excludes other collectors' writes. Returns who has written since this session's last
    /// transaction, and may have made cached rows and IDs stale.
    pub(crate) async fn begin_write(
        &mut self,
        operation: &'static str,
    ) -> Result<OtherWriters, StoreError> {
        dispatch!(self.begin_write()).map_err(during(operation))
    }

    /// Marks the open transaction as this collector's. A collector changes only hosts of which it has become the owner,
    /// so the other collectors can keep what they have cached about their own hosts. Without the mark, they clear their
    /// whole caches. It has no effect on SQLite.
    pub(crate) fn mark_as_collector(&mut self, collector: &str) {
        if let DbSession::Mysql(session) = self {
            session.mark_as_collector(collector);
        }
    }

    /// Begins a write transaction on tables that collectors do not use. Except on SQLite, it runs concurrently with
    /// their transactions.
    pub async fn begin_concurrent_write(
        &mut self,
        operation: &'static str,
    ) -> Result<(), StoreError> {
        let begun = match self {
            DbSession::Sqlite(session) => session.begin_journal_write().await,
            DbSession::Mysql(session) => {
                let start = session.start_transaction(mysql::CONCURRENT_IDLE_SECONDS_MAX);
                session.run_all(&start).await
            }
        };
        begun.map_err(during(operation))
    }

    /// Begins a read transaction with a consistent snapshot.
    pub async fn begin_read(&mut self, operation: &'static str) -> Result<(), StoreError> {
        let text = self.engine().choose(
            "BEGIN",
            "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; \
             START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY",
        );
        self.run_all(operation, text).await
    }

    /// Commits the transaction. See [`Durability`].
    pub async fn commit(&mut self, operation: &'static str) -> Result<(), StoreError> {
        dispatch!(self.commit()).map_err(during(operation))
    }

    /// Rolls back the transaction, if one is open.
    pub async fn rollback(&mut self, operation: &'static str) -> Result<(), StoreError> {
        dispatch!(self.rollback()).map_err(during(operation))
    }

    /// Closes the connection. Errors are ignored, because committed data is already safe.
    pub async fn close(self) {
        match self {
            DbSession::Sqlite(session) => session.close().await,
            DbSession::Mysql(session) => session.close().await,
        }
    }

    /// Runs several statements without parameters, such as DDL.
    pub(crate) async fn run_all(
        &mut self,
        operation: &'static str,
        texts: &str,
    ) -> Result<(), StoreError> {
        dispatch!(self.run_all(texts)).map_err(during(operation))
    }

    /// Runs one statement.
    pub async fn run(
        &mut self,
        operation: &'static str,
        text: impl SqlSafeStr,
        values: Vec<SqlValue>,
    ) -> Result<SqlDone, StoreError> {
        let text = text.into_sql_str();
        dispatch!(self.run(text, values)).map_err(during(operation))
    }

    /// Runs a query and returns all its rows.
    pub async fn fetch_all<T: FromRow>(
        &mut self,
        operation: &'static str,
        text: impl SqlSafeStr,
        values: Vec<SqlValue>,
    ) -> Result<Vec<T>, StoreError> {
        let text = text.into_sql_str();
        let read = |row: EngineRow<'_>| {
            T::from_row(&mut SqlRow {
                row,
                next: 0,
                operation,
            })
        };
        // The outer result reports a failed query, and each inner one a row that could not be converted.
        let rows: Result<Vec<Result<T, StoreError>>, sqlx::Error> = match self {
            DbSession::Sqlite(session) => {
                let read = |row: &SqliteRow| read(EngineRow::Sqlite(row));
                session.fetch_all(text, values, read).await
            }
            DbSession::Mysql(session) => {
                let read = |row: &MySqlRow| read(EngineRow::Mysql(row));
                session.fetch_all(text, values, read).await
            }
        };
        rows.map_err(during(operation))?.into_iter().collect()
    }

    /// Runs a query and returns its first row, which must exist.
    pub async fn fetch_one<T: FromRow>(
        &mut self,
        operation: &'static str,
        text: impl SqlSafeStr,
        values: Vec<SqlValue>,
    ) -> Result<T, StoreError> {
        let rows = self.fetch_all(operation, text, values).await?;
        let first_row = rows.into_iter().next();
        first_row.ok_or_else(|| during(operation)(sqlx::Error::RowNotFound))
    }

    /// Reads the database's clock, in Unix microseconds.
    pub async fn now(&mut self) -> Result<i64, StoreError> {
        let text = "SELECT now FROM ha_clock";
        self.fetch_one("failed to read the database time", text, vec![])
            .await
    }

    /// Inserts or upserts rows with multi-row statements, building the next statements while the engine runs the
    /// current ones.
    pub fn put<'s, R>(
        &'s mut self,
        table: &'s SqlTable,
        rows: R,
    ) -> impl Future<Output = Result<(), StoreError>> + Send
    where
        R: IntoIterator<Item = Vec<SqlColumn>>,
        R::IntoIter: Send + 's,
    {
        let dialect = self.dialect();
        let build_sql = move |row: &[SqlColumn], count| insert(dialect, table, row, count);
        let mut rows = rows.into_iter();
        // Returns no statements once all rows are used up.
        let mut build_next = move || {
            let chunk = rows.by_ref().take(ROWS_PER_STATEMENT).collect();
            writes(dialect, chunk, table.padding(), build_sql)
        };
        async move {
            let mut current = build_next();
            while !current.is_empty() {
                let run_current = self.run_statements(table, current);
                // `join` polls in order, so the next statements are built once the first one waits for the engine.
                let (result, next) = join(run_current, async { build_next() }).await;
                result?;
                current = next;
            }
            Ok(())
        }
    }

    /// Runs statements in order, each with its parameters, and stops at the first error.
    async fn run_statements(
        &mut self,
        table: &SqlTable,
        statements: Vec<(String, Vec<SqlValue>)>,
    ) -> Result<(), StoreError> {
        for (text, values) in statements {
            let result = match self {
                DbSession::Sqlite(session) => session
                    .run(AssertSqlSafe(text).into_sql_str(), values)
                    .await
                    .map(drop),
                DbSession::Mysql(session) => session.write_rows(table, text, values).await,
            };
            result.map_err(during(table.operation))?;
        }
        Ok(())
    }

    /// Looks up rows of an `ha_*` table by key, many keys per statement. Returns each row with its key.
    ///
    /// `key` returns the names and values of the columns to match, and `columns` is the SQL list of the columns to read
    /// as `T`. A key may match any number of rows.
    pub(crate) async fn find<'k, K, T: FromRow>(
        &mut self,
        table: &SqlTable,
        columns: &str,
        keys: &'k [K],
        key: impl Fn(&K) -> Vec<SqlColumn>,
    ) -> Result<Vec<(&'k K, T)>, StoreError> {
        self.find_where(table, columns, "TRUE", keys, key).await
    }

    /// Like [`Self::find`], but only for rows that match `condition`.
    pub(crate) async fn find_where<'k, K, T: FromRow>(
        &mut self,
        table: &SqlTable,
        columns: &str,
        condition: &str,
        keys: &'k [K],
        key: impl Fn(&K) -> Vec<SqlColumn>,
    ) -> Result<Vec<(&'k K, T)>, StoreError> {
        let engine = self.engine();
        let build_sql = |key: &[SqlColumn], count| {
            lookup(engine, table.name, columns, key, count) + " WHERE " + condition
        };
        let statements = statements(
            number_keys(keys, key),
            ROWS_PER_STATEMENT,
            PAD_WITH_UNUSED_KEY,
            build_sql,
        );
        self.fetch_keyed(
            "failed to look up existing rows for a batch of readings",
            keys,
            statements,
        )
        .await
    }

    /// Runs the same query for each key, many keys per statement. Returns each row with its key.
    ///
    /// `query` is the text after `SELECT`, as in `min(first_used_at) FROM ha_host_key WHERE observer = ?`, and
    /// `key_values` returns its parameters for one key.
    pub(crate) async fn fetch_each<'k, K, T: FromRow>(
        &mut self,
        operation: &'static str,
        query: &str,
        keys: &'k [K],
        key_values: impl Fn(&K) -> Vec<SqlValue>,
    ) -> Result<Vec<(&'k K, T)>, StoreError> {
        // Each key gets a copy of the query, whose first column `n` returns the key's index.
        let query = format!("SELECT CAST(? AS SIGNED) AS n, {query}");
        let build_sql = |_: &[SqlColumn], count| vec![query.as_str(); count].join(" UNION ALL ");
        // The column names stay empty, because `query` already has its placeholders.
        let key_columns = |key: &K| {
            key_values(key)
                .into_iter()
                .map(|value| ("", value))
                .collect()
        };
        let statements = statements(
            number_keys(keys, key_columns),
            UNION_QUERIES_MAX,
            PAD_WITH_UNUSED_KEY,
            build_sql,
        );
        self.fetch_keyed(operation, keys, statements).await
    }

    /// Runs queries whose first column is the index of a key, and pairs each row with that key.
    async fn fetch_keyed<'k, K, T: FromRow>(
        &mut self,
        operation: &'static str,
        keys: &'k [K],
        queries: Vec<(String, Vec<SqlValue>)>,
    ) -> Result<Vec<(&'k K, T)>, StoreError> {
        let mut all = Vec::new();
        for (text, values) in queries {
            let rows: Vec<Numbered<T>> = self
                .fetch_all(operation, AssertSqlSafe(text), values)
                .await?;
            for Numbered(index, row) in rows {
                // The conversion fails for `PADDING_INDEX`, which drops the rows of a padding key.
                if let Ok(index) = usize::try_from(index)
                    && let Some(key) = keys.get(index)
                {
                    all.push((key, row));
                }
            }
        }
        Ok(all)
    }

    /// Updates rows of an `ha_*` table by key, many keys per statement.
    pub(crate) async fn change(
        &mut self,
        table: &SqlTable,
        clauses: UpdateClauses<'_>,
        keys: Vec<Vec<SqlColumn>>,
    ) -> Result<(), StoreError> {
        let dialect = self.dialect();
        let build_sql = |key: &[SqlColumn], count| update(dialect, table, clauses, key, count);
        let updates = writes(dialect, keys, REPEAT_ROW, build_sql);
        self.run_statements(table, updates).await
    }

    /// Runs a query in which `(*)` stands for a list of names. The `leading` values are bound before them.
    ///
    /// For example, `WHERE observer IN (*)` becomes `WHERE observer IN (?,?)` for two names. The names may be split
    /// over several statements, whose rows are concatenated, so the query must not sort or aggregate across names.
    /// Without names, no statement runs.
    pub async fn fetch_for<T: FromRow>(
        &mut self,
        operation: &'static str,
        text: &str,
        leading: Vec<SqlValue>,
        names: &[&str],
    ) -> Result<Vec<T>, StoreError> {
        let mut rows = Vec::new();
        for (text, values) in expand_value_lists(text, names) {
            let values = leading.iter().cloned().chain(values).collect();
            rows.extend(
                self.fetch_all(operation, AssertSqlSafe(text), values)
                    .await?,
            );
        }
        Ok(rows)
    }

    /// Runs a statement in which `(*)` stands for a list of values. Returns the number of affected rows.
    pub async fn run_for<V: Copy + Into<SqlValue>>(
        &mut self,
        operation: &'static str,
        text: &str,
        values: &[V],
    ) -> Result<u64, StoreError> {
        let mut changed = 0;
        for (text, values) in expand_value_lists(text, values) {
            let done = self.run(operation, AssertSqlSafe(text), values).await?;
            changed += done.changed;
        }
        Ok(changed)
    }
}

/// Splits the values over statements, and replaces `(*)` in each with one placeholder per value. Each value is treated
/// as a row with one unnamed column.
fn expand_value_lists<V: Copy + Into<SqlValue>>(
    text: &str,
    values: &[V],
) -> Vec<(String, Vec<SqlValue>)> {
    let rows = values.iter().map(|value| vec![("", (*value).into())]);
    let build_sql = |_: &[SqlColumn], count| {
        let placeholders = format!("({})", vec!["?"; count].join(","));
        text.replace("(*)", &placeholders)
    };
    statements(rows.collect(), ROWS_PER_STATEMENT, REPEAT_ROW, build_sql)
}

/// The maximum number of queries combined with `UNION ALL`. SQLite allows 500, but prepares short statements faster.
const UNION_QUERIES_MAX: usize = 32;

/// A result row, preceded by the index of its key.
struct Numbered<T>(i64, T);

impl<T: FromRow> FromRow for Numbered<T> {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(Numbered(row.read()?, T::from_row(row)?))
    }
}

/// The index of a key that only pads a statement.
const PADDING_INDEX: i64 = -1;

/// Pads a lookup to a power of two keys, so that few distinct statements have to be prepared. The filler repeats the
/// last key, but with [`PADDING_INDEX`], so that its result rows are discarded instead of being returned twice.
const PAD_WITH_UNUSED_KEY: Padding = |row| {
    let index = ("n", SqlValue::Int(PADDING_INDEX));
    let key_columns = row.iter().skip(1).cloned();
    Some(iter::once(index).chain(key_columns).collect())
};

/// Returns the columns of each key, preceded by the key's index.
fn number_keys<K>(keys: &[K], key_columns: impl Fn(&K) -> Vec<SqlColumn>) -> Vec<Vec<SqlColumn>> {
    (0_i64..)
        .zip(keys)
        .map(|(index, key)| [vec![("n", index.into())], key_columns(key)].concat())
        .collect()
}
