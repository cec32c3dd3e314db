//! MySQL and MariaDB connections, with failover between the configured servers.
//!
//! Every write transaction first locks the single row of `ha_writer`. This serializes collectors,
//! which prevents deadlocks and duplicate `resource` rows, and shows each collector whether another
//! has written since its last transaction.

mod migration_lock;

use std::future::Future;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::TryStreamExt as _;
use sqlx::mysql::{
    MySqlConnectOptions, MySqlConnection, MySqlDatabaseError, MySqlRow, MySqlSslMode,
};
use sqlx::{
    AssertSqlSafe, ConnectOptions as _, Connection as _, MySql, Row as _, SqlSafeStr, SqlStr,
    raw_sql,
};

use self::migration_lock::MigrationLock;
use super::{Access, SqlDone, SqlValue, arguments};
use crate::clock;
use crate::config::{Connection, Endpoint, MysqlConnection, TlsMode};
use crate::model::Secret;
use crate::storage::error::{StoreError, StoreErrorKind};

/// How long a server may take to let us in. Then the next one is tried.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// How long a server may take for one statement. One that takes longer hangs, or its disk does: the
/// connection is given up, and so is what was done of its transaction.
const STATEMENT_LIMIT: Duration = Duration::from_secs(10);

/// How long a server may take for one statement that changes a table. A table of some hundred million
/// rows takes hours to be copied.
const MIGRATION_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// How long closing may take.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);

/// How many seconds a statement waits for another collector's turn. It is well below
/// [`STATEMENT_LIMIT`], so that the server says what it waited for.
const LOCK_SECONDS: u32 = 3;

/// How many seconds a transaction may be idle before the server ends it. A batch goes from statement
/// to statement within milliseconds; only a collector that was stopped is slower, and it must not hold
/// the other one up.
const IDLE_SECONDS_MAX: u32 = 5;

/// How many prepared statements a connection keeps: more than there are texts.
const STATEMENTS_MAX: usize = 256;

/// A connection idle for longer is pinged before use, since a server or proxy may have closed it.
/// A running collector writes every second, so it needs no pings.
const PING_AFTER: Duration = Duration::from_secs(2);

/// `ER_ACCESS_DENIED_ERROR`.
const ACCESS_DENIED: u16 = 1045;

/// Errors that say that a database is not there, or not for this user.
const NO_DATABASE: [u16; 2] = [1044, 1049];

/// Errors after which another server may do better: read-only, no part of its cluster, shutting down.
const ELSEWHERE: [u16; 5] = [1047, 1053, 1290, 1792, 1836];

/// Errors about what was made by a run that didn't get to its end: the table, column or index is there.
const THERE_ALREADY: [u16; 3] = [1050, 1060, 1061];

/// Stands in our tables' texts for a collation of whole UTF-8 that compares bytes, blanks at the end
/// included. Each engine has a name of its own for it.
const COLLATION: &str = "OUR_COLLATION";

/// The servers of a database, and which of them was good last.
#[derive(Debug, Clone)]
pub(crate) struct MysqlServers {
    connection: Arc<MysqlConnection>,
    good: Arc<AtomicUsize>,
}

impl MysqlServers {
    pub(super) fn new(connection: MysqlConnection) -> Self {
        MysqlServers {
            connection: Arc::new(connection),
            good: Arc::default(),
        }
    }

    /// Its name for people, without a password.
    pub(super) fn shown(&self) -> String {
        Connection::Mysql((*self.connection).clone()).to_string()
    }

    /// Connects to the server that was good last, or to the next one that is; none that only reads
    /// is good for anything but reading. Of their errors the first that somebody has to mend is given, or the last one.
    pub(super) async fn connect(&self, access: Access) -> Result<MysqlSession, StoreError> {
        let endpoints = self.connection.endpoints.iter().enumerate();
        let first = self.good.load(Ordering::Relaxed);
        let in_turn = endpoints.clone().skip(first).chain(endpoints.take(first));
        let mut failure: Option<StoreError> = None;
        for (index, endpoint) in in_turn {
            match self.connect_to(index, endpoint, access).await {
                Ok(session) => {
                    self.good.store(index, Ordering::Relaxed);
                    return Ok(session);
                }
                Err(error) => {
                    let to_mend = failure.filter(|error| error.kind() == StoreErrorKind::Lasting);
                    failure = Some(to_mend.unwrap_or(error));
                }
            }
        }
        Err(failure.unwrap_or_else(|| StoreError::NoServer(self.shown())))
    }

