//! Runs the agent: starts, reloads and stops its pollster and publisher threads.
//!
//! It may not use the database or OpenStack, or depend on another daemon.
//!
//! Each pollster of each source has a thread ([`task`]), and each publisher a thread and a queue ([`publishers`]).
//! Startup and reload share one code path, which reconciles the running threads with the configuration.
//!
//! A *task* is the thread that runs one pollster for one source.

mod changes;
mod clock_watch;
pub(crate) mod discovery;
pub mod doctor;
mod health;
mod lost_storage;
pub mod nova_excerpt;
pub mod once;
pub mod pipeline_file;
pub mod plan;
pub mod pollsters;
pub mod privileges;
mod publishers;
pub mod readiness;
mod readings;
pub(crate) mod realtime;
mod rounds;
pub(crate) mod self_fencing;
mod shutdown;
pub(crate) mod state;
mod state_format;
mod storage_paths;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, mpsc};
use std::time::Instant;

use ha_app::health::Health;
use ha_app::instance_lock;
use ha_app::reload::{Part, Reader, Reloads};
use ha_app::signals::{Hangups, ShutdownSignals};
use ha_app::stop::Woken;
use ha_app::systemd::Service;
use ha_app::workers::Workers;
use ha_app::{
    ConfigArgs, Configuration, DRAIN_LIMIT, DaemonError, Stop, http, logging, process,
    process_metrics, reload, secret, signals,
};
use ha_config::Scope;
use ha_config::pipeline::{Emitter, Source, tags};
use ha_model::{Secret, Shared, meters};
use ha_support::clock;
use ha_support::metrics::Metrics;
use ha_transport::publisher;
use ha_wire::Signing;
use parking_lot::Mutex;

use self::clock_watch::ClockWatch;
use self::discovery::Discovery;
use self::health::AgentHealth;
use self::lost_storage::NfsServers;
use self::pollsters::libvirt::disks::services::Services;
use self::pollsters::storage::io_probe;
use self::privileges::RawSockets;
use self::publishers::{PublisherMap, Publishers};
use self::realtime::Realtime;
use self::rounds::Rounds;
use self::self_fencing::SelfFencing;
use self::shutdown::{Announcement, RunningInstances};
use self::storage_paths::Endpoints;
use self::task::{Mailbox, Task, TaskConfig};
use crate::pollsters::schedule::Schedule;
use crate::pollsters::storage::{VERDICT as STORAGE_POLLSTER, names};
use crate::pollsters::storage_memory::SharedMemory;
use crate::pollsters::{
    Context, PollsterEntry, host_info, libvirt, ping, plugins, pollsters_to_run, selects,
};

/// The metrics that the agent exports at `/metrics`.
pub const METRICS: &[Metrics] = &[
    logging::METRICS,
    reload::METRICS,
    process_metrics::METRICS,
    health::METRICS,
    publishers::METRICS,
    readings::METRICS,
    rounds::FAILURES,
    rounds::METRICS,
    self_fencing::METRICS,
    state::METRICS,
    names::METRICS,
    ping::attempt::METRICS,
    libvirt::link::METRICS,
    plugins::METRICS,
    publisher::METRICS,
    publisher::amqp::delivery::METRICS,
    publisher::spool::events::METRICS,
    publisher::udp::METRICS,
];

/// If the process was started as the I/O probe helper, runs the helper and exits. Every program that can run an agent
/// calls this function before parsing its arguments.
pub fn run_helper_if_requested() {
    if std::env::args_os().skip(1).eq([io_probe::HELPER_FLAG]) {
        io_probe::helper::run();
        std::process::exit(0);
    }
}

/// Returns the reader of an agent's configuration.
pub(crate) fn reader(args: &ConfigArgs) -> Reader {
    Reader::new(args, Scope::Agent).with_pipeline(pipeline_file::load)
}

