//! Models the demo's hosts, and what Nova records about them and their instances.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, HashMap};

use ha_model::{UtcTime, uuid};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

/// The shared storage on which every host keeps its instances' disks.
pub(super) const SHARED_DISK: &str = "rbd:vms";

/// Nova's default `report_interval`.
const REPORT_INTERVAL_SECONDS: f64 = 10.0;

/// Nova's default `service_down_time`.
const SERVICE_DOWN_SECONDS: f64 = 60.0;

/// Time from powering a host on until it runs, in seconds.
const BOOT_SECONDS: f64 = 5.0;

/// Time from a migration's turn until it has a destination, in seconds.
const SCHEDULING_SECONDS: f64 = 1.0;

/// The simulated hosts and instances.
#[derive(Debug)]
pub struct Cloud {
    /// The compute nodes.
    pub hosts: Vec<Host>,
    /// The instances, in the order in which Nova lists them.
    pub instances: Vec<Instance>,
    /// The number of instances for which Placement reports room on each host.
    pub instances_per_host_max: usize,
    /// Duration of one evacuation or live migration, in seconds.
    pub migration_seconds: f64,
    /// Whether migrations run in parallel, and not one after another.
    pub migrates_in_parallel: bool,
    /// Fields that the simulation does not model, to be added to each instance's record.
    pub further_server_fields: Map<String, Value>,
    pub(super) created_at: UtcTime,
    pub(super) now: UtcTime,
    pub(super) migrations: Vec<Migration>,
    /// Whether the storage has failed for all hosts.
    pub(super) is_storage_down: bool,
}

/// A compute node.
#[derive(Debug)]
pub struct Host {
    /// Its name in Nova.
    pub name: String,
    /// Its hypervisor's name, by which Placement knows it.
    pub node: String,
    /// The host's number, starting at 1.
    pub number: u16,
    pub(super) power: Power,
    pub(super) booted_at: UtcTime,
    /// When the agent started; None while it is stopped.
    pub(super) agent_started_at: Option<UtcTime>,
    pub(super) has_storage_link: bool,
    pub(super) service: Service,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Power {
    Off { since: UtcTime },
    Booting { since: UtcTime },
    Running,
}

/// Nova's record of a nova-compute.
#[derive(Debug)]
pub(super) struct Service {
    pub(super) id: String,
    pub(super) is_enabled: bool,
    pub(super) disabled_reason: Option<String>,
    pub(super) is_forced_down: bool,
    pub(super) updated_at: UtcTime,
}

/// An instance, as Nova and its host's agent report it.
#[derive(Debug, Clone)]
pub struct Instance {
    /// Its UUID.
    pub id: String,
    /// Its display name.
    pub name: String,
    /// The ID of its project.
    pub project: String,
    /// The name of its host.
    pub host: String,
    /// `active`, `stopped` or `error`.
    pub vm_state: &'static str,
    /// `rebuilding` or `migrating` while a migration is in progress.
    pub task_state: Option<&'static str>,
    /// The metadata that its owner has set.
    pub metadata: BTreeMap<String, String>,
    /// The extra specs of its flavor.
    pub extra_specs: BTreeMap<String, String>,
    /// The ID of its port, if it has one.
    pub port: Option<String>,
    /// The ID of its volume, if it has one.
    pub volume: Option<String>,
}

/// An evacuation or a live migration.
#[derive(Debug)]
pub(super) struct Migration {
    pub(super) instance: String,
    pub(super) source: String,
    /// The destination that the request has named.
    target: Option<String>,
    pub(super) destination: Option<String>,
    pub(super) kind: MigrationKind,
    pub(super) status: MigrationStatus,
    pub(super) started_at: UtcTime,
    pub(super) updated_at: UtcTime,
    /// How long it waits for earlier migrations.
    wait_seconds: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MigrationKind {
    /// Rebuilds an instance elsewhere because its host is down.
    Evacuation,
    /// Moves a running instance from a running host.
    Live,
}

/// The status of a migration, named as in Nova.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MigrationStatus {
    /// The migration has no destination yet.
    Accepted,
    /// An evacuation is in progress on its destination.
    PreMigrating,
    /// A live migration is in progress.
    Running,
    /// An evacuation has succeeded, but its source host has not yet started again and cleaned up.
    Done,
    Completed,
    Error,
}

impl MigrationStatus {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            MigrationStatus::Accepted => "accepted",
            MigrationStatus::PreMigrating => "pre-migrating",
            MigrationStatus::Running => "running",
            MigrationStatus::Done => "done",
            MigrationStatus::Completed => "completed",
            MigrationStatus::Error => "error",
        }
    }
}

