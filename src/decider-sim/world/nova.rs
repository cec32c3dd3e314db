//! Models Nova's services, instances and evacuations. The behaviour matches what the tests against a real Nova observe.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{
    Failure, FailureKind, Group, GuestDevices, GuestState, Inventory, Migration, Server, Service,
};

use super::faults::{CloudFault, Faults, HostFault, InstanceFault};
use super::machine::{Machine, Run};
use super::migration::Transfer;
use super::queue::Cast;
use super::tenant::Owner;
use super::{Machines, Seconds, failure, utc};

const REPORT_INTERVAL: Seconds = 10;
const SERVICE_DOWN_TIME: Seconds = 60;
/// The delay from boot until nova-compute starts. `POWER_SYNC` is the delay until it has synchronised the guests' power
/// states.
const COMPUTE_START: Seconds = 5;
const POWER_SYNC: Seconds = 15;
/// The time from scheduling an evacuation until the guest runs.
const SPAWN_TIME: Seconds = 4;
/// An upper bound on the number of concurrent evacuations.
const RECENT_MIGRATIONS: usize = 100;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Nova {
    pub now: Seconds,
    pub deleted: BTreeSet<String>,
    /// Nova's `resume_guests_state_on_host_boot`.
    pub resumes_guests: bool,
    pub services: BTreeMap<String, ComputeService>,
    pub instances: BTreeMap<String, Instance>,
    pub migrations: Vec<Migration>,
    /// The evacuations in progress, by index in `migrations`, with the time of their last change.
    moving: Vec<(usize, Seconds)>,
    pub(super) transfers: Vec<Transfer>,
    /// The requests in the queues of all hosts, oldest first.
    pub(super) queues: Vec<Cast>,
    /// Whether a host has just launched a guest for a request that Nova no longer expected.
    pub(super) has_launched_late: bool,
    /// The instances whose disks a former host has deleted or disconnected.
    pub(super) damaged: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ComputeService {
    /// The reason why the service is disabled; None if it is enabled.
    pub disabled: Option<String>,
    pub is_forced_down: bool,
    pub zone: Option<String>,
    pub aggregates: BTreeSet<String>,
    pub reported_at: Seconds,
    /// The time of the last report or change through the API.
    pub updated_at: Seconds,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Instance {
    pub server: Server,
    pub owner: Owner,
    pub disks: Option<Vec<String>>,
    /// The Ceph monitors of the instance's disks; empty if the agent does not report them.
    pub rbd_monitors: Vec<String>,
    pub devices: GuestDevices,
    pub faults: Faults<InstanceFault>,
    pub group: Option<Group>,
    /// The target host of the latest evacuation request.
    pub target: Option<String>,
    /// The host that lacked the instance's storage and gave it a new disk.
    pub rebuilt_on: Option<String>,
    /// Whether a live migration has attached its volumes and bound its ports to two hosts. An evacuation then fails.
    pub has_leftovers: bool,
}

impl ComputeService {
    pub fn is_up(&self, now: Seconds) -> bool {
        !self.is_forced_down && now - self.reported_at <= SERVICE_DOWN_TIME
    }

    pub fn listed(&self, host: &str, now: Seconds) -> Service {
        Service {
            id: host.to_owned(),
            host: host.to_owned(),
            is_enabled: self.disabled.is_none(),
            disabled_reason: self.disabled.clone(),
            is_forced_down: self.is_forced_down,
            is_up: self.is_up(now),
            updated_at: Some(utc(self.updated_at)),
            zone: self.zone.clone(),
            may_be_ironic: false,
            aggregates: self.aggregates.clone(),
        }
    }
}

impl Instance {
    /// Starts the guest on its host, as Nova's start and hard reboot do.
    pub(super) fn launch(&mut self, machine: &mut Machine, now: Seconds) {
        machine
            .guests
            .insert(self.server.id.clone(), GuestState::Running);
        machine.crashed.remove(&self.server.id);
        (self.server.vm_state, self.server.is_stopped_by_user) = ("active".to_owned(), None);
        self.owner.launched_at = Some(now);
    }

    pub fn is_on_ceph(&self) -> bool {
        self.disks.iter().flatten().all(|it| it.starts_with("rbd:"))
    }

    pub fn host(&self) -> &str {
        self.server.host.as_deref().unwrap_or_default()
    }
}

/// Whether Nova is still working on a migration.
pub fn is_open(migration: &Migration) -> bool {
    ![
        "done",
        "completed",
        "confirmed",
        "cancelled",
        "error",
        "failed",
    ]
    .contains(&migration.status.as_str())
}

fn is_from(migration: &Migration, host: &str) -> bool {
    migration.source.as_deref() == Some(host)
}

impl Nova {
    pub fn is_idle(&self) -> bool {
        self.moving.is_empty() && self.transfers.is_empty()
    }

    /// Whether Nova is working on an evacuation of this instance, regardless of its records.
    pub fn is_moving(&self, id: &str) -> bool {
        let mut rows = self
            .moving
            .iter()
            .map(|(index, _)| &self.migrations[*index]);
        rows.any(|row| row.instance == id && is_open(row))
    }

    /// Whether another member of the instance's server group is being built. If so, the target host's late check of the
    /// group policy fails.
    fn is_group_member_building(&self, id: &str) -> bool {
        let group = |id: &str| self.instances.get(id).and_then(|it| it.group.as_ref());
        let mut building = self
            .migrations
            .iter()
            .filter(|it| it.status == "pre-migrating");
        group(id).is_some()
            && building.any(|it| it.instance != id && group(&it.instance) == group(id))
    }

    /// Advances from `before` to `now`.
    pub fn tick(&mut self, machines: &mut Machines, before: Seconds, now: Seconds) {
        let mut restarted = Vec::new();
        let mut all = machines.iter();
        for (host, service) in &mut self.services {
            let (_, machine) = all.find(|(name, _)| *name == host).unwrap();
            let Run::Up { since } = machine.run else {
                continue;
            };
            if !machine.reaches_nova() {
                continue;
            }
            if machine.is_nova_compute_starting {
                if now >= since + COMPUTE_START {
                    (service.reported_at, service.updated_at) = (now, now);
                    restarted.push((host.clone(), now >= since + POWER_SYNC));
                }
                continue;
            }
            let due = now - (now + Seconds::from(machine.index) * 3).rem_euclid(REPORT_INTERVAL);
            if due > before {
                (service.reported_at, service.updated_at) = (due, due);
            }
        }
        for (host, is_synchronising) in restarted {
            let machine = machines.get_mut(&host).unwrap();
            self.start_compute(&host, machine);
            if is_synchronising {
                self.synchronise(&host, machine);
            }
        }
        self.follow_guests(machines);
        self.serve_queues(machines);
        self.advance_transfers(machines, now);
        for (index, since) in std::mem::take(&mut self.moving) {
            let status = self.migrations[index].status.clone();
            if self.advance(index, now - since, machines, now) {
                let is_same = self.migrations[index].status == status;
                self.moving.push((index, if is_same { since } else { now }));
            }
        }
    }

    /// A starting nova-compute destroys the guests that it believes were evacuated, even if they are still moving.
    fn start_compute(&mut self, host: &str, machine: &mut Machine) {
        for migration in self.migrations.iter_mut().filter(|it| is_from(it, host)) {
            if ["accepted", "pre-migrating", "done"].contains(&migration.status.as_str()) {
                migration.status = "completed".to_owned();
                machine.guests.remove(&migration.instance);
            }
        }
    }

    /// Marks the instances whose guests are down as stopped, or resumes them after a boot.
    pub fn synchronise(&mut self, host: &str, machine: &mut Machine) {
        let was_starting = std::mem::take(&mut machine.is_nova_compute_starting);
        for row in self
            .migrations
            .iter_mut()
            .filter(|it| was_starting && is_from(it, host))
        {
            let instance = self.instances.get_mut(&row.instance);
            if let Some(instance) =
                instance.filter(|it| it.host() == host && row.status == "running")
            {
                instance.server.task_state.take_if(|it| it == "migrating");
                row.status = "error".to_owned();
            }
        }
        for (id, instance) in &mut self.instances {
            let is_idle =
                instance.server.vm_state == "active" && instance.server.task_state.is_none();
            if instance.host() != host || !is_idle || machine.may_run(id) {
                continue;
            }
            if was_starting && self.resumes_guests {
                instance.launch(machine, self.now);
            } else {
                instance.server.vm_state = "stopped".to_owned();
                instance.server.is_stopped_by_user.get_or_insert(false);
            }
        }
    }

    /// Advances an evacuation by one stage if that stage is due. Returns whether the evacuation is still in progress.
    fn advance(
        &mut self,
        index: usize,
        age: Seconds,
        machines: &mut Machines,
        now: Seconds,
    ) -> bool {
        let is_unscheduled = self.migrations[index].status == "accepted";
        let target = is_unscheduled.then(|| self.schedule(&self.migrations[index], machines, now));
        let target = target.flatten();
        let is_group_member_building =
            self.is_group_member_building(&self.migrations[index].instance);
        let migration = &mut self.migrations[index];
        migration.updated_at = Some(utc(now));
        let Some(Instance {
            server,
            faults,
            disks,
            rebuilt_on,
            has_leftovers,
            owner,
            ..
        }) = self.instances.get_mut(&migration.instance)
        else {
            migration.status = "error".to_owned();
            return false;
        };
        if faults.has(InstanceFault::ConductorFails) {
            server.evacuation_error = Some("Port could not be found".to_owned());
            return false;
        }
        let mut end_in_error = |migration: &mut Migration, status: &str| {
            migration.status = status.to_owned();
            (server.vm_state, server.task_state) = ("error".to_owned(), None);
            false
        };
        let Some(destination) = migration
            .destination
            .clone()
            .filter(|_| migration.status != "accepted")
        else {
            if faults.has(InstanceFault::Unrecognised) {
                migration.status = "teleporting".to_owned();
            } else if !faults.has(InstanceFault::Stalls) {
                if target.is_none() {
                    return end_in_error(migration, "error");
                }
                (migration.status, migration.destination) = ("pre-migrating".to_owned(), target);
            }
            return true;
        };
        // Nova sets the migration to `done` shortly before it updates the instance's host.
        if migration.status == "done" {
            (server.host, server.task_state) = (Some(destination), None);
            if server.vm_state == "error" {
                server.vm_state = "active".to_owned();
            }
            return false;
        }
        let machine = machines.get_mut(&destination).unwrap();
        if !matches!(machine.run, Run::Up { .. })
            || is_group_member_building
            || *has_leftovers
            || faults.has(InstanceFault::FailsEarly)
            || machine.faults.has(HostFault::FailsEvacuations)
        {
            return end_in_error(migration, "failed");
        }
        if age < SPAWN_TIME || !machine.reaches_nova() || machine.faults.has(HostFault::StorageCut)
        {
            return true;
        }
        if faults.has(InstanceFault::Fails) {
            machine
                .guests
                .insert(migration.instance.clone(), GuestState::Running);
            return end_in_error(migration, "failed");
        }
        let state = match (
            server.vm_state.as_str(),
            faults.has(InstanceFault::TargetIoError),
        ) {
            ("stopped", _) => GuestState::Stopped,
            (_, true) => GuestState::IoError,
            (_, false) => GuestState::Running,
        };
        machine.guests.insert(migration.instance.clone(), state);
        owner.launched_at = Some(now);
        // A stop that the evacuation has replaced does not explain a later one.
        server
            .is_stopped_by_user
            .take_if(|_| state != GuestState::Stopped);
        let stores = &machine.hosting.nova_storage;
        if !stores.is_empty() && disks.iter().flatten().any(|disk| !stores.contains(disk)) {
            *rebuilt_on = Some(destination);
        }
        migration.status = "done".to_owned();
        true
    }

    pub(super) fn moving_to(&self, host: &str) -> usize {
        let rows = self.migrations.iter().rev().take(RECENT_MIGRATIONS);
        rows.filter(|it| it.status == "pre-migrating" && it.destination.as_deref() == Some(host))
            .count()
    }

    /// Returns the least loaded host in the cluster that Nova considers usable. That host may in fact have just failed.
    pub(super) fn schedule(
        &self,
        migration: &Migration,
        machines: &Machines,
        now: Seconds,
    ) -> Option<String> {
        let source = &machines[migration.source.as_ref()?];
        let named = self.instances.get(&migration.instance)?.target.as_ref();
        let usable = self.services.iter().filter(|(host, service)| {
            let machine = &machines[*host];
            let arriving = self.moving_to(host);
            let has_room = machine.cluster == source.cluster
                && !machine.faults.has(HostFault::Full)
                && machine.guests.len() + arriving < machine.slots;
            let is_allowed =
                machine.hosting.cell == source.hosting.cell && named.is_none_or(|it| it == *host);
            service.is_up(now) && service.disabled.is_none() && has_room && is_allowed
        });
        let hosts = usable.map(|(host, _)| host);
        hosts
            .min_by_key(|host| machines[*host].guests.len())
            .cloned()
    }

    pub fn inventory(
        &self,
        host: &str,
        further: &[String],
        traced: &[String],
        faults: &Faults<CloudFault>,
    ) -> Inventory {
        let is_listed = |instance: &Instance| {
            let is_hidden = faults.has(CloudFault::NovaListsNothing)
                || instance.faults.has(InstanceFault::Unlisted);
            !is_hidden && (instance.host() == host || faults.has(CloudFault::NovaIgnoresHostFilter))
        };
        let mut servers = Vec::new();
        for (id, instance) in &self.instances {
            if is_listed(instance) || further.contains(id) {
                let mut server = instance.server.clone();
                server
                    .evacuation_started_at
                    .take_if(|_| !traced.contains(id));
                server.evacuation_error.take_if(|_| !traced.contains(id));
                let is_by_user = server.is_stopped_by_user == Some(true);
                server.is_stopped_by_user = traced.contains(id).then_some(is_by_user);
                servers.push(server);
            }
        }
        let departed = Vec::from_iter(
            servers
                .iter()
                .filter(|it| it.is_down_elsewhere(host))
                .map(|it| &it.id),
        );
        let involves = |it: &&Migration| {
            is_from(it, host)
                || departed.contains(&&it.instance)
                || it.destination.as_deref() == Some(host)
        };
        let migrations = self.migrations.iter().filter(involves).cloned().collect();
        Inventory {
            servers,
            migrations,
        }
    }

    /// Adds a row to `os-migrations`.
    pub fn add_migration(&mut self, instance: &str, kind: &str, status: &str) {
        self.migrations.push(Migration {
            id: self.migrations.len() as u64 + 1,
            instance: instance.to_owned(),
            kind: kind.to_owned(),
            status: status.to_owned(),
            source: self.instances[instance].server.host.clone(),
            destination: None,
            created_at: Some(utc(self.now)),
            updated_at: Some(utc(self.now)),
        });
    }

    /// Starts an evacuation. Like Nova, it accepts a second one while the first is running.
    pub fn evacuate(
        &mut self,
        id: &str,
        target: Option<String>,
        now: Seconds,
    ) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        let (host, state) = (instance.host(), &instance.server.vm_state);
        if !["active", "stopped", "error"].contains(&state.as_str()) {
            return Err(refused(format!(
                "409 Cannot 'evacuate' instance {id} while it is in vm_state {state}"
            )));
        }
        if self.services[host].is_up(now) {
            return Err(refused(format!(
                "400 Compute service of {host} is still in use"
            )));
        }
        instance.owner.lose_request(now);
        instance.server.task_state = Some("rebuilding".to_owned());
        instance.server.evacuation_started_at = Some(utc(now));
        (instance.server.evacuation_error, instance.target) = (None, target.clone());
        self.add_migration(id, "evacuation", "accepted");
        self.migrations.last_mut().unwrap().destination = target;
        // Like nova-conductor, use the oldest `accepted` record, even if it belongs to an earlier request.
        let is_free = |index: &usize| {
            let row = &self.migrations[*index];
            row.instance == id
                && row.status == "accepted"
                && self.moving.iter().all(|it| it.0 != *index)
        };
        let index = (0..self.migrations.len()).find(is_free).unwrap();
        self.moving.push((index, now));
        Ok(())
    }

    pub fn force_down(&mut self, host: &str, is_down: bool, now: Seconds) -> Result<(), Failure> {
        let is_done = |it: &Migration| is_from(it, host) && it.status == "done";
        if !is_down && self.migrations.iter().any(is_done) {
            return Err(refused(
                "400 `done` evacuation migration records remain".to_owned(),
            ));
        }
        let service = self.services.get_mut(host).unwrap();
        (service.is_forced_down, service.updated_at) = (is_down, now);
        Ok(())
    }

    pub fn set_disabled(&mut self, host: &str, reason: Option<String>, now: Seconds) {
        let service = self.services.get_mut(host).unwrap();
        (service.disabled, service.updated_at) = (reason, now);
    }

    pub fn start(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        let state = &instance.server.vm_state;
        if state != "stopped" || instance.server.task_state.is_some() {
            return Err(refused(format!(
                "409 Cannot 'start' instance {id} while it is in vm_state {state}"
            )));
        }
        self.request(id, "start", machines)
    }

    pub fn stop(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
        self.request(id, "stop", machines)?;
        self.instances
            .get_mut(id)
            .unwrap()
            .server
            .is_stopped_by_user = Some(true);
        Ok(())
    }

    /// A hard reboot, which also starts a stopped instance.
    pub fn reboot(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
        self.request(id, "reboot", machines)
    }

    /// Sends a request of the decider or an administrator. A host that is ready executes it at once.
    fn request(&mut self, id: &str, action: &str, machines: &mut Machines) -> Result<(), Failure> {
        self.instances.get(id).ok_or_else(|| not_found(id))?;
        self.cast(id, action, false);
        self.serve_queues(machines);
        Ok(())
    }
}

pub(super) fn refused(message: String) -> Failure {
    failure(FailureKind::Refused, message)
}

pub(super) fn not_found(id: &str) -> Failure {
    refused(format!("404 Instance {id} could not be found"))
}