/// Runs the agent until it receives a termination signal.
pub fn run(args: &ConfigArgs) -> Result<(), DaemonError> {
    // Drop the capability to open raw sockets, if possible. Threads inherit capabilities, so this must happen before
    // the runtime starts any thread.
    let raw_sockets = RawSockets::give_up();
    let runtime = signals::runtime()?;
    let hangups = Hangups::listen(&runtime)?;
    let reader = reader(args);
    let configuration = reader.read()?;
    let settings = Arc::clone(&configuration.settings);
    if args.check_config {
        let with_discovered = discovery::with_current_services(&configuration);
        return plan::print(
            &with_discovered.settings,
            &with_discovered.pipeline,
            &with_discovered.options,
        );
    }
    let shutdown_signals = ShutdownSignals::listen(&runtime)?;
    let log = Arc::new(process::begin(
        &settings,
        None,
        &[instance_lock::Role::Agent],
    )?);
    raw_sockets.log_outcome();
    let secret = secret::telemetry_secret(&settings)?;
    let agent = Agent::start(&configuration, &secret)?;
    let parts: Vec<Arc<dyn Part>> = vec![agent.clone()];
    let service = Arc::new(Service::ready(vec![agent.health()]));
    let reloads = Reloads::start(reader, configuration, &log, &service, parts)?;
    runtime.spawn(http::serve(
        settings.agent.http_listen,
        reloads.watch(agent.health()),
    ));
    runtime.spawn(reloads.at(hangups));
    runtime.block_on(shutdown_signals.wait());
    service.stopping();
    agent.stop();
    runtime.shutdown_background();
    Ok(())
}

/// A running agent.
pub struct Agent {
    common: Arc<Common>,
    self_fencing: Option<Arc<SelfFencing>>,
    running: Mutex<Running>,
}

/// State shared by all threads of an agent.
struct Common {
    health: Arc<AgentHealth>,
    /// Turns samples into numbered readings.
    emitter: Emitter,
    clock_watch: ClockWatch,
    /// The state that survives a restart, such as which storage gateways have answered before.
    memory: SharedMemory,
    signing: Shared<Signing>,
    /// The gateways that are configured by host name.
    names: Shared<Vec<String>>,
    /// The flag that wakes the name resolver thread after `names` has changed.
    resolver_flag: AtomicBool,
    /// The flag that wakes the discovery thread after a reload.
    discovery_flag: AtomicBool,
    /// The URL and endpoints of every UDP publisher.
    udp_publishers: Shared<Vec<(String, Endpoints)>>,
    running_instances: Mutex<RunningInstances>,
    nfs_servers: Mutex<NfsServers>,
    /// Gives urgent threads real-time priority, if that is configured.
    realtime: Realtime,
    stop: Stop,
}

/// The threads and queues that run for the current configuration.
struct Running {
    /// The configuration as it was loaded, without the discovered services.
    configuration: Configuration,
    /// The storage services that discovery has found.
    services: Services,
    tasks: BTreeMap<TaskKey, TaskHandle>,
    publisher_handles: PublisherMap,
    /// What to send when the agent shuts down.
    announcement: Announcement,
    pollsters: Workers,
    publishers: Publishers,
    /// Threads that write to disk. Only the final stage of shutdown waits for them, because they may hang.
    disk_writers: Workers,
}

/// Source name and pollster name.
type TaskKey = (String, String);

/// The handle through which a reload updates a task.
struct TaskHandle {
    mailbox: Arc<Mailbox>,
    /// The context that the task's pollster was built from. A reload compares it with the new one to decide whether
    /// the pollster must be rebuilt.
    context: Context,
}

