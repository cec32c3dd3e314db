//! Runs the collector: receives readings over UDP and RabbitMQ, queues them, and stores them in batches.
//!
//! ```text
//! UDP thread, RabbitMQ consumers ──► Inlet ─ queue ─ Outlet ──► BatchWriter ──► database
//! ```
//!
//! [`Collector::start`] connects these parts and starts the background tasks. One of those sends the collector's
//! heartbeat along the same path, which shows that the collector was able to receive while a host was silent.
//!
//! The collector may not act on a host, or depend on another daemon.
#![forbid(unsafe_code)]

mod controllers;
mod database;
pub mod expire;
mod fleet;
mod gnocchi;
mod health;
mod heartbeat;
pub mod plan;
mod polling;
mod probe_targets;
pub mod readiness;
pub mod receiver;
mod reporters;
pub(crate) mod retention;
mod secondary_secret;
mod writer;

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use ha_app::health::Health;
use ha_app::instance_lock::Role;
use ha_app::reload::{Part, Reader, Reloads};
use ha_app::signals::{Hangups, ShutdownSignals};
use ha_app::systemd::{self, Service};
use ha_app::workers::Workers;
use ha_app::{
    ConfigArgs, Configuration, DRAIN_LIMIT, DaemonError, Stop, files, http, logging, output,
    process, process_metrics, reload, secret, signals,
};
use ha_config::{CollectorSettings, Loaded, Scope, Settings, TrustSettings, notification_brokers};
use ha_db::{Database, ListeningCollector};
use ha_model::{NovaNotification, Secret, Shared};
use ha_support::clock;
use ha_support::metrics::{self, Metrics};
use ha_wire::{KeyOwners, Signing, Verifier, VerifierRules};
use listenfd::ListenFd;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::controllers::Controllers;
use self::health::CollectorHealth;
use self::heartbeat::{Heartbeat, HeartbeatTransport};
use self::polling::KEYS_EVERY_AT_FIRST;
use self::readiness::NOTHING_RECEIVED;
use self::writer::BatchWriter;
use crate::receiver::amqp::Consumer;
use crate::receiver::amqp::events::{self, ConsumerEvents};
use crate::receiver::amqp::nova_events::{self, NotificationListener};
use crate::receiver::health::ReceiverHealth;
use crate::receiver::intake::{self, Inlet};
use crate::receiver::udp::{self, UdpReceiver};
use crate::receiver::verdicts;
use crate::receiver::write_queue::Limits;

/// The metrics that the collector serves under `/metrics`.
pub const METRICS: &[Metrics] = &[
    logging::METRICS,
    reload::METRICS,
    process_metrics::METRICS,
    fleet::METRICS,
    gnocchi::METRICS,
    reporters::METRICS,
    retention::METRICS,
    secondary_secret::METRICS,
    writer::METRICS,
    events::METRICS,
    nova_events::METRICS,
    intake::METRICS,
    udp::METRICS,
    verdicts::METRICS,
    polling::METRICS,
];

/// Runs the collector until it receives a termination signal.
pub fn run(args: &ConfigArgs) -> Result<(), DaemonError> {
    let runtime = signals::runtime()?;
    let hangups = Hangups::listen(&runtime)?;
    let reader = Reader::new(args, Scope::Collector);
    let configuration = reader.read()?;
    let settings = Arc::clone(&configuration.settings);
    if args.check_config {
        return plan::print(&settings, &configuration.options);
    }
    let shutdown = ShutdownSignals::listen(&runtime)?;
    let log = Arc::new(process::begin(&settings, None, &[Role::Collector])?);
    let secret = secret::telemetry_secret(&settings)?;
    runtime.block_on(async {
        let collector = Collector::start(&configuration, &secret).await?;
        let service = Arc::new(Service::ready(vec![collector.health()]));
        let reloads = Reloads::start(
            reader,
            configuration,
            &log,
            &service,
            vec![collector.part()],
        )?;
        // A failed reload also makes the collector report that it is not ready.
        let health = reloads.watch(collector.health());
        tokio::spawn(http::serve(settings.collector.http_listen, health));
        let reload_on_sighup = reloads.at(hangups);
        tokio::spawn(reload_on_sighup);
        shutdown.wait().await;
        service.stopping();
        collector.stop().await;
        Ok(())
    })?;
    runtime.shutdown_background();
    Ok(())
}