/// Why Nova rejects a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    BadRequest(String),
    NotFound(String),
    Conflict(String),
}

impl Instance {
    /// Creates an active instance whose disk is on Ceph.
    pub fn new(name: &str, host: &str) -> Self {
        Instance {
            id: stable_uuid(name),
            name: name.to_owned(),
            project: "demo".to_owned(),
            host: host.to_owned(),
            vm_state: "active",
            task_state: None,
            metadata: BTreeMap::new(),
            extra_specs: BTreeMap::new(),
            port: None,
            volume: None,
        }
    }

    /// The ID of its volume's attachment, which a migration replaces.
    pub fn attachment_id(&self) -> String {
        stable_uuid(&format!("attachment {} {}", self.name, self.host))
    }
}

impl Cloud {
    /// A healthy cloud.
    pub fn new(hosts: &[impl AsRef<str>], instances: Vec<Instance>, now: UtcTime) -> Self {
        let hosts = (1..)
            .zip(hosts)
            .map(|(number, name)| Host::new(name.as_ref(), number, now))
            .collect();
        Cloud {
            hosts,
            instances,
            instances_per_host_max: 16,
            migration_seconds: 2.0,
            migrates_in_parallel: false,
            further_server_fields: Map::new(),
            created_at: now,
            now,
            migrations: Vec::new(),
            is_storage_down: false,
        }
    }

    /// Powers a host on or off. A host that is powered on takes a few seconds to boot.
    pub fn set_power(&mut self, name: &str, is_on: bool) {
        let since = self.now;
        let Some(host) = self.host_mut(name) else {
            return;
        };
        let is_off = host.off_since().is_some();
        if is_on && is_off {
            host.power = Power::Booting { since };
        } else if !is_on && !is_off {
            host.power = Power::Off { since };
        }
    }

    /// The instances that Nova records on a host.
    pub fn instances_on(&self, host: &Host) -> impl Iterator<Item = &Instance> {
        self.instances
            .iter()
            .filter(|instance| instance.host == host.name)
    }

    fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.iter().find(|host| host.name == name)
    }

    pub(super) fn host_mut(&mut self, name: &str) -> Option<&mut Host> {
        self.hosts.iter_mut().find(|host| host.name == name)
    }

    /// The number of instances that each host has or is receiving. Hosts without any are absent.
    pub(super) fn allocations(&self) -> HashMap<&str, usize> {
        let present = self.instances.iter().map(|instance| &instance.host);
        let incoming = self
            .migrations
            .iter()
            .filter(|migration| migration.is_in_progress())
            .filter_map(|migration| migration.destination.as_ref());
        let mut counts = HashMap::new();
        for host in present.chain(incoming) {
            *counts.entry(host.as_str()).or_default() += 1;
        }
        counts
    }

    pub(super) fn migrations_of(&self, id: &str) -> impl Iterator<Item = &Migration> {
        self.migrations
            .iter()
            .filter(move |migration| migration.instance == id)
    }

    pub(super) fn instance(&self, id: &str) -> Result<&Instance, Refusal> {
        let instance = self.instances.iter().find(|instance| instance.id == id);
        instance.ok_or_else(|| Refusal::NotFound(format!("Instance {id} could not be found.")))
    }

    fn instance_mut(&mut self, id: &str) -> Option<&mut Instance> {
        self.instances.iter_mut().find(|instance| instance.id == id)
    }

    /// Whether Nova considers the service up: it is not forced down, and has reported recently.
    pub(super) fn is_service_up(&self, service: &Service) -> bool {
        !service.is_forced_down && self.now.seconds_since(service.updated_at) < SERVICE_DOWN_SECONDS
    }

    /// Clears all injected faults. Powered-off hosts stay off, because powering them on is the decider's job.
    pub(super) fn repair(&mut self) {
        self.is_storage_down = false;
        for host in &mut self.hosts {
            host.has_storage_link = true;
            host.agent_started_at.get_or_insert(self.now);
        }
    }

    /// Advances the simulation to `now`: hosts boot, services report and evacuations complete.
    pub(super) fn advance(&mut self, now: UtcTime) {
        self.now = now;
        for host in self.finish_boots() {
            self.start_nova_compute(&host);
        }
        self.report_services();
        self.advance_migrations();
    }

    /// Brings up the hosts that have been booting for long enough, and returns their names.
    fn finish_boots(&mut self) -> Vec<String> {
        let now = self.now;
        let mut booted = Vec::new();
        for host in &mut self.hosts {
            if let Power::Booting { since } = host.power
                && now.seconds_since(since) >= BOOT_SECONDS
            {
                host.power = Power::Running;
                host.booted_at = now;
                host.agent_started_at = Some(now);
                host.has_storage_link = true;
                booted.push(host.name.clone());
            }
        }
        booted
    }

    /// Lets each running nova-compute report to Nova, if its report is due.
    fn report_services(&mut self) {
        for host in &mut self.hosts {
            let is_due = self.now.seconds_since(host.service.updated_at) >= REPORT_INTERVAL_SECONDS;
            if host.is_running() && is_due {
                host.service.updated_at = self.now;
            }
        }
    }

    fn advance_migrations(&mut self) {
        for index in 0..self.migrations.len() {
            if let Some(migration) = self.migrations.get(index)
                && let Some((status, destination)) = self.next_step(migration)
            {
                self.update_migration(index, status, destination);
            }
        }
    }

    /// Accepts an evacuation to `target`, or else to a host that is chosen later.
    pub(super) fn evacuate(&mut self, id: &str, target: Option<&str>) -> Result<(), Refusal> {
        let instance = self.instance(id)?;
        let source = instance.host.clone();
        if target == Some(&source) {
            let message = "The target host can't be the same one.";
            return Err(Refusal::BadRequest(message.to_owned()));
        }
        if self
            .host(&source)
            .is_some_and(|host| self.is_service_up(&host.service))
        {
            let message = format!("Compute service of {source} is still in use.");
            return Err(Refusal::BadRequest(message));
        }
        if let Some(task) = instance.task_state {
            let message =
                format!("Cannot 'evacuate' instance {id} while it is in task_state {task}");
            return Err(Refusal::Conflict(message));
        }
        self.add_migration(id, source, target, MigrationKind::Evacuation);
        Ok(())
    }

    /// Accepts a live migration to `target`, or else to a host that is chosen later.
    pub(super) fn live_migrate(&mut self, id: &str, target: Option<&str>) -> Result<(), Refusal> {
        let instance = self.instance(id)?;
        if instance.vm_state != "active" || instance.task_state.is_some() {
            return Err(Refusal::Conflict(format!(
                "Cannot 'os-migrateLive' instance {id} in its state"
            )));
        }
        self.add_migration(id, instance.host.clone(), target, MigrationKind::Live);
        Ok(())
    }

    fn add_migration(
        &mut self,
        id: &str,
        source: String,
        target: Option<&str>,
        kind: MigrationKind,
    ) {
        let ahead = if self.migrates_in_parallel {
            0
        } else {
            self.migrations
                .iter()
                .filter(|migration| migration.is_in_progress())
                .count()
        };
        self.migrations.push(Migration {
            instance: id.to_owned(),
            source,
            target: target.map(str::to_owned),
            destination: None,
            kind,
            status: MigrationStatus::Accepted,
            started_at: self.now,
            updated_at: self.now,
            wait_seconds: self.migration_seconds * ahead as f64,
        });
        if let Some(instance) = self.instance_mut(id) {
            instance.task_state = Some(match kind {
                MigrationKind::Evacuation => "rebuilding",
                MigrationKind::Live => "migrating",
            });
        }
    }

    /// Starts a stopped instance.
    pub(super) fn start_instance(&mut self, id: &str) -> Result<(), Refusal> {
        let state = self.instance(id)?.vm_state;
        if state != "stopped" {
            let message = format!("Cannot 'start' instance {id} while it is in vm_state {state}");
            return Err(Refusal::Conflict(message));
        }
        if let Some(instance) = self.instance_mut(id) {
            instance.vm_state = "active";
        }
        Ok(())
    }

    /// Simulates the start of nova-compute on a host. It cleans up the guests that were evacuated, and marks the host's
    /// remaining guests as stopped.
    fn start_nova_compute(&mut self, host: &str) {
        for migration in &mut self.migrations {
            if migration.source == host && migration.status == MigrationStatus::Done {
                migration.status = MigrationStatus::Completed;
            }
        }
        for instance in &mut self.instances {
            if instance.host == host && instance.vm_state == "active" {
                instance.vm_state = "stopped";
            }
        }
    }

    /// The migration's new status and destination, if a change is due.
    fn next_step(&self, migration: &Migration) -> Option<(MigrationStatus, Option<String>)> {
        let seconds = self.now.seconds_since(migration.started_at) - migration.wait_seconds;
        if !migration.is_in_progress() || seconds < SCHEDULING_SECONDS {
            return None;
        }
        let is_over = seconds >= self.migration_seconds;
        let destination = match &migration.destination {
            None => self.choose_destination(migration),
            Some(name) if is_over => self.host(name),
            Some(_) => return None,
        };
        // A live migration also needs its source host to be running.
        let has_lost_source = migration.kind == MigrationKind::Live
            && !self.host(&migration.source).is_some_and(Host::is_running);
        let has_failed = has_lost_source || !destination.is_some_and(Host::is_running);
        let status = match migration.kind {
            _ if has_failed => MigrationStatus::Error,
            MigrationKind::Evacuation if is_over => MigrationStatus::Done,
            MigrationKind::Evacuation => MigrationStatus::PreMigrating,
            MigrationKind::Live if is_over => MigrationStatus::Completed,
            MigrationKind::Live => MigrationStatus::Running,
        };
        Some((status, destination.map(|host| host.name.clone())))
    }

    /// Records a migration's progress. If it has ended, also updates its instance.
    fn update_migration(
        &mut self,
        index: usize,
        status: MigrationStatus,
        destination: Option<String>,
    ) {
        let Some(migration) = self.migrations.get_mut(index) else {
            return;
        };
        migration.status = status;
        migration.destination.clone_from(&destination);
        migration.updated_at = self.now;
        if migration.is_in_progress() {
            return;
        }
        let mut instances = self.instances.iter_mut();
        let Some(instance) = instances.find(|instance| instance.id == migration.instance) else {
            return;
        };
        instance.task_state = None;
        if status == MigrationStatus::Error {
            // A failed live migration leaves its instance as it was.
            if migration.kind == MigrationKind::Evacuation {
                instance.vm_state = "error";
            }
        } else if let Some(destination) = destination {
            instance.host = destination;
            // A successful retry repairs an instance whose earlier evacuation failed.
            if instance.vm_state == "error" {
                instance.vm_state = "active";
            }
        }
    }

    /// The available host with the fewest instances, or the migration's target if that is available.
    fn choose_destination(&self, migration: &Migration) -> Option<&Host> {
        let allocations = self.allocations();
        let target = migration.target.as_ref();
        self.hosts
            .iter()
            .filter(|host| host.name != migration.source)
            .filter(|host| target.is_none_or(|name| *name == host.name))
            .filter(|host| {
                host.is_running() && host.service.is_enabled && self.is_service_up(&host.service)
            })
            .min_by_key(|host| allocations.get(host.name.as_str()))
    }
}

