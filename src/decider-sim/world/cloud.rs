//! Holds the simulated state of everything outside the decider, and performs the decider's actions in place of the real
//! executor.
//!
//! [`Cloud::advance`] lets time pass. [`Cloud::perform`] runs one action against a fence device, Ceph or Nova, subject
//! to the faults that the test has set. It returns the result and the number of seconds until that arrives.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ha_decider_core::{
    Access, Action, Audit, AuditScope, CELL_WAIT, CRASH_AGE_MAX, ConnectionQuery, Crash, Failure,
    FailureKind, Guest, GuestState, KDUMP_WAIT, LevelCheck, LogEntry, Outcome, Policy, Power,
    Preflight, Request, Resources, Right, Samples, Survey,
};

use super::collector::Collector;
use super::faults::{CloudFault, Faults, HostFault, InstanceFault};
use super::machine::Machine;
use super::nova::{Instance, Nova};
use super::{Machines, Seconds, failure, seconds, utc};

const NO_DELAY: Seconds = 0;
const SLOW_LISTING_SECONDS: Seconds = 3;
/// How long a fence agent tries to reach a device.
const CONNECT_TIMEOUT: Seconds = 5;
/// How long each request to a slow BMC takes.
pub(super) const SLOW_BMC: Seconds = 15;
/// Nova's `running_deleted_instance_poll_interval`.
const REAP_INTERVAL: Seconds = 1800;
/// The capacity that a host reports, in guests, if it has no lower limit.
const REPORTED_SLOTS_MAX: usize = 1000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Cloud {
    pub now: Seconds,
    pub machines: Machines,
    pub nova: Nova,
    pub collector: Collector,
    pub faults: Faults<CloudFault>,
    /// The addresses from which Ceph refuses clients.
    pub blocklist: BTreeSet<IpAddr>,
    /// The address ranges that someone other than the decider has put on Ceph's blocklist, as `ADDRESS/PREFIX`.
    pub blocked_ranges: BTreeSet<String>,
    /// When Ceph's monitors last held an election because they had lost a member.
    pub elected_at: Option<Seconds>,
    /// Whether the blocklist has ever had an entry. If so, a blocked guest can regain write access at any time, so
    /// duplicate writers are checked every second.
    pub has_blocklisted: bool,
}

/// The result of an action, and how long it takes to arrive.
pub type Performed = (Result<Outcome, Failure>, Seconds);

/// An action that has succeeded without delay.
fn succeeded(outcome: Outcome) -> Performed {
    (Ok(outcome), NO_DELAY)
}

/// An action that has failed without delay.
fn failed(kind: FailureKind, message: &str) -> Performed {
    (Err(failure(kind, message)), NO_DELAY)
}

/// An action that returns no data, and has succeeded or failed without delay.
fn done_or_failed(result: Result<(), Failure>) -> Performed {
    (result.map(|()| Outcome::Done), NO_DELAY)
}

impl Cloud {
    /// Advances the hosts and Nova, and returns the hosts that have booted.
    pub fn advance(&mut self, by: Seconds) -> Vec<String> {
        let before = self.now;
        self.now += by;
        self.nova.now = self.now;
        let mut booted = Vec::new();
        for (name, machine) in &mut self.machines {
            if machine.tick(self.now) {
                booted.push(name.clone());
            }
        }
        for host in &booted {
            self.fail_blocklisted_starts(host);
            self.nova.date_changes();
        }
        self.track_consumers();
        self.nova
            .relax_intents_after_unreported_shutdowns(&self.machines);
        let nova_outages = [CloudFault::NovaDown, CloudFault::ConductorDown];
        if !self.faults.has_any(&nova_outages) {
            self.nova.tick(&mut self.machines, before, self.now);
            // The periodic task is due whenever the time passes a multiple of its interval.
            if self.now.div_euclid(REAP_INTERVAL) > before.div_euclid(REAP_INTERVAL) {
                self.reap_deleted();
            }
        }
        booted
    }