    async fn connect_to(
        &self,
        index: usize,
        endpoint: &Endpoint,
        access: Access,
    ) -> Result<MysqlSession, StoreError> {
        let connecting = async {
            let mut conn = self.log_in(endpoint).await?;
            let look = raw_sql("SELECT version() LIKE '%MariaDB%', @@global.read_only");
            let row = look.fetch_one(&mut conn).await?;
            let is_mariadb = row.try_get_unchecked::<i64, _>(0)? != 0;
            // A number, except on MariaDB 12: OFF, ON, NO_LOCK or NO_LOCK_NO_ADMIN.
            let is_read_only = !matches!(row.try_get_unchecked::<&str, _>(1)?, "0" | "OFF");
            let cluster = ClusterNode::look(&mut conn).await?;
            let settings = raw_sql(AssertSqlSafe(settings(access, is_mariadb, cluster)));
            settings.execute(&mut conn).await?;
            Ok((conn, is_mariadb, is_read_only, cluster))
        };
        let connected = within(CONNECT_LIMIT, connecting).await;
        let (conn, is_mariadb, is_read_only, cluster) =
            connected.map_err(|source| self.refused(endpoint, source))?;
        if cluster == ClusterNode::Outside {
            return Err(StoreError::OutsideCluster(endpoint.to_string()));
        }
        if is_read_only && access != Access::Read {
            return Err(StoreError::ReadOnlyServer(endpoint.to_string()));
        }
        // What no other session is called. It needn't be unguessable.
        let name = || RandomState::new().build_hasher().finish();
        Ok(MysqlSession {
            conn,
            access,
            is_mariadb,
            is_broken: false,
            name: format!("{:016x}{:016x}", name(), name()),
            turn: 0,
            written: None,
            used_at: clock::now(),
            migration_lock: None,
            servers: self.clone(),
            endpoint: endpoint.clone(),
            next: (index + 1) % self.connection.endpoints.len(),
        })
    }

    /// Opens an authenticated connection.
    ///
    /// When a password is not in MySQL's `caching_sha2_password` cache, sqlx asks for the server's
    /// RSA key. On a Unix socket the server expects the password itself and denies access. sqlx
    /// sends that only over TLS, so the login is repeated with TLS, which also fills the cache.
    async fn log_in(&self, endpoint: &Endpoint) -> Result<MySqlConnection, sqlx::Error> {
        let options = self.options(endpoint);
        let is_socket = matches!(endpoint, Endpoint::Unix(_));
        let denied = match options.connect().await {
            Err(error) if is_socket && number(&error) == Some(ACCESS_DENIED) => error,
            result => return result,
        };
        match options.ssl_mode(MySqlSslMode::Required).connect().await {
            Err(sqlx::Error::Tls(_)) => Err(sqlx::Error::InvalidArgument(format!(
                "{denied}; if the password is correct and the account uses caching_sha2_password, \
                 connect over TCP or enable TLS on the server"
            ))),
            result => result,
        }
    }

    fn refused(&self, endpoint: &Endpoint, source: sqlx::Error) -> StoreError {
        let MysqlConnection { user, database, .. } = &*self.connection;
        let user = user.clone();
        match number(&source) {
            Some(number) if NO_DATABASE.contains(&number) => StoreError::NoMysqlDatabase {
                database: database.clone(),
                user,
            },
            _ => StoreError::Connecting {
                user,
                place: endpoint.to_string(),
                source,
            },
        }
    }

    fn options(&self, endpoint: &Endpoint) -> MySqlConnectOptions {
        let MysqlConnection {
            user,
            password,
            endpoints: _,
            database,
            tls,
        } = &*self.connection;
        let mut options = MySqlConnectOptions::new()
            .username(user)
            .database(database)
            .statement_cache_capacity(STATEMENTS_MAX)
            // Ours are said below, all in one place.
            .pipes_as_concat(false)
            .no_engine_substitution(false)
            .set_names(false)
            .timezone(None)
            .disable_statement_logging();
        if let Some(password) = password.as_ref().map(Secret::expose) {
            options = options.password(password);
        }
        match endpoint {
            Endpoint::Unix(path) => return options.socket(path).ssl_mode(MySqlSslMode::Disabled),
            Endpoint::Tcp(host, port) => options = options.host(host).port(*port),
        }
        if let Some(ca) = &tls.ca {
            options = options.ssl_ca(ca);
        }
        if let Some((cert, key)) = &tls.identity {
            options = options.ssl_client_cert(cert).ssl_client_key(key);
        }
        options.ssl_mode(match tls.mode {
            TlsMode::Off => MySqlSslMode::Disabled,
            TlsMode::Preferred => MySqlSslMode::Preferred,
            TlsMode::Required => MySqlSslMode::Required,
            TlsMode::VerifyCa => MySqlSslMode::VerifyCa,
            TlsMode::VerifyIdentity => MySqlSslMode::VerifyIdentity,
        })
    }
}

/// What a server is in a Galera cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClusterNode {
    /// It is in none.
    None,
    /// It belongs to the majority, and has what the others have.
    Ready,
    /// It was cut off, or is still getting the state of the others. It lets everybody in, and refuses what they ask.
    Outside,
}

