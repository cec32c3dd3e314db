//! Runs the agent, collector, decider and dashboard in one process and prints live status, for demos and single machines.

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
use ha_app::health::Health;
use ha_app::instance_lock::Role;
use ha_app::reload::{Part, Reader, Reloads};
use ha_app::signals::{Hangups, ShutdownSignals};
use ha_app::systemd::Service;
use ha_app::{
    ConfigArgs, Configuration, DaemonError, check_config, defaults, http, output, process, secret,
    signals,
};
use ha_collector::Collector;
use ha_config::{ComputeSettings, LibvirtSettings, Scope, Settings};
use ha_decider::daemon::{self, Decider, DeciderFiles};
use ha_model::Secret;
use ha_operator::cli::status;
use ha_operator::dashboard::Dashboard;
use ha_status::table::render_status;
use ha_support::log::Chain;

const LOG_FILE_NAME: &str = "standalone.log";
/// How often the status table is redrawn on a terminal.
const TERMINAL_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The refresh interval if stdout is not a terminal. It is longer because each table is appended to a log.
const PIPE_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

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
        .adjusting(|settings| {
            fall_back_to_test_driver(&mut settings.libvirt, Path::new(LIBVIRT_SOCKETS));
            fall_back_to_loopback_gateways(&mut settings.compute);
        });
    let configuration = reader.read()?;
    let settings = Arc::clone(&configuration.settings);
    if args.check_config {
        return print_effective_configuration(&configuration);
    }

    let shutdown = ShutdownSignals::listen(&runtime)?;
    // On a terminal, log to a file so that log lines do not disturb the status table.
    let log_file = is_terminal.then(|| settings.state_path.join(LOG_FILE_NAME));
    let log = process::begin(
        &settings,
        log_file.as_deref(),
        &[Role::Agent, Role::Collector],
    )?;
    raw_sockets.log_outcome();
    let log = Arc::new(log);
    let secret = secret::telemetry_secret(&settings)?;

    runtime.block_on(async {
        let components = Components::start(&configuration, &secret).await?;
        // Report readiness to systemd only after all components have started, because starting can fail.
        let parts = components.reloadable_parts();
        let service = Arc::new(Service::ready(components.health()));
        let reloads = Reloads::start(reader, configuration, &log, &service, parts)?;
        components.serve_health_and_metrics(&settings, &reloads);
        let dashboard = serve_dashboard(&settings).await;
        if let Some(hangups) = hangups {
            // Reload the configuration at each SIGHUP.
            tokio::spawn(reloads.at(hangups));
        }

        let footer = format_footer(args, &settings, dashboard);
        tokio::select! {
            () = shutdown.wait() => {}
            // `show_status` never returns, so only a signal ends this wait.
            never = show_status(&settings, footer, is_terminal) => match never {},
        }
        service.stopping();
        components.stop().await
    })?;
    runtime.shutdown_background();
    Ok(())
}

/// Prints the effective configuration of all components, for `--check-config`.
fn print_effective_configuration(configuration: &Configuration) -> Result<(), DaemonError> {
    let settings = &configuration.settings;
    ha_agent::plan::print_part(settings, &configuration.pipeline)?;
    ha_collector::plan::print_part(&settings.collector)?;
    daemon::print_plan(configuration)?;
    check_config::print_connection(&settings.database)?;
    check_config::print_daemon(settings, &configuration.options)
}

/// The three daemons, which are separate processes in production.
struct Components {
    decider: Decider,
    agent: Arc<Agent>,
    collector: Collector,
}

impl Components {
    async fn start(configuration: &Configuration, secret: &Secret) -> Result<Self, DaemonError> {
        let collector = Collector::start(configuration, secret).await?;
        let agent = Agent::start(configuration, secret)?;
        let decider = Decider::start(configuration)?;
        Ok(Components {
            decider,
            agent,
            collector,
        })
    }

    /// Returns the handles to which a reload passes the new configuration.
    fn reloadable_parts(&self) -> Vec<Arc<dyn Part>> {
        vec![
            self.agent.clone(),
            self.collector.part(),
            self.decider.part(),
        ]
    }

    fn health(&self) -> Vec<Arc<dyn Health>> {
        vec![
            self.agent.health(),
            self.collector.health(),
            self.decider.health(),
        ]
    }