/// Creates or migrates the database tables. With `widen`, also converts sample IDs to 64 bits, which on Galera
/// needs `force`.
pub fn dbsync(args: &ConfigArgs, widen: bool, force: bool) -> Result<(), DaemonError> {
    let Some(Loaded { settings, .. }) = ha_app::check_config::load(args, Scope::Collector)? else {
        return Ok(());
    };
    process::keep_files_private();
    files::make_state_path(&settings);
    let connection = &settings.database.connection;
    let failed = |error| DaemonError::failed("dbsync", error);
    let runtime = signals::runtime()?;
    let actions = runtime
        .block_on(Database::dbsync(connection))
        .map_err(failed)?;
    for action in actions {
        output::print_line!("{action}")?;
    }
    if widen {
        widen_sample_ids(&runtime, connection, force)?;
    }
    Ok(())
}

/// Converts sample IDs to 64 bits, and prints the progress. On Galera, this is refused unless `force` is set.
fn widen_sample_ids(
    runtime: &Runtime,
    connection: &Secret,
    force: bool,
) -> Result<(), DaemonError> {
    let failed = |error| DaemonError::failed("dbsync", error);
    if !force {
        let blocks_cluster = runtime
            .block_on(Database::widening_blocks_a_cluster(connection))
            .map_err(failed)?;
        if blocks_cluster {
            let why = "on Galera, copying the sample table stops all writes to every database of the cluster, \
                       including OpenStack's; expire old samples first, then add --force in a maintenance window";
            return Err(DaemonError::failed("dbsync --widen", why));
        }
    }
    let began = clock::now();
    // Ignore output errors, so that a closed stdout doesn't abort the migration.
    let print_progress = |line: String| drop(output::print_line!("{line}"));
    runtime
        .block_on(Database::widen(connection, &print_progress))
        .map_err(failed)?;
    output::print_line!(
        "finished in {:.1} s",
        clock::now().duration_since(began).as_secs_f64()
    )
}

/// A running collector.
pub struct Collector {
    health: Arc<CollectorHealth>,
    reloadable: Reloadable,
    /// The thread that receives UDP datagrams, if UDP is enabled.
    receivers: Workers,
    /// The tasks that consume metering topics and Nova's notifications from RabbitMQ.
    consumers: Vec<JoinHandle<()>>,
    /// Tells the tasks in `consumers` to stop.
    stop_consuming: watch::Sender<bool>,
    writer: JoinHandle<()>,
    retention: JoinHandle<()>,
    gnocchi: Option<JoinHandle<()>>,
    /// The task that sends the collector's heartbeat. `None` if no transport is configured.
    heartbeat: Option<JoinHandle<()>>,
    /// Tells the UDP thread, the writer and the heartbeat recorder that shutdown has begun.
    stop: Stop,
}

/// The state that a configuration reload updates.
#[derive(Clone)]
struct Reloadable {
    verifier: Shared<Verifier>,
    /// The hosts that are known to authenticate with a host key of their own.
    key_owners: KeyOwners,
    heartbeat: Heartbeat,
    /// How the collector signs the heartbeats that it sends to itself.
    signing: Shared<Signing>,
    /// The size and timeout of the writer's batches.
    limits: Shared<Limits>,
    database: Arc<Database>,
    controllers: Controllers,
    /// Whether the addresses that hosts report are written to the file of probe targets.
    learns_hosts: Shared<bool>,
}

impl Reloadable {
    /// Builds the initial state, and starts the tasks that keep the verifier in step with the database.
    async fn start(
        configuration: &Configuration,
        secret: &Secret,
        database: &Arc<Database>,
    ) -> Result<Self, DaemonError> {
        let settings = &configuration.settings;
        let key_owners = polling::watch_key_owners(Arc::clone(database)).await;
        let heartbeat = Heartbeat::for_host(&settings.host).map_err(|error| {
            DaemonError::failed("generating the collector's heartbeat key", error)
        })?;
        let verifier = build_verifier(configuration, secret, &key_owners, &heartbeat);
        let reloadable = Reloadable {
            verifier: Shared::new(verifier),
            key_owners,
            signing: Shared::new(heartbeat.signing(configuration, secret)),
            heartbeat,
            limits: Shared::new(batch_limits(&settings.collector)),
            database: Arc::clone(database),
            controllers: Controllers::default(),
            learns_hosts: Shared::new(settings.central.learn_hosts),
        };
        reloadable.configure_verifier(configuration, secret);
        let controllers = reloadable.controllers.clone();
        controllers.watch(Arc::clone(database)).await;
        Ok(reloadable)
    }

