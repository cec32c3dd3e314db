//! The lock that prevents concurrent schema migrations on MySQL and MariaDB.
//!
//! DDL commits implicitly, so the migrating connection cannot hold a row lock and uses `GET_LOCK`.
//! Where a cluster prohibits that, a second connection holds a row lock instead. Either lock is
//! freed when its connection closes, and covers one server, not a whole cluster.

use std::io;

use md5::{Digest as _, Md5};
use sqlx::mysql::MySqlConnection;
use sqlx::{AssertSqlSafe, Connection as _, Row as _, raw_sql};

use super::{
    CLOSE_LIMIT, LOCK_WAIT_TIMEOUT, MIGRATION_LIMIT, MysqlSession, STATEMENT_LIMIT, error_number,
    with_timeout,
};

/// How long to wait for another migration to finish.
const WAIT_SECONDS: u32 = 5;

/// The errors with which Percona XtraDB Cluster and some MariaDB Galera versions refuse `GET_LOCK`.
const PROHIBITED: [u16; 2] = [1105, 1235];

/// `ER_NO_SUCH_TABLE`.
const NO_SUCH_TABLE: u16 = 1146;

const CREATE_TABLE: &str = "CREATE TABLE IF NOT EXISTS ha_migration_lock (id INT NOT NULL PRIMARY KEY) ENGINE=InnoDB; \
     INSERT IGNORE INTO ha_migration_lock VALUES (1)";

/// Takes an exclusive lock even if the row is missing.
const LOCK_ROW: &str =
    "START TRANSACTION; INSERT INTO ha_migration_lock VALUES (1) ON DUPLICATE KEY UPDATE id = 1";

/// A held lock.
#[derive(Debug)]
pub(super) enum MigrationLock {
    /// A `GET_LOCK` lock of this name.
    Named(String),
    /// A connection whose open transaction locks the row of `ha_migration_lock`.
    Row(MySqlConnection),
}

impl MysqlSession {
    pub(super) async fn lock_migration(&mut self) -> Result<(), sqlx::Error> {
        let mut lock = with_timeout(STATEMENT_LIMIT, self.take_named_lock()).await;
        if lock.as_ref().is_err_and(is_get_lock_prohibited) {
            lock = with_timeout(STATEMENT_LIMIT, self.take_row_lock()).await;
        }
        self.migration_lock = Some(self.record_result(lock)?);
        Ok(())
    }

    pub(super) async fn unlock_migration(&mut self) -> Result<(), sqlx::Error> {
        match self.migration_lock.take() {
            Some(MigrationLock::Named(name)) => {
                let text = format!("DO RELEASE_LOCK('{name}')");
                self.run_text(AssertSqlSafe(text)).await
            }
            Some(MigrationLock::Row(conn)) => {
                // If closing fails, dropping the socket releases the lock.
                let _ = with_timeout(CLOSE_LIMIT, conn.close()).await;
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn take_named_lock(&mut self) -> Result<MigrationLock, sqlx::Error> {
        // Lock names are server-wide and limited to 64 characters. The database name is hashed
        // here because MySQL 9.6 has neither SHA1() nor MD5().
        let hash = Md5::digest(self.servers.connection.database.to_lowercase());
        let name = format!("ceilometer_ha {:032x}", u128::from_be_bytes(hash.into()));
        let text = format!("SELECT GET_LOCK('{name}', {WAIT_SECONDS})");
        let row = raw_sql(AssertSqlSafe(text))
            .fetch_one(&mut self.conn)
            .await?;
        // `GET_LOCK` returns 1 if it took the lock, 0 after a timeout, and null after an error.
        match row.try_get_unchecked::<Option<i64>, _>(0)? {
            Some(1) => Ok(MigrationLock::Named(name)),
            _ => Err(lock_busy_error()),
        }
    }

    async fn take_row_lock(&mut self) -> Result<MigrationLock, sqlx::Error> {
        let mut conn = self.servers.log_in(&self.endpoint).await?;
        // This connection is idle during the migration. `wait_timeout` keeps the server from closing it too early.
        let settings = format!(
            "SET SESSION innodb_lock_wait_timeout = {WAIT_SECONDS}, wait_timeout = {}",
            MIGRATION_LIMIT.as_secs()
        );
        raw_sql(AssertSqlSafe(settings)).execute(&mut conn).await?;
        let mut locked = raw_sql(LOCK_ROW).execute(&mut conn).await;
        // Create the table only if it is missing, because on Galera any DDL aborts the transactions that use the table.
        let is_table_missing = locked
            .as_ref()
            .is_err_and(|error| error_number(error) == Some(NO_SUCH_TABLE));
        if is_table_missing {
            let texts = format!("{CREATE_TABLE}; {LOCK_ROW}");
            locked = raw_sql(AssertSqlSafe(texts)).execute(&mut conn).await;
        }
        match locked {
            Ok(_) => Ok(MigrationLock::Row(conn)),
            Err(error) if error_number(&error) == Some(LOCK_WAIT_TIMEOUT) => Err(lock_busy_error()),
            Err(error) => Err(error),
        }
    }
}

fn is_get_lock_prohibited(error: &sqlx::Error) -> bool {
    error_number(error).is_some_and(|number| PROHIBITED.contains(&number))
}

fn lock_busy_error() -> sqlx::Error {
    let message = "another dbsync is running on this database";
    io::Error::new(io::ErrorKind::WouldBlock, message).into()
}
