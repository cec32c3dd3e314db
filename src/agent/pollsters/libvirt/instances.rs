//! Reports the states of this node's instances, periodically and on libvirt events.
//!
//! An event can arrive before the response to an earlier query, so each event triggers a new query. The last reading
//! therefore always reflects the state after the last event.
//!
//! A *complete round* lists all instances. It runs at every poll, and also in between if events may have been lost or
//! an instance has disappeared. This module talks to libvirt, and [`Inventory`] remembers the answers and builds the
//! samples.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use ha_app::files::host_name;
use ha_config::ContainerMount;
use ha_model::storage_probe::INSTANCES_PATH;
use ha_model::{FailReason, Sample, is_same_host, meters};
use ha_support::clock;
use uuid::Uuid;

use super::super::storage_memory::SharedMemory;
use super::super::{Context, Pollster, failed};
use super::disks::{DirectoryWatch, KnownClusters, NovaConfig, Resolver};
use super::hangs::HangProbe;
use super::inventory::Inventory;
use super::link::LibvirtLink;
use super::read_definition;
use super::report::{DomainEvent, Event};
use super::safeguards::{Autostart, is_mount_required};
use super::sys::{EventListener, LibvirtConnection, LibvirtFailure};

/// The pollster's name.
pub const NAME: &str = "instances";

/// Capacity of the event queue. A thousand guests starting at once produce a few thousand events. After an overflow, an
/// immediate complete round restores the state.
pub const EVENTS_MAX: usize = 4096;

/// Number of domain definitions read per request.
const DEFINITIONS_PER_REQUEST: usize = 64;
/// Minimum time between two complete rounds that are triggered by events.
const ROUND_SPACING_MIN: Duration = Duration::from_millis(250);
/// Delay before re-querying an instance that has migrated away. libvirt reports it as stopped, and may remove its
/// definition a moment later without an event.
const REMOVAL_DELAY: Duration = Duration::from_secs(2);

/// Polls the states of this node's instances.
pub struct Instances {
    host: String,
    timeout: Duration,
    inventory: Inventory,
    /// The configured `container_mounts`.
    container: Vec<ContainerMount>,
    /// The configured `nova_config_files`.
    nova_files: Vec<PathBuf>,
    /// The directory of the agent's configuration file, which has Cinder's `ceph/*.conf`.
    config_directory: PathBuf,
    memory: SharedMemory,
    /// Watches the directories in which Nova keeps disk files.
    directories: DirectoryWatch,
    link: LibvirtLink,
    hangs: HangProbe,
    /// Whether the libvirt URI names a host, and libvirt's host name has not yet been compared with this machine's.
    needs_host_check: bool,
    events: Receiver<Event>,
    /// Set when the event queue has overflowed.
    has_lost_events: Arc<AtomicBool>,
    /// Instances that have migrated away, and when to re-query each.
    recheck_after_migration: BTreeMap<Uuid, Instant>,
    /// The time of an extra complete round, if one is needed before the next scheduled round.
    extra_round_at: Option<Instant>,
    last_round_at: Option<Instant>,
    /// Why the last round failed; `None` if it succeeded.
    last_failure: Option<FailReason>,
}

/// What libvirt returned about one domain's configuration.
struct FetchedDefinition {
    uuid: Uuid,
    /// `None` if the domain was removed after the domains were listed.
    xml: Option<String>,
    autostart: bool,
}