    /// Replaces the verifier now, and again whenever the set of controllers changes.
    fn configure_verifier(&self, configuration: &Configuration, secret: &Secret) {
        let shared = self.verifier.clone();
        let secret = secret.clone();
        let key_owners = self.key_owners.clone();
        let heartbeat = self.heartbeat.clone();
        self.controllers.configure(configuration, move |extended| {
            let verifier = build_verifier(extended, &secret, &key_owners, &heartbeat);
            shared.set(verifier);
        });
    }
}

impl Part for Reloadable {
    fn reload(&self, configuration: &Configuration, secret: &Secret) -> Result<(), DaemonError> {
        let settings = &configuration.settings;
        self.limits.set(batch_limits(&settings.collector));
        self.database.set_history(settings.database.history());
        self.database
            .set_sparse_history(settings.database.sparse_history);
        self.configure_verifier(configuration, secret);
        self.learns_hosts.set(settings.central.learn_hosts);
        self.signing
            .set(self.heartbeat.signing(configuration, secret));
        Ok(())
    }
}

impl Collector {
    /// Opens the database and the UDP socket, and starts the collector's tasks.
    pub async fn start(
        configuration: &Configuration,
        secret: &Secret,
    ) -> Result<Self, DaemonError> {
        let settings = &configuration.settings;
        // The two ends of the write queue: the receivers push into `inlet`, and the writer takes from `outlet`.
        let (inlet, outlet) = intake::intake();
        let health = Arc::new(CollectorHealth::new(METRICS, outlet.clone()));
        metrics::begin(METRICS, &[("transport", udp::TRANSPORT)]);

        let name = heartbeat::name(settings);
        let database = open_database(settings, &name).await?;
        // The quiet route keeps datagrams with unchanged readings in memory, so that they bypass the write queue.
        inlet.set_quiet_route(database.quiet_route());

        polling::watch_headroom(Arc::clone(&database)).await;
        let gnocchi = gnocchi::spawn(configuration, Arc::clone(&database)).await;
        tokio::spawn(polling::watch_fleet(Arc::clone(&database)));
        tokio::spawn(polling::run_cross_checks(Arc::clone(&database)));
        let reloadable = Reloadable::start(configuration, secret, &database).await?;
        tokio::spawn(probe_targets::maintain(
            Arc::clone(&database),
            settings.state_path.clone(),
            reloadable.learns_hosts.clone(),
        ));

        let stop = Stop::default();
        let mut receivers = Workers::default();
        let verifier = &reloadable.verifier;
        let heartbeat_transport = match settings.collector.udp_address {
            Some(ip) => {
                let address = SocketAddr::new(ip, settings.collector.udp_port);
                let socket =
                    start_udp_receiver(address, verifier, &inlet, &health, &stop, &mut receivers)?;
                Some(HeartbeatTransport::Socket(socket))
            }
            // With neither UDP nor RabbitMQ, there is no receive path for a heartbeat to test.
            None if settings.collector.topics.is_empty() => {
                health.readiness().record_no_transport();
                tracing::warn!("{NOTHING_RECEIVED}");
                None
            }
            None => Some(HeartbeatTransport::Queue(inlet.clone())),
        };

        let (stop_consuming, stopped) = watch::channel(false);
        let listeners = spawn_nova_listeners(configuration, &database, &stopped);
        let mut consumers = spawn_consumers(
            settings,
            verifier,
            &health.receivers,
            &inlet,
            &reloadable.key_owners,
            &stopped,
        );
        // Only the receivers may hold `inlet` and `stopped`, so that these channels close when the receivers end.
        drop((inlet, stopped));
        consumers.extend(listeners);

        let retention = retention::spawn(Arc::clone(&database));
        let heartbeat = heartbeat_transport.map(|transport| {
            let listener = ListeningCollector::new(name, &settings.host);
            spawn_heartbeat(transport, listener, &reloadable, &health, &stop)
        });
        let writer = BatchWriter {
            database,
            health: Arc::clone(&health),
            heartbeat: reloadable.heartbeat.clone(),
            limits: reloadable.limits.clone(),
            stop: stop.clone(),
        };
        let writer = tokio::spawn(writer.run(outlet));
        Ok(Collector {
            health,
            reloadable,
            receivers,
            consumers,
            stop_consuming,
            writer,
            retention,
            gnocchi,
            heartbeat,
            stop,
        })
    }

