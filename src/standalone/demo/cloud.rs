//! Models the demo's hosts, and what Nova records about them and their instances.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_model::{UtcTime, uuid};
use sha2::{Digest, Sha256};

/// The shared storage on which every host keeps its instances' disks.
pub(super) const SHARED_DISK: &str = "rbd:vms";

/// Nova's default `report_interval`.
const REPORT_INTERVAL_SECONDS: f64 = 10.0;

/// Nova's default `service_down_time`.
const SERVICE_DOWN_SECONDS: f64 = 60.0;

/// Time from powering a host on until it runs, in seconds.
const BOOT_SECONDS: f64 = 5.0;

/// Duration of one evacuation or live migration, in seconds. They run one after another.
const MIGRATION_SECONDS: f64 = 2.0;

/// The simulated hosts and instances.
#[derive(Debug)]
pub struct Cloud {
    pub(super) now: UtcTime,
    pub(super) hosts: Vec<Host>,
    pub(super) instances: Vec<Instance>,
    pub(super) migrations: Vec<Migration>,
    /// Whether the storage has failed for all hosts.
    pub(super) is_storage_down: bool,
}

/// A compute node.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) name: String,
    /// The host's number, starting at 1.
    pub(super) number: u8,
    pub(super) power: Power,
    pub(super) booted_at: UtcTime,
    /// When the agent started; None while it is stopped.
    pub(super) agent_started_at: Option<UtcTime>,
    pub(super) has_storage_link: bool,
    pub(super) service: Service,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Power {
    Off,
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
    pub id: String,
    pub name: String,
    pub host: String,
    /// `active`, `stopped` or `error`.
    pub vm_state: &'static str,
    pub metadata: BTreeMap<String, String>,
    /// An entry of the `disks` metadata of `instance.state`.
    pub disk: &'static str,
}

/// An evacuation or a live migration.
#[derive(Debug)]
pub(super) struct Migration {
    pub(super) instance: String,
    pub(super) source: String,
    pub(super) destination: Option<String>,
    pub(super) kind: MigrationKind,
    pub(super) status: MigrationStatus,
    pub(super) started_at: UtcTime,
    /// The duration from request to completion, including the wait for earlier migrations.
    duration_seconds: f64,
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
    /// The migration is in progress.
    Accepted,
    /// An evacuation has succeeded, but its source host has not yet started again and cleaned up.
    Done,
    Completed,
    Error,
}

impl MigrationStatus {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            MigrationStatus::Accepted => "accepted",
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
            host: host.to_owned(),
            vm_state: "active",
            metadata: BTreeMap::new(),
            disk: SHARED_DISK,
        }
    }
}