impl Agent {
    /// Loads the saved state and starts all threads.
    pub fn start(configuration: &Configuration, secret: &Secret) -> Result<Arc<Self>, DaemonError> {
        let settings = &configuration.settings;
        let tolerance = settings.collector.trust.clock_tolerance;
        let state = state::start(&settings.state_path, tolerance);
        state::EPOCH.set(&[], state.epoch);
        tracing::info!(
            host = settings.host,
            epoch = state.epoch,
            version = env!("CARGO_PKG_VERSION"),
            "agent started"
        );
        let common = Arc::new(Common {
            health: Arc::new(AgentHealth::new(METRICS)),
            emitter: Emitter::new(&settings.host, state.epoch, tags(&settings.compute)),
            clock_watch: ClockWatch::new(tolerance),
            memory: state.memory,
            signing: Shared::new(signing(configuration, secret)),
            names: Shared::new(Vec::new()),
            resolver_flag: AtomicBool::new(false),
            discovery_flag: AtomicBool::new(false),
            udp_publishers: Shared::new(Vec::new()),
            running_instances: Mutex::default(),
            nfs_servers: Mutex::default(),
            realtime: Realtime::new(settings.process.realtime_scheduling),
            stop: Stop::default(),
        });
        let mut disk_writers = Workers::default();
        spawn_state_saver(&mut disk_writers, state.file, &common)?;
        spawn_name_resolver(&common)?;
        let agent = Agent {
            self_fencing: SelfFencing::start(&settings.self_fencing, &common)?,
            running: Mutex::new(Running {
                configuration: configuration.clone(),
                services: Services::default(),
                tasks: BTreeMap::new(),
                publisher_handles: PublisherMap::new(),
                announcement: Announcement::default(),
                pollsters: Workers::default(),
                publishers: Publishers {
                    workers: Workers::default(),
                    settings: Arc::clone(settings),
                    common: Arc::clone(&common),
                },
                disk_writers,
            }),
            common,
        };
        agent.reconcile(&mut agent.running.lock())?;
        let agent = Arc::new(agent);
        let discovering_agent = Arc::clone(&agent);
        // Searching for storage services reads files, which can hang. The thread is therefore put into a temporary
        // `Workers` that nobody joins, so that neither polling nor shutdown waits for it.
        Workers::default().spawn("discovery".into(), move || {
            discovering_agent.run_discovery();
        })?;
        Ok(agent)
    }

    /// The body of the discovery thread. Until the agent stops, it periodically searches for the storage services that
    /// this node uses, such as Ceph monitors, and updates the storage probes whenever the result changes.
    fn run_discovery(&self) {
        let common = &self.common;
        let mut discovery = Discovery::new(common.memory.clone());
        loop {
            // Search without the lock, so that a hung search cannot block a reload or the shutdown.
            let configuration = self.running.lock().configuration.clone();
            let services = discovery.search(&configuration).services;
            self.apply_discovered_services(services);
            let next_search = clock::now() + discovery::interval(&configuration);
            let woken = common
                .stop
                .wait_until_or(next_search, &common.discovery_flag);
            if woken == Woken::Stop {
                return;
            }
        }
    }

    /// Updates the storage probes if `services` differs from the result of the previous search.
    fn apply_discovered_services(&self, services: Services) {
        let mut running = self.running.lock();
        if services == running.services || self.common.stop.is_set() {
            return;
        }
        tracing::info!(
            services = comma_separated(&services.used),
            unused = comma_separated(&services.unused),
            "discovered storage changed"
        );
        running.services = services;
        if let Err(error) = self.reconcile(&mut running) {
            tracing::warn!(%error, "failed to apply the discovered storage");
        }
    }

    /// Returns the provider of the `/healthz` and `/metrics` responses.
    pub fn health(&self) -> Arc<dyn Health> {
        Arc::clone(&self.common.health) as Arc<dyn Health>
    }

    /// Stops polling, announces the shutdown and drains the queues, all within [`DRAIN_LIMIT`].
    pub fn stop(&self) {
        let deadline = clock::now() + DRAIN_LIMIT;
        self.common.stop.stop();
        if let Some(self_fencing) = &self.self_fencing {
            self_fencing.disarm_for_shutdown();
        }
        let mut running = self.running.lock();
        let time_left = || deadline.saturating_duration_since(clock::now());
        // Nothing is sent on this channel. Dropping the sender tells the announcer that the pollsters have stopped.
        let (pollsters_running, pollsters_stopped) = mpsc::channel();
        let announcer = self.spawn_announcer(&mut running, pollsters_stopped);

        // Each `join` returns the names of the threads that did not end in time.
        let mut busy = std::mem::take(&mut running.pollsters).join(time_left());
        drop(pollsters_running);
        busy.extend(announcer.join(time_left()));
        // Close the queues only now, so that the last polls and the announcement are still published.
        for publisher_handle in running.publisher_handles.values() {
            publisher_handle.queue.close();
        }
        busy.extend(std::mem::take(&mut running.publishers.workers).join(time_left()));
        busy.extend(std::mem::take(&mut running.disk_writers).join(time_left()));
        if busy.is_empty() {
            tracing::info!("agent stopped");
        } else {
            tracing::warn!(
                busy = busy.join(", "),
                "agent shutdown timed out; some threads are still busy"
            );
        }
    }

