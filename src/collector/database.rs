//! Opens the collector's database and migrates its schema. If the server is down, the migration is retried in the
//! background.
//!
//! The collector also switches the database to the *quiet layout*, a table layout in which unchanged readings are not
//! written. Collectors of earlier releases cannot write that layout, so the switch waits until they have been upgraded.

use std::time::Duration;

use ha_app::{DaemonError, files};
use ha_config::{Connection, Settings};
use ha_db::{Database, StoreError, StoreErrorKind, SwitchState};
use ha_model::Secret;
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};

/// The pause between migration attempts after a transient error.
const PAUSE_AFTER_TRANSIENT_ERROR: Duration = Duration::from_secs(1);
/// The pause after an error that an operator has to fix, such as a missing privilege.
const PAUSE_AFTER_PERMANENT_ERROR: Duration = Duration::from_secs(10);

/// How often a collector checks whether the other collectors now allow the quiet layout.
const SWITCH_EVERY: Duration = Duration::from_secs(10);

/// Opens the database. An SQLite file is created if missing. On a server the first `dbsync` is left
/// to the operator, because the database may belong to a running Ceilometer.
pub(super) async fn open(settings: &Settings) -> Result<Database, DaemonError> {
    files::make_state_path(settings);
    let connection = &settings.database.connection;
    let is_sqlite = matches!(
        Connection::parse(connection.expose()),
        Ok(Connection::Sqlite(_))
    );
    let actions = if is_sqlite {
        Database::dbsync(connection)
            .await
            .map_err(|error| DaemonError::failed("preparing the database", error))?
    } else {
        match Database::upgrade(connection).await {
            Ok(actions) => actions,
            Err(error) => return open_unmigrated(connection, error).await,
        }
    };
    log_actions(&actions);

    if try_switch_layout(connection).await == Switch::RetryLater {
        tokio::spawn(retry_layout_switch(connection.clone()));
    }
    let (database, outage) = Database::open_or_wait(connection)
        .await
        .map_err(|error| DaemonError::failed("opening the database", error))?;
    if let Some(error) = &outage {
        log_outage(error);
    }
    Ok(database)
}

/// Opens the database after its migration failed with `error`, and retries the migration in the background.
async fn open_unmigrated(connection: &Secret, error: StoreError) -> Result<Database, DaemonError> {
    let failed = |error| DaemonError::failed("opening the database", error);
    let database = match error.kind() {
        // The error is transient, for example because the server is down. Start without a connection.
        StoreErrorKind::Passing => {
            log_outage(&error);
            let is_writable = true;
            Database::new(connection, is_writable).map_err(failed)?
        }
        // The error is permanent, for example a missing privilege. A migration that only adds to the schema leaves the
        // old schema usable if it fails, so try to open the database as it is rather than stop monitoring.
        StoreErrorKind::Lasting => match Database::open(connection).await {
            Ok(database) => database,
            // Report the migration's error, which is the one that the operator has to fix.
            Err(_) => return Err(failed(error)),
        },
    };
    tokio::spawn(retry_migration(connection.clone()));
    Ok(database)
}

/// Retries the migration until it succeeds, and then continues with the switch to the quiet layout.
async fn retry_migration(connection: Secret) {
    let mut pause = PAUSE_AFTER_TRANSIENT_ERROR;
    loop {
        tokio::time::sleep(pause).await;
        match Database::upgrade(&connection).await {
            Ok(actions) => {
                log_actions(&actions);
                return retry_layout_switch(connection).await;
            }
            Err(error) => {
                log_migration_failure(&error);
                pause = match error.kind() {
                    StoreErrorKind::Passing => PAUSE_AFTER_TRANSIENT_ERROR,
                    StoreErrorKind::Lasting => PAUSE_AFTER_PERMANENT_ERROR,
                };
            }
        }
    }
}

/// The result of an attempt to switch to the quiet layout.
#[derive(PartialEq, Eq)]
enum Switch {
    Finished,
    RetryLater,
}

/// Tries to switch the database to the quiet layout.
async fn try_switch_layout(connection: &Secret) -> Switch {
    match Database::switch_layout(connection).await {
        // Collectors of an earlier release are still running.
        Ok(SwitchState::Waiting(_)) => Switch::RetryLater,
        // The schema must be migrated first.
        Ok(SwitchState::Outdated) => Switch::RetryLater,
        Ok(state) => {
            log_actions(state.outcome().as_slice());
            Switch::Finished
        }
        Err(error) => {
            // A transient error needs no action from the operator.
            if error.kind() == StoreErrorKind::Lasting {
                log_switch_failure(&error);
            }
            Switch::RetryLater
        }
    }
}

/// Calls [`try_switch_layout`] periodically until it succeeds.
async fn retry_layout_switch(connection: Secret) {
    loop {
        tokio::time::sleep(SWITCH_EVERY).await;
        if try_switch_layout(&connection).await == Switch::Finished {
            return;
        }
    }
}

fn log_actions(actions: &[String]) {
    for action in actions {
        tracing::info!("dbsync: {action}");
    }
}

fn log_outage(error: &StoreError) {
    let why = Chain(error);
    tracing::warn!("the database is unavailable: {why}; buffering readings and retrying");
}

fn log_switch_failure(error: &StoreError) {
    // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
    if let Some(kept_back) = now_and_then("switch_failed", "", clock::now()) {
        tracing::warn!(
            kept_back,
            "unchanged readings are still written, because the switch to the quiet layout failed: {}; \
             with separate accounts, run compute-ha setup-database",
            Chain(error)
        );
    }
}

fn log_migration_failure(error: &StoreError) {
    if let Some(kept_back) = now_and_then("migration_failed", "", clock::now()) {
        let why = Chain(error);
        tracing::warn!(
            kept_back,
            "failed to check or migrate the database schema: {why}; retrying"
        );
    }
}
