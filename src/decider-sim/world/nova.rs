//! Models Nova's services, instances and scheduler. The behaviour matches what the tests against a real Nova observe.
//!
//! Nova keeps a migration record for each evacuation too. It is `done` once the guest is rebuilt on its new host, and
//! `completed` once the old host has returned and cleaned up. An instance's action history (`os-instance-actions`) logs
//! the requests for it.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{
    Failure, FailureKind, Group, GuestDevices, GuestState, Inventory, MasakariClaim, Migration,
    Server, Service, Task, VmState,
};

use super::faults::{CloudFault, Faults, HostFault, InstanceFault};
use super::machine::{Machine, Run};
use super::nova_state::{
    Evacuation, MigrationJob, Owner, QueuedRequest, Records, Requester, Resize,
};
use super::{Machines, Seconds, failure, utc};

/// Nova's `report_interval`.
pub(super) const REPORT_INTERVAL: Seconds = 10;
/// Nova's `service_down_time`.
const SERVICE_DOWN_TIME: Seconds = 60;
/// The delay from boot until nova-compute starts.
const COMPUTE_START: Seconds = 5;
/// The delay from boot until nova-compute has synchronised the guests' power states.
const POWER_SYNC: Seconds = 15;
/// Nova's default for `sync_power_state_interval`.
const POWER_SYNC_INTERVAL: Seconds = 600;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Nova {
    pub now: Seconds,
    /// The IDs of the deleted instances.
    pub deleted: BTreeSet<String>,
    /// Nova's `resume_guests_state_on_host_boot`.
    pub resumes_guests: bool,
    pub services: BTreeMap<String, ComputeService>,
    pub instances: BTreeMap<String, Instance>,
    pub migrations: Vec<Migration>,
    /// The evacuations that Nova is working on.
    pub(super) evacuations: Vec<Evacuation>,
    /// The other migrations that Nova is working on.
    pub(super) migration_jobs: Vec<MigrationJob>,
    /// The live migrations that have failed while their source was cut off, and which it has yet to roll back.
    pub(super) pending_rollbacks: Vec<MigrationJob>,
    pub(super) resizes: Vec<Resize>,
    /// The requests in the queues of all hosts, oldest first.
    pub(super) queues: Vec<QueuedRequest>,
    /// The last request that each host has finished, which stays in the log of every member of the broker.
    pub(super) acknowledged: BTreeMap<String, QueuedRequest>,
    /// The hosts whose queue was deleted, and has not been declared again.
    pub(super) deleted_queues: BTreeSet<String>,
    /// The hosts that have dropped off the network, each with the time until which the broker delivers to it.
    pub(super) dead_consumers: BTreeMap<String, Seconds>,
    /// Whether a host has just launched a guest for a request that Nova no longer expected.
    pub(super) has_launched_late: bool,
    /// The instances whose disks a former host has deleted or disconnected.
    pub(super) damaged: BTreeSet<String>,
    /// The hosts whose nova-compute answers, but has lost the mount of the instances directory.
    unmounted: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ComputeService {
    pub masakari: Option<MasakariClaim>,
    /// The reason why the service is disabled; None if it is enabled.
    pub disabled: Option<String>,
    pub is_forced_down: bool,
    pub zone: Option<String>,
    pub aggregates: BTreeSet<String>,
    pub reported_at: Seconds,
    /// The time of the last report or change through the API.
    pub updated_at: Seconds,
    /// While nova-compute is starting, the number of the boot in which it has removed the evacuated guests. A start
    /// takes several seconds, and this keeps the clean-up from running in each of them.
    pub cleaned_up_in: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Instance {
    pub server: Server,
    pub owner: Owner,
    pub disks: Option<Vec<String>>,
    /// The Ceph monitors of the instance's disks; empty if the agent does not report them.
    pub rbd_monitors: Vec<String>,
    pub rbd_fsids: Vec<String>,
    pub devices: GuestDevices,
    pub faults: Faults<InstanceFault>,
    pub group: Option<Group>,
    /// The target host of the latest migration request.
    pub target: Option<String>,
    /// The host that lacked the instance's storage and gave it a new disk.
    pub rebuilt_on: Option<String>,
    pub records: Records,
    /// The hosts that have begun a rebuild and not finished it, each with the time. The action history shows them.
    pub open_rebuilds: Vec<(String, Seconds)>,
    /// The requests for its own host in the action history, each with its time.
    pub(super) requests: Vec<(Seconds, String)>,
    /// When Nova lost a request to evacuate it, unless its guest has been launched since.
    pub lost_at: Option<Seconds>,
    /// Whether a request to evacuate the instance has left neither an answer nor a trace in Nova.
    pub is_unanswered: bool,
    /// Whether a user's stop is the newest power action, although an evacuation has started the guest since.
    pub(super) was_stopped_before_evacuation: bool,
    /// The record as it was when Nova last listed it.
    pub(super) last_listed: Option<Box<Server>>,
}

impl ComputeService {
    pub(crate) fn is_up(&self, now: Seconds) -> bool {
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
            masakari: self.masakari.clone(),
        }
    }

    fn report(&mut self, at: Seconds) {
        self.reported_at = at;
        self.updated_at = at;
    }
}

impl Instance {
    /// Starts the guest on its host, as Nova's start and hard reboot do.
    pub(super) fn launch(&mut self, machine: &mut Machine, now: Seconds) {
        machine
            .guests
            .insert(self.server.id.clone(), GuestState::Running);
        machine.crashed.remove(&self.server.id);
        machine.hung_guests.remove(&self.server.id);
        self.server.vm_state = VmState::Active;
        self.server.is_stopped_by_user = None;
        self.server.is_last_request_delete = false;
        self.server.is_stopped_by_decider = false;
        self.was_stopped_before_evacuation = false;
        self.owner.launched_at = Some(now);
        self.owner.is_down_by_hand = false;
        self.lost_at = None;
        self.is_unanswered = false;
    }

    /// The server as a plain listing shows it, without the fields that come from the action history.
    pub(super) fn server_without_history(&self) -> Server {
        let mut server = self.server.clone();
        server.evacuation_started_at = None;
        server.evacuation_error = None;
        server.evacuation_log = None;
        server.is_stopped_by_user = None;
        server.is_stopped_by_decider = false;
        server.is_started_since_evacuation = false;
        server.has_last_request_failed = false;
        server.is_last_request_delete = false;
        server
    }

    /// The server as the decider sees it if it also reads the action history.
    pub(super) fn server_with_history(&self) -> Server {
        let mut server = self.server.clone();
        // The decider looks for unfinished rebuilds only in an instance that is in error.
        if server.vm_state == VmState::Error {
            let rebuilds = self
                .open_rebuilds
                .iter()
                .map(|(host, at)| (host.clone(), utc(*at)));
            server.open_rebuilds = Some(rebuilds.collect());
        }
        server.last_request = self.last_request();
        // None would mean that the history has not been read.
        server.is_stopped_by_user.get_or_insert(false);
        server
    }

    /// Whether a listing of the host's instances includes this one, subject to the faults that distort listings.
    fn is_listed_for(&self, host: &str, faults: &Faults<CloudFault>) -> bool {
        if faults.has(CloudFault::NovaListsNothing) || self.faults.has(InstanceFault::Unlisted) {
            return false;
        }
        self.host() == host || faults.has(CloudFault::NovaIgnoresHostFilter)
    }

    pub(crate) fn is_on_ceph(&self) -> bool {
        self.disks
            .iter()
            .flatten()
            .all(|disk| disk.starts_with("rbd:"))
    }

    pub(super) fn is_in_shared_directory(&self) -> bool {
        let mut disks = self.disks.iter().flatten();
        disks.any(|disk| disk.starts_with("nfs:"))
    }

    pub fn host(&self) -> &str {
        self.server.host.as_deref().unwrap_or_default()
    }
}

/// Whether Nova is still working on a migration.
pub(crate) fn is_open(migration: &Migration) -> bool {
    !matches!(
        migration.status.as_str(),
        "done" | "completed" | "confirmed" | "cancelled" | "error" | "failed"
    )
}

fn is_from(migration: &Migration, host: &str) -> bool {
    migration.source.as_deref() == Some(host)
}

/// Returns the latest time, up to `now`, at which the host's periodic service report was due.
fn latest_report_time(machine: &Machine, now: Seconds) -> Seconds {
    // The offset spreads the hosts' reports over the interval.
    let offset = Seconds::from(machine.index) * 3;
    let seconds_since_due = (now + offset).rem_euclid(REPORT_INTERVAL);
    now - seconds_since_due
}

/// Returns the hosts whose nova-compute answers, but has lost the mount of the instances directory.
fn hosts_without_mount(machines: &Machines) -> BTreeSet<String> {
    machines
        .iter()
        .filter(|(_, machine)| machine.faults.has(HostFault::MountLost) && machine.reaches_nova())
        .map(|(host, _)| host.clone())
        .collect()
}

impl Nova {
    /// Whether no evacuation or migration is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.evacuations.is_empty() && self.migration_jobs.is_empty() && self.resizes.is_empty()
    }

    /// The host on which Nova records an instance; None if it does not know the instance.
    pub(crate) fn host_of(&self, id: &str) -> Option<&str> {
        self.instances.get(id).map(Instance::host)
    }

    /// Whether a guest was launched in this second or the last.
    pub(super) fn has_just_launched(&self) -> bool {
        let mut instances = self.instances.values();
        instances.any(|instance| instance.owner.launched_at >= Some(self.now - 1))
    }

    /// Records that a request to evacuate the instance has had no effect, and that its sender will never be told so.
    pub(super) fn leave_unanswered(&mut self, id: &str) {
        if let Some(instance) = self.instances.get_mut(id) {
            instance.lost_at = Some(self.now);
            instance.is_unanswered = true;
        }
    }

    /// Advances from `before` to `now`.
    pub fn tick(&mut self, machines: &mut Machines, before: Seconds, now: Seconds) {
        let starting = self.report_services(machines, before, now);
        if !starting.is_empty() {
            // Only the clean-up of a starting host reads this.
            self.unmounted = hosts_without_mount(machines);
        }
        for (host, booted_at) in starting {
            let machine = machines.get_mut(&host).unwrap();
            self.clean_up_once_per_start(&host, machine);
            if now >= booted_at + POWER_SYNC {
                self.synchronise(&host, machine);
            }
        }
        if now / POWER_SYNC_INTERVAL > before / POWER_SYNC_INTERVAL {
            self.stop_guests_marked_stopped(machines);
        }
        self.advance_guests(machines);
        self.serve_queues(machines);
        self.advance_migrations(machines, now);
        self.advance_resizes(machines);
        self.advance_evacuations(machines);
    }

    /// Records the service reports that were due after `before`. Returns the hosts whose nova-compute is running its
    /// start-up code, each with the time of its boot.
    fn report_services(
        &mut self,
        machines: &Machines,
        before: Seconds,
        now: Seconds,
    ) -> Vec<(String, Seconds)> {
        let mut starting = Vec::new();
        // Both maps are sorted by host name, so one pass finds every service's machine.
        let mut remaining = machines.iter();
        for (host, service) in &mut self.services {
            let (_, machine) = remaining.find(|(name, _)| *name == host).unwrap();
            let Run::Up { since } = machine.run else {
                continue;
            };
            if !machine.reaches_nova() {
                continue;
            }
            if machine.is_nova_compute_starting {
                if now >= since + COMPUTE_START {
                    service.report(now);
                    starting.push((host.clone(), since));
                }
                continue;
            }
            let due = latest_report_time(machine, now);
            if due > before {
                service.report(due);
            }
        }
        starting
    }

    /// Runs the clean-up of a starting nova-compute, unless it has already run during this start.
    fn clean_up_once_per_start(&mut self, host: &str, machine: &mut Machine) {
        let service = self.services.get_mut(host).unwrap();
        if service.cleaned_up_in == Some(machine.boots) {
            return;
        }
        service.cleaned_up_in = Some(machine.boots);
        self.lose_rebuilds_on(host);
        self.destroy_evacuated_guests(host, machine);
    }

    /// Destroys the local guest of each instance that has an evacuation from this host, even an unfinished one. Like
    /// nova-compute, it marks only the newest such record of each instance as `completed`.
    fn destroy_evacuated_guests(&mut self, host: &str, machine: &mut Machine) {
        let needs_clean_up = |record: &&mut Migration| {
            is_from(record, host)
                && record.kind == "evacuation"
                && matches!(
                    record.status.as_str(),
                    "accepted" | "pre-migrating" | "done"
                )
        };
        let mut handled = BTreeSet::new();
        for record in self.migrations.iter_mut().rev().filter(needs_clean_up) {
            let is_newest_of_instance = handled.insert(record.instance.clone());
            if !is_newest_of_instance {
                continue;
            }
            record.status = "completed".to_owned();
            let had_domain = machine.guests.remove(&record.instance).is_some();
            let Some(instance) = self.instances.get_mut(&record.instance) else {
                continue;
            };
            instance.records.allocations.remove(host);
            // nova-compute asks the destination whether the instance's directory is shared, and deletes the directory
            // if the answer is no. Older releases ask the instance's present host. One that has lost its mount answers no.
            let mut asked = record.destination.iter().chain(&instance.server.host);
            let is_reported_unshared = asked.any(|host| self.unmounted.contains(host));
            if had_domain && is_reported_unshared && instance.is_in_shared_directory() {
                self.damaged.insert(record.instance.clone());
            }
        }
    }

    /// Reconciles Nova's records with the host's guests, as nova-compute does. An active instance whose guest is down
    /// is marked as stopped. If nova-compute is starting and `resumes_guests` is set, the guest is launched instead.
    pub(crate) fn synchronise(&mut self, host: &str, machine: &mut Machine) {
        let was_starting = std::mem::take(&mut machine.is_nova_compute_starting);
        if let Some(service) = self.services.get_mut(host) {
            service.cleaned_up_in = None;
        }
        if was_starting {
            self.fail_running_migrations(host);
        }
        for (id, instance) in &mut self.instances {
            let should_run_here = instance.host() == host && instance.is_idle_in(&VmState::Active);
            if !should_run_here || machine.may_run(id) {
                continue;
            }
            if was_starting && self.resumes_guests {
                instance.launch(machine, self.now);
            } else {
                instance.server.vm_state = VmState::Stopped;
                instance.server.is_stopped_by_user.get_or_insert(false);
            }
        }
    }

    /// Stops each guest that runs although its instance is stopped, as the periodic power sync does.
    fn stop_guests_marked_stopped(&self, machines: &mut Machines) {
        for (id, instance) in &self.instances {
            if !instance.is_idle_in(&VmState::Stopped) {
                continue;
            }
            let machine = machines.get_mut(instance.host()).unwrap();
            if machine.takes_requests() && machine.may_run(id) {
                machine.guests.insert(id.clone(), GuestState::Stopped);
            }
        }
    }

    /// Ends the migrations from a host that its nova-compute was running before it restarted.
    fn fail_running_migrations(&mut self, host: &str) {
        for record in &mut self.migrations {
            if !is_from(record, host) || record.status != "running" {
                continue;
            }
            if let Some(instance) = self.instances.get_mut(&record.instance)
                && instance.host() == host
            {
                if instance.has_task(&Task::Migrating) {
                    instance.server.task_state = None;
                }
                record.status = "error".to_owned();
            }
        }
    }

    /// Returns the host with the fewest guests among those that Nova considers usable, in the cluster and cell of
    /// `source`. A `requested_host` rules out all others. The result may be a host that has just failed.
    pub(super) fn schedule(
        &self,
        source: &str,
        requested_host: Option<&String>,
        machines: &Machines,
    ) -> Option<String> {
        let source = &machines[source];
        let claims = self.claimed_hosts();
        let mut candidates = Vec::new();
        for (host, service) in &self.services {
            let machine = &machines[host];
            let is_available = service.is_up(self.now) && service.disabled.is_none();
            let arriving_guests = claims
                .iter()
                .filter(|claim| **claim == host.as_str())
                .count();
            let has_room = !machine.faults.has(HostFault::Full)
                && machine.guests.len() + arriving_guests < machine.slots;
            let is_allowed = machine.cluster == source.cluster
                && machine.hosting.cell == source.hosting.cell
                && requested_host.is_none_or(|requested| requested == host);
            if is_available && has_room && is_allowed {
                candidates.push(host);
            }
        }
        candidates
            .into_iter()
            .min_by_key(|host| machines[*host].guests.len())
            .cloned()
    }

    /// Dates the changes since the last listing. An instance has its first state since the day before.
    pub(super) fn date_changes(&mut self) {
        for instance in self.instances.values_mut() {
            if instance.last_listed.as_deref() == Some(&instance.server) {
                continue;
            }
            let age = if instance.last_listed.is_some() {
                0
            } else {
                86_400
            };
            instance.server.updated_at = Some(utc(self.now - age));
            instance.last_listed = Some(Box::new(instance.server.clone()));
        }
    }

    /// Returns what the decider reads from Nova about a host: its instances, and the related migrations. The instances
    /// in `extra_ids` are included wherever they are. For those in `ids_with_history`, the action history is read too.
    pub(crate) fn inventory(
        &self,
        host: &str,
        extra_ids: &[String],
        ids_with_history: &[String],
        faults: &Faults<CloudFault>,
    ) -> Inventory {
        let mut servers = Vec::new();
        for (id, instance) in &self.instances {
            let is_included = instance.is_listed_for(host, faults) || extra_ids.contains(id);
            if !is_included {
                continue;
            }
            let mut server = if ids_with_history.contains(id) {
                instance.server_with_history()
            } else {
                instance.server_without_history()
            };
            // Nova ends the rebuild of a stopped instance by marking it as active, and then stopping it.
            if server.vm_state == VmState::Stopped && self.is_finishing_evacuation(id) {
                server.vm_state = VmState::Active;
                server.task_state = Some(Task::PoweringOff);
            }
            servers.push(server);
        }
        let migrations = self.related_migrations(host, &servers);
        Inventory {
            servers,
            migrations,
        }
    }

    /// Returns the migrations from or to the host, and all those of the `servers` that are stopped or in error on
    /// another host.
    fn related_migrations(&self, host: &str, servers: &[Server]) -> Vec<Migration> {
        let down_elsewhere: Vec<&str> = servers
            .iter()
            .filter(|server| server.is_down_elsewhere(host))
            .map(|server| server.id.as_str())
            .collect();
        self.migrations
            .iter()
            .filter(|record| {
                is_from(record, host)
                    || record.destination.as_deref() == Some(host)
                    || down_elsewhere.contains(&record.instance.as_str())
            })
            .cloned()
            .collect()
    }

    /// Adds a record to `os-migrations`.
    pub(crate) fn add_migration(&mut self, instance: &str, kind: &str, status: &str) {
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

    /// Sets or clears a service's `forced_down`. Nova refuses to clear it until the host has cleaned up after its
    /// finished evacuations.
    pub(crate) fn force_down(
        &mut self,
        host: &str,
        is_down: bool,
        now: Seconds,
    ) -> Result<(), Failure> {
        let is_done = |record: &Migration| {
            is_from(record, host) && record.kind == "evacuation" && record.status == "done"
        };
        if !is_down && self.migrations.iter().any(is_done) {
            return Err(refused(
                "400 `done` evacuation migration records remain".to_owned(),
            ));
        }
        let service = self.services.get_mut(host).unwrap();
        service.is_forced_down = is_down;
        service.updated_at = now;
        Ok(())
    }

    pub(crate) fn set_disabled(&mut self, host: &str, reason: Option<String>, now: Seconds) {
        let service = self.services.get_mut(host).unwrap();
        service.disabled = reason;
        service.updated_at = now;
    }

    pub fn start(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        let state = &instance.server.vm_state;
        if *state != VmState::Stopped || instance.server.task_state.is_some() {
            return Err(refused(format!(
                "409 Cannot 'start' instance {id} while it is in vm_state {state}"
            )));
        }
        self.send_request(id, "start", machines)
    }

    pub fn stop(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
        self.send_request(id, "stop", machines)?;
        let instance = self.instances.get_mut(id).unwrap();
        instance.server.is_stopped_by_user = Some(instance.was_stopped_before_evacuation);
        instance.server.is_stopped_by_decider = true;
        Ok(())
    }

    /// A hard reboot, which also starts a stopped instance.
    pub(crate) fn reboot(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
        self.send_request(id, "reboot", machines)
    }

    /// Sends a request of the decider or an administrator. A host that is ready executes it at once.
    fn send_request(
        &mut self,
        id: &str,
        action: &str,
        machines: &mut Machines,
    ) -> Result<(), Failure> {
        if !self.instances.contains_key(id) {
            return Err(not_found(id));
        }
        self.enqueue(id, action, Requester::Admin);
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
