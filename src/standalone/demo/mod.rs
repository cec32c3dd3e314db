//! Runs the real collector, database, decider and dashboard against simulated hosts, simulated power switches and a
//! simulated Nova.
//!
//! ```text
//! cloud ─► agents ── UDP ──► collector ─► SQLite ◄─► decider ── fence agent ─► power switches ─► cloud
//!   ▲                                       │           └────── HTTP ────────► nova ───────────► cloud
//!   └────────────── controls ◄── dashboard ◄┘
//! ```
//!
//! The demo reads only the configuration that it generates, and ignores options in the environment. It therefore cannot
//! be pointed at a real cloud.

mod agents;
mod cloud;
mod controls;
mod directory;
mod nova;
mod scenario;
mod shared;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ha_app::reload::Reader;
use ha_app::sender::CommandPublishers;
use ha_app::signals::{Hangups, ShutdownSignals};
use ha_app::workers::Workers;
use ha_app::{Configuration, DRAIN_LIMIT, DaemonError, Stop, output, process, secret, signals};
use ha_collector::Collector;
use ha_config::Scope;
use ha_config::pipeline::{Emitter, Publisher};
use ha_decider::daemon::{Decider, DeciderFiles};
use ha_decider::journal::Journal;
use ha_model::Secret;
use ha_operator::dashboard::Dashboard;
use ha_support::clock;
use ha_wire::Signing;
use ha_wire::keys::KeyRing;

pub use self::cloud::{Cloud, Host, Instance, stable_uuid};
use self::directory::{Directory, Switches};
pub use self::nova::{routes as nova_routes, serve as serve_nova};
pub use self::shared::SharedCloud;

/// Runs the demo, with its dashboard at `listen`, until SIGTERM, SIGINT or SIGHUP.
pub fn run(listen: SocketAddr) -> Result<(), DaemonError> {
    let runtime = signals::runtime()?;
    let shutdown = ShutdownSignals::listen(&runtime)?;
    let mut hangups = Hangups::listen(&runtime)?;

    // The simulated Nova starts first, because the generated configuration needs its address.
    let cloud = SharedCloud::new(scenario::initial_cloud(clock::utc()));
    let clouds_yaml = runtime
        .block_on(nova::serve(cloud.clone()))
        .map_err(|error| DaemonError::failed("starting the simulated Nova", error))?;
    let directory = Directory::create(listen, &clouds_yaml)
        .map_err(|error| DaemonError::failed("creating the demo's files in TMPDIR", error))?;

    let collector_config =
        Reader::for_file_only(directory.config_file(), Scope::Collector).read()?;
    let decider_config = Reader::for_file_only(directory.config_file(), Scope::Decider)
        .with_files(DeciderFiles::load)
        .read()?;
    let settings = Arc::clone(&collector_config.settings);
    let _log = process::begin(&settings, None, &[])?;
    let secret = secret::telemetry_secret(&settings)?;

    runtime.block_on(async {
        let button_routes = controls::routes(
            cloud.clone(),
            directory.switches(),
            open_journal(&decider_config)?,
        );
        let dashboard = Dashboard::bind(&settings, listen).await?;
        let collector = Collector::start(&collector_config, &secret).await?;
        let decider = Decider::start(&decider_config)?;
        let hosts = start_hosts(&collector_config, secret, &cloud, directory.switches())?;
        tokio::spawn(dashboard.extended(button_routes, controls::banner).serve());
        controls::BANNER.lock().config_file = directory.config_file().display().to_string();
        let first_failure = scenario::play(open_journal(&decider_config)?, cloud);
        tokio::spawn(async move {
            first_failure.await;
            controls::BANNER.lock().has_first_host_failed = true;
        });
        print_hints(listen, &directory)?;

        tokio::select! {
            () = shutdown.wait() => {}
            _ = hangups.next() => {}
        }

        hosts.stop_flag.stop();
        decider.stop().await;
        collector.stop().await;
        hosts.thread.join(DRAIN_LIMIT);
        Ok(())
    })?;
    runtime.shutdown_background();
    Ok(())
}

fn open_journal(configuration: &Configuration) -> Result<Journal, DaemonError> {
    Journal::new(&configuration.settings.database.connection)
        .map_err(|error| DaemonError::failed("opening the journal", error))
}

