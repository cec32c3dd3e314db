//! Models Nova's services, instances and scheduler. The behaviour matches what the tests against a real Nova observe.
//!
//! A *row* is a record in Nova's list of migrations, which includes evacuations. An evacuation's row is `done` once the
//! guest is rebuilt on its new host, and `completed` once the old host has returned and cleaned up. The *action
//! history* is Nova's log of the requests for one instance.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{
    Failure, FailureKind, Group, GuestDevices, GuestState, Inventory, Migration, Server, Service,
};

use super::connections::Records;
use super::evacuation::Evacuation;
use super::faults::{CloudFault, Faults, HostFault, InstanceFault};
use super::machine::{Machine, Run};
use super::migration::Transfer;
use super::queue::{Cast, Requester};
use super::tenant::Owner;
use super::{Machines, Seconds, failure, utc};

/// Nova's `report_interval`.
const REPORT_INTERVAL: Seconds = 10;
/// Nova's `service_down_time`.
const SERVICE_DOWN_TIME: Seconds = 60;
/// The delay from boot until nova-compute starts.
const COMPUTE_START: Seconds = 5;
/// The delay from boot until nova-compute has synchronised the guests' power states.
const POWER_SYNC: Seconds = 15;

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
    pub(super) transfers: Vec<Transfer>,
    /// The requests in the queues of all hosts, oldest first.
    pub(super) queues: Vec<Cast>,
    /// Whether a host has just launched a guest for a request that Nova no longer expected.
    pub(super) has_launched_late: bool,
    /// The instances whose disks a former host has deleted or disconnected.
    pub(super) damaged: BTreeSet<String>,
    /// The hosts whose nova-compute answers, but has lost the mount of the instances directory.
    unmounted: BTreeSet<String>,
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
    /// The host's boot counter when its starting nova-compute removed the evacuated guests, so that this happens only
    /// once per start. None once the start has finished.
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
    /// When Nova lost a request to evacuate it, unless its guest has been launched since.
    pub lost_at: Option<Seconds>,
    /// Whether a request to evacuate the instance has left neither an answer nor a trace in Nova.
    pub is_unanswered: bool,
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
        self.server.vm_state = "active".to_owned();
        self.server.is_stopped_by_user = None;
        self.owner.launched_at = Some(now);
        self.lost_at = None;
        self.is_unanswered = false;
    }

    /// The server as the decider reads it. Some fields come from the action history, which is read only if `is_traced`.
    fn listed(&self, is_traced: bool) -> Server {
        let mut server = self.server.clone();
        if !is_traced {
            server.evacuation_started_at = None;
            server.evacuation_error = None;
            server.is_stopped_by_user = None;
            return server;
        }
        if server.vm_state == "error" {
            let rebuilds = self
                .open_rebuilds
                .iter()
                .map(|(host, at)| (host.clone(), utc(*at)));
            server.open_rebuilds = Some(rebuilds.collect());
        }
        server.is_stopped_by_user.get_or_insert(false);
        server
    }

    pub fn is_on_ceph(&self) -> bool {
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
pub fn is_open(migration: &Migration) -> bool {
    !matches!(
        migration.status.as_str(),
        "done" | "completed" | "confirmed" | "cancelled" | "error" | "failed"
    )
}

fn is_from(migration: &Migration, host: &str) -> bool {
    migration.source.as_deref() == Some(host)
}

impl Nova {
    pub fn is_idle(&self) -> bool {
        self.evacuations.is_empty() && self.transfers.is_empty()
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
            self.unmounted = machines
                .iter()
                .filter(|(_, machine)| {
                    machine.faults.has(HostFault::MountLost) && machine.reaches_nova()
                })
                .map(|(host, _)| host.clone())
                .collect();
        }
        for (host, booted_at) in starting {
            let machine = machines.get_mut(&host).unwrap();
            self.start_compute(&host, machine);
            if now >= booted_at + POWER_SYNC {
                self.synchronise(&host, machine);
            }
        }
        self.follow_guests(machines);
        self.serve_queues(machines);
        self.advance_transfers(machines, now);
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
            // The offset spreads the hosts' reports over the interval.
            let offset = Seconds::from(machine.index) * 3;
            let due = now - (now + offset).rem_euclid(REPORT_INTERVAL);
            if due > before {
                service.report(due);
            }
        }
        starting
    }

    /// Runs the clean-up that nova-compute does when it starts. It destroys the local guest of each instance that has
    /// an evacuation from this host, even if that evacuation has not finished. It then marks the row as `completed`,
    /// but only the newest such row of each instance.
    fn start_compute(&mut self, host: &str, machine: &mut Machine) {
        let service = self.services.get_mut(host).unwrap();
        if service.cleaned_up_in == Some(machine.boots) {
            return;
        }
        service.cleaned_up_in = Some(machine.boots);
        self.lose_rebuilds_on(host);
        let needs_clean_up = |row: &&mut Migration| {
            is_from(row, host)
                && matches!(row.status.as_str(), "accepted" | "pre-migrating" | "done")
        };
        let mut handled = BTreeSet::new();
        for row in self.migrations.iter_mut().rev().filter(needs_clean_up) {
            if !handled.insert(row.instance.clone()) {
                continue;
            }
            row.status = "completed".to_owned();
            let had_domain = machine.guests.remove(&row.instance).is_some();
            let Some(instance) = self.instances.get_mut(&row.instance) else {
                continue;
            };
            instance.records.allocations.remove(host);
            // nova-compute asks the destination whether the instance's directory is shared, and deletes the directory
            // if the answer is no. A destination that has lost its mount answers no.
            let is_reported_unshared = row
                .destination
                .as_ref()
                .is_some_and(|destination| self.unmounted.contains(destination));
            if had_domain && is_reported_unshared && instance.is_in_shared_directory() {
                self.damaged.insert(row.instance.clone());
            }
        }
    }

    /// Reconciles Nova's records with the host's guests, as nova-compute does. An active instance whose guest is down
    /// is marked as stopped. If nova-compute is starting and `resumes_guests` is set, the guest is launched instead.
    pub fn synchronise(&mut self, host: &str, machine: &mut Machine) {
        let was_starting = std::mem::take(&mut machine.is_nova_compute_starting);
        if let Some(service) = self.services.get_mut(host) {
            service.cleaned_up_in = None;
        }
        if was_starting {
            self.fail_running_migrations(host);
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

    /// Ends the migrations from a host that its nova-compute was running before it restarted.
    fn fail_running_migrations(&mut self, host: &str) {
        for row in &mut self.migrations {
            if !is_from(row, host) || row.status != "running" {
                continue;
            }
            if let Some(instance) = self.instances.get_mut(&row.instance)
                && instance.host() == host
            {
                if instance.has_task("migrating") {
                    instance.server.task_state = None;
                }
                row.status = "error".to_owned();
            }
        }
    }

    /// Returns the least loaded host in the cluster that Nova considers usable. That host may in fact have just failed.
    pub(super) fn schedule(
        &self,
        source: &str,
        named: Option<&String>,
        machines: &Machines,
    ) -> Option<String> {
        let source = &machines[source];
        let claims = self.claims();
        let usable = self.services.iter().filter(|(host, service)| {
            let machine = &machines[*host];
            let arriving = claims.iter().filter(|claim| *claim == host).count();
            let has_room = !machine.faults.has(HostFault::Full)
                && machine.guests.len() + arriving < machine.slots;
            let is_allowed = machine.cluster == source.cluster
                && machine.hosting.cell == source.hosting.cell
                && named.is_none_or(|named| named == *host);
            let is_available = service.is_up(self.now) && service.disabled.is_none();
            is_available && has_room && is_allowed
        });
        let hosts = usable.map(|(host, _)| host);
        hosts
            .min_by_key(|host| machines[*host].guests.len())
            .cloned()
    }

    /// Returns what the decider reads from Nova about a host: its instances, and the related migrations. `further`
    /// names instances to include wherever they are. `traced` names those whose action history is read too.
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
                servers.push(instance.listed(traced.contains(id)));
            }
        }
        let departed: Vec<&String> = servers
            .iter()
            .filter(|server| server.is_down_elsewhere(host))
            .map(|server| &server.id)
            .collect();
        let is_relevant = |row: &&Migration| {
            is_from(row, host)
                || departed.contains(&&row.instance)
                || row.destination.as_deref() == Some(host)
        };
        let migrations = self
            .migrations
            .iter()
            .filter(is_relevant)
            .cloned()
            .collect();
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

    pub fn force_down(&mut self, host: &str, is_down: bool, now: Seconds) -> Result<(), Failure> {
        let is_done = |row: &Migration| is_from(row, host) && row.status == "done";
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

    pub fn set_disabled(&mut self, host: &str, reason: Option<String>, now: Seconds) {
        let service = self.services.get_mut(host).unwrap();
        service.disabled = reason;
        service.updated_at = now;
    }

    pub fn start(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        let state = &instance.server.vm_state;
        if state != "stopped" || instance.server.task_state.is_some() {
            return Err(refused(format!(
                "409 Cannot 'start' instance {id} while it is in vm_state {state}"
            )));
        }
        self.send_request(id, "start", machines)
    }

    pub fn stop(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
        self.send_request(id, "stop", machines)?;
        let instance = self.instances.get_mut(id).unwrap();
        instance.server.is_stopped_by_user = Some(true);
        Ok(())
    }

    /// A hard reboot, which also starts a stopped instance.
    pub fn reboot(&mut self, id: &str, machines: &mut Machines) -> Result<(), Failure> {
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
        self.cast(id, action, Requester::Admin);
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