    /// The handle through which a reload applies a new configuration.
    pub fn part(&self) -> Arc<dyn Part> {
        Arc::new(self.reloadable.clone())
    }

    /// The source of the `/healthz`, `/readyz` and `/metrics` responses.
    pub fn health(&self) -> Arc<dyn Health> {
        Arc::clone(&self.health) as Arc<dyn Health>
    }

    /// Shuts down: stops receiving, then stores and acknowledges pending messages within [`DRAIN_LIMIT`]. RabbitMQ
    /// redelivers unacknowledged messages to another collector, or to this one after a restart.
    pub async fn stop(self) {
        // Sending fails if there are no consumers.
        let _ = self.stop_consuming.send(true);
        self.stop.stop();
        // Retention and the Gnocchi export can resume after a restart; only received readings must be stored first.
        self.retention.abort();
        for task in self.gnocchi.iter().chain(&self.heartbeat) {
            task.abort();
        }
        let receivers = self.receivers;
        let draining = tokio::time::timeout(DRAIN_LIMIT, async move {
            // The order matters. The writer stores what is left and exits once the receivers have closed its queue. The
            // RabbitMQ consumers end last, because they must acknowledge what the writer has stored.
            let joined = tokio::task::spawn_blocking(move || receivers.join(DRAIN_LIMIT)).await;
            let writer_result = self.writer.await;
            for consumer in self.consumers {
                let _ = consumer.await;
            }
            let has_receiver_ended = joined.is_ok_and(|still_running| still_running.is_empty());
            has_receiver_ended && writer_result.is_ok()
        });
        let has_stopped_cleanly = draining.await.unwrap_or(false);
        if has_stopped_cleanly {
            tracing::info!("collector stopped");
        } else {
            tracing::warn!("collector shutdown timed out");
        }
    }
}

/// Opens the database for the collector with this name, and applies the history settings.
async fn open_database(settings: &Settings, name: &str) -> Result<Arc<Database>, DaemonError> {
    let database = database::open(settings).await?.of_collector(name);
    database.set_history(settings.database.history());
    database.set_sparse_history(settings.database.sparse_history);
    Ok(Arc::new(database))
}

/// Starts the UDP receiver's thread. Returns a socket through which the collector can send heartbeats to it.
fn start_udp_receiver(
    address: SocketAddr,
    verifier: &Shared<Verifier>,
    inlet: &Inlet,
    health: &CollectorHealth,
    stop: &Stop,
    receivers: &mut Workers,
) -> Result<UdpSocket, DaemonError> {
    let mut receiver = bind_udp_receiver(address)?;
    let heartbeat_socket = receiver
        .own_sender()
        .map_err(|error| DaemonError::failed("opening the collector's heartbeat socket", error))?;
    let verifier = verifier.clone();
    let stop_flag = stop.flag();
    let inlet = inlet.clone();
    let health = Arc::clone(&health.receivers);
    receivers.spawn("receive udp".into(), move || {
        receiver.run(&verifier, &inlet, &health, &stop_flag);
    })?;
    Ok(heartbeat_socket)
}

/// Starts the heartbeat's two tasks. One sends it through the collector's own receive path, and the other records it
/// in the database once it has reached the writer. Returns the sending task.
fn spawn_heartbeat(
    transport: HeartbeatTransport,
    listener: ListeningCollector,
    reloadable: &Reloadable,
    health: &Arc<CollectorHealth>,
    stop: &Stop,
) -> JoinHandle<()> {
    let recorder = reloadable.heartbeat.clone();
    let database = Arc::clone(&reloadable.database);
    tokio::spawn(recorder.run_recorder(listener, database, Arc::clone(health), stop.clone()));
    let sender = reloadable.heartbeat.clone();
    tokio::spawn(sender.run_sender(transport, reloadable.signing.clone(), Arc::clone(health)))
}

