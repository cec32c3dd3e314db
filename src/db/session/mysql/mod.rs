//! MySQL and MariaDB connections, with failover between the configured servers.
//!
//! Every write transaction first locks the single row of `ha_writer`. This serializes collectors,
//! which prevents deadlocks and duplicate `resource` rows, and shows each collector whether another
//! has written since its last transaction. The row is updated at the commit, and only if the
//! transaction has written something else.

mod migration_lock;
mod transaction;

use std::future::Future;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::TryStreamExt as _;
use ha_config::{Connection, Endpoint, MysqlConnection, TlsMode};
use ha_model::Secret;
use ha_support::clock;
use parking_lot::Mutex;
use sqlx::mysql::{
    MySqlConnectOptions, MySqlConnection, MySqlDatabaseError, MySqlRow, MySqlSslMode,
};
use sqlx::{
    AssertSqlSafe, ConnectOptions as _, Connection as _, Execute, Executor as _, MySql, Row as _,
    SqlSafeStr, SqlStr, raw_sql,
};

use self::migration_lock::MigrationLock;
use self::transaction::WriteTransaction;
use super::statements::through_variables;
use super::writer_log::{self, OtherWriters};
use super::{Access, SqlDone, SqlTable, SqlValue, arguments};
use crate::error::{MYSQL_CONFLICTS, StoreError, StoreErrorKind};

/// The timeout for connecting and logging in, after which the next server is tried.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// The timeout for one statement. If it expires, the server or its disk is assumed to hang. The connection is then
/// dropped, along with its open transaction.
const STATEMENT_LIMIT: Duration = Duration::from_secs(10);

/// The timeout for one DDL statement. Copying a table with hundreds of millions of rows takes hours.
const MIGRATION_LIMIT: Duration = Duration::from_secs(24 * 3600);

/// The timeout for closing a connection.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);

/// How many seconds a statement waits for another collector's lock. It is well below [`STATEMENT_LIMIT`], so that the
/// server reports a lock timeout first.
const LOCK_SECONDS: u32 = 3;

/// How many seconds a transaction may be idle before the server ends it. A batch's statements follow each other within
/// milliseconds. Only a suspended collector is slower, and it must not block the others for so long that their
/// heartbeats have a gap.
const IDLE_SECONDS_MAX: u32 = 2;

/// Like [`IDLE_SECONDS_MAX`], for a transaction that does not lock `ha_writer`, and so blocks no collector. The limit
/// is longer because the leading decider loses its leadership if its commit fails.
pub(super) const CONCURRENT_IDLE_SECONDS_MAX: u32 = 5;

/// The size of the prepared statement cache, which exceeds the number of distinct statements.
const STATEMENTS_MAX: usize = 256;

/// A connection that has been idle for longer than this is pinged before use, since a server or proxy may have closed
/// it. A running collector writes every second, so it needs no pings.
const PING_AFTER: Duration = Duration::from_secs(2);

/// The minimum time between two attempts to return to the first server in the list.
///
/// Collectors that write to different Galera nodes conflict with each other, so after a conflict they return to the
/// first server. If only this host cannot reach that server, the conflicts continue, and each attempt wastes
/// [`CONNECT_LIMIT`].
const RETURN_TO_FIRST_INTERVAL: Duration = Duration::from_secs(300);

/// `ER_ACCESS_DENIED_ERROR`.
const ACCESS_DENIED: u16 = 1045;

/// `ER_LOCK_WAIT_TIMEOUT`.
const LOCK_WAIT_TIMEOUT: u16 = 1205;

/// Errors for a database that the user may not access (1044) or that does not exist (1049).
const NO_DATABASE: [u16; 2] = [1044, 1049];

/// Errors that call for failover to another server: it is cut off from its cluster (1047), shutting down (1053), or
/// read-only (1290, 1792 and 1836).
const FAILOVER_ERRORS: [u16; 5] = [1047, 1053, 1290, 1792, 1836];

