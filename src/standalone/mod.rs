//! Runs the agent, collector, decider and dashboard in one process and prints live status, for demos and single machines.

#[doc(hidden)]
pub mod demo;

use std::convert::Infallible;
use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ha_agent::Agent;
use ha_agent::pipeline_file;
use ha_agent::privileges::RawSockets;
use ha_app::format::table_options;
use ha_app::instance_lock::Role;
use ha_app::reload::{Part, Reader, Reloads};
use ha_app::signals::{Hangups, ShutdownSignals};
use ha_app::systemd::Service;
use ha_app::{
    ConfigArgs, Configuration, DaemonError, check_config, defaults, http, output, process, secret,
    signals,
};
use ha_collector::Collector;
use ha_config::{LibvirtSettings, Scope, Settings};
use ha_decider::daemon::{self, Decider, DeciderFiles};
use ha_operator::cli::status;
use ha_operator::dashboard::Dashboard;
use ha_status::table::render_status;
use ha_support::log::Chain;

const LOG: &str = "standalone.log";
const REFRESH: Duration = Duration::from_secs(1);
/// The refresh interval if stdout is not a terminal. It is longer because each table is appended to a log.
const REFRESH_LOG: Duration = Duration::from_secs(10);

/// The directory of libvirt's sockets.
const LIBVIRT_SOCKETS: &str = "/run/libvirt";
/// The read-only socket names of the modular and the monolithic libvirt daemon.
const SOCKET_NAMES: [&str; 2] = ["virtqemud-sock-ro", "libvirt-sock-ro"];
/// libvirt's built-in test driver, which needs no daemon and has one running instance.
const TEST_DRIVER: &str = "test:///default";

/// Runs all components until SIGTERM or SIGINT.
pub fn run(args: &ConfigArgs) -> Result<(), DaemonError> {
    // Drop the capability `CAP_NET_RAW` if it is not needed. The outcome is logged later, once logging has started.
    let raw_sockets = RawSockets::give_up();
    let runtime = signals::runtime()?;
    let is_terminal = io::stdout().is_terminal();
    // On a terminal, SIGHUP means that the terminal was closed. Install no handler then, so that the signal terminates
    // the process.
    let hangups = if is_terminal {
        None
    } else {
        Some(Hangups::listen(&runtime)?)
    };
    let reader = Reader::new(args, Scope::Everything)
        .with_pipeline(pipeline_file::load)
        .with_files(DeciderFiles::load)
        .adjusting(|settings| choose_libvirt(&mut settings.libvirt, Path::new(LIBVIRT_SOCKETS)));
    let configuration = reader.read()?;
    let settings = Arc::clone(&configuration.settings);
    if args.check_config {
        return print_plan(&configuration);
    }

    let shutdown = ShutdownSignals::listen(&runtime)?;
    // On a terminal, log to a file so that log lines do not disturb the status table.
    let log_file = is_terminal.then(|| settings.state_path.join(LOG));
    let log = process::begin(
        &settings,
        log_file.as_deref(),
        &[Role::Agent, Role::Collector],
    )?;
    raw_sockets.log_outcome();
    let log = Arc::new(log);
    let secret = secret::telemetry_secret(&settings)?;

    runtime.block_on(async {
        let collector = Collector::start(&configuration, &secret).await?;
        let agent = Agent::start(&configuration, &secret)?;
        let decider = Decider::start(&configuration)?;
        let decider_address = settings.decider.http_listen;
        // Report readiness only after all components have started, because starting can fail.
        let parts: Vec<Arc<dyn Part>> = vec![agent.clone(), collector.part(), decider.part()];
        let health = vec![agent.health(), collector.health(), decider.health()];
        let service = Arc::new(Service::ready(health));
        let reloads = Reloads::start(reader, configuration, &log, &service, parts)?;
        tokio::spawn(http::serve(
            settings.agent.http_listen,
            reloads.watch(agent.health()),
        ));
        tokio::spawn(http::serve(
            settings.collector.http_listen,
            reloads.watch(collector.health()),
        ));
        tokio::spawn(http::serve(
            decider_address,
            reloads.watch(decider.health()),
        ));
        let dashboard = serve_dashboard(&settings).await;
        if let Some(hangups) = hangups {
            tokio::spawn(reloads.at(hangups));
        }

        let hints = format_hints(args, &settings, dashboard, decider_address);
        tokio::select! {
            () = shutdown.wait() => {}
            // `show_status` never returns, so only a signal ends this wait.
            never = show_status(&settings, hints, is_terminal) => match never {},
        }
        service.stopping();
        stop_all(agent, collector, decider).await
    })?;
    runtime.shutdown_background();
    Ok(())
}