/// Starts the topic consumers. Each waits until the database has reported how each host authenticates. Waiting is safe
/// because the broker keeps the messages, whereas a message rejected by mistake would be quarantined permanently.
fn spawn_consumers(
    settings: &Settings,
    verifier: &Shared<Verifier>,
    health: &Arc<ReceiverHealth>,
    inlet: &Inlet,
    key_owners: &KeyOwners,
    stopped: &watch::Receiver<bool>,
) -> Vec<JoinHandle<()>> {
    let broker = Arc::new(settings.broker.clone());
    let tasks = settings.collector.topics.iter().map(|topic| {
        let consumer = Consumer {
            topic: topic.clone(),
            settings: Arc::clone(&broker),
            name: format!("ceilometer-collector-ha {} {topic}", settings.host),
            prefetch: settings.collector.prefetch,
            verifier: verifier.clone(),
            events: Arc::new(ConsumerEvents::new(topic, health, clock::now())),
        };
        let inlet = inlet.clone();
        let mut stopped = stopped.clone();
        let key_owners = key_owners.clone();
        tokio::spawn(async move {
            while !key_owners.are_loaded() {
                let wait_for_stop = tokio::time::timeout(KEYS_EVERY_AT_FIRST, stopped.changed());
                let is_stopped = wait_for_stop.await.is_ok();
                if is_stopped {
                    return;
                }
            }
            consumer.run(inlet, stopped).await;
        })
    });
    tasks.collect()
}

/// Starts the listeners for Nova notifications, if topics are configured.
fn spawn_nova_listeners(
    configuration: &Configuration,
    database: &Arc<Database>,
    stopped: &watch::Receiver<bool>,
) -> Vec<JoinHandle<()>> {
    let settings = &configuration.settings;
    let topics = &settings.collector.notification_topics;
    if topics.is_empty() {
        return Vec::new();
    }
    let brokers = notification_brokers(settings, &configuration.texts).into_iter();
    let tasks = brokers.map(|broker| {
        let listener = NotificationListener {
            name: format!("ceilometer-collector-ha {} notifications", settings.host),
            settings: Arc::new(broker),
            topics: topics.clone(),
        };
        let database = Arc::clone(database);
        let store = move |notifications: Vec<NovaNotification>| {
            let database = Arc::clone(&database);
            async move { database.store_notifications(&notifications).await }
        };
        tokio::spawn(listener.run(
            configuration.settings.nova_control_exchange.clone(),
            store,
            stopped.clone(),
        ))
    });
    tasks.collect()
}

/// Builds the message verifier from the configuration.
fn build_verifier(
    configuration: &Configuration,
    secret: &Secret,
    key_owners: &KeyOwners,
    heartbeat: &Heartbeat,
) -> Verifier {
    let TrustSettings {
        host_keys_file: _,
        require_proof,
        observers,
        accept_paths,
        clock_tolerance,
        secondary_secret,
        secondary_secret_file: _,
    } = &configuration.settings.collector.trust;
    let policy = VerifierRules {
        keys: heartbeat.key_ring(configuration),
        require_proof: *require_proof,
        observers: observers.iter().cloned().collect(),
        accept_paths: accept_paths.iter().cloned().collect(),
        clock_tolerance: *clock_tolerance,
    };
    let secondary = secondary_secret.clone();
    Verifier::with(secret.clone(), policy, key_owners)
        .with_secondary(secondary, secondary_secret::record_use)
}

fn batch_limits(settings: &CollectorSettings) -> Limits {
    Limits {
        size: settings.batch_size,
        timeout: settings.batch_timeout,
        states_first: true,
    }
}

/// The socket for this address that systemd has passed, by socket activation or from its descriptor store. Any others are
/// closed.
fn inherited_socket(address: SocketAddr) -> Option<UdpSocket> {
    let mut inherited = ListenFd::from_env();
    let sockets: Vec<UdpSocket> = (0..inherited.len())
        .filter_map(|index| inherited.take_udp_socket(index).ok().flatten())
        .collect();
    sockets
        .into_iter()
        .rfind(|socket| socket.local_addr().ok() == Some(address))
}

/// Uses the socket that systemd passed for this address, or binds a new one.
fn bind_udp_receiver(address: SocketAddr) -> Result<UdpReceiver, DaemonError> {
    let failed = |error| DaemonError::failed(format!("binding UDP {address}"), error);
    let socket = match inherited_socket(address) {
        Some(socket) => socket,
        None => {
            let socket = UdpSocket::bind(address).map_err(failed)?;
            // systemd passes the socket to the next process, so that a restart loses no datagrams.
            systemd::keep(&socket);
            socket
        }
    };
    let receiver = UdpReceiver::new(socket).map_err(failed)?;
    receiver.log_listening();
    Ok(receiver)
}