impl Cloud {
    /// A healthy cloud.
    pub fn new(hosts: &[&str], instances: Vec<Instance>, now: UtcTime) -> Self {
        let host = |(number, name): (u8, &&str)| Host {
            name: (*name).to_owned(),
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
                // Host 1 last reported 1 s ago, host 2 did 2 s ago, and so on, so that they don't all report at once.
                updated_at: now.before(number.into()),
            },
        };
        Cloud {
            now,
            hosts: (1..).zip(hosts).map(host).collect(),
            instances,
            migrations: Vec::new(),
            is_storage_down: false,
        }
    }

    /// Powers a host on or off. A host that is powered on takes a few seconds to boot.
    pub fn set_power(&mut self, name: &str, is_on: bool) {
        let since = self.now;
        if let Some(host) = self.host_mut(name) {
            if !is_on {
                host.power = Power::Off;
            } else if host.power == Power::Off {
                host.power = Power::Booting { since };
            }
        }
    }

    pub(super) fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.iter().find(|host| host.name == name)
    }

    pub(super) fn host_mut(&mut self, name: &str) -> Option<&mut Host> {
        self.hosts.iter_mut().find(|host| host.name == name)
    }

    pub(super) fn instances_on(&self, host: &Host) -> impl Iterator<Item = &Instance> {
        self.instances
            .iter()
            .filter(|instance| instance.host == host.name)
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
        self.finish_due_migrations();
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

    fn finish_due_migrations(&mut self) {
        // Take the list out, because finishing a migration changes the rest of the cloud.
        let mut migrations = std::mem::take(&mut self.migrations);
        for migration in &mut migrations {
            let is_due = self.now.seconds_since(migration.started_at) >= migration.duration_seconds;
            if migration.is_in_progress() && is_due {
                self.finish_migration(migration);
            }
        }
        self.migrations = migrations;
    }

    /// Accepts an evacuation. `target` is only validated; the simulation chooses the destination itself.
    pub(super) fn evacuate(&mut self, id: &str, target: Option<&str>) -> Result<(), Refusal> {
        let source = self.instance(id)?.host.clone();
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
        self.add_migration(id, source, MigrationKind::Evacuation);
        Ok(())
    }

    /// Accepts a live migration.
    pub(super) fn live_migrate(&mut self, id: &str) -> Result<(), Refusal> {
        let instance = self.instance(id)?;
        if instance.vm_state != "active" || self.migrations_of(id).any(Migration::is_in_progress) {
            return Err(Refusal::Conflict(format!(
                "Cannot 'os-migrateLive' instance {id} in its state"
            )));
        }
        self.add_migration(id, instance.host.clone(), MigrationKind::Live);
        Ok(())
    }

    fn add_migration(&mut self, id: &str, source: String, kind: MigrationKind) {
        let queued = self
            .migrations
            .iter()
            .filter(|migration| migration.is_in_progress())
            .count();
        self.migrations.push(Migration {
            instance: id.to_owned(),
            source,
            destination: None,
            kind,
            status: MigrationStatus::Accepted,
            started_at: self.now,
            duration_seconds: MIGRATION_SECONDS * (queued + 1) as f64,
        });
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

    /// Moves the instance of a migration to another host, or fails the migration if there is none.
    fn finish_migration(&mut self, migration: &mut Migration) {
        let Some(destination) = self.choose_destination(migration) else {
            self.fail_migration(migration);
            return;
        };
        let destination = destination.name.clone();
        migration.destination = Some(destination.clone());
        migration.status = match migration.kind {
            MigrationKind::Evacuation => MigrationStatus::Done,
            MigrationKind::Live => MigrationStatus::Completed,
        };
        if let Some(instance) = self.instance_mut(&migration.instance) {
            instance.host = destination;
            // A successful retry repairs an instance whose earlier evacuation failed.
            if instance.vm_state == "error" {
                instance.vm_state = "active";
            }
        }
    }

    /// A failed evacuation leaves its instance in `error`. A failed live migration leaves it as it was.
    fn fail_migration(&mut self, migration: &mut Migration) {
        migration.status = MigrationStatus::Error;
        if migration.kind == MigrationKind::Evacuation
            && let Some(instance) = self.instance_mut(&migration.instance)
        {
            instance.vm_state = "error";
        }
    }

    /// The available host with the fewest instances. A live migration also needs its source host to be running.
    fn choose_destination(&self, migration: &Migration) -> Option<&Host> {
        let is_source_running = self.host(&migration.source).is_some_and(Host::is_running);
        if migration.kind == MigrationKind::Live && !is_source_running {
            return None;
        }
        self.hosts
            .iter()
            .filter(|host| {
                host.is_running() && host.service.is_enabled && self.is_service_up(&host.service)
            })
            .min_by_key(|host| self.instances_on(host).count())
    }
}

impl Host {
    pub(super) fn is_running(&self) -> bool {
        self.power == Power::Running
    }
}

impl Migration {
    pub(super) fn is_in_progress(&self) -> bool {
        self.status == MigrationStatus::Accepted
    }
}

/// A UUID that depends only on the text.
pub(super) fn stable_uuid(text: &str) -> String {
    let digest = Sha256::digest(text);
    let bits = digest.first_chunk().copied().unwrap_or_default();
    // The 4 is the UUID version, so that the result looks like one of Nova's random UUIDs.
    uuid(u128::from_be_bytes(bits), 4)
}
