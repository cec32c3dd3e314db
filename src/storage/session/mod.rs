//! A database connection with one interface for SQLite, MySQL and MariaDB.

mod checkpoints;
mod engine;
mod file;
mod mysql;
mod sqlite;
mod statements;
mod value;
mod write_marks;

use std::path::PathBuf;

use futures_util::future::join;
use sqlx::mysql::MySqlRow;
use sqlx::sqlite::SqliteRow;
use sqlx::{AssertSqlSafe, SqlSafeStr};

pub(crate) use self::engine::Engine;
use self::mysql::{MysqlServers, MysqlSession};
use self::sqlite::SqliteSession;
use self::statements::{Again, ROWS_PER_STATEMENT, SAME, change, insert, lookup, statements};
pub(crate) use self::statements::{Existing, SqlColumn, SqlTable, table};
use self::value::{EngineRow, arguments};
pub(crate) use self::value::{FromRow, SqlRow, SqlValue, intact, values};
use super::error::{StoreError, during};
use crate::config::Connection;
use crate::model::Secret;

/// A database that can be connected to.
#[derive(Debug, Clone)]
pub(crate) enum DbTarget {
    /// SQLite's file.
    Sqlite(PathBuf),
    /// A database of MySQL or MariaDB.
    Mysql(MysqlServers),
}

/// What a session is opened for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Making and changing tables.
    Migrate,
    /// Storing.
    Write,
    /// Reading alone.
    Read,
}

/// When a commit reaches the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Before it returns.
    Synchronous,
    /// On SQLite, with the next synchronous commit at the latest. A power loss can undo it until then.
    Deferred,
}

impl DbTarget {
    /// Reads a SQLAlchemy URL.
    pub(crate) fn of(connection: &Secret) -> Result<DbTarget, StoreError> {
        match Connection::parse(connection.expose()).map_err(StoreError::Connection)? {
            Connection::Sqlite(file) => Ok(DbTarget::Sqlite(file)),
            Connection::Mysql(mysql) => Ok(DbTarget::Mysql(MysqlServers::new(mysql))),
        }
    }

    /// Its name for people, without a password.
    pub(crate) fn shown(&self) -> String {
        match self {
            DbTarget::Sqlite(file) => file.display().to_string(),
            DbTarget::Mysql(servers) => servers.shown(),
        }
    }

    /// Makes SQLite's file if it is missing; says so then.
    pub(crate) async fn create(&self) -> Result<Option<String>, StoreError> {
        match self {
            DbTarget::Sqlite(file) => sqlite::create(file).await,
            DbTarget::Mysql(_) => Ok(None),
        }
    }

    /// Connects.
    pub(crate) async fn connect(&self, access: Access) -> Result<DbSession, StoreError> {
        Ok(match self {
            DbTarget::Sqlite(file) => {
                DbSession::Sqlite(SqliteSession::connect(file, access).await?)
            }
            DbTarget::Mysql(servers) => DbSession::Mysql(Box::new(servers.connect(access).await?)),
        })
    }
}

/// One connection. Every wait in it ends: where an engine can hang, the session has a deadline.
///
/// A session that returned an error may have a transaction open: [`DbSession::rollback`] ends it, and
/// if that fails too, the session is dropped. One whose future was dropped is dropped as well.
#[derive(Debug)]
pub(crate) enum DbSession {
    Sqlite(SqliteSession),
    Mysql(Box<MysqlSession>),
}

/// What a statement did.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SqlDone {
    /// Rows that it changed.
    pub(crate) changed: u64,
    /// The id that the last inserted row was given.
    pub(crate) last_id: i64,
}

/// Calls the same method of either engine's session.
macro_rules! either {
    ($session:ident.$method:ident($($argument:expr),*)) => {
        match $session {
            DbSession::Sqlite(session) => session.$method($($argument),*).await,
            DbSession::Mysql(session) => session.$method($($argument),*).await,
        }
    };
}

impl DbSession {
    /// Whose language it speaks.
    pub(crate) fn engine(&self) -> Engine {
        match self {
            DbSession::Sqlite(_) => Engine::Sqlite,
            DbSession::Mysql(_) => Engine::Mysql,
        }
    }

    /// Whether the session can be reused: its file was not replaced, or its server has not closed it.
    pub(crate) async fn is_in_place(&mut self) -> bool {
        match self {
            DbSession::Sqlite(session) => session.is_in_place().await,
            DbSession::Mysql(session) => session.is_alive().await,
        }
    }

    /// Sets the durability of the following transactions. A MySQL server has one setting for all sessions.
    pub(crate) async fn set_durability(&mut self, wanted: Durability) -> Result<(), StoreError> {
        match self {
            DbSession::Sqlite(session) => session.set_durability(wanted).await,
            DbSession::Mysql(_) => Ok(()),
        }
        .map_err(during("failed to start a write transaction"))
    }

    /// Begins a transaction that no other collector writes beside, and tells whether anybody else
    /// has written since this session's last one: then rows may have changed, and ids may mean other rows.
    pub(crate) async fn begin_write(
        &mut self,
        operation: &'static str,
    ) -> Result<bool, StoreError> {
        either!(self.begin_write()).map_err(during(operation))
    }