impl Host {
    /// A healthy host.
    pub fn new(name: &str, number: u16, now: UtcTime) -> Self {
        // Host 1 last reported 1 s ago, host 2 did 2 s ago, and so on, so that they don't all report at once.
        let report_age = f64::from(number) % REPORT_INTERVAL_SECONDS;
        Host {
            name: name.to_owned(),
            node: name.to_owned(),
            number,
            power: Power::Running,
            booted_at: now,
            agent_started_at: Some(now),
            has_storage_link: true,
            service: Service {
                id: stable_uuid(name),
                is_enabled: true,
                disabled_reason: None,
                is_forced_down: false,
                updated_at: now.before(report_age),
            },
        }
    }

    /// When it lost its power; None while it has power.
    pub fn off_since(&self) -> Option<UtcTime> {
        match self.power {
            Power::Off { since } => Some(since),
            Power::Booting { .. } | Power::Running => None,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.power == Power::Running
    }
}

impl Migration {
    fn is_in_progress(&self) -> bool {
        matches!(
            self.status,
            MigrationStatus::Accepted | MigrationStatus::PreMigrating | MigrationStatus::Running
        )
    }
}

/// A UUID that depends only on the text.
pub fn stable_uuid(text: &str) -> String {
    let digest = Sha256::digest(text);
    let bits = digest.first_chunk().copied().unwrap_or_default();
    // The 4 is the UUID version, so that the result looks like one of Nova's random UUIDs.
    uuid(u128::from_be_bytes(bits), 4)
}