    /// Stops the guests that a blocklisted host has started at its boot, and whose disks QEMU cannot open.
    fn fail_blocklisted_starts(&mut self, host: &str) {
        if !self.is_blocklisted(host) {
            return;
        }
        for (id, state) in &mut self.machines.get_mut(host).unwrap().guests {
            if self
                .nova
                .instances
                .get(id)
                .is_some_and(Instance::is_on_ceph)
            {
                *state = GuestState::Stopped;
            }
        }
    }

    /// Removes the libvirt domains of deleted instances, as a periodic task of nova-compute does. That task first lists
    /// the Ceph pool, so it fails on a blocklisted host.
    fn reap_deleted(&mut self) {
        for machine in self.machines.values_mut() {
            let is_blocklisted = machine
                .ips()
                .any(|address| self.blocklist.contains(&address));
            if machine.reaches_nova() && machine.is_working() && !is_blocklisted {
                machine
                    .guests
                    .retain(|id, _| !self.nova.deleted.contains(id));
            }
        }
    }

    /// Lets the collector update the evidence from the hosts' current state.
    pub fn collect(&mut self) {
        self.collector.tick(&self.machines, &self.faults, self.now);
    }

    /// The hosts on which a guest process of this instance exists.
    pub(crate) fn hosts_running(&self, instance: &str) -> Vec<&str> {
        let hosts = self
            .machines
            .iter()
            .filter(|(_, machine)| machine.may_run(instance));
        hosts.map(|(name, _)| name.as_str()).collect()
    }

    /// Whether a compute host works, reports and takes new instances.
    pub fn is_in_service(&self, host: &str) -> bool {
        let machine = &self.machines[host];
        let service = &self.nova.services[host];
        let is_reporting = machine.sends_readings() && !machine.is_nova_compute_starting;
        let is_schedulable = service.disabled.is_none() && !service.is_forced_down;
        let is_healthy = machine.is_working() && is_reporting;
        is_healthy && is_schedulable && !self.is_blocklisted(host)
    }

    /// Performs an action that was sent `age` seconds ago. Returns None if the action is still waiting, as for a kdump
    /// notice; the caller then tries again in the next second.
    pub(crate) fn perform(
        &mut self,
        policy: &Policy,
        request: &Request,
        age: Seconds,
    ) -> Option<Performed> {
        let host = &request.host;
        let now = self.now;
        let performed = match &request.action {
            Action::HandOver => succeeded(Outcome::Done),
            Action::AwaitKdump => {
                let has_notice = self.machines[host].sends_kdump_notice(now);
                if !has_notice && age < seconds(KDUMP_WAIT) {
                    return None;
                }
                succeeded(Outcome::Kdump(has_notice))
            }
            Action::ListCrashes => succeeded(Outcome::Crashes(self.recent_crashes())),
            Action::ListGuestTrouble => {
                succeeded(Outcome::GuestTrouble(self.collector.guest_trouble(now)))
            }
            Action::ListDuplicates { .. } => {
                succeeded(Outcome::Duplicates(self.collector.duplicates()))
            }
            Action::ListGuests => succeeded(Outcome::Guests(self.collector.guest_list(host))),
            Action::SetMaintenance { is_on } => {
                self.set_maintenance(host, *is_on);
                succeeded(Outcome::Done)
            }
            Action::FindQueues { hosts } => (self.find_queues(hosts), NO_DELAY),
            Action::PurgeQueues { broker, nova_host } => {
                (self.purge_queues(broker, nova_host), NO_DELAY)
            }
            Action::CheckDevices => check_devices(policy, self, &self.machines[host]),
            Action::PowerStatus { level } => {
                let (power, delay) = power_status(policy, &self.machines[host], level);
                (power.map(Outcome::Power), delay)
            }
            Action::ReadBmcLog { level, from } => {
                let machine = &self.machines[host];
                let (power, delay) = power_status(policy, machine, level);
                let log = power.map(|_| machine.event_log.read(*from, now + delay));
                (log.map(Outcome::BmcLog), delay)
            }
            Action::PowerOff { level } => self.switch_power(policy, host, level, Power::Off),
            Action::PowerOn { level } => self.switch_power(policy, host, level, Power::On),
            Action::InspectCeph { .. }
            | Action::ReadBlocklist { .. }
            | Action::ListSessions { .. }
            | Action::Blocklist { .. }
            | Action::EvictCephClients { .. }
            | Action::Unblocklist { .. } => {
                let result = self.call_ceph(&request.action);
                self.has_blocklisted |= !self.blocklist.is_empty();
                (result, NO_DELAY)
            }
            // This survey reads only the agents' reports, so it works while Nova is down.
            Action::Survey {
                nova_host: None, ..
            } => succeeded(self.survey(request)),
            _ => self.call_nova(policy, request),
        };
        Some(performed)
    }