    /// Serves each component's HTTP endpoints at its own address. All report "not ready" after a failed reload.
    fn serve_health_and_metrics(&self, settings: &Settings, reloads: &Reloads) {
        for (address, health) in [
            (settings.agent.http_listen, self.agent.health()),
            (settings.collector.http_listen, self.collector.health()),
            (settings.decider.http_listen, self.decider.health()),
        ] {
            tokio::spawn(http::serve(address, reloads.watch(health)));
        }
    }

    /// Stops all components, and waits for them.
    async fn stop(self) -> Result<(), DaemonError> {
        let Components {
            decider,
            agent,
            collector,
        } = self;
        // Stop the decider concurrently with the other components, so that their shutdown timeouts do not add up on a
        // slow disk.
        let decider_ended = tokio::spawn(decider.stop());
        // Stop the agent before the collector, so that its final readings are stored.
        let agent_ended = tokio::task::spawn_blocking(move || agent.stop()).await;
        collector.stop().await;
        decider_ended
            .await
            .map_err(|error| DaemonError::failed("stopping the decider", error))?;
        agent_ended.map_err(|error| DaemonError::failed("stopping the agent", error))
    }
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

/// Gives a machine without configured storage something to ping, so that a trial shows readings.
fn fall_back_to_loopback_gateways(compute: &mut ComputeSettings) {
    if compute.storage_server_address.is_empty() && compute.storage_paths.is_empty() {
        compute.storage_server_address = vec!["127.0.0.1".to_owned(), "127.0.0.2".to_owned()];
    }
}

/// Falls back to libvirt's test driver if no URI is configured and no libvirt socket exists, so that there is an
/// instance to display.
fn fall_back_to_test_driver(settings: &mut LibvirtSettings, sockets: &Path) {
    let has_socket = SOCKET_NAMES.iter().any(|name| sockets.join(name).exists());
    if settings.libvirt_uri.is_none() && !has_socket {
        settings.libvirt_uri = Some(TEST_DRIVER.to_owned());
    }
}

/// Redraws the status table periodically. Errors are reported but never end the program, because monitoring must
/// continue without the display.
async fn show_status(settings: &Settings, footer: String, is_terminal: bool) -> Infallible {
    let mut ticks = tokio::time::interval(if is_terminal {
        TERMINAL_REFRESH_INTERVAL
    } else {
        PIPE_REFRESH_INTERVAL
    });
    // Skip the immediate first tick, because there are no readings yet.
    ticks.reset();
    loop {
        ticks.tick().await;
        let table = match status::fleet(&settings.database.connection).await {
            Ok(view) => render_status(&view, &[], &table_options()),
            Err(error) => format!("{}\n", Chain(&error)),
        };
        let mut text = format!("{table}\n{footer}\n");
        if is_terminal {
            text = status::on_clear_screen(&text);
        }
        if let Err(error) = write_to_stdout(text).await {
            tracing::warn!("status display stopped: {}", Chain(&error));
            std::future::pending::<()>().await;
        }
    }
}

/// Writes to stdout on a blocking thread, so that a stalled reader blocks only the display.
async fn write_to_stdout(text: String) -> Result<(), DaemonError> {
    tokio::task::spawn_blocking(move || output::stream(&text))
        .await
        .map_err(|error| DaemonError::failed("writing to stdout", error))?
}

/// Returns the footer that lists the dashboard, state directory and metrics URLs.
fn format_footer(args: &ConfigArgs, settings: &Settings, dashboard: Option<SocketAddr>) -> String {
    let mut footer = Vec::new();
    if let Some(address) = dashboard {
        footer.push(format!("dashboard http://{address}/"));
    }
    let uses_only_defaults = args.config_file == [Path::new(defaults::CONFIG_NAME)];
    if uses_only_defaults {
        footer.push("CLI       compute-ha status --standalone".to_owned());
    }
    footer.push(format!("state     {}", settings.state_path.display()));
    for (what, address) in [
        ("agent    ", settings.agent.http_listen),
        ("collector", settings.collector.http_listen),
        ("decider  ", settings.decider.http_listen),
    ] {
        if let Some(address) = address {
            footer.push(format!(
                "{what} http://{address}/metrics  http://{address}/healthz"
            ));
        }
    }
    footer.push("Press Ctrl-C to stop".to_owned());
    footer.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(is_chosen: bool, sockets: &Path) -> String {
        let mut settings = LibvirtSettings {
            libvirt_uri: is_chosen.then(|| "qemu:///system".to_owned()),
            ..LibvirtSettings::default()
        };
        fall_back_to_test_driver(&mut settings, sockets);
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
