//! Migrates a database of release 0.1. The suffix `3bc7489` in table names is that release's commit hash.
//!
//! 1. Tables whose layout has changed are renamed to `NAME_3bc7489`.
//! 2. The tables of the baseline are created as in a new database.
//! 3. One transaction copies the rows and replaces the version in `ha_schema`.
//! 4. The renamed tables are dropped, and the migrations since the baseline are applied.
//!
//! Until step 3 commits, the database counts as unmigrated and the old rows are untouched.

use ha_model::{INTERVAL, Value, believed_for, declared_interval};

use super::migrations;
use super::versions::{BASELINE_VERSION, Installed, SCHEMA_LOG, TAKEN_OVER, columns, run_ddl};
use crate::error::StoreError;
use crate::json;
use crate::plan::rows::MAX_TEXT;
use crate::session::{DbSession, Engine, OnConflict, SqlColumn, SqlTable, UpdateClauses, table};

const OPERATION: &str = "failed to migrate the schema of release 0.1";

/// The tables whose layout has changed.
const REBUILT: [&str; 5] = [
    "ha_state",
    "ha_observer",
    "ha_round",
    "ha_seen",
    "ha_host_key",
];

/// The migrations of release 0.1, for a database that has not reached its version 3.
const OLD_MIGRATIONS: [(i64, &str, &str); 2] = [
    (
        2,
        include_str!("../sql/3bc7489/ha_2_sqlite.sql"),
        include_str!("../sql/3bc7489/ha_2_mysql.sql"),
    ),
    (
        3,
        include_str!("../sql/3bc7489/ha_3_sqlite.sql"),
        include_str!("../sql/3bc7489/ha_3_mysql.sql"),
    ),
];

/// Migrates from the given schema version of release 0.1, or resumes an interrupted migration. Returns a description of
/// the action taken.
pub(super) async fn migrate(
    session: &mut DbSession,
    installed: &Installed,
    version: i64,
) -> Result<String, StoreError> {
    if !installed.has_table(&legacy_name("ha_state")) {
        complete_old_schema(session, version).await?;
    }
    rename_tables(session, installed).await?;
    migrations::create_baseline(session).await?;
    // The copy also fills this table, which nothing reads.
    let host_list = include_str!("../sql/001_legacy_hosts.sql");
    run_ddl(session, OPERATION, host_list).await?;
    copy_rows(session).await?;
    clean_up(session).await?;
    migrations::apply_pending(session).await?;
    Ok("migrated the database of release 0.1".to_owned())
}

/// Whether [`clean_up`] has work to do in a migrated database.
pub(super) fn has_leftovers(installed: &Installed) -> bool {
    let is_left = |table| installed.has_table(&legacy_name(table));
    installed.legacy_version.is_some() || REBUILT.into_iter().any(is_left)
}

/// Removes the old tables and version rows from a migrated database.
pub(super) async fn clean_up(session: &mut DbSession) -> Result<(), StoreError> {
    let drops = REBUILT.map(|table| format!("DROP TABLE IF EXISTS {};\n", legacy_name(table)));
    let text = drops.concat()
        + "DROP TABLE IF EXISTS ha_legacy_host;\nDELETE FROM ha_schema WHERE version IN (2, 3)";
    session.run_all(OPERATION, &text).await
}

fn legacy_name(table: &str) -> String {
    format!("{table}_3bc7489")
}

/// Applies the migrations of release 0.1 that the database lacks, so that its tables have that release's final layout.
async fn complete_old_schema(session: &mut DbSession, version: i64) -> Result<(), StoreError> {
    let found = columns(session, "ha_state").await?;
    if found.is_empty() || found.iter().any(|column| column == "since") {
        let why = "ha_schema is that of release 0.1 but ha_state is not; restore all tables from the same backup";
        return Err(StoreError::Foreign(why.to_owned()));
    }
    for (to, sqlite, mysql) in OLD_MIGRATIONS {
        if to > version {
            let text = session.engine().choose(sqlite, mysql);
            session.run_all(OPERATION, text).await?;
        }
    }
    Ok(())
}