    /// Starts or ends the maintenance that follows a drain. It replaces any earlier maintenance.
    fn set_maintenance(&mut self, host: &str, is_on: bool) {
        let machine = self.machines.get_mut(host).unwrap();
        machine.is_drained = is_on;
        // Without `clear`, a maintenance that was started twice would have to be ended twice.
        machine.faults.clear(&[HostFault::Maintenance]);
        machine.faults.set(HostFault::Maintenance, is_on);
    }

    /// Returns the guests that crashed within `CRASH_AGE_MAX`, and whose crash an agent has reported.
    fn recent_crashes(&self) -> Vec<Crash> {
        let oldest = utc(self.now + self.collector.clock_offset - seconds(CRASH_AGE_MAX));
        let mut crashes = Vec::new();
        for (host, machine) in &self.machines {
            if machine.crashed.is_empty() {
                continue;
            }
            for guest in self.collector.guests(host, &[]) {
                // The database's clock may have jumped, so the age is checked by the simulation's clock too.
                let is_reported = guest.is_current && guest.has_crashed && guest.since >= oldest;
                let crashed_at = machine.crashed.get(&guest.instance);
                let is_recent =
                    crashed_at.is_some_and(|at| self.now - at <= seconds(CRASH_AGE_MAX));
                if is_reported && is_recent {
                    crashes.push(Crash {
                        instance: guest.instance,
                        host: guest.host,
                        at: guest.since,
                    });
                }
            }
        }
        crashes
    }

    /// Switches a host on or off through a fence level, if that level can be reached.
    fn switch_power(
        &mut self,
        policy: &Policy,
        host: &str,
        level: &str,
        power: Power,
    ) -> Performed {
        let machine = self.machines.get_mut(host).unwrap();
        let (status, delay) = power_status(policy, machine, level);
        if status.is_ok() {
            machine.switch(level, power, self.now);
        }
        let outcome = |was| match power {
            Power::Off => Outcome::Power(was),
            Power::On => Outcome::Done,
        };
        (status.map(outcome), delay)
    }

