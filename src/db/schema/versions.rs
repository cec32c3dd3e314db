//! Reads and records which schema version a database has.
//!
//! The table `ha_schema` has a row for each compatibility version that the database has reached. It may also hold two
//! other kinds of row: the marker [`TAKEN_OVER`], and the versions of release 0.1, which were numbered differently.

use sqlx::AssertSqlSafe;

use super::view;
use crate::error::StoreError;
use crate::session::{DbSession, values};

/// The compatibility version. Raising it locks out all older programs.
pub(super) const SCHEMA_VERSION: i64 = 4;

/// The compatibility version of releases 0.2 to 0.7. Release 0.1 would mistake 2 and 3 for its own versions.
pub(super) const BASELINE_VERSION: i64 = 1;

/// The compatibility version that stands for any schema of release 0.1.
const RELEASE_0_1_VERSION: i64 = 0;

/// The number of the `ha_schema` row that marks a database adopted from Ceilometer or release 0.1. By default, its
/// history is neither downsampled nor expired.
pub(super) const TAKEN_OVER: i64 = -1;

/// The rows that release 0.1 wrote to `ha_schema`. Numbering restarted after that release, so only the descriptions
/// identify them.
const LEGACY_ROWS: [(i64, &str); 3] = [
    (1, "current state, paths, and what was seen"),
    (
        2,
        "observers, complete rounds of instances, and the quarantine",
    ),
    (3, "keys that hosts prove themselves by, and retired epochs"),
];

/// Compatibility versions.
pub(super) const SCHEMA_LOG: VersionLog = VersionLog("ha_schema");
/// Migrations.
pub(super) const MIGRATION_LOG: VersionLog = VersionLog("ha_migration");

/// The schema found in a database.
pub(super) struct Installed {
    tables: Vec<String>,
    views: Vec<String>,
    /// The highest compatibility version. None if `ha_schema` is missing or empty.
    pub(super) version: Option<i64>,
    /// The highest version recorded by release 0.1. A current schema can also have such rows if that release's `dbsync`
    /// was run on it by mistake.
    pub(super) legacy_version: Option<i64>,
}

impl Installed {
    /// Inspects a database. Fails if its schema is too new for this build.
    pub(super) async fn read(session: &mut DbSession) -> Result<Self, StoreError> {
        let mut tables = Vec::new();
        let mut views = Vec::new();
        for (name, is_view) in list_tables_and_views(session).await? {
            if is_view == 0 {
                tables.push(name);
            } else {
                views.push(name);
            }
        }
        let mut rows: Vec<(i64, String)> = Vec::new();
        if tables.iter().any(|table| table == "ha_schema") {
            let text = "SELECT version, what FROM ha_schema ORDER BY version";
            rows = session
                .fetch_all("failed to read ha_schema", text, vec![])
                .await?;
        }
        let mut version = None;
        let mut legacy_version = None;
        for (number, what) in rows {
            let is_legacy_row = LEGACY_ROWS.contains(&(number, what.as_str()));
            if is_legacy_row {
                legacy_version = Some(number);
            }
            let row_version = if is_legacy_row {
                RELEASE_0_1_VERSION
            } else {
                number
            };
            version = version.max(Some(row_version));
        }
        let known = SCHEMA_VERSION;
        match version {
            Some(found) if found > known => Err(StoreError::NewerSchema { found, known }),
            _ => Ok(Installed {
                tables,
                views,
                version,
                legacy_version,
            }),
        }
    }

    pub(super) fn has_table(&self, name: &str) -> bool {
        self.tables.iter().any(|table| table == name)
    }

    pub(super) fn has_view(&self, name: &str) -> bool {
        self.views.iter().any(|view| view == name)
    }
}

/// A table with one row per applied version.
pub(super) struct VersionLog(&'static str);

impl VersionLog {
    pub(super) async fn create(&self, session: &mut DbSession) -> Result<(), StoreError> {
        let text = format!(
            "CREATE TABLE IF NOT EXISTS {} (
        version INTEGER NOT NULL PRIMARY KEY, what VARCHAR(255) NOT NULL, applied_at BIGINT NOT NULL) TABLE_OPTIONS",
            self.0
        );
        run_ddl(session, "failed to create the schema version table", &text).await
    }

    pub(super) async fn record(
        &self,
        session: &mut DbSession,
        version: i64,
        what: &str,
    ) -> Result<(), StoreError> {
        let table = self.0;
        let now = view::clock(session.engine());
        let text = format!("INSERT INTO {table} (version, what, applied_at) VALUES (?,?,{now})");
        let operation = "failed to record the schema version";
        session
            .run(operation, AssertSqlSafe(text), values![version, what])
            .await?;
        Ok(())
    }
}

/// Runs DDL in which `TABLE_OPTIONS` stands for the engine's table options.
pub(super) async fn run_ddl(
    session: &mut DbSession,
    operation: &'static str,
    text: &str,
) -> Result<(), StoreError> {
    // The MySQL session replaces `OUR_COLLATION` with a collation that its server supports.
    let mysql = " ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION";
    let text = text.replace(" TABLE_OPTIONS", session.engine().choose("", mysql));
    session.run_all(operation, &text).await
}

/// The column names of a table; empty if it does not exist.
pub(super) async fn columns(
    session: &mut DbSession,
    table: &str,
) -> Result<Vec<String>, StoreError> {
    let text = session.engine().choose(
        "SELECT name FROM pragma_table_info(?)",
        "SELECT column_name FROM information_schema.columns \
         WHERE table_schema = DATABASE() AND table_name = ?",
    );
    session
        .fetch_all("failed to list table columns", text, values![table])
        .await
}

/// Lists each name, with 1 for a view and 0 for a table.
async fn list_tables_and_views(session: &mut DbSession) -> Result<Vec<(String, i64)>, StoreError> {
    let text = session.engine().choose(
        "SELECT name, type = 'view' FROM sqlite_master WHERE type IN ('table', 'view')",
        "SELECT CAST(table_name AS CHAR), table_type = 'VIEW' FROM information_schema.tables \
         WHERE table_schema = DATABASE()",
    );
    session
        .fetch_all("failed to list the database's tables", text, vec![])
        .await
}