    /// Begins a write transaction on tables that collectors do not use. Except on SQLite, it runs beside theirs.
    #[cfg(feature = "decider")]
    pub(crate) async fn begin_concurrent_write(
        &mut self,
        operation: &'static str,
    ) -> Result<(), StoreError> {
        let begun = match self {
            DbSession::Sqlite(session) => session.begin_journal_write().await,
            DbSession::Mysql(session) => session.run_all(&session.start_transaction()).await,
        };
        begun.map_err(during(operation))
    }

    /// Begins a transaction that sees one moment.
    pub(crate) async fn begin_read(&mut self, operation: &'static str) -> Result<(), StoreError> {
        let text = self.engine().choose(
            "BEGIN",
            "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; \
             START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY",
        );
        self.run_all(operation, text).await
    }

    /// Ends the transaction. See [`Durability`].
    pub(crate) async fn commit(&mut self, operation: &'static str) -> Result<(), StoreError> {
        either!(self.commit()).map_err(during(operation))
    }

    /// Gives the transaction up, if one is open.
    pub(crate) async fn rollback(&mut self, operation: &'static str) -> Result<(), StoreError> {
        either!(self.rollback()).map_err(during(operation))
    }

    /// Closes it. What was committed is safe already, so an error here has nothing to say.
    pub(crate) async fn close(self) {
        match self {
            DbSession::Sqlite(session) => session.close().await,
            DbSession::Mysql(session) => session.close().await,
        }
    }

    /// Runs several statements without values, such as those that make tables.
    pub(crate) async fn run_all(
        &mut self,
        operation: &'static str,
        texts: &str,
    ) -> Result<(), StoreError> {
        either!(self.run_all(texts)).map_err(during(operation))
    }

    /// Runs one statement.
    pub(crate) async fn run(
        &mut self,
        operation: &'static str,
        text: impl SqlSafeStr,
        values: Vec<SqlValue>,
    ) -> Result<SqlDone, StoreError> {
        let text = text.into_sql_str();
        either!(self.run(text, values)).map_err(during(operation))
    }