/// Errors for a table (1050), column (1060) or index (1061) that already exists, as after an interrupted migration.
const ALREADY_EXISTS: [u16; 3] = [1050, 1060, 1061];

/// The placeholder in DDL for a binary `utf8mb4` collation in which trailing spaces are significant. MySQL and MariaDB
/// name it differently.
const COLLATION: &str = "OUR_COLLATION";

/// The servers of a database, and the index of the one to try first.
#[derive(Debug, Clone)]
pub struct MysqlServers {
    connection: Arc<MysqlConnection>,
    preferred: Arc<AtomicUsize>,
    /// When the preference was last reset to the first server.
    returned_to_first_at: Arc<Mutex<Option<Instant>>>,
}

impl MysqlServers {
    pub(super) fn new(connection: MysqlConnection) -> Self {
        MysqlServers {
            connection: Arc::new(connection),
            preferred: Arc::default(),
            returned_to_first_at: Arc::default(),
        }
    }

    /// Makes the next connection start at the top of the list. Does nothing and returns false if that was already done
    /// within [`RETURN_TO_FIRST_INTERVAL`].
    fn try_prefer_first(&self, now: Instant) -> bool {
        let mut returned_at = self.returned_to_first_at.lock();
        if returned_at.is_some_and(|at| now < at + RETURN_TO_FIRST_INTERVAL) {
            return false;
        }
        *returned_at = Some(now);
        self.preferred.store(0, Ordering::Relaxed);
        true
    }

    /// Makes the next connection start at the server that follows the one at `index`.
    fn prefer_next_after(&self, index: usize) {
        let next = (index + 1) % self.connection.endpoints.len();
        self.preferred.store(next, Ordering::Relaxed);
    }

    /// The database's display name, without the password.
    pub(super) fn shown(&self) -> String {
        Connection::Mysql((*self.connection).clone()).to_string()
    }

    /// Connects to the last working server, or else to the next one that works. Read-only servers are accepted only for
    /// reading, and a Galera donor only if no other server works. If all fail, returns the first permanent error, or
    /// else the last error.
    pub(super) async fn connect(&self, access: Access) -> Result<MysqlSession, StoreError> {
        let endpoints = self.connection.endpoints.iter().enumerate();
        let first = self.preferred.load(Ordering::Relaxed);
        // Start at the preferred server, and wrap around to the ones before it.
        let in_turn = endpoints.clone().skip(first).chain(endpoints.take(first));
        let mut failure: Option<StoreError> = None;
        let mut donor = None;
        for (index, endpoint) in in_turn {
            match self.connect_to(index, endpoint, access).await {
                Ok(session) if session.cluster == ClusterNode::Donor => {
                    donor.get_or_insert(session);
                }
                Ok(session) => {
                    // Prefer this server from now on, unless another session has changed the preference meanwhile.
                    let order = Ordering::Relaxed;
                    let _ = self.preferred.compare_exchange(first, index, order, order);
                    return Ok(session);
                }
                Err(error) => {
                    let has_permanent_failure = failure
                        .as_ref()
                        .is_some_and(|earlier| earlier.kind() == StoreErrorKind::Lasting);
                    if !has_permanent_failure {
                        failure = Some(error);
                    }
                }
            }
        }
        donor.ok_or_else(|| failure.unwrap_or_else(|| StoreError::NoServer(self.shown())))
    }