impl Instances {
    /// Creates a pollster for the libvirt at `[compute] libvirt_uri`.
    pub fn new(context: &Context) -> Self {
        let container = &context.settings.compute.container_mounts;
        let (sender, events) = sync_channel(EVENTS_MAX);
        let has_lost_events = Arc::new(AtomicBool::new(false));
        let overflow_flag = Arc::clone(&has_lost_events);
        let wake_pollster = context.bell.clone();
        // Queues events for the pollster's thread, and wakes it.
        let listener: Arc<EventListener> = Arc::new(move |event| {
            if let Err(TrySendError::Full(_)) = sender.try_send(event) {
                overflow_flag.store(true, Ordering::SeqCst);
            }
            wake_pollster();
        });
        let settings = &context.settings.libvirt;
        let memory = context.memory.clone();
        let timeout = settings.libvirt_timeout;
        let mut link = LibvirtLink::new(settings.uri(), timeout, memory);
        link.listener = Some(listener);
        Instances {
            host: context.settings.host.clone(),
            timeout,
            inventory: Inventory::new(&context.settings.host, context.interval),
            container: container.to_vec(),
            nova_files: context.settings.compute.nova_config_files.clone(),
            config_directory: context.settings.directory.clone(),
            memory: context.memory.clone(),
            directories: DirectoryWatch::new(container, context.bell.clone()),
            link,
            hangs: HangProbe::new(context),
            needs_host_check: names_a_host(settings.uri()),
            events,
            has_lost_events,
            recheck_after_migration: BTreeMap::new(),
            extra_round_at: None,
            last_round_at: None,
            last_failure: None,
        }
    }

    /// Lists all instances, brings the inventory up to date, and returns the samples.
    fn run_complete_round(&mut self) -> Result<Vec<Sample>, FailReason> {
        let now = clock::now();
        self.last_round_at = Some(now);
        let states = self.link.ask(LibvirtConnection::states);
        // This round replaces any extra round that was scheduled. `retry_at` is set only if the connection is lost, and
        // the next extra round then runs as soon as the link may reconnect.
        self.extra_round_at = self.link.retry_at;
        let states = states?;
        self.last_failure = None;

        self.inventory.replace(&states);
        self.hangs.run_round(&mut self.link, &states);
        self.inventory.set_hung(&self.hangs.hung);
        // Forget the Ceph clusters of the instances that are gone.
        self.memory
            .retain_ceph_fsids(|uuid| self.inventory.contains(uuid));
        self.warn_if_libvirt_is_remote();
        self.read_definitions(now);
        let config = NovaConfig::read(&self.nova_files).ok();
        self.update_host_storage(config.as_ref());
        self.update_safeguards(config.as_ref());

        let at = clock::utc();
        let mut samples = self.inventory.round(now, at);
        if let Some(fault) = self.directories.fault() {
            let mut failure = failed(&self.host, INSTANCES_PATH, FailReason::SystemError, at);
            failure.metadata.insert("error".to_owned(), fault.into());
            samples.push(failure);
        }
        Ok(samples)
    }

    /// Determines where Nova keeps disks on this host, and watches its directories.
    fn update_host_storage(&mut self, config: Option<&NovaConfig>) {
        let mut stores: Vec<String> = self.inventory.non_file_stores().cloned().collect();
        let mut directories = self.inventory.directories();
        // The disks of existing instances show where Nova stores disks. On a host without such disks, use the instances
        // directory from Nova's configuration instead.
        if stores.is_empty() && directories.is_empty() {
            let configured = config.and_then(NovaConfig::directory);
            directories.extend(configured.map(Path::to_owned));
        }
        self.directories.watch(&directories);
        stores.extend(self.directories.stores());
        let resolver = Resolver::for_nova(&self.container);
        self.inventory
            .set_storage(resolver.host_storage(stores.iter(), config.cloned()));
        self.inventory.instances_path = self.directories.shared_path();
        self.inventory.nfs_mounts = resolver.nfs_mounts(&self.inventory.backing_storage());
    }

    fn update_safeguards(&mut self, config: Option<&NovaConfig>) {
        let root = Path::new("/");
        self.inventory.autostart = Autostart::read(root, config);
        self.inventory.report_interval = config.and_then(|config| config.report_interval);
        let mount_points = self.directories.mount_points();
        let is_required = |point: &PathBuf| is_mount_required(root, point);
        self.inventory.requires_mount =
            !mount_points.is_empty() && mount_points.iter().all(is_required);
    }

