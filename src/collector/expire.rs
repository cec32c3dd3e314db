//! Implements `ceilometer-collector-ha expire`, which deletes expired history once.

use std::time::Duration;

use ha_app::{ConfigArgs, DaemonError, check_config, output, signals};
use ha_config::{Loaded, Problem, Problems, Scope, Settings, Severity};
use ha_db::{Database, Expired, Reach, StoreError, Sweep};
use ha_support::clock;

use super::retention;

/// Interval between progress reports.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Deletes expired history, or with `is_dry` reports what would be deleted. Safe to interrupt, and to run while
/// collectors are running.
pub fn run(args: &ConfigArgs, is_dry: bool) -> Result<(), DaemonError> {
    let Some(Loaded { settings, .. }) = check_config::load(args, Scope::Collector)? else {
        return Ok(());
    };
    let outcome = signals::runtime()?
        .block_on(expire_history(&settings, is_dry))
        .map_err(|error| DaemonError::failed("deleting expired samples", error))?;
    let Some(Outcome { period, expired }) = outcome else {
        return Err(missing_period_error());
    };
    let verb = if is_dry { "would delete" } else { "deleted" };
    output::print_line!(
        "{verb} data older than {} s: {}",
        period.as_secs(),
        format_counts(expired, is_dry)
    )
}

fn missing_period_error() -> DaemonError {
    let problem = Problem::new(
        Severity::Error,
        "no retention period is set, so samples never expire; set it in seconds",
    );
    let problem = problem.about("[database] metering_time_to_live");
    DaemonError::Config(Problems::new(vec![problem]))
}

/// The result of a completed run.
struct Outcome {
    /// The retention period.
    period: Duration,
    /// The number of expired rows of each kind.
    expired: Expired,
}

/// Opens the database and deletes its expired history. Returns `None` if no retention period is set.
async fn expire_history(settings: &Settings, is_dry: bool) -> Result<Option<Outcome>, StoreError> {
    let connection = &settings.database.connection;
    let database = if is_dry {
        Database::open_read_only(connection).await?
    } else {
        Database::open(connection).await?
    };
    // A database that was taken over from Ceilometer or release 0.1 has no default retention period.
    let is_taken_over = database.is_taken_over().await?;
    let Some(period) = settings.database.history().keep(is_taken_over) else {
        database.close().await;
        return Ok(None);
    };
    let expired = delete_older_than(&database, period, is_dry).await?;
    database.close().await;
    Ok(Some(Outcome { period, expired }))
}

/// Deletes all history that is older than `period`, and returns the row counts. With `is_dry`, it only counts.
async fn delete_older_than(
    database: &Database,
    period: Duration,
    is_dry: bool,
) -> Result<Expired, StoreError> {
    let mut sweep = if is_dry {
        Sweep::dry(period)
    } else {
        // Scan every sample, starting from the lowest possible ID.
        Sweep::new(Some(period), Reach::Whole, i64::MIN)
    };
    // The rows are deleted in short steps, so that running collectors can write in between.
    let mut expired = Expired::default();
    let mut last_report = clock::now();
    while !sweep.is_over() {
        expired.add(retention::step(database, &mut sweep).await?);
        let now = clock::now();
        if now.saturating_duration_since(last_report) >= PROGRESS_EVERY {
            last_report = now;
            output::print_to_stderr(format_args!("so far: {}", format_counts(expired, is_dry)));
        }
    }
    Ok(expired)
}

/// Formats the row counts. A dry run reports only samples, resources and meters.
fn format_counts(expired: Expired, is_dry: bool) -> String {
    let Expired {
        samples,
        resources,
        meters,
        changes,
        notifications,
        seen: agent_epochs,
        messages: message_ids,
        instances,
    } = expired;
    let history = format!("{samples} samples, {resources} resources, {meters} meters");
    if is_dry {
        return history;
    }
    format!(
        "{history}, {changes} changes, {notifications} notifications, {agent_epochs} agent epochs, \
         {message_ids} message ids, {instances} states of departed instances"
    )
}