    /// Sends the shutdown announcement from a separate thread, so that a hung pollster cannot delay it.
    fn spawn_announcer(
        &self,
        running: &mut Running,
        pollsters_stopped: mpsc::Receiver<()>,
    ) -> Workers {
        let announcement = std::mem::take(&mut running.announcement);
        let common = Arc::clone(&self.common);
        let host = running.publishers.settings.host.clone();
        let announce = move || announcement.send(&host, &common, &pollsters_stopped);
        let mut announcer = Workers::default();
        if let Err(error) = announcer.spawn("shutdown".into(), announce) {
            tracing::warn!(%error, "failed to announce the shutdown");
        }
        announcer
    }

    /// Reconciles the running threads with the configuration. Fails only if a thread cannot be spawned; the next reload
    /// then starts the missing ones.
    fn reconcile(&self, running: &mut Running) -> Result<(), DaemonError> {
        let configuration = &discovery::with_services(&running.configuration, &running.services);
        self.update_names_to_resolve(configuration);

        let publisher_handles = running
            .publishers
            .reconcile(&running.publisher_handles, &configuration.pipeline)?;
        self.reconcile_tasks(running, configuration, &publisher_handles)?;

        let udp_publishers = publisher_handles.values().filter_map(|publisher| {
            let endpoints = publisher.endpoints.clone()?;
            Some((publisher.path.clone(), endpoints))
        });
        self.common.udp_publishers.set(udp_publishers.collect());
        running.announcement = plan_announcement(configuration, &publisher_handles);
        running.publisher_handles = publisher_handles;

        if let Some(self_fencing) = &self.self_fencing {
            self_fencing.reconcile(&configuration.pipeline, &configuration.settings);
        }
        Ok(())
    }

    /// Passes the host names of the storage servers to the resolver thread, and wakes it if they have changed.
    fn update_names_to_resolve(&self, configuration: &Configuration) {
        let common = &self.common;
        let host_names = names::names_in(&configuration.settings.compute.storage_server_address);
        if *common.names.get() != host_names {
            common.names.set(host_names);
            common.stop.ring(&common.resolver_flag);
        }
    }

    /// Updates or starts the tasks that the configuration asks for, and asks the others to stop.
    fn reconcile_tasks(
        &self,
        running: &mut Running,
        configuration: &Configuration,
        publisher_handles: &PublisherMap,
    ) -> Result<(), DaemonError> {
        let Running {
            tasks, pollsters, ..
        } = running;
        // A source's polls share a frame only if they are due together, however long their threads take to start.
        let now = clock::now();
        let mut configured = BTreeSet::new();
        for (source, pollster) in wanted(configuration) {
            let key = (source.name.clone(), pollster.name().to_owned());
            let task_config = build_task_config(source, pollster, publisher_handles, configuration);
            // Update the existing task if its thread is still running. An earlier reload may have asked it to stop;
            // `cancel_stop` withdraws that request, and returns false only if the task has already exited.
            if let Some(handle) = tasks.get_mut(&key)
                && handle.mailbox.cancel_stop()
            {
                self.update_task(handle, source, pollster, task_config, configuration);
            } else {
                let handle =
                    self.start_task(pollsters, source, pollster, task_config, configuration, now)?;
                tasks.insert(key.clone(), handle);
            }
            configured.insert(key);
        }

        stop_unconfigured_tasks(tasks, &configured);
        Ok(())
    }