/// Starts the thread that simulates the hosts. It applies the state of the power switches and sends the readings of
/// each running agent.
fn start_hosts(
    configuration: &Configuration,
    secret: Secret,
    cloud: &SharedCloud,
    switches: Switches,
) -> Result<HostsHandle, DaemonError> {
    let settings = &configuration.settings;
    let url = format!("udp://127.0.0.1:{}", settings.collector.udp_port);
    let publisher = Publisher::read(&url, &settings.publisher_notifier.metering_topic)
        .map_err(|error| DaemonError::failed("starting the simulated hosts", error))?;
    let signing = Signing::new(&settings.sample_source, secret);
    let publishers = CommandPublishers::start(&[publisher], settings, signing.clone())?;
    let stop = Stop::default();
    let hosts = SimulatedHosts {
        cloud: cloud.clone(),
        switches,
        signing,
        keys: configuration.keys.ring.clone(),
        publishers,
        emitters: BTreeMap::new(),
        stop: stop.clone(),
    };
    let mut thread = Workers::default();
    thread.spawn("simulated hosts".to_owned(), move || hosts.run())?;
    Ok(HostsHandle {
        thread,
        stop_flag: stop,
    })
}

/// A handle to the thread that simulates the hosts.
struct HostsHandle {
    thread: Workers,
    stop_flag: Stop,
}

/// The state of the thread that simulates the hosts.
struct SimulatedHosts {
    cloud: SharedCloud,
    switches: Switches,
    signing: Signing,
    keys: KeyRing,
    publishers: CommandPublishers,
    /// Each agent's emitter, which tags and numbers its readings, by host number.
    emitters: BTreeMap<u16, Emitter>,
    stop: Stop,
}

impl SimulatedHosts {
    /// Polls once per interval until the thread is told to stop.
    fn run(mut self) {
        let mut next_poll_at = clock::now();
        loop {
            let is_stopping = self.stop.wait_until(next_poll_at);
            if is_stopping {
                return;
            }
            // After a delay, continue from now instead of making up for every missed poll.
            next_poll_at = clock::now().max(next_poll_at + agents::INTERVAL);
            self.poll();
        }
    }

    /// Applies the power switches, and sends one poll's readings for each host whose agent runs.
    fn poll(&mut self) {
        let mut cloud = self.cloud.lock();
        for host in scenario::HOSTS {
            cloud.set_power(host, self.switches.is_on(host));
        }
        for host in cloud.hosts.iter().filter(|host| host.is_running()) {
            let Some(started_at) = host.agent_started_at else {
                continue;
            };
            // An epoch identifies one run of an agent, so a restarted agent begins a new one.
            let epoch = started_at.unix_millis();
            let emitter = self
                .emitters
                .entry(host.number)
                .or_insert_with(|| Emitter::new(&host.name, epoch, agents::tags(host)));
            if emitter.epoch() != epoch {
                emitter.begin(epoch);
            }
            // The collector tells senders apart by their address, so each host has its own.
            let [high, low] = host.number.to_be_bytes();
            let source = Ipv4Addr::new(127, 64, high, low);
            let signing = self.signing.clone().proving(self.keys.newest(&host.name));
            self.publishers.pretend(&signing, source);
            for samples in agents::poll(&cloud, host) {
                emitter.emit(agents::INTERVAL, samples, |readings| {
                    self.publishers.send(&readings.into(), &self.stop);
                });
            }
        }
    }
}

fn print_hints(listen: SocketAddr, directory: &Directory) -> Result<(), DaemonError> {
    let host = scenario::FAILING_HOST;
    let seconds = scenario::FAIL_AFTER.as_secs();
    // The path is printed in single quotes for a shell, so escape those that it contains.
    let file = directory
        .config_file()
        .to_string_lossy()
        .replace('\'', r"'\''");
    output::print_line!(
        "Demo: the hosts, their power and Nova are simulated. {host} will lose its storage in {seconds} s.\n\
         dashboard http://{listen}/\n\
         CLI       compute-ha --config-file '{file}' incidents\n\
         Press Ctrl-C to stop\n"
    )
}