impl ClusterNode {
    async fn look(conn: &mut MySqlConnection) -> Result<Self, sqlx::Error> {
        // These answer in any state, and MySQL knows neither.
        let look = "SHOW GLOBAL VARIABLES LIKE 'wsrep_on'; SHOW GLOBAL STATUS LIKE 'wsrep_ready'";
        let rows = raw_sql(look).fetch_all(conn).await?;
        let answers = rows.iter().map(|row| row.try_get_unchecked::<String, _>(1));
        let answers: Vec<String> = answers.collect::<Result<_, _>>()?;
        Ok(
            match answers.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                ["ON", "ON"] => ClusterNode::Ready,
                ["ON", _] => ClusterNode::Outside,
                _ => ClusterNode::None,
            },
        )
    }
}

/// What a session must be like, whatever the server's own settings are.
fn settings(access: Access, is_mariadb: bool, cluster: ClusterNode) -> String {
    let collation = collation(is_mariadb);
    // A writer sees what the one before it has committed. A reader sees one moment.
    let isolation = match access {
        Access::Read => "REPEATABLE READ",
        Access::Migrate | Access::Write => "READ COMMITTED",
    };
    let idle = match access {
        Access::Write if is_mariadb => format!(", idle_transaction_timeout = {IDLE_SECONDS_MAX}"),
        // A node that is behind the others answers when it has caught up.
        Access::Read if cluster == ClusterNode::Ready => ", wsrep_sync_wait = 1".to_owned(),
        Access::Migrate | Access::Write | Access::Read => String::new(),
    };
    format!(
        "SET NAMES utf8mb4 COLLATE {collation}; \
         SET SESSION TRANSACTION ISOLATION LEVEL {isolation}; \
         SET SESSION time_zone = '+00:00', foreign_key_checks = 1, autocommit = 1, \
         sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', \
         innodb_lock_wait_timeout = {LOCK_SECONDS}, lock_wait_timeout = {LOCK_SECONDS}{idle}"
    )
}

/// Waits for a server, but not for ever.
async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, sqlx::Error> {
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result,
        Err(_) => Err(sqlx::Error::Io(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("timed out after {} s", limit.as_secs()),
        ))),
    }
}

fn number(error: &sqlx::Error) -> Option<u16> {
    let sqlx::Error::Database(refused) = error else {
        return None;
    };
    let refused = refused.try_downcast_ref::<MySqlDatabaseError>()?;
    Some(refused.number())
}

/// The collation that [`COLLATION`] stands for. Sessions speak in it too, so that values are compared as our columns are.
fn collation(is_mariadb: bool) -> &'static str {
    if is_mariadb {
        "utf8mb4_nopad_bin"
    } else {
        "utf8mb4_0900_bin"
    }
}

/// A connection to a server.
#[derive(Debug)]
pub(crate) struct MysqlSession {
    conn: MySqlConnection,
    access: Access,
    is_mariadb: bool,
    /// Whether nothing more can be expected of it.
    is_broken: bool,
    /// What it is called in `ha_writer`.
    name: String,
    /// How many transactions it has begun to write.
    turn: u64,
    /// The turn that it last committed, if it knows.
    written: Option<u64>,
    /// When its last statement finished.
    used_at: Instant,
    migration_lock: Option<MigrationLock>,
    servers: MysqlServers,
    /// The server that it is connected to.
    endpoint: Endpoint,
    /// The index of the server to try first if this one hangs.
    next: usize,
}

impl MysqlSession {
    /// Whether the connection is still open. One that was used recently is assumed to be.
    pub(super) async fn is_alive(&mut self) -> bool {
        if clock::now().saturating_duration_since(self.used_at) < PING_AFTER {
            return true;
        }
        let result = within(CONNECT_LIMIT, self.conn.ping()).await;
        self.judged(result).is_ok()
    }

    pub(super) async fn begin_write(&mut self) -> Result<bool, sqlx::Error> {
        match self.access {
            Access::Migrate => self.lock_migration().await.map(|()| true),
            Access::Write | Access::Read => self.take_turn().await,
        }
    }

    pub(super) async fn commit(&mut self) -> Result<(), sqlx::Error> {
        // Without an answer nobody knows whose turn it was last.
        self.written = None;
        if self.access == Access::Migrate {
            return self.unlock_migration().await;
        }
        self.end_transaction("COMMIT").await?;
        self.written = Some(self.turn);
        Ok(())
    }

    pub(super) async fn rollback(&mut self) -> Result<(), sqlx::Error> {
        if self.is_broken {
            return Err(sqlx::Error::WorkerCrashed);
        }
        self.end_transaction("ROLLBACK").await
    }