    /// Returns the failure with which an active fault rejects a call to Nova, before the call has any effect.
    fn injected_failure(&self, action: &Action) -> Option<Failure> {
        let has = |fault| self.faults.has(fault);
        if has(CloudFault::NoCredentials) {
            return Some(failure(FailureKind::NotSent, "no OpenStack credentials"));
        }
        if has(CloudFault::NovaDown) || has(CloudFault::NovaUnreachable) {
            return Some(failure(FailureKind::NotSent, "Nova: connection refused"));
        }
        let (kind, message) = match action {
            Action::ListServices if has(CloudFault::KeystoneDown) => {
                (FailureKind::NotSent, "Keystone: connection refused")
            }
            Action::Evacuate { .. } if has(CloudFault::KeystoneDown) => {
                (FailureKind::ServerError, "500 ConnectFailure")
            }
            Action::Survey { .. } | Action::Audit { .. } | Action::Evacuate { .. }
                if has(CloudFault::NeutronDown) =>
            {
                (FailureKind::ServerError, "500 ConnectFailure")
            }
            Action::Evacuate { .. } if has(CloudFault::NovaRefusesEvacuations) => {
                (FailureKind::Refused, "503 Service Unavailable")
            }
            Action::ForceDown { .. } if has(CloudFault::NovaRefusesForceDown) => (
                FailureKind::Refused,
                "403 Policy doesn't allow os-services:update",
            ),
            Action::FindQueued { .. } if has(CloudFault::NovaHidesActions) => (
                FailureKind::Refused,
                "403 Policy doesn't allow os-instance-actions:list",
            ),
            Action::ResetState { .. } | Action::ClearTask { .. }
                if has(CloudFault::NovaRefusesReset) =>
            {
                (FailureKind::Refused, "403 Policy doesn't allow reset_state")
            }
            Action::RollBackDetach { .. }
                if has(CloudFault::CinderRefusesRollBack) || has(CloudFault::OldAccessRules) =>
            {
                (
                    FailureKind::Refused,
                    "403 Policy doesn't allow roll_detaching",
                )
            }
            Action::RollBackDetach { .. } if has(CloudFault::CinderDown) => {
                (FailureKind::Refused, "503 Service Unavailable")
            }
            Action::MeasureRoom if has(CloudFault::PlacementDown) => {
                (FailureKind::NotSent, "Placement: connection refused")
            }
            _ => return None,
        };
        Some(failure(kind, message))
    }

    /// Performs an action on OpenStack's APIs, unless an active fault rejects it.
    fn call_nova(&mut self, policy: &Policy, request: &Request) -> Performed {
        if let Some(failure) = self.injected_failure(&request.action) {
            return (Err(failure), NO_DELAY);
        }
        // While the database of one of its cells hangs, Nova waits for it in every listing.
        let listing_delay = if self.faults.has(CloudFault::CellHangs) {
            seconds(CELL_WAIT)
        } else if self.faults.has(CloudFault::NovaSlow) {
            SLOW_LISTING_SECONDS
        } else {
            0
        };
        match &request.action {
            Action::ListServices => {
                let services = self
                    .nova
                    .services
                    .iter()
                    .map(|(host, service)| (host.clone(), service.listed(host, self.now)))
                    .collect();
                (Ok(Outcome::Services(services)), listing_delay)
            }
            Action::CheckRights { samples } => {
                succeeded(Outcome::Preflight(self.check_rights(samples)))
            }
            Action::Reboot { instance } => {
                done_or_failed(self.nova.reboot(instance, &mut self.machines))
            }
            // A survey takes two listings.
            Action::Survey { .. } => {
                self.nova.date_changes();
                (Ok(self.survey(request)), 2 * listing_delay)
            }
            Action::Audit { scope } => {
                self.nova.date_changes();
                (Ok(Outcome::Audit(self.audit(scope))), listing_delay)
            }
            Action::FindQueued { since, departures } => {
                let found = departures.iter().map(|(id, departure)| {
                    (id.clone(), self.nova.request_between(id, *since, departure))
                });
                succeeded(Outcome::Queued(found.collect()))
            }
            Action::Disable { service, reason } => {
                self.set_disabled(policy, service, Some(reason.clone()))
            }
            Action::Enable { service } => self.set_disabled(policy, service, None),
            Action::ForceDown { service, is_down } => {
                done_or_failed(self.nova.force_down(service, *is_down, self.now))
            }
            Action::Evacuate { instance, target } => {
                self.move_instance(policy, instance, |cloud| {
                    cloud.nova.evacuate(instance, target.clone(), cloud.now)
                })
            }
            Action::Migrate {
                instance,
                target,
                is_live,
            } => self.move_instance(policy, instance, |cloud| {
                cloud
                    .nova
                    .migrate(instance, target.clone(), *is_live, &cloud.machines)
            }),
            Action::ConfirmMigration { instance } => {
                done_or_failed(self.nova.confirm(instance, &mut self.machines))
            }
            Action::ReadConnections { queries } => {
                let read = |query: &ConnectionQuery| {
                    let connections = self.nova.connections(query, &self.faults);
                    (query.instance.clone(), connections)
                };
                let connections = queries.iter().map(read).collect();
                let delay = if self.faults.has(CloudFault::CinderSlow) {
                    SLOW_LISTING_SECONDS
                } else {
                    NO_DELAY
                };
                (Ok(Outcome::Connections(connections)), delay)
            }
            Action::RemoveLeftovers {
                instance,
                is_running,
            } => self.remove_leftovers(instance, *is_running),
            Action::BindPorts { instance, host } => self.bind_ports(instance, host),
            Action::RepairAllocation { instance } => self.repair_allocation(instance),
            Action::ResetState { instance } => self.reset_task(instance),
            Action::ClearTask { instance, request } => {
                done_or_failed(self.nova.clear_task(instance, *request))
            }
            Action::RollBackDetach { instance } => {
                done_or_failed(self.nova.roll_back_detach(instance))
            }
            Action::MeasureRoom => succeeded(self.measure_room()),
            Action::Stop { instance } => {
                done_or_failed(self.nova.stop(instance, &mut self.machines))
            }
            Action::Start { instance } => {
                done_or_failed(self.nova.start(instance, &mut self.machines))
            }
            other => panic!("{other:?} is not a call to Nova"),
        }
    }

