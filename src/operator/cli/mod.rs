//! The `compute-ha` subcommands, one module each.

pub mod clusters;
mod config_files;
pub mod events;
pub mod failover;
pub mod forget;
pub mod history;
pub mod import_devices;
pub mod init;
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

use ha_app::sender::{CommandPublishers, Sent};
use ha_app::{
    ConfigArgs, DaemonError, Stop, check_config, files, logging, output, secret, signals,
};
use ha_config::pipeline::Publisher;
use ha_config::{AllSettings, Loaded, Scope, Settings};
use ha_db::{Database, StoreError};
use ha_support::text::printable;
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
fn all_settings(config: &ConfigArgs) -> Result<AllSettings, DaemonError> {
    let loaded = files::load_settings(config, Scope::Decider)?;
    Ok(AllSettings::new(loaded.settings, &loaded.texts))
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

/// Sends readings to the publisher URLs and prints a summary. Without URLs, sends to the `[collector]` UDP port on this
/// machine, with `default_options` appended to the URL. `send_readings` does the sending, and returns the summary line
/// and the statistics. Fails if any reading was not sent, or if a broker did not confirm one.
fn send(
    config: &ConfigArgs,
    urls: &[String],
    default_options: &str,
    send_readings: impl FnOnce(
        &Settings,
        &Signing,
        CommandPublishers,
        &Stop,
    ) -> Result<(String, Sent), DaemonError>,
) -> Result<(), DaemonError> {
    let Loaded { settings, .. } = files::load_settings(config, Scope::Wire)?;
    let publishers = match urls {
        [] => parse_publishers(&settings, &[local_udp_url(&settings) + default_options])?,
        urls => parse_publishers(&settings, urls)?,
    };
    if config.check_config {
        let paths: Vec<_> = publishers.iter().map(Publisher::path).collect();
        return output::print_line!("sends to {}", paths.join(" and "));
    }
    let runtime = signals::runtime()?;
    let stop = signals::stop_on_signal(&runtime)?;
    let signing = Signing::new(&settings.sample_source, secret::known_secret(&settings)?);
    let sending = CommandPublishers::start(&publishers, &settings, signing.clone())?;
    let sent = send_readings(&settings, &signing, sending, &stop);
    runtime.shutdown_background();
    let (summary, outcome) = sent?;
    output::print_line!("{summary}")?;
    check_all_sent(outcome)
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
fn check_all_sent(outcome: Sent) -> Result<(), DaemonError> {
    let failed = outcome.failed();
    if failed == 0 {
        return Ok(());
    }
    let what = format!("sending {failed} of {} readings", outcome.given);
    let why = outcome
        .last_error
        .unwrap_or("timed out waiting for confirmation".to_owned());
    Err(DaemonError::failed(what, why))
}

/// Logs an operator's change, if a log destination other than the terminal is configured.
fn log(settings: &Settings, event: impl FnOnce()) -> Result<(), DaemonError> {
    let _log = logging::start_for_command(&settings.log)?;
    event();
    Ok(())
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
