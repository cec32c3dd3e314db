//! Creates, checks and migrates the database schema.
//!
//! Two tables record its state. `ha_schema` holds the compatibility version, which every program
//! must match exactly. `ha_migration` lists the migrations. Programs tolerate a missing or an unknown one unless it
//! has raised that version.
//!
//! MySQL cannot roll back DDL. Every step is therefore repeatable and is recorded only after it
//! has finished, and the next run completes an interrupted one.

mod ceilometer;
pub mod conditions;
pub mod host_view;
mod info;
mod legacy;
mod migrations;
mod narrow_rows;
mod quiet_layout;
pub(crate) mod quiet_views;
mod versions;
pub mod view;

use self::ceilometer::MIGRATE_VERSION;
pub use self::info::DatabaseInfo;
pub(crate) use self::info::{info, is_taken_over, sample_ids};
use self::versions::{BASELINE_VERSION, Installed, SCHEMA_LOG, SCHEMA_VERSION};
use super::error::StoreError;
use super::session::{Access, DbSession, DbTarget};

/// Refuses a database that this build cannot use.
pub(crate) async fn check(session: &mut DbSession, target: &DbTarget) -> Result<(), StoreError> {
    let known = SCHEMA_VERSION;
    // `Installed::read` itself refuses a newer version.
    let installed = Installed::read(session).await?;
    match installed.version {
        None => Err(StoreError::NoSchema(target.shown())),
        Some(found) if found < known => Err(StoreError::OlderSchema { found, known }),
        Some(_) => Ok(()),
    }
}

/// Converts a query's error to None if a migration is pending, because the query may use a table that does not exist
/// yet.
pub async fn unless_outdated<T>(
    session: &mut DbSession,
    result: Result<T, StoreError>,
) -> Result<Option<T>, StoreError> {
    let error = match result {
        Ok(value) => return Ok(Some(value)),
        Err(error) => error,
    };
    // If the check fails too, the query's error is the one to report.
    let is_migration_pending = matches!(is_migrated(session).await, Ok(false));
    if is_migration_pending {
        Ok(None)
    } else {
        Err(error)
    }
}

/// Whether no migration is pending.
pub(crate) async fn is_migrated(session: &mut DbSession) -> Result<bool, StoreError> {
    let installed = Installed::read(session).await?;
    Ok(migrations::pending(session, &installed).await?.is_empty())
}

/// Creates or migrates the schema. Returns one line per action taken.
pub(crate) async fn dbsync(target: &DbTarget) -> Result<Vec<String>, StoreError> {
    let mut actions = Vec::new();
    actions.extend(target.create().await?);
    let mut session = target.connect(Access::Migrate).await?;
    session.begin_write("failed to lock the schema").await?;
    actions.extend(migrate(&mut session).await?);
    session.commit("failed to commit the migration").await?;
    if actions.is_empty() {
        actions.push(format!(
            "nothing to do: the schema is up to date (version {SCHEMA_VERSION}, Ceilometer version {MIGRATE_VERSION})"
        ));
    }
    let ids = sample_ids(&mut session).await?;
    if !ids.is_wide() {
        actions.push(format!(
            "warning: sample.id is INT and has {:.1} % of its range left: \
             run ceilometer-collector-ha dbsync --widen to make it BIGINT",
            100.0 * ids.headroom()
        ));
    }
    session.close().await;
    Ok(actions)
}

/// Runs [`dbsync`] if the schema exists and is outdated. An up-to-date database is only read.
pub(super) async fn upgrade(target: &DbTarget) -> Result<Vec<String>, StoreError> {
    let mut session = target.connect(Access::Read).await?;
    let installed = Installed::read(&mut session).await?;
    let pending = migrations::pending(&mut session, &installed).await?;
    session.close().await;
    let is_complete = pending.is_empty() && !legacy::has_leftovers(&installed);
    match installed.version {
        None => Err(StoreError::NoSchema(target.shown())),
        Some(SCHEMA_VERSION) if is_complete => Ok(Vec::new()),
        Some(_) => dbsync(target).await,
    }
}

/// Brings a database to the current schema, from one of three starting points: the baseline or any later schema, the
/// schema of release 0.1, or no `ha_*` tables at all. Returns one line per action taken.
async fn migrate(session: &mut DbSession) -> Result<Vec<String>, StoreError> {
    let installed = Installed::read(session).await?;
    let mut actions = Vec::new();
    actions.extend(ceilometer::create_or_adopt(session, &installed).await?);
    if installed.version >= Some(BASELINE_VERSION) {
        actions.extend(migrations::apply_pending(session).await?);
        if legacy::has_leftovers(&installed) {
            legacy::clean_up(session).await?;
            actions.push("removed the leftovers of release 0.1's schema".to_owned());
        }
    } else if let Some(version) = installed.legacy_version {
        actions.push(legacy::migrate(session, &installed, version).await?);
    } else {
        migrations::create_baseline(session).await?;
        let what = migrations::BASELINE.description;
        SCHEMA_LOG.record(session, BASELINE_VERSION, what).await?;
        migrations::apply_pending(session).await?;
    }
    // The version is recorded last, because no program of this build uses the database before that.
    if installed.version != Some(SCHEMA_VERSION) {
        let what = "narrow rows, without ha_round";
        SCHEMA_LOG.record(session, SCHEMA_VERSION, what).await?;
        actions.push(format!("brought ha tables to version {SCHEMA_VERSION}"));
    }
    Ok(actions)
}

/// Converts `sample.id` to 64 bits if necessary, reporting progress.
pub(crate) async fn widen(
    target: &DbTarget,
    progress: &(dyn Fn(String) + Send + Sync),
) -> Result<(), StoreError> {
    let mut session = target.connect(Access::Migrate).await?;
    check(&mut session, target).await?;
    let ids = sample_ids(&mut session).await?;
    if ids.is_wide() {
        progress("nothing to do: sample.id has 64 bits".to_owned());
    } else {
        session.begin_write("failed to lock the schema").await?;
        progress(format!(
            "widening sample.id to BIGINT: copying up to {} rows; \
             collectors buffer readings until this finishes",
            ids.highest
        ));
        let text = "ALTER TABLE sample MODIFY id BIGINT NOT NULL AUTO_INCREMENT";
        session.run_all("failed to widen sample.id", text).await?;
        session.commit("failed to unlock the schema").await?;
        progress("sample.id is BIGINT now".to_owned());
    }
    session.close().await;
    Ok(())
}