    /// Removes what an interrupted move has left in Cinder, Neutron and Placement, as far as the credential may.
    fn remove_leftovers(&mut self, id: &str, is_running: bool) -> Performed {
        if self.faults.has(CloudFault::OldAccessRules) {
            let why = format!("the clean-up of {id} is incomplete: 401 Unauthorized");
            return succeeded(Outcome::Skipped(why));
        }
        let has_service_role = !self.faults.has(CloudFault::NoServiceRole);
        done_or_failed(self.nova.remove_leftovers(id, is_running, has_service_role))
    }

    fn bind_ports(&mut self, id: &str, host: &str) -> Performed {
        let is_network_agent_dead = self.machines[host].faults.has(HostFault::FailsEvacuations);
        if is_network_agent_dead {
            return failed(FailureKind::Refused, "the binding has failed");
        }
        let has_service_role = !self.faults.has(CloudFault::NoServiceRole);
        done_or_failed(self.nova.bind_ports(id, host, has_service_role))
    }

    fn repair_allocation(&mut self, id: &str) -> Performed {
        if self.faults.has(CloudFault::OldAccessRules) {
            let why = format!("the allocation of {id} was not repaired: 401 Unauthorized");
            return succeeded(Outcome::Skipped(why));
        }
        self.nova.repair_allocation(id);
        succeeded(Outcome::Done)
    }

    fn reset_task(&mut self, id: &str) -> Performed {
        let server = self.nova.instances.get(id).map(|instance| &instance.server);
        if !server.is_some_and(|server| server.is_rebuilding() || server.has_stale_task()) {
            return failed(FailureKind::NotSent, "the instance no longer has that task");
        }
        done_or_failed(self.nova.reset_state(id))
    }

    /// Reports the free resources of each host. Every guest takes one CPU and 1 GiB.
    fn measure_room(&self) -> Outcome {
        let claims = self.nova.claimed_hosts();
        let free_resources = |(name, machine): (&String, &Machine)| {
            let slots = if machine.faults.has(HostFault::Full) {
                0
            } else {
                machine.slots.min(REPORTED_SLOTS_MAX)
            };
            let arriving = claims.iter().filter(|claim| *claim == name).count();
            let cpus = slots.saturating_sub(machine.guests.len() + arriving) as u64;
            let memory_mb = cpus * 1024;
            (name.clone(), Resources { cpus, memory_mb })
        };
        Outcome::Room(self.machines.iter().map(free_resources).collect())
    }

    /// Disables or enables a service. Like Nova, it saves the change first and then calls the host if the service is
    /// considered up. That call times out if the host is unreachable.
    fn set_disabled(&mut self, policy: &Policy, host: &str, reason: Option<String>) -> Performed {
        self.nova.set_disabled(host, reason, self.now);
        if self.nova.services[host].is_up(self.now) && !self.machines[host].reaches_nova() {
            return timed_out(policy);
        }
        succeeded(Outcome::Done)
    }