    /// Checks once that libvirt runs on this machine, and warns if it does not. An operator may have copied another
    /// node's configuration, including a `libvirt_uri` with that node's address. The agent would then report the other
    /// node's instances as its own.
    fn warn_if_libvirt_is_remote(&mut self) {
        if self.needs_host_check
            && let Ok(name) = self.link.ask(LibvirtConnection::host_name)
        {
            self.needs_host_check = false;
            if !is_same_host(&name, &host_name()) {
                tracing::warn!(
                    "libvirt_uri leads to another machine, {name:?}; its instances are reported as this host's"
                );
                self.inventory.libvirt_host = Some(name);
            }
        }
    }

    /// Reads the domain definitions that are due, until the round times out or a request fails.
    fn read_definitions(&mut self, now: Instant) {
        let resolver = Resolver::for_nova(&self.container);
        while clock::now().saturating_duration_since(now) < self.timeout {
            let uuids = self.inventory.take_unread(now, DEFINITIONS_PER_REQUEST);
            if uuids.is_empty() {
                return;
            }
            let definitions = self
                .link
                .ask(move |connection| fetch_definitions(connection, &uuids));
            let Ok(definitions) = definitions else {
                // No events arrive until a lost connection is reopened, so schedule a round that reconnects.
                self.extra_round_at = self.extra_round_at.or(self.link.retry_at);
                return;
            };
            self.store_definitions(definitions, &resolver);
        }
    }

    /// Parses the definitions, resolves the storage of their disks, and stores the results in the inventory.
    fn store_definitions(&mut self, definitions: Vec<FetchedDefinition>, resolver: &Resolver) {
        let directory = Some(self.config_directory.as_path());
        let clusters =
            KnownClusters::read(directory, &self.nova_files, &self.container, &self.memory);
        for fetched in definitions {
            let uuid = fetched.uuid;
            let Some(definition) = fetched.xml.and_then(|xml| read_definition(uuid, &xml)) else {
                continue;
            };
            let mut disks = resolver.report(&definition);
            disks.rbd_fsids = clusters.fsids(&definition.uuid, &disks.rbd_monitors);
            disks.rbd_configured_monitors =
                clusters.configured_monitors(&disks.rbd_fsids, &disks.rbd_monitors);
            self.inventory.set_disks(uuid, disks);
            self.inventory.set_autostart(uuid, fetched.autostart);
            self.inventory.define(uuid, definition);
        }
    }

    /// Converts queued events into samples, and re-queries libvirt for the affected instances.
    fn process_events(&mut self) -> Vec<Sample> {
        let mut samples = Vec::new();
        let now = clock::now();
        let mut to_refresh = self.take_due_rechecks(now);
        let received: Vec<Event> = self.events.try_iter().take(EVENTS_MAX).collect();
        for event in received {
            match event {
                Event::Domain(uuid, name, event) => {
                    if event == DomainEvent::MIGRATED_AWAY {
                        self.recheck_after_migration
                            .insert(uuid, now + REMOVAL_DELAY);
                    }
                    samples.extend(self.inventory.happened(uuid, &name, event, clock::utc()));
                    to_refresh.insert(uuid);
                }
                // Events are lost until a round reopens the connection.
                Event::Closed => self.schedule_extra_round(),
            }
        }
        if self.has_lost_events.swap(false, Ordering::SeqCst) {
            // The lost events may concern any instance.
            self.schedule_extra_round();
        } else if !to_refresh.is_empty() {
            samples.extend(self.refresh_instances(&to_refresh));
        }
        samples
    }