    /// Asks one question; returns its answers.
    pub(crate) async fn ask<T: FromRow>(
        &mut self,
        operation: &'static str,
        text: impl SqlSafeStr,
        values: Vec<SqlValue>,
    ) -> Result<Vec<T>, StoreError> {
        let text = text.into_sql_str();
        let read = |row: EngineRow<'_>| {
            let next = 0;
            T::from_row(&mut SqlRow {
                row,
                next,
                operation,
            })
        };
        let answers: Result<Vec<Result<T, StoreError>>, sqlx::Error> = match self {
            DbSession::Sqlite(session) => {
                let read = |row: &SqliteRow| read(EngineRow::Sqlite(row));
                session.ask(text, values, read).await
            }
            DbSession::Mysql(session) => {
                let read = |row: &MySqlRow| read(EngineRow::Mysql(row));
                session.ask(text, values, read).await
            }
        };
        answers.map_err(during(operation))?.into_iter().collect()
    }

    /// Asks a question that has one answer.
    pub(crate) async fn ask_one<T: FromRow>(
        &mut self,
        operation: &'static str,
        text: impl SqlSafeStr,
        values: Vec<SqlValue>,
    ) -> Result<T, StoreError> {
        let answers = self.ask(operation, text, values).await?;
        let answer = answers.into_iter().next();
        answer.ok_or_else(|| during(operation)(sqlx::Error::RowNotFound))
    }

    /// The database's clock, in unix microseconds.
    pub(crate) async fn now(&mut self) -> Result<i64, StoreError> {
        let text = "SELECT now FROM ha_clock";
        self.ask_one("failed to read the database time", text, vec![])
            .await
    }

    /// Puts rows into a table, many with each statement. While the engine works on some, the next ones are made.
    pub(crate) fn put<'s, R>(
        &'s mut self,
        table: &'s SqlTable,
        rows: R,
    ) -> impl Future<Output = Result<(), StoreError>> + Send
    where
        R: IntoIterator<Item = Vec<SqlColumn>>,
        R::IntoIter: Send + 's,
    {
        let engine = self.engine();
        let text = move |row: &[SqlColumn], count| insert(engine, table, row, count);
        let mut rows = rows.into_iter();
        let mut make = move || {
            let some = rows.by_ref().take(ROWS_PER_STATEMENT).collect();
            statements(some, ROWS_PER_STATEMENT, table.again(), text)
        };
        async move {
            let mut made = make();
            while !made.is_empty() {
                let run = async {
                    for (text, values) in made {
                        let text = AssertSqlSafe(text);
                        self.run(table.operation, text, values).await?;
                    }
                    Ok(())
                };
                let (ran, next) = join(run, async { make() }).await;
                ran?;
                made = next;
            }
            Ok(())
        }
    }

    /// Looks rows up in a table of ours, many with each statement: those whose columns have the values of a key.
    /// Each answer comes with its key.
    pub(crate) async fn find<'k, K, T: FromRow>(
        &mut self,
        table: &SqlTable,
        columns: &str,
        keys: &'k [K],
        key: impl Fn(&K) -> Vec<SqlColumn>,
    ) -> Result<Vec<(&'k K, T)>, StoreError> {
        self.find_where(table, columns, "TRUE", keys, key).await
    }

    /// The same, of those rows of which a condition holds.
    pub(crate) async fn find_where<'k, K, T: FromRow>(
        &mut self,
        table: &SqlTable,
        columns: &str,
        condition: &str,
        keys: &'k [K],
        key: impl Fn(&K) -> Vec<SqlColumn>,
    ) -> Result<Vec<(&'k K, T)>, StoreError> {
        let engine = self.engine();
        let text = |key: &[SqlColumn], count| {
            lookup(engine, table.name, columns, key, count) + " WHERE " + condition
        };
        let statements = statements(numbered(keys, key), ROWS_PER_STATEMENT, UNNUMBERED, text);
        self.answers(
            "failed to look up existing rows for a batch of readings",
            keys,
            statements,
        )
        .await
    }

    /// Asks the same question for each key, many with each statement. Each answer comes with its key.
    pub(crate) async fn ask_each<'k, K, T: FromRow>(
        &mut self,
        operation: &'static str,
        question: &str,
        keys: &'k [K],
        key: impl Fn(&K) -> Vec<SqlValue>,
    ) -> Result<Vec<(&'k K, T)>, StoreError> {
        let question = format!("SELECT CAST(? AS SIGNED) AS n, {question}");
        let text = |_: &[SqlColumn], count| vec![question.as_str(); count].join(" UNION ALL ");
        let key = |one: &K| key(one).into_iter().map(|value| ("", value)).collect();
        let statements = statements(numbered(keys, key), QUESTIONS_MAX, UNNUMBERED, text);
        self.answers(operation, keys, statements).await
    }

    /// Asks questions whose answers begin with the number of their key.
    async fn answers<'k, K, T: FromRow>(
        &mut self,
        operation: &'static str,
        keys: &'k [K],
        questions: Vec<(String, Vec<SqlValue>)>,
    ) -> Result<Vec<(&'k K, T)>, StoreError> {
        let mut all = Vec::new();
        for (text, values) in questions {
            let answers = self.ask(operation, AssertSqlSafe(text), values).await?;
            all.extend(answers.into_iter().filter_map(|Numbered(n, answer)| {
                let key = keys.get(usize::try_from(n).ok()?)?;
                Some((key, answer))
            }));
        }
        Ok(all)
    }

    /// Changes the rows of a table of ours that belong to keys, those of many with each statement: what becomes of them, and
    /// which they are. Both texts name a key's columns as those of `wanted`.
    pub(crate) async fn change(
        &mut self,
        table: &SqlTable,
        what: (&str, &str),
        keys: Vec<Vec<SqlColumn>>,
    ) -> Result<(), StoreError> {
        let engine = self.engine();
        let text = |key: &[SqlColumn], count| change(engine, table.name, what, key, count);
        for (text, values) in statements(keys, ROWS_PER_STATEMENT, SAME, text) {
            self.run(table.operation, AssertSqlSafe(text), values)
                .await?;
        }
        Ok(())
    }

    /// Runs one statement about many values, which stand where its text has `(*)`; returns how many rows it changed.
    pub(crate) async fn run_for<V: Copy + Into<SqlValue>>(
        &mut self,
        operation: &'static str,
        text: &str,
        values: &[V],
    ) -> Result<u64, StoreError> {
        let rows = values.iter().map(|value| vec![("", (*value).into())]);
        let text = |_: &[SqlColumn], count| {
            let marks = format!("({})", vec!["?"; count].join(","));
            text.replace("(*)", &marks)
        };
        let mut changed = 0;
        for (text, values) in statements(rows.collect(), ROWS_PER_STATEMENT, SAME, text) {
            changed += self
                .run(operation, AssertSqlSafe(text), values)
                .await?
                .changed;
        }
        Ok(changed)
    }
}

/// How many questions one statement may join: SQLite takes 500 at most, and prepares few faster.
const QUESTIONS_MAX: usize = 32;

/// An answer behind the number of its question.
struct Numbered<T>(i64, T);

impl<T: FromRow> FromRow for Numbered<T> {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(Numbered(row.read()?, T::from_row(row)?))
    }
}

/// A key whose answers nobody takes.
const UNNUMBERED: Again = |row| {
    let values = row.iter().skip(1).cloned();
    Some(
        [("n", SqlValue::Int(-1))]
            .into_iter()
            .chain(values)
            .collect(),
    )
};

fn numbered<K>(keys: &[K], key: impl Fn(&K) -> Vec<SqlColumn>) -> Vec<Vec<SqlColumn>> {
    let keys = (0_i64..).zip(keys);
    keys.map(|(n, one)| [vec![("n", n.into())], key(one)].concat())
        .collect()
}