    /// Reports which rights the decider's credential has under the active faults, and the instances' server groups.
    fn check_rights(&self, samples: &Samples) -> Preflight {
        let has = |fault| self.faults.has(fault);
        let access = |right| match right {
            Right::Services if has(CloudFault::NovaRefusesForceDown) => {
                Access::Denied("403 Policy doesn't allow os-services:update".to_owned())
            }
            Right::Migrate if has(CloudFault::NovaRefusesMigration) => {
                Access::Denied("403 Policy doesn't allow migrate_live".to_owned())
            }
            Right::CleanUp if has(CloudFault::NovaBeforeXena) => {
                Access::Unverified("406 Version 2.89 is not supported by the API".to_owned())
            }
            Right::CleanUp if has(CloudFault::NoServiceRole) => {
                Access::Denied("its credential lacks the role service".to_owned())
            }
            Right::Volumes if has(CloudFault::CinderDenies) => Access::Denied("404".to_owned()),
            Right::Volumes if has(CloudFault::CinderDown) => Access::Unverified("500".to_owned()),
            _ => Access::Granted,
        };
        let rights = samples.keys().copied().chain([Right::Services]);
        let instances = self.nova.instances.iter();
        let groups =
            instances.filter_map(|(id, instance)| Some((id.clone(), instance.group.clone()?)));
        Preflight {
            rights: rights.map(|right| (right, access(right))).collect(),
            groups: Ok(groups.collect()),
        }
    }

    /// Sends the request to evacuate or migrate an instance, subject to its faults.
    fn move_instance(
        &mut self,
        policy: &Policy,
        id: &str,
        request: impl FnOnce(&mut Cloud) -> Result<(), Failure>,
    ) -> Performed {
        let faults = self
            .nova
            .instances
            .get(id)
            .map(|instance| instance.faults.clone());
        let has = |fault| faults.as_ref().is_some_and(|faults| faults.has(fault));
        // These faults keep the request from taking effect.
        if has(InstanceFault::Lost) {
            self.nova.leave_unanswered(id);
            return timed_out(policy);
        }
        if has(InstanceFault::NotSent) {
            return failed(FailureKind::NotSent, "Nova: connection refused");
        }
        if has(InstanceFault::Refused) {
            return failed(FailureKind::Refused, "409 Instance is locked");
        }
        let result = request(self);
        if result.is_ok() && has(InstanceFault::ReplyLost) {
            return failed(FailureKind::Unknown, "504 Gateway Timeout");
        }
        done_or_failed(result)
    }

    fn audit(&self, scope: &AuditScope) -> Audit {
        let mut servers = Vec::new();
        if !self.faults.has(CloudFault::NovaListsNothing) {
            let instances = self.nova.instances.values();
            servers.extend(instances.map(Instance::server_without_history));
        }
        Audit::new(scope, &servers, &self.collector.all_guests())
    }

    fn survey(&self, request: &Request) -> Outcome {
        let Action::Survey {
            nova_host,
            instances,
            traced,
            resizes_since,
        } = &request.action
        else {
            panic!("{request:?} is not a survey");
        };
        let mut inventory = nova_host
            .as_ref()
            .map(|host| self.nova.inventory(host, instances, traced, &self.faults));
        if let (Some(inventory), Some(since)) = (&mut inventory, resizes_since) {
            self.nova.add_unclaimed_resizes(inventory, *since);
        }
        let ids: Vec<&str> = inventory
            .iter()
            .flat_map(|inventory| &inventory.servers)
            .map(|server| server.id.as_str())
            .collect();
        let mut guests = self.collector.guests(&request.host, &ids);
        for guest in &mut guests {
            self.describe_domain(guest);
        }
        Outcome::Survey(Survey {
            nova: inventory,
            guests,
            polled_at: self.collector.polled_at(),
        })
    }