    /// Opens and configures a session on one server. `index` is its position in the list of servers.
    async fn connect_to(
        &self,
        index: usize,
        endpoint: &Endpoint,
        access: Access,
    ) -> Result<MysqlSession, StoreError> {
        let connecting = async {
            let mut conn = self.log_in(endpoint).await?;
            let server = ServerInfo::read(&mut conn).await?;
            let settings = session_settings(access, server.is_mariadb, server.cluster);
            raw_sql(AssertSqlSafe(settings)).execute(&mut conn).await?;
            Ok((conn, server))
        };
        let connected = with_timeout(CONNECT_LIMIT, connecting).await;
        let (conn, server) = connected.map_err(|source| self.connect_error(endpoint, source))?;
        if server.cluster == ClusterNode::Outside {
            return Err(StoreError::OutsideCluster(endpoint.to_string()));
        }
        if server.is_read_only && access != Access::Read {
            return Err(StoreError::ReadOnlyServer(endpoint.to_string()));
        }
        // The session's name must be unique, but need not be unpredictable.
        let random = || RandomState::new().build_hasher().finish();
        Ok(MysqlSession {
            conn,
            access,
            is_mariadb: server.is_mariadb,
            cluster: server.cluster,
            transaction: None,
            is_broken: false,
            name: format!("{:016x}{:016x}", random(), random()),
            transaction_number: u32::try_from(random() >> 32).unwrap_or_default(),
            writer_row: WriterRow::default(),
            has_written: false,
            used_at: clock::now(),
            migration_lock: None,
            servers: self.clone(),
            endpoint: endpoint.clone(),
            index,
        })
    }

    /// Opens an authenticated connection.
    ///
    /// When a password is not in MySQL's `caching_sha2_password` cache, sqlx asks for the server's RSA key. On a Unix
    /// socket, the server expects the cleartext password instead and denies access. sqlx sends the cleartext password
    /// only over TLS, so the login is repeated with TLS. A successful login also fills the cache.
    async fn log_in(&self, endpoint: &Endpoint) -> Result<MySqlConnection, sqlx::Error> {
        let options = self.options(endpoint);
        let is_socket = matches!(endpoint, Endpoint::Unix(_));
        let denied = match options.connect().await {
            Ok(conn) => return Ok(conn),
            Err(error) if is_socket && error_number(&error) == Some(ACCESS_DENIED) => error,
            Err(error) => return Err(error),
        };
        match options.ssl_mode(MySqlSslMode::Required).connect().await {
            Err(sqlx::Error::Tls(_)) => Err(sqlx::Error::InvalidArgument(format!(
                "{denied}; if the password is correct and the account uses caching_sha2_password, \
                 connect over TCP or enable TLS on the server"
            ))),
            result => result,
        }
    }

