//! Opens the collector's database and migrates its schema. If the server is down, the migration is retried in the
//! background.

use std::time::Duration;

use ha_app::{DaemonError, files};
use ha_config::{Connection, Settings};
use ha_db::{Database, StoreError, StoreErrorKind};
use ha_model::Secret;
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};

/// The pause between migration attempts after a transient error.
const PAUSE_AFTER_TRANSIENT_ERROR: Duration = Duration::from_secs(1);
/// The pause after an error that an operator has to fix, such as a missing privilege.
const PAUSE_AFTER_PERMANENT_ERROR: Duration = Duration::from_secs(10);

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
        // The error is permanent, for example a missing privilege. Most migrations leave the old schema usable if they
        // fail, so try to open the database as it is rather than stop monitoring.
        StoreErrorKind::Lasting => match Database::open(connection).await {
            Ok(database) => database,
            // Wait until the operator or another collector has migrated the database.
            Err(outdated @ StoreError::OlderSchema { .. }) => {
                log_outage(&outdated);
                let is_writable = true;
                Database::new(connection, is_writable).map_err(failed)?
            }
            // Report the migration's error, which is the one that the operator has to fix.
            Err(_) => return Err(failed(error)),
        },
    };
    tokio::spawn(retry_migration(connection.clone()));
    Ok(database)
}

/// Retries the migration until it succeeds, or another process has completed it.
async fn retry_migration(connection: Secret) {
    let mut pause = PAUSE_AFTER_TRANSIENT_ERROR;
    loop {
        tokio::time::sleep(pause).await;
        match Database::upgrade(&connection).await {
            Ok(actions) => return log_actions(&actions),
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

fn log_actions(actions: &[String]) {
    for action in actions {
        tracing::info!("dbsync: {action}");
    }
}

fn log_outage(error: &StoreError) {
    let why = Chain(error);
    tracing::warn!("the database is unavailable: {why}; buffering readings and retrying");
}

fn log_migration_failure(error: &StoreError) {
    if let Some(kept_back) = now_and_then("migration_failed", "", clock::now()) {
        let why = Chain(error);
        tracing::warn!(
            kept_back,
            "failed to check or migrate the database schema: {why}; retrying; \
             with separate accounts, run compute-ha setup-database"
        );
    }
}