    /// Adds what an agent reads from a guest's domain. The simulated collector stores only the guest's state.
    fn describe_domain(&self, guest: &mut Guest) {
        let machine = &self.machines[&guest.host];
        guest.starts_on_boot = machine.starts_on_boot(&guest.instance);
        let Some(instance) = self.nova.instances.get(&guest.instance) else {
            return;
        };

        // A host that lacked the instance's storage has given it a new disk on its own storage.
        guest.disks = if instance.rebuilt_on.as_ref() == Some(&guest.host) {
            Some(machine.hosting.nova_storage.clone())
        } else {
            instance.disks.clone()
        };
        if let Some(disks) = &guest.disks {
            // An iSCSI LUN counts as a volume, so it is not part of `nova_storage`.
            let others = disks.iter().filter(|disk| !disk.starts_with("iscsi:"));
            guest.nova_storage = Some(others.cloned().collect());
        }

        let mut disks = instance.disks.iter().flatten();
        if disks.any(|disk| disk.starts_with("rbd:")) {
            guest.rbd_monitors.clone_from(&instance.rbd_monitors);
            guest.rbd_fsids.clone_from(&instance.rbd_fsids);
        }

        guest.devices = instance.devices;
        guest.devices.volumes = if instance.faults.has(InstanceFault::VolumeUnreported) {
            0
        } else {
            instance.server.volumes.len()
        };
    }
}

/// The delay of a result that arrives `duration` after its request was sent. An action is performed one second after it
/// was sent, so that second has already passed.
fn remaining_delay(duration: Seconds) -> Seconds {
    duration - 1
}

/// Returns the result of a Nova call that timed out.
pub fn timed_out(policy: &Policy) -> Performed {
    let failure = failure(FailureKind::Unknown, "Nova: timed out");
    (Err(failure), remaining_delay(seconds(policy.api_timeout)))
}

/// Returns what a fence level answers, and how long that takes.
fn power_status(
    policy: &Policy,
    machine: &Machine,
    level: &str,
) -> (Result<Power, Failure>, Seconds) {
    let fail = |message| Err(failure(FailureKind::Unknown, message));
    match machine.power_at(level) {
        Some(power) if level == "bmc" && machine.faults.has(HostFault::BmcSlow) => {
            (Ok(power), remaining_delay(SLOW_BMC))
        }
        Some(power) => (Ok(power), NO_DELAY),
        None if level == "bmc" && machine.faults.has(HostFault::BmcHangs) => (
            fail("fence agent timed out"),
            remaining_delay(seconds(policy.fence_timeout)),
        ),
        None => (fail("unable to connect to the device"), CONNECT_TIMEOUT),
    }
}

/// Checks each of a host's fence levels. The result takes as long as the slowest level.
fn check_devices(policy: &Policy, cloud: &Cloud, machine: &Machine) -> Performed {
    let mut checks = Vec::new();
    let mut longest_delay = 0;
    for level in &machine.devices.levels {
        let (power, delay) = power_status(policy, machine, level);
        longest_delay = longest_delay.max(delay);
        let is_reachable = power.is_ok();
        let has_log = is_reachable && level == "bmc";
        checks.push(LevelCheck {
            slowness: None,
            outlets_off: Vec::new(),
            level: level.clone(),
            log: has_log.then(|| machine.event_log.read(LogEntry::LAST, cloud.now)),
            system_uuid: if is_reachable {
                machine.uuid_at(level)
            } else {
                None
            },
            power: power.map_err(|failure| failure.message),
            ceph: None,
        });
    }
    // The blocklist has no power state, and counts as on while Ceph answers.
    if let Some(level) = &machine.devices.storage {
        checks.push(LevelCheck {
            slowness: None,
            outlets_off: Vec::new(),
            level: level.id.clone(),
            system_uuid: None,
            power: cloud
                .ceph()
                .map(|_| Power::On)
                .map_err(|failure| failure.message),
            ceph: cloud.check_ceph(machine).ok(),
            log: None,
        });
    }
    (Ok(Outcome::Devices(checks)), longest_delay)
}