/// Prints the effective configuration of all components, for `--check-config`.
fn print_plan(configuration: &Configuration) -> Result<(), DaemonError> {
    let settings = &configuration.settings;
    ha_agent::plan::print_part(settings, &configuration.pipeline)?;
    ha_collector::plan::print_part(&settings.collector)?;
    daemon::print_plan(configuration)?;
    check_config::print_connection(&settings.database)?;
    check_config::print_daemon(settings, &configuration.options)
}

/// Stops all components, and waits for them.
async fn stop_all(
    agent: Arc<Agent>,
    collector: Collector,
    decider: Decider,
) -> Result<(), DaemonError> {
    // Stop the decider concurrently with the other components, so that their shutdown timeouts do not add up on a slow
    // disk.
    let decider_ended = tokio::spawn(decider.stop());
    // Stop the agent before the collector, so that its final readings are stored.
    let agent_ended = tokio::task::spawn_blocking(move || agent.stop()).await;
    collector.stop().await;
    decider_ended
        .await
        .map_err(|error| DaemonError::failed("stopping the decider", error))?;
    agent_ended.map_err(|error| DaemonError::failed("stopping the agent", error))
}

/// Serves the dashboard until the runtime shuts down, and returns its address. A failure to bind is only logged.
async fn serve_dashboard(settings: &Settings) -> Option<SocketAddr> {
    let address = settings.dashboard.http_listen?;
    match Dashboard::bind(settings, address).await {
        Ok(dashboard) => {
            tokio::spawn(dashboard.serve());
            Some(address)
        }
        Err(error) => {
            tracing::error!("continuing without the dashboard: {}", Chain(&error));
            None
        }
    }
}

/// Falls back to libvirt's test driver if no URI is configured and no libvirt socket exists, so that there is an
/// instance to display.
fn choose_libvirt(settings: &mut LibvirtSettings, sockets: &Path) {
    let has_socket = SOCKET_NAMES.iter().any(|name| sockets.join(name).exists());
    if settings.libvirt_uri.is_none() && !has_socket {
        settings.libvirt_uri = Some(TEST_DRIVER.to_owned());
    }
}

/// Redraws the status table periodically. Errors are reported but never end the program, because monitoring must
/// continue without the display.
async fn show_status(settings: &Settings, hints: String, is_terminal: bool) -> Infallible {
    let mut ticks = tokio::time::interval(if is_terminal { REFRESH } else { REFRESH_LOG });
    // Skip the immediate first tick, because there are no readings yet.
    ticks.reset();
    loop {
        ticks.tick().await;
        let table = match status::fleet(&settings.database.connection).await {
            Ok(view) => render_status(&view, &[], &table_options()),
            Err(error) => format!("{}\n", Chain(&error)),
        };
        let mut text = format!("{table}\n{hints}\n");
        if is_terminal {
            text = status::on_clear_screen(&text);
        }
        if let Err(error) = write_to_stdout(text).await {
            tracing::warn!("status display stopped: {}", Chain(&error));
            return std::future::pending().await;
        }
    }
}

/// Writes to stdout on a blocking thread, so that a stalled reader blocks only the display.
async fn write_to_stdout(text: String) -> Result<(), DaemonError> {
    tokio::task::spawn_blocking(move || output::write(&text))
        .await
        .map_err(|error| DaemonError::failed("writing to stdout", error))?
}

/// Returns the footer that lists the dashboard, state directory and metrics URLs.
fn format_hints(
    args: &ConfigArgs,
    settings: &Settings,
    dashboard: Option<SocketAddr>,
    decider: Option<SocketAddr>,
) -> String {
    let mut hints = Vec::new();
    if let Some(address) = dashboard {
        hints.push(format!("dashboard http://{address}/"));
    }
    if args.config_file == [Path::new(defaults::CONFIG_NAME)] {
        hints.push("CLI       compute-ha status --standalone".to_owned());
    }
    hints.push(format!("state     {}", settings.state_path.display()));
    for (what, address) in [
        ("agent    ", settings.agent.http_listen),
        ("collector", settings.collector.http_listen),
        ("decider  ", decider),
    ] {
        if let Some(address) = address {
            hints.push(format!(
                "{what} http://{address}/metrics  http://{address}/healthz"
            ));
        }
    }
    hints.push("Press Ctrl-C to stop".to_owned());
    hints.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(is_chosen: bool, sockets: &Path) -> String {
        let mut settings = LibvirtSettings {
            libvirt_uri: is_chosen.then(|| "qemu:///system".to_owned()),
            ..LibvirtSettings::default()
        };
        choose_libvirt(&mut settings, sockets);
        settings.uri().to_owned()
    }

    #[test]
    fn test_driver_is_used_only_without_a_socket_or_configured_uri() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(chosen(false, directory.path()), TEST_DRIVER);
        assert_eq!(chosen(true, directory.path()), "qemu:///system");
        std::fs::write(directory.path().join("libvirt-sock-ro"), "").unwrap();
        assert_eq!(chosen(false, directory.path()), "qemu:///system");
    }
}