    pub(super) async fn run(
        &mut self,
        text: SqlStr,
        values: Vec<SqlValue>,
    ) -> Result<SqlDone, sqlx::Error> {
        let query = sqlx::query_with(text, arguments::<MySql>(values)?);
        let limit = self.limit();
        let result = within(limit, query.execute(&mut self.conn)).await;
        let done = self.judged(result)?;
        Ok(SqlDone {
            changed: done.rows_affected(),
            last_id: i64::try_from(done.last_insert_id()).unwrap_or(i64::MAX),
        })
    }

    /// Runs statements without values. Those that make or change tables are run one by one; what a run that was ended
    /// midway has made already is left as it is.
    pub(super) async fn run_all(&mut self, texts: &str) -> Result<(), sqlx::Error> {
        if self.access != Access::Migrate {
            return self.run_text(AssertSqlSafe(texts)).await;
        }
        let texts = texts.replace(COLLATION, collation(self.is_mariadb));
        let texts = texts.split(";\n").map(str::trim);
        for text in texts.filter(|text| !text.is_empty()) {
            match self.run_text(AssertSqlSafe(text.to_owned())).await {
                Err(error) if number(&error).is_some_and(|it| THERE_ALREADY.contains(&it)) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Reads each row as it comes, as with SQLite.
    pub(super) async fn ask<T>(
        &mut self,
        text: SqlStr,
        values: Vec<SqlValue>,
        read: impl Fn(&MySqlRow) -> T,
    ) -> Result<Vec<T>, sqlx::Error> {
        let query = sqlx::query_with(text, arguments::<MySql>(values)?);
        let limit = self.limit();
        let rows = query.fetch(&mut self.conn);
        let result = within(limit, rows.map_ok(|row| read(&row)).try_collect()).await;
        self.judged(result)
    }

    pub(super) async fn close(self) {
        let _ = within(CLOSE_LIMIT, self.conn.close()).await;
    }

    fn limit(&self) -> Duration {
        match self.access {
            Access::Migrate => MIGRATION_LIMIT,
            Access::Write | Access::Read => STATEMENT_LIMIT,
        }
    }

    /// Gives the connection up after what a server doesn't say of a single statement.
    fn judged<T>(&mut self, result: Result<T, sqlx::Error>) -> Result<T, sqlx::Error> {
        self.used_at = clock::now();
        if let Err(error) = &result {
            self.is_broken |= number(error).is_none_or(|number| ELSEWHERE.contains(&number));
            if matches!(error, sqlx::Error::Io(error) if error.kind() == io::ErrorKind::TimedOut) {
                // It may let us in again and hang again.
                self.servers.good.store(self.next, Ordering::Relaxed);
            }
        }
        result
    }

    async fn run_text(&mut self, texts: impl SqlSafeStr) -> Result<(), sqlx::Error> {
        let limit = self.limit();
        let result = within(limit, raw_sql(texts).execute(&mut self.conn)).await;
        self.judged(result).map(|_| ())
    }

    /// Waits for the other collectors, and writes down who has the turn. The text differs each time, so
    /// that a Galera cluster sees a conflict where two of its nodes are written to at once.
    async fn take_turn(&mut self) -> Result<bool, sqlx::Error> {
        let written = self.written.map(|turn| format!("{} {turn}", self.name));
        self.turn += 1;
        let start = self.start_transaction();
        let texts = format!(
            "{start}; SELECT writer FROM ha_writer WHERE id = 1 FOR UPDATE; \
             UPDATE ha_writer SET writer = '{} {}' WHERE id = 1",
            self.name, self.turn
        );
        let work = raw_sql(AssertSqlSafe(texts)).fetch_one(&mut self.conn);
        let result = within(STATEMENT_LIMIT, work).await;
        let last: String = self.judged(result)?.try_get_unchecked(0)?;
        Ok(written != Some(last))
    }

    /// The statements that start a write transaction, which the server ends if it stays idle.
    pub(super) fn start_transaction(&self) -> String {
        // MySQL has no idle_transaction_timeout. Its wait_timeout would also close the connection
        // between transactions, so it is lowered only for their duration.
        let idle_limit = match self.is_mariadb {
            true => String::new(),
            false => format!("SET SESSION wait_timeout = {IDLE_SECONDS_MAX}; "),
        };
        format!("{idle_limit}START TRANSACTION")
    }

    /// Commits or rolls back, and lifts the idle limit that [`Self::start_transaction`] set on MySQL.
    async fn end_transaction(&mut self, statement: &'static str) -> Result<(), sqlx::Error> {
        if self.is_mariadb {
            return self.run_text(statement).await;
        }
        let texts = format!("{statement}; SET SESSION wait_timeout = DEFAULT");
        self.run_text(AssertSqlSafe(texts)).await
    }
}