    /// Converts a failure to connect to a server into the error for the operator.
    fn connect_error(&self, endpoint: &Endpoint, source: sqlx::Error) -> StoreError {
        let MysqlConnection { user, database, .. } = &*self.connection;
        let user = user.clone();
        match error_number(&source) {
            Some(number) if NO_DATABASE.contains(&number) => StoreError::NoMysqlDatabase {
                database: database.clone(),
                user,
            },
            _ => StoreError::Connecting {
                user,
                place: endpoint.to_string(),
                source: with_login_advice(source),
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
            // Disable sqlx's session settings; `session_settings` defines all of them in one place.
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

/// What a server reports about itself after the login.
struct ServerInfo {
    is_mariadb: bool,
    is_read_only: bool,
    cluster: ClusterNode,
}

impl ServerInfo {
    async fn read(conn: &mut MySqlConnection) -> Result<Self, sqlx::Error> {
        let query = raw_sql("SELECT version() LIKE '%MariaDB%', @@global.read_only");
        let row = query.fetch_one(&mut *conn).await?;
        let is_mariadb = row.try_get_unchecked::<i64, _>(0)? != 0;
        // `read_only` is a number, except on MariaDB 12, where it is OFF, ON, NO_LOCK or NO_LOCK_NO_ADMIN.
        let is_read_only = !matches!(row.try_get_unchecked::<&str, _>(1)?, "0" | "OFF");
        Ok(ServerInfo {
            is_mariadb,
            is_read_only,
            cluster: ClusterNode::detect(conn).await?,
        })
    }
}

/// A server's status in a Galera cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClusterNode {
    /// The server is not a cluster node.
    Standalone,
    /// The node belongs to the primary component and is synchronized.
    Ready,
    /// The node sends its state to a joining node, or is desynchronized for a backup. It may block every statement
    /// meanwhile, and for minutes longer if the joining node loses power.
    Donor,
    /// The node is cut off or still receiving a state transfer. It accepts logins but rejects queries.
    Outside,
}

impl ClusterNode {
    async fn detect(conn: &mut MySqlConnection) -> Result<Self, sqlx::Error> {
        // These statements work in any node state, and return no rows on plain MySQL.
        let query = "SHOW GLOBAL VARIABLES LIKE 'wsrep_on'; SHOW GLOBAL STATUS LIKE 'wsrep_ready'; \
             SHOW GLOBAL STATUS LIKE 'wsrep_local_state_comment'";
        let rows = raw_sql(query).fetch_all(conn).await?;
        let answers: Vec<&str> = rows
            .iter()
            .map(|row| row.try_get_unchecked(1))
            .collect::<Result<_, _>>()?;
        Ok(match answers[..] {
            ["ON", "ON", "Donor/Desynced"] => ClusterNode::Donor,
            ["ON", "ON", ..] => ClusterNode::Ready,
            ["ON", _, ..] => ClusterNode::Outside,
            _ => ClusterNode::Standalone,
        })
    }
}

/// Replaces the error about an authentication plug-in that sqlx does not support with one that names the remedy. sqlx
/// has no code for that error, so it is recognised by its text. Other errors are returned unchanged.
fn with_login_advice(error: sqlx::Error) -> sqlx::Error {
    let sqlx::Error::Protocol(text) = &error else {
        return error;
    };
    let Some(plugin) = text
        .strip_prefix("unknown authentication plugin: ")
        .and_then(|rest| rest.split(' ').next())
    else {
        return error;
    };
    sqlx::Error::InvalidArgument(format!(
        "the account logs in with the plug-in {plugin}, which is not supported; run ALTER USER to give it \
         mysql_native_password on MariaDB, or caching_sha2_password on MySQL"
    ))
}

/// The statements that configure a session, regardless of the server's defaults.
fn session_settings(access: Access, is_mariadb: bool, cluster: ClusterNode) -> String {
    let collation = collation(is_mariadb);
    // A writer must see the previous writer's commits. A reader needs a consistent snapshot.
    let isolation = match access {
        Access::Read => "REPEATABLE READ",
        Access::Migrate | Access::Write => "READ COMMITTED",
    };
    let idle = match access {
        Access::Write if is_mariadb => format!(", idle_transaction_timeout = {IDLE_SECONDS_MAX}"),
        // Make a lagging node catch up before it answers.
        Access::Read if cluster != ClusterNode::Standalone => ", wsrep_sync_wait = 1".to_owned(),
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

/// Applies a timeout to a database call.
async fn with_timeout<T>(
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

/// The server's error number; None if the error did not come from the server.
fn error_number(error: &sqlx::Error) -> Option<u16> {
    let sqlx::Error::Database(refused) = error else {
        return None;
    };
    let refused = refused.try_downcast_ref::<MySqlDatabaseError>()?;
    Some(refused.number())
}

/// Whether the error makes the connection unusable, as opposed to failing only one statement.
fn breaks_connection(error: &sqlx::Error) -> bool {
    match error_number(error) {
        Some(number) => FAILOVER_ERRORS.contains(&number),
        // The error comes from the driver or the network, not from the server.
        None => true,
    }
}

fn is_timeout(error: &sqlx::Error) -> bool {
    matches!(error, sqlx::Error::Io(error) if error.kind() == io::ErrorKind::TimedOut)
}

fn is_conflict(error: &sqlx::Error) -> bool {
    error_number(error).is_some_and(|number| MYSQL_CONFLICTS.contains(&number))
}

fn already_exists(error: &sqlx::Error) -> bool {
    error_number(error).is_some_and(|number| ALREADY_EXISTS.contains(&number))
}

/// The collation that [`COLLATION`] stands for. Sessions use it too, so that parameters compare like the `ha_*`
/// columns.
fn collation(is_mariadb: bool) -> &'static str {
    if is_mariadb {
        "utf8mb4_nopad_bin"
    } else {
        "utf8mb4_0900_bin"
    }
}

/// What a session knows about the text in the row of `ha_writer`. Each commit changes that text. If a transaction finds
/// the text that the session last committed, no other session has written in between.
#[derive(Debug, Default)]
struct WriterRow {
    /// The text that the open transaction found when it locked the row.
    found: String,
    /// The text that the open transaction will commit if it writes anything. None unless it uses the lock on the row.
    to_commit: Option<String>,
    /// The text after the session's last commit, if known.
    last_committed: Option<String>,
}

/// A connection to a server.
#[derive(Debug)]
pub struct MysqlSession {
    conn: MySqlConnection,
    access: Access,
    pub(super) is_mariadb: bool,
    /// The server's status when the connection was opened.
    cluster: ClusterNode,
    /// The open write transaction.
    transaction: Option<WriteTransaction>,
    /// Whether the connection is unusable.
    is_broken: bool,
    /// The session's name in `ha_writer`.
    name: String,
    /// Counts the session's write transactions, from a random start.
    transaction_number: u32,
    writer_row: WriterRow,
    /// Whether the open transaction has run a statement that can change rows, other than [private](SqlTable::private) ones.
    has_written: bool,
    /// When the last statement finished.
    used_at: Instant,
    migration_lock: Option<MigrationLock>,
    servers: MysqlServers,
    /// The connected server.
    endpoint: Endpoint,
    /// Its position in the list of servers.
    index: usize,
}

impl MysqlSession {
    pub(super) fn is_on_galera(&self) -> bool {
        self.cluster != ClusterNode::Standalone
    }

    /// Whether the connection is still open. A recently used connection is assumed to be open, without a ping.
    pub(super) async fn is_alive(&mut self) -> bool {
        if clock::now().saturating_duration_since(self.used_at) < PING_AFTER {
            return true;
        }
        let result = with_timeout(CONNECT_LIMIT, self.conn.ping()).await;
        self.record_result(result).is_ok()
    }

    /// Takes the lock that the session's kind of write needs: the migration lock, or else the row of `ha_writer`.
    /// Returns what is known about other writers since this session's last commit.
    pub(super) async fn begin_write(&mut self) -> Result<OtherWriters, sqlx::Error> {
        match self.access {
            Access::Migrate => {
                self.lock_migration().await?;
                Ok(OtherWriters::Unknown)
            }
            Access::Write | Access::Read => self.lock_writer().await,
        }
    }

    /// Makes the commit append this collector's name to the log in `ha_writer`, instead of replacing the text with the
    /// session's name. Other collectors read that log to learn who has written since their last transaction.
    pub(super) fn mark_as_collector(&mut self, collector: &str) {
        self.writer_row.to_commit = Some(writer_log::append(
            &self.writer_row.found,
            collector,
            self.transaction_number,
        ));
    }

    pub(super) async fn commit(&mut self) -> Result<(), sqlx::Error> {
        // Forget the last committed text until this commit has succeeded. If the commit gets no reply, it is unknown
        // which text `ha_writer` holds.
        let mut committed_text = self.writer_row.last_committed.take();
        if self.access == Access::Migrate {
            return self.unlock_migration().await;
        }
        if self.has_written
            && let Some(text) = self.writer_row.to_commit.clone()
        {
            let update = format!("UPDATE ha_writer SET writer = '{text}' WHERE id = 1");
            self.run_text(AssertSqlSafe(update)).await?;
            committed_text = Some(text);
        }
        let commit = match self.transaction {
            Some(transaction) => transaction.commit(),
            None => "COMMIT".to_owned(),
        };
        self.end_transaction(commit).await?;
        self.writer_row.last_committed = committed_text;
        self.writer_row.to_commit = None;
        Ok(())
    }

    pub(super) async fn rollback(&mut self) -> Result<(), sqlx::Error> {
        if self.is_broken {
            // Any error makes the caller drop the connection, and the server then ends the transaction.
            return Err(sqlx::Error::WorkerCrashed);
        }
        self.writer_row.to_commit = None;
        let rollback = match self.transaction {
            Some(transaction) => transaction.rollback(),
            None => "ROLLBACK".to_owned(),
        };
        self.end_transaction(rollback).await
    }

    pub(super) async fn run(
        &mut self,
        text: SqlStr,
        values: Vec<SqlValue>,
    ) -> Result<SqlDone, sqlx::Error> {
        self.has_written = true;
        let query = sqlx::query_with(text, arguments::<MySql>(values)?);
        self.execute(query).await
    }

    /// Runs a statement that `statements` has built for this server.
    pub(super) async fn write_rows(
        &mut self,
        table: &SqlTable,
        text: String,
        mut values: Vec<SqlValue>,
    ) -> Result<(), sqlx::Error> {
        self.has_written |= !table.is_private;
        if self.is_mariadb {
            let (assignments, statement) = through_variables(&text, &mut values);
            let values = arguments::<MySql>(values)?;
            self.execute(sqlx::query_with(AssertSqlSafe(assignments), values))
                .await?;
            self.execute(raw_sql(AssertSqlSafe(statement))).await?;
        } else {
            let values = arguments::<MySql>(values)?;
            self.execute(sqlx::query_with(AssertSqlSafe(text), values))
                .await?;
        }
        Ok(())
    }

    async fn execute<'q>(
        &mut self,
        statement: impl Execute<'q, MySql> + 'q,
    ) -> Result<SqlDone, sqlx::Error> {
        let limit = self.statement_timeout();
        let result = with_timeout(limit, self.conn.execute(statement)).await;
        let result = self.record_result(result);
        // Galera can roll a transaction back without reporting an error. A later write may then fail because it clashes
        // with the other node's rows. Report the rollback instead of that failure, which is only its consequence.
        let may_hide_conflict = result.as_ref().is_err_and(|error| !is_conflict(error));
        if may_hide_conflict && !self.is_broken {
            self.fail_if_rolled_back().await?;
        }
        let done = result?;
        Ok(SqlDone {
            changed: done.rows_affected(),
            last_id: i64::try_from(done.last_insert_id()).unwrap_or(i64::MAX),
        })
    }

    /// Returns an error if Galera has silently rolled back the open transaction.
    async fn fail_if_rolled_back(&mut self) -> Result<(), sqlx::Error> {
        match self.transaction.and_then(WriteTransaction::rollback_check) {
            Some(check) => self.run_text(check).await,
            None => Ok(()),
        }
    }

    /// Runs statements without parameters. In a migration they run one by one, and objects that an interrupted run
    /// already created are skipped.
    pub(super) async fn run_all(&mut self, texts: &str) -> Result<(), sqlx::Error> {
        self.has_written = true;
        if self.access != Access::Migrate {
            return self.run_text(AssertSqlSafe(texts)).await;
        }
        let texts = texts.replace(COLLATION, collation(self.is_mariadb));
        let texts = texts.split(";\n").map(str::trim);
        for text in texts.filter(|text| !text.is_empty()) {
            match self.run_text(AssertSqlSafe(text.to_owned())).await {
                Err(error) if already_exists(&error) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Converts each row as it arrives, to bound memory use.
    pub(super) async fn fetch_all<T>(
        &mut self,
        text: SqlStr,
        values: Vec<SqlValue>,
        read: impl Fn(&MySqlRow) -> T,
    ) -> Result<Vec<T>, sqlx::Error> {
        let query = sqlx::query_with(text, arguments::<MySql>(values)?);
        let limit = self.statement_timeout();
        let rows = query.fetch(&mut self.conn);
        let result = with_timeout(limit, rows.map_ok(|row| read(&row)).try_collect()).await;
        self.record_result(result)
    }

    pub(super) async fn close(self) {
        let _ = with_timeout(CLOSE_LIMIT, self.conn.close()).await;
    }

    fn statement_timeout(&self) -> Duration {
        match self.access {
            Access::Migrate => MIGRATION_LIMIT,
            Access::Write | Access::Read => STATEMENT_LIMIT,
        }
    }

    /// Notes that the connection was used, handles the effect of an error on it, and passes the result through.
    fn record_result<T>(&mut self, result: Result<T, sqlx::Error>) -> Result<T, sqlx::Error> {
        self.used_at = clock::now();
        if let Err(error) = &result {
            self.plan_failover(error);
        }
        result
    }

    /// Decides after an error whether this connection is given up, and which server the next connection tries first.
    fn plan_failover(&mut self, error: &sqlx::Error) {
        // A node that has become a donor shows that only by lock timeouts. A new connection reads its status again.
        let may_be_donor = self.is_on_galera()
            && self.access != Access::Migrate
            && error_number(error) == Some(LOCK_WAIT_TIMEOUT);
        if breaks_connection(error) || may_be_donor {
            self.is_broken = true;
        }
        if is_timeout(error) {
            // The server might accept a new connection and hang again.
            self.servers.prefer_next_after(self.index);
        }
        if is_conflict(error) {
            self.return_to_first_server();
        }
    }

    /// Handles a conflict. Despite the lock on `ha_writer`, one arises if another collector writes to another Galera
    /// node. Both then reconnect from the top of the server list, and so end up on the same node.
    fn return_to_first_server(&mut self) {
        let uses_writer_lock = self.writer_row.to_commit.is_some();
        let is_on_first_server = self.index == 0;
        if !uses_writer_lock || is_on_first_server {
            return;
        }
        if self.servers.try_prefer_first(self.used_at) {
            // Force a new connection.
            self.is_broken = true;
        }
    }

    async fn run_text(&mut self, texts: impl SqlSafeStr) -> Result<(), sqlx::Error> {
        let limit = self.statement_timeout();
        let result = with_timeout(limit, raw_sql(texts).execute(&mut self.conn)).await;
        self.record_result(result).map(|_| ())
    }

    /// Begins a transaction and locks `ha_writer`. The value that the commit stores there differs each
    /// time, so that Galera detects concurrent writes on two nodes as a conflict.
    async fn lock_writer(&mut self) -> Result<OtherWriters, sqlx::Error> {
        self.transaction_number = self.transaction_number.wrapping_add(1);
        let start = self.start_transaction(IDLE_SECONDS_MAX);
        let texts = format!("{start}; SELECT writer FROM ha_writer WHERE id = 1 FOR UPDATE");
        self.writer_row.to_commit = Some(format!("{} {}", self.name, self.transaction_number));
        self.has_written = false;
        let work = raw_sql(AssertSqlSafe(texts)).fetch_one(&mut self.conn);
        let result = with_timeout(STATEMENT_LIMIT, work).await;
        self.writer_row.found = self.record_result(result)?.try_get_unchecked(0)?;
        Ok(writer_log::other_writers(
            &self.writer_row.found,
            self.writer_row.last_committed.as_deref(),
        ))
    }

    /// The statements that start a write transaction, which the server ends if it stays idle.
    pub(super) fn start_transaction(&mut self, idle_seconds: u32) -> String {
        let transaction = WriteTransaction {
            lowers_wait_timeout: !self.is_mariadb,
            is_on_galera: self.is_on_galera(),
        };
        self.transaction.insert(transaction).start(idle_seconds)
    }

    /// Runs the statements that commit or roll back the open transaction. If they fail, `self.transaction` stays set,
    /// so that the rollback that follows still restores the session's settings.
    async fn end_transaction(&mut self, texts: String) -> Result<(), sqlx::Error> {
        self.run_text(AssertSqlSafe(texts)).await?;
        self.transaction = None;
        Ok(())
    }
}
