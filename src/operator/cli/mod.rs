//! The `compute-ha` subcommands, one module each, and the helpers that they share: for loading the configuration,
//! opening the database, sending test readings and logging an operator's change.

pub mod clusters;
mod config_files;
pub mod events;
pub mod failover;
pub mod forget;
pub mod history;
mod host_name;
pub mod import_devices;
pub mod init;
mod journal_status;
pub mod key;
pub mod listen;
pub mod maintenance;
pub mod migrate_from_original;
pub mod quarantine;
pub mod reset_identity;
pub mod send_sample;
pub mod setup;
pub mod setup_database;
pub mod simulate_fleet;
pub mod status;
mod upstart_job;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use ha_app::sender::{CommandPublishers, Sent};
use ha_app::{
    ConfigArgs, DaemonError, Stop, check_config, files, logging, output, secret, signals,
};
use ha_config::pipeline::{Emitter, Publisher};
use ha_config::{Loaded, Scope, Settings};
use ha_db::{Database, StoreError};
use ha_decider::journal::Journal;
use ha_model::Name;
use ha_model::Sample;
use ha_support::log::Chain;
use ha_support::text::printable;
use ha_transport::publisher::queue::Batch;
use ha_wire::Signing;

/// Why a command failed: an error of any type, or a message.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Loads the configuration and runs a database command. With `--check-config`, prints the configuration instead.
fn run(
    config: &ConfigArgs,
    command: impl AsyncFnOnce(&Settings) -> Result<(), DaemonError>,
) -> Result<(), DaemonError> {
    match check_config::load(config, Scope::Operator)? {
        Some(loaded) => signals::runtime()?.block_on(command(&loaded.settings)),
        None => Ok(()),
    }
}

/// Loads the settings of a command that also needs `[decider]`.
fn decider_settings(config: &ConfigArgs) -> Result<Settings, DaemonError> {
    let loaded = files::load_settings(config, Scope::Decider)?;
    Ok(loaded.settings)
}

/// Opens the database, runs `query` and closes it. `what` names the operation in errors.
pub(crate) async fn with_database<T, E: Into<Failure>>(
    what: &str,
    database: impl Future<Output = Result<Database, StoreError>>,
    query: impl AsyncFnOnce(&Database) -> Result<T, E>,
) -> Result<T, DaemonError> {
    let database = database
        .await
        .map_err(|error| DaemonError::failed(what, error))?;
    let answer = query(&database).await;
    database.close().await;
    answer.map_err(|error| DaemonError::failed(what, error))
}

/// Runs a command that sends readings to a collector, as `send-sample` and `simulate-fleet` do.
///
/// Starts a publisher for each of `urls`, and hands the publishers to `send_readings`. That function returns a summary
/// line, which is printed, and the delivery statistics. Fails if a reading was not sent, or if a broker did not confirm
/// one. Without `urls`, the destination is this machine's collector, with `local_url_options` appended to its URL.
fn run_sender(
    config: &ConfigArgs,
    urls: &[String],
    local_url_options: &str,
    send_readings: impl FnOnce(
        &Settings,
        &Signing,
        CommandPublishers,
        &Stop,
    ) -> Result<(String, Sent), DaemonError>,
) -> Result<(), DaemonError> {
    let Loaded { settings, .. } = files::load_settings(config, Scope::Wire)?;
    let destinations = if urls.is_empty() {
        let local_url = local_udp_url(&settings) + local_url_options;
        parse_publishers(&settings, &[local_url])?
    } else {
        parse_publishers(&settings, urls)?
    };
    if config.check_config {
        let paths: Vec<_> = destinations.iter().map(Publisher::path).collect();
        return output::print_line!("sends to {}", paths.join(" and "));
    }

    // The runtime sets `stop` when a signal arrives. `send_readings` runs on this thread.
    let runtime = signals::runtime()?;
    let stop = signals::stop_on_signal(&runtime)?;
    let signing = Signing::new(&settings.sample_source, secret::known_secret(&settings)?);
    let publishers = CommandPublishers::start(&destinations, &settings, signing.clone())?;
    let result = send_readings(&settings, &signing, publishers, &stop);
    runtime.shutdown_background();

    let (summary, statistics) = result?;
    output::print_line!("{summary}")?;
    check_all_sent(statistics)
}

/// Turns samples into a batch of readings, which carry the emitter's name and its next sequence numbers.
fn emit_batch(emitter: &Emitter, interval: Duration, samples: Vec<Sample>) -> Batch {
    let mut batch = Batch::from([]);
    emitter.emit(interval, samples, |readings| batch = readings.into());
    batch
}

/// Returns the URL of the collector's UDP port on this machine.
fn local_udp_url(settings: &Settings) -> String {
    // A wildcard address is not a valid destination, so fall back to localhost.
    let address = match settings.collector.udp_address {
        Some(address) if !address.is_unspecified() => address,
        _ => Ipv4Addr::LOCALHOST.into(),
    };
    let address = SocketAddr::new(address, settings.collector.udp_port);
    format!("udp://{address}")
}

fn parse_publishers(settings: &Settings, urls: &[String]) -> Result<Vec<Publisher>, DaemonError> {
    let topic = &settings.publisher_notifier.metering_topic;
    urls.iter()
        .map(|url| Publisher::read(url, topic))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| DaemonError::failed("parsing --publisher", error))
}

/// Fails if any reading was not sent, or was not confirmed.
fn check_all_sent(statistics: Sent) -> Result<(), DaemonError> {
    let failed = statistics.failed();
    if failed == 0 {
        return Ok(());
    }
    let what = format!("sending {failed} of {} readings", statistics.given);
    let why = statistics
        .last_error
        .unwrap_or("timed out waiting for confirmation".to_owned());
    Err(DaemonError::failed(what, why))
}

/// Logs an operator's change, if a log destination other than the terminal is configured. Starts the logger, and then
/// calls `write_entry`, which should invoke a `tracing` macro.
fn log(settings: &Settings, write_entry: impl FnOnce()) -> Result<(), DaemonError> {
    let _logger_guard = logging::start_for_command(&settings.log)?;
    write_entry();
    Ok(())
}

/// Journals a change that has been made, with its author. `host` is empty if it concerns none.
///
/// The change stands even if this fails, as it does on a controller whose database is not set up yet.
async fn journal_change(settings: &Settings, host: &str, change: &str, reason: Option<&str>) {
    let by = maintenance::operator(settings);
    let why = reason.map_or_else(String::new, |reason| format!(": {}", Name(reason)));
    let record = async {
        let connection = &settings.database.connection;
        // Unlike the journal's writer, this never creates a database.
        Database::open_read_only(connection).await?.close().await;
        let journal = Journal::new(connection)?;
        let result = journal
            .record_action(host, &format!("{by} has {change}{why}"))
            .await;
        journal.close().await;
        result
    };
    if let Err(error) = record.await {
        let error = Chain(&error);
        output::print_to_stderr(format_args!(
            "warning: this change is not in the journal: {error}"
        ));
    }
}

/// Builds the error for an unknown host, suggesting the `nearest` names.
fn unknown_host(what: String, nearest: &[String]) -> DaemonError {
    let mut why = "unknown host".to_owned();
    if !nearest.is_empty() {
        let names: Vec<_> = nearest.iter().map(|name| printable(name)).collect();
        why += &format!("; did you mean {}?", names.join(" or "));
    }
    DaemonError::failed(what, why)
}