    /// Sends a running task its new configuration, and a new pollster if the pollster's settings have changed.
    fn update_task(
        &self,
        handle: &mut TaskHandle,
        source: &Source,
        pollster: PollsterEntry<'_>,
        task_config: TaskConfig,
        configuration: &Configuration,
    ) {
        let context = self.task_context(&handle.mailbox, source, configuration);
        let new_pollster = if handle.context.says_the_same(&context) {
            None
        } else {
            Some(pollster.build(&context))
        };
        handle.context = context;
        handle.mailbox.change(task_config, new_pollster);
    }

    /// Builds a pollster and starts the thread that runs it. Its schedule counts from `now`.
    fn start_task(
        &self,
        pollsters: &mut Workers,
        source: &Source,
        pollster: PollsterEntry<'_>,
        task_config: TaskConfig,
        configuration: &Configuration,
        now: Instant,
    ) -> Result<TaskHandle, DaemonError> {
        let mailbox = Mailbox::new(&self.common.stop);
        let context = self.task_context(&mailbox, source, configuration);
        let name = pollster.name();
        let interval = task_config.interval;
        // The schedule derives an offset from this key, so that different hosts do not all poll at the same moment.
        let jitter_key = (&configuration.settings.host, &source.name);
        let rounds = Rounds::register(&source.name, name);
        let mut readiness = self.common.health.readiness();
        readiness.expect_pollster(rounds.labels(), interval, now);
        drop(readiness);
        // Self-fencing needs only the results of the storage pollster.
        let self_fencing = if name == STORAGE_POLLSTER {
            self.self_fencing.clone()
        } else {
            None
        };
        let task = Task {
            pollster: pollster.build(&context),
            rounds,
            task_config,
            schedule: Schedule::new(now, interval, jitter_key),
            mailbox: Arc::clone(&mailbox),
            common: Arc::clone(&self.common),
            self_fencing,
        };
        let is_urgent = pollster.is_urgent();
        pollsters.spawn(format!("poll {name}"), move || {
            if is_urgent {
                // Raise this thread's priority.
                task.common.realtime.apply_to_current_thread();
            }
            task.run();
        })?;
        Ok(TaskHandle { mailbox, context })
    }

    /// Returns the pollster context for a task: the basic [`context`], plus the callback that wakes the task (`bell`)
    /// and the time after which the node would fence itself.
    fn task_context(
        &self,
        mailbox: &Arc<Mailbox>,
        source: &Source,
        configuration: &Configuration,
    ) -> Context {
        Context {
            bell: mailbox.waker(),
            self_fencing: self
                .self_fencing
                .as_ref()
                .map(|fencing| fencing.time_to_reset),
            ..context(
                configuration,
                source,
                &self.common.memory,
                &self.common.stop,
            )
        }
    }
}

impl Part for Agent {
    fn reload(&self, configuration: &Configuration, secret: &Secret) -> Result<(), DaemonError> {
        let mut running = self.running.lock();
        if self.common.stop.is_set() {
            return Ok(());
        }
        running.configuration = configuration.clone();
        self.reconcile(&mut running)?;
        // Wake the discovery thread, so that it searches with the new configuration at once.
        self.common.stop.ring(&self.common.discovery_flag);
        let tags = tags(&configuration.settings.compute);
        self.common.emitter.retag(tags);
        self.common.signing.set(signing(configuration, secret));
        Ok(())
    }
}

/// Asks each task that is not in `configured` to stop. A task keeps its handle until it has exited, so that a later
/// reload can still reuse it.
fn stop_unconfigured_tasks(
    tasks: &mut BTreeMap<TaskKey, TaskHandle>,
    configured: &BTreeSet<TaskKey>,
) {
    let mut exited = Vec::new();
    for (key, handle) in tasks.iter() {
        if configured.contains(key) {
            continue;
        }
        let is_still_running = handle.mailbox.request_stop();
        if !is_still_running {
            exited.push(key.clone());
        }
    }
    tasks.retain(|key, _| !exited.contains(key));
}

/// Returns the pollster context for a source, without a wake-up callback or self-fencing.
pub(crate) fn context(
    configuration: &Configuration,
    source: &Source,
    memory: &SharedMemory,
    stop: &Stop,
) -> Context {
    Context {
        interval: source.interval,
        settings: Arc::clone(&configuration.settings),
        resources: source.resources.clone(),
        memory: memory.clone(),
        bell: Arc::new(|| {}),
        self_fencing: None,
        ending: stop.flag(),
    }
}

