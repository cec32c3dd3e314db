//! Creates Ceilometer's history tables, or adopts those of an existing Ceilometer database.
//!
//! Ceilometer records its schema version in the table `migrate_version`. This project records its own in `ha_schema`.

use super::versions::{Installed, SCHEMA_LOG, TAKEN_OVER, columns};
use crate::error::StoreError;
use crate::session::{DbSession, values};

/// The Ceilometer schema version of a new database, which an adopted database must have too.
pub(super) const MIGRATE_VERSION: i64 = 45;

/// The columns that the collector writes or that consumers read. A database that lacks one cannot be adopted.
const NEEDED_COLUMNS: &[(&str, &str)] = &[
    ("meter", "id name type unit"),
    (
        "resource",
        "internal_id user_id project_id source_id resource_id resource_metadata metadata_hash",
    ),
    (
        "sample",
        "id meter_id resource_id volume timestamp recorded_at message_signature message_id",
    ),
    ("metadata_text", "id meta_key value"),
    ("metadata_int", "id meta_key value"),
    ("metadata_float", "id meta_key value"),
    ("metadata_bool", "id meta_key value"),
];

/// Creates Ceilometer's tables, or validates the existing ones. Returns a description of the action taken, if any.
pub(super) async fn create_or_adopt(
    session: &mut DbSession,
    installed: &Installed,
) -> Result<Option<String>, StoreError> {
    let migrate_version = read_migrate_version(session, installed).await?;
    // An earlier run was interrupted while creating Ceilometer's tables, which MySQL cannot roll back: `ha_schema`
    // exists, but neither it nor `migrate_version` has a row yet.
    let was_interrupted = installed.has_table("ha_schema")
        && installed.version.is_none()
        && migrate_version.is_none();
    if !has_any_ceilometer_table(installed) || was_interrupted {
        create_tables(session).await?;
        return Ok(Some(format!(
            "created Ceilometer's tables (migrate_version {MIGRATE_VERSION})"
        )));
    }

    check_version(installed, migrate_version)?;
    check_columns(session).await?;
    if installed.version.is_some() {
        // An earlier run has created or adopted the tables.
        return Ok(None);
    }
    SCHEMA_LOG.create(session).await?;
    let what = format!(
        "took over Ceilometer's tables (migrate_version {MIGRATE_VERSION}) with their data"
    );
    SCHEMA_LOG.record(session, TAKEN_OVER, &what).await?;
    Ok(Some(what))
}

/// Reads Ceilometer's own schema version. None if its table or its row is missing.
async fn read_migrate_version(
    session: &mut DbSession,
    installed: &Installed,
) -> Result<Option<i64>, StoreError> {
    if !installed.has_table("migrate_version") {
        return Ok(None);
    }
    let text = "SELECT version FROM migrate_version WHERE repository_id = 'ceilometer'";
    let versions: Vec<i64> = session
        .fetch_all("failed to read migrate_version", text, vec![])
        .await?;
    Ok(versions.first().copied())
}

fn has_any_ceilometer_table(installed: &Installed) -> bool {
    installed.has_table("migrate_version")
        || NEEDED_COLUMNS
            .iter()
            .any(|(table, _)| installed.has_table(table))
}

async fn create_tables(session: &mut DbSession) -> Result<(), StoreError> {
    // `ha_schema` comes first and the version row last, so that the next run can recognise an interruption.
    SCHEMA_LOG.create(session).await?;
    let text = session.engine().choose(
        include_str!("../sql/ceilometer_sqlite.sql"),
        include_str!("../sql/ceilometer_mysql.sql"),
    );
    session
        .run_all("failed to create Ceilometer's tables", text)
        .await?;
    let text = "INSERT INTO migrate_version (repository_id, repository_path, version) \
         VALUES ('ceilometer', 'ceilometer/storage/sqlalchemy/migrate_repo', ?)";
    session
        .run(
            "failed to write migrate_version",
            text,
            values![MIGRATE_VERSION],
        )
        .await?;
    Ok(())
}

/// Refuses tables of another Ceilometer version, or of another application.
fn check_version(installed: &Installed, migrate_version: Option<i64>) -> Result<(), StoreError> {
    let why = match migrate_version {
        Some(MIGRATE_VERSION) => return Ok(()),
        Some(found) => format!("its migrate_version is {found}, expected {MIGRATE_VERSION}"),
        None if installed.has_table("migrate_version") => {
            "its migrate_version table has no row for the repository ceilometer".to_owned()
        }
        None => "it has tables but no migrate_version table".to_owned(),
    };
    Err(StoreError::Foreign(why))
}

/// Refuses tables that lack one of the [`NEEDED_COLUMNS`].
async fn check_columns(session: &mut DbSession) -> Result<(), StoreError> {
    for (table, needed) in NEEDED_COLUMNS {
        let existing = columns(session, table).await?;
        for column in needed.split(' ') {
            if !existing.iter().any(|name| name == column) {
                let why = format!("its table {table} has no column {column}");
                return Err(StoreError::Foreign(why));
            }
        }
    }
    Ok(())
}