async fn rename_tables(session: &mut DbSession, installed: &Installed) -> Result<(), StoreError> {
    if session.engine() == Engine::Sqlite {
        // Drop the index because SQLite's index names are global. The pragma prevents SQLite from rewriting an
        // operator's own views to use the renamed tables.
        let text = "DROP INDEX IF EXISTS ix_ha_state_meter; PRAGMA legacy_alter_table = ON";
        session.run_all(OPERATION, text).await?;
    }
    for table in REBUILT {
        let renamed = legacy_name(table);
        if !installed.has_table(&renamed) {
            let text = format!("ALTER TABLE {table} RENAME TO {renamed}");
            session.run_all(OPERATION, &text).await?;
        }
    }
    Ok(())
}

/// Copies the old rows into the new tables and records the new schema version, in one transaction.
async fn copy_rows(session: &mut DbSession) -> Result<(), StoreError> {
    // On SQLite the whole migration is already one transaction.
    let needs_transaction = session.engine() == Engine::Mysql;
    if needs_transaction {
        session.run_all(OPERATION, "START TRANSACTION").await?;
    }
    let text = include_str!("../sql/3bc7489/copy.sql");
    session.run_all(OPERATION, text).await?;
    derive_columns(session).await?;
    session.run_all(OPERATION, "DELETE FROM ha_schema").await?;
    // Release 0.1 kept all history by default. Without this row, the default retention would delete most of it.
    let origin = "migrated from release 0.1 with its history";
    SCHEMA_LOG.record(session, TAKEN_OVER, origin).await?;
    let baseline = migrations::BASELINE.description;
    SCHEMA_LOG
        .record(session, BASELINE_VERSION, baseline)
        .await?;
    if needs_transaction {
        session.run_all(OPERATION, "COMMIT").await?;
    }
    Ok(())
}

/// Fills the columns that the writer derives from metadata. SQL's JSON functions would fail the
/// whole migration on one damaged row.
async fn derive_columns(session: &mut DbSession) -> Result<(), StoreError> {
    const STATES: SqlTable = table("ha_state", OPERATION, OnConflict::Fail);
    let text = "SELECT observer, meter, resource_id, metadata FROM ha_state";
    let states: Vec<(String, String, String, String)> =
        session.fetch_all(OPERATION, text, vec![]).await?;
    let rows = states
        .into_iter()
        .map(|(reporter, meter, resource, metadata)| {
            derived_row(reporter, meter, resource, &metadata)
        })
        .collect();
    let set = "believed_for = wanted.validity, cluster = NULLIF(wanted.tag, '')";
    let on = "ha_state.observer = wanted.key_observer AND ha_state.meter = wanted.key_meter \
         AND ha_state.resource_id = wanted.key_resource";
    session
        .change(&STATES, UpdateClauses { set, on }, rows)
        .await?;
    let text = "UPDATE ha_observer SET believed_for = coalesce((SELECT state.believed_for FROM ha_state AS state \
         WHERE state.observer = ha_observer.observer ORDER BY state.epoch DESC, state.seq DESC LIMIT 1), 0)";
    session.run_all(OPERATION, text).await
}

/// A state's key, with the timeout and the cluster that its metadata declares.
fn derived_row(
    reporter: String,
    meter: String,
    resource: String,
    metadata: &str,
) -> Vec<SqlColumn> {
    let metadata = json::read_map(metadata).unwrap_or_default();
    let validity = believed_for(metadata.get(INTERVAL).and_then(declared_interval));
    let validity = i64::try_from(validity.as_micros()).unwrap_or(i64::MAX);
    let cluster = metadata.get("cluster").and_then(Value::as_str);
    let cluster = cluster.filter(|name| name.chars().count() <= MAX_TEXT);
    vec![
        ("key_observer", reporter.into()),
        ("key_meter", meter.into()),
        ("key_resource", resource.into()),
        ("validity", validity.into()),
        ("tag", cluster.unwrap_or_default().into()),
    ]
}