    /// Removes and returns the instances that migrated away at least [`REMOVAL_DELAY`] ago.
    fn take_due_rechecks(&mut self, now: Instant) -> BTreeSet<Uuid> {
        let due: BTreeSet<Uuid> = self
            .recheck_after_migration
            .iter()
            .filter(|(_, due_at)| **due_at <= now)
            .map(|(uuid, _)| *uuid)
            .collect();
        self.recheck_after_migration
            .retain(|uuid, _| !due.contains(uuid));
        due
    }

    /// Queries these instances again, and returns samples for what has changed.
    fn refresh_instances(&mut self, uuids: &BTreeSet<Uuid>) -> Vec<Sample> {
        let Ok(mut states) = self.link.ask(LibvirtConnection::states) else {
            self.schedule_extra_round();
            return Vec::new();
        };
        states.retain(|state| uuids.contains(&state.uuid));
        if states.len() < uuids.len() {
            // Only a complete round can report that an instance is gone.
            self.schedule_extra_round();
        }
        let now = clock::now();
        self.read_definitions(now);

        // `verify` stores the state, and returns an `instance.state` sample if it or the disks have changed. `changes`
        // returns the `instance` and `power.state` samples.
        let mut samples = Vec::new();
        for state in &states {
            samples.extend(self.inventory.verify(state, clock::utc()));
        }
        samples.extend(
            self.inventory
                .changes(uuids.iter().copied(), now, clock::utc()),
        );
        samples
    }

    /// Schedules a complete round, at least [`ROUND_SPACING_MIN`] after the previous one.
    fn schedule_extra_round(&mut self) {
        let now = clock::now();
        let earliest = self
            .last_round_at
            .map_or(now, |last| now.max(last + ROUND_SPACING_MIN));
        self.extra_round_at.get_or_insert(earliest);
    }

    /// Remembers why a round failed, and returns the `pollster.failed` sample for it.
    fn record_failure(&mut self, reason: FailReason) -> Sample {
        self.last_failure = Some(reason);
        let meter = meters::INSTANCE_ROUND;
        failed(&self.host, &meter.name, reason, clock::utc())
    }
}

fn fetch_definitions(
    connection: &LibvirtConnection,
    uuids: &[Uuid],
) -> Result<Vec<FetchedDefinition>, LibvirtFailure> {
    let mut definitions = Vec::new();
    for &uuid in uuids {
        let xml = connection.xml_of(uuid)?;
        // A flag that cannot be read may be set.
        let autostart = !matches!(connection.autostart_of(uuid), Ok(Some(false)));
        definitions.push(FetchedDefinition {
            uuid,
            xml,
            autostart,
        });
    }
    Ok(definitions)
}

/// Whether a libvirt URI has a host part, unlike `qemu:///system`.
fn names_a_host(uri: &str) -> bool {
    uri.split_once("://")
        .is_some_and(|(_, rest)| !rest.starts_with('/'))
}

impl Pollster for Instances {
    fn poll(&mut self, _due: Instant) -> Vec<Sample> {
        match self.run_complete_round() {
            Ok(samples) => samples,
            Err(reason) => vec![self.record_failure(reason)],
        }
    }

    fn record(&mut self, labels: [&str; 2]) {
        self.link.record(labels);
    }

    fn news(&mut self) -> Vec<Sample> {
        if self.directories.take_change() {
            // The state of one of Nova's directories has changed, so all disks must be resolved again.
            self.inventory.expire_definitions();
            self.schedule_extra_round();
        }
        let mut samples = self.process_events();
        if self.extra_round_at.is_some_and(|at| at <= clock::now()) {
            match self.run_complete_round() {
                Ok(round) => samples.extend(round),
                // Only the scheduled rounds repeat a failure that has already been reported.
                Err(reason) if self.last_failure == Some(reason) => {}
                Err(reason) => samples.push(self.record_failure(reason)),
            }
        }
        samples
    }

    fn wake_at(&self) -> Option<Instant> {
        self.recheck_after_migration
            .values()
            .copied()
            .chain(self.extra_round_at)
            .min()
    }
}