/// Starts the thread that resolves gateway host names. A resolver can hang for minutes, so neither polling nor shutdown
/// waits for this thread.
fn spawn_name_resolver(common: &Arc<Common>) -> Result<(), DaemonError> {
    let common = Arc::clone(common);
    Workers::default().spawn("names".into(), move || {
        loop {
            let next_refresh = clock::now() + names::refresh(&common.names.get(), &common.memory);
            let woken = common
                .stop
                .wait_until_or(next_refresh, &common.resolver_flag);
            if woken == Woken::Stop {
                return;
            }
        }
    })
}

/// Starts the thread that saves the state file. If saving is disabled, reports the reason in `/readyz` instead.
fn spawn_state_saver(
    workers: &mut Workers,
    file: Result<PathBuf, String>,
    common: &Arc<Common>,
) -> Result<(), DaemonError> {
    let file = match file {
        Ok(file) => file,
        Err(why) => {
            common.health.readiness().saved(Err(why), clock::now());
            return Ok(());
        }
    };
    let common = Arc::clone(common);
    workers.spawn("state".into(), move || {
        let on_saved = |result| common.health.readiness().saved(result, clock::now());
        let epoch = || common.emitter.epoch();
        state::save_changes(&file, epoch, &common.memory, &common.stop, on_saved);
    })
}

fn comma_separated(names: &BTreeSet<String>) -> String {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    names.join(", ")
}

/// Returns what signs this agent's messages: the telemetry secret and, if there is one, the host key.
fn signing(configuration: &Configuration, secret: &Secret) -> Signing {
    let source = &configuration.settings.sample_source;
    Signing::new(source, secret.clone()).proving(configuration.keys.own.clone())
}

/// Returns each pair of a source and a pollster that the configuration asks for. The agent runs one task per pair.
pub(crate) fn wanted(
    configuration: &Configuration,
) -> impl Iterator<Item = (&Source, PollsterEntry<'_>)> {
    let Configuration {
        settings, pipeline, ..
    } = configuration;
    pipeline.sources.iter().flat_map(move |source| {
        pollsters_to_run(source, pipeline, settings).map(move |pollster| (source, pollster))
    })
}

/// Prepares the shutdown announcement: the last reading, with which the agent says that it is stopping on purpose. It
/// is sent once to each publisher of the sources that select the shutdown meter.
fn plan_announcement(
    configuration: &Configuration,
    publisher_handles: &PublisherMap,
) -> Announcement {
    let sources = wanted(configuration).filter(|(source, pollster)| {
        pollster.name() == host_info::NAME && selects(&source.meters, &meters::SHUTDOWN)
    });
    let sinks: BTreeSet<&String> = sources.flat_map(|(source, _)| &source.sinks).collect();
    // Several sinks may use the same destination, which needs the announcement only once.
    let mut by_destination = BTreeMap::new();
    for ((sink, _), publisher) in publisher_handles {
        if sinks.contains(sink) {
            by_destination.insert(&publisher.path, Arc::clone(publisher));
        }
    }
    Announcement {
        publisher_handles: by_destination.into_values().collect(),
        counts_instances: wanted(configuration)
            .any(|(_, pollster)| pollster.name() == libvirt::instances::NAME),
    }
}

/// Returns a task's interval and meters, and the publishers of its source's sinks.
fn build_task_config(
    source: &Source,
    pollster: PollsterEntry<'_>,
    publisher_handles: &PublisherMap,
    configuration: &Configuration,
) -> TaskConfig {
    let publisher_handles = publisher_handles
        .iter()
        .filter(|((sink, _), _)| source.sinks.contains(sink))
        .map(|(_, publisher_handle)| Arc::clone(publisher_handle))
        .collect();
    TaskConfig {
        interval: pollster.interval(source),
        meters: source.meters.clone(),
        settings: Arc::clone(&configuration.settings),
        publisher_handles,
    }
}
