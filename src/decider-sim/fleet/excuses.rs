//! The closed list of causes that excuse a guest's downtime. They follow from the simulated world, the fences and the
//! requests that were sent. A need or a closed gate excuses nothing.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{InstanceState, Migration, Queued};

use super::truth;
use crate::world::cloud::Cloud;
use crate::world::faults::{CloudFault, HostFault};
use crate::world::machine::{Machine, Run};
use crate::world::nova::Instance;
use crate::world::{Seconds, World, seconds, utc};

/// How long a fenced host counts towards a mass failure.
const RECENT_FENCE: Seconds = 1800;
const DAY: Seconds = 86_400;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// An operator has put the host into maintenance, has switched it off, or has abandoned its incident.
    Operator,
    /// A start could give a disk two writers.
    SecondWriter,
    /// The host runs on under its blocklist, which only a reboot may end, and no device can reboot it.
    Blocklisted,
    /// The host would delete the original of a disk that its new host has not confirmed, or would clean up after an
    /// instance that is still there because Nova has lost its evacuation.
    UnconfirmedDisk,
    /// The evidence would be the same if the host or some of its guests were working.
    MayBeHealthy,
    /// Too many hosts have failed, or this host or guest has failed too often.
    Limit,
    /// No decider can work, or OpenStack's APIs fail.
    ControlPlane,
    /// The host runs, but reports nothing or lacks its storage.
    HostNotReady,
    /// The guest's new host has failed, its host has failed again, or it has died by a fault of its own.
    SecondFailure,
}

impl Excuse {
    pub(super) fn name(self) -> &'static str {
        match self {
            Excuse::Operator => "an operator has taken the host over",
            Excuse::SecondWriter => "a start could add a second writer",
            Excuse::Blocklisted => "the blocklisted host cannot be rebooted",
            Excuse::UnconfirmedDisk => "a boot could delete a disk",
            Excuse::MayBeHealthy => "the host may be healthy",
            Excuse::Limit => "a limit on failures is reached",
            Excuse::ControlPlane => "the control plane is down",
            Excuse::HostNotReady => "the host lacks its agent or storage",
            Excuse::SecondFailure => "the guest or its new host has failed too",
        }
    }
}

/// What the excuses need to know about the episode so far.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The last second in which each compute host was failing or out of contact.
    troubled_at: BTreeMap<String, Seconds>,
    /// The hosts that an operator has taken over.
    pub taken_over: BTreeSet<String>,
    /// The hosts that have gone on running since their agent's last report.
    without_agent: BTreeSet<String>,
    /// The last second in which each failed host had power.
    powered_at: BTreeMap<String, Seconds>,
    /// The hosts that have stopped working or lost power in this second, without a fence.
    struck: BTreeSet<String>,
    /// Since when the BMC of each host has shown it to be off.
    seen_off_since: BTreeMap<String, Seconds>,

    /// The index of the episode's first migration.
    first_migration: usize,
    clock_offset: Seconds,
    /// When a decider may act again: after its startup period, and once no earlier leader can.
    decider_ready_at: Seconds,
}

impl History {
    pub(super) fn new(world: &World) -> Self {
        History {
            first_migration: world.cloud.nova.migrations.len(),
            clock_offset: world.cloud.collector.clock_offset,
            ..History::default()
        }
    }

    /// Returns a host to which a migration of the instance has not succeeded, and that is neither fenced nor reporting.
    pub(super) fn doubtful_destination<'a>(
        &self,
        world: &'a World,
        id: &str,
    ) -> Option<&'a String> {
        let nova = &world.cloud.nova;
        // A migration that has left its instance in error stays suspect for a day, and so into later episodes.
        let is_in_error = nova
            .instances
            .get(id)
            .is_some_and(|it| it.server.vm_state == "error");
        let first = if is_in_error { 0 } else { self.first_migration };
        let rows = nova.migrations[first..]
            .iter()
            .rev()
            .filter(|row| row.instance == id && row.updated_at > Some(utc(world.now() - DAY)));
        let unsuccessful = rows.take_while(|row| !row.has_succeeded());
        let mut destinations =
            unsuccessful.filter_map(|row| Some((row, row.destination.as_ref()?)));
        let doubtful = destinations.find(|(row, host)| {
            let machine = &world.cloud.machines[*host];
            let incident = world
                .database
                .stored
                .incidents
                .get(*host)
                .filter(|it| it.fence.is_some());
            let is_fenced = incident.is_some_and(|it| !(it.is_storage_fenced() && row.is_open()));
            !is_fenced
                && (!machine.sends_readings()
                    || machine.faults.has(HostFault::LibvirtHung)
                    || row.is_open() && !(machine.is_working() && machine.reaches_nova()))
        });
        doubtful.map(|(_, host)| host)
    }

    /// Whether the host is not known to be off, and another has just returned from an outage.
    fn may_return_too(&self, world: &World, host: &str) -> bool {
        let has_returned =
            |(other, at): (&String, &Seconds)| other != host && world.now() - at == 1;
        !is_seen_off(&world.cloud.machines[host]) && self.troubled_at.iter().any(has_returned)
    }

    /// Whether an instance was evacuated from the host to one whose agent has not reported it.
    fn holds_an_unconfirmed_disk(&self, world: &World, host: &str) -> bool {
        let cloud = &world.cloud;
        let rows = cloud.nova.migrations[self.first_migration..].iter();
        rows.filter(|row| row.status == "done" && row.source.as_deref() == Some(host))
            .any(|row| {
                let reports = cloud.collector.guests("", &[&row.instance]);
                reports
                    .iter()
                    .all(|it| Some(&it.host) != row.destination.as_ref())
            })
    }

    /// Whether a host that cannot be fenced may run a copy of this guest, or of one whose evacuation keeps its host off.
    fn awaits_a_destination(&self, world: &World, instance: &Instance) -> bool {
        let is_in_doubt = |id: &str| {
            self.doubtful_destination(world, id)
                .is_some_and(|it| self.is_untouchable(world, it))
        };
        let rows = world.cloud.nova.migrations[self.first_migration..].iter();
        let mut evacuations =
            rows.filter(|it| it.kind == "evacuation" && it.source == instance.server.host);
        is_in_doubt(&instance.server.id)
            || evacuations.any(|it| is_in_doubt(&it.instance))
                && !truth::can_run_elsewhere(&world.cloud, instance)
    }

    /// Whether a host cannot or may not be powered off.
    fn is_untouchable(&self, world: &World, host: &str) -> bool {
        let machine = &world.cloud.machines[host];
        machine.is_working()
            || !truth::has_power_control(machine)
            || self.taken_over.contains(host)
            || self.may_be_healthy(world, host)
            || self.is_over_a_limit(world, host)
    }

    fn is_witnessed_by_ceph(&self, world: &World, host: &str) -> bool {
        let (record, machine) = (
            &world.database.stored.hosts[host],
            &world.cloud.machines[host],
        );
        // The sessions of guests that are newer than the last check can end while no decider works.
        let was_missed = record.ceph_client_boot != record.boot_id
            && Some(self.decider_ready_at) > machine.client_heard_at;
        !was_missed
            && !self.without_agent.contains(host)
            && truth::is_witnessed_by_ceph(&world.cloud, machine)
    }

    /// Whether nothing could show that powering the host off stops no working guest.
    fn may_be_healthy(&self, world: &World, host: &str) -> bool {
        let cloud = &world.cloud;
        let machine = &cloud.machines[host];
        let others = || {
            cloud
                .machines
                .iter()
                .filter(|(name, _)| *name != host)
                .map(|(_, it)| it)
        };

        if machine.is_connected() {
            let is_witness = |name: &String| {
                cloud.is_in_service(name)
                    && !cloud.machines[name].faults.has(HostFault::Maintenance)
            };
            let has_witness = cloud
                .nova
                .services
                .keys()
                .filter(|it| is_witness(it))
                .count()
                >= (cloud.nova.services.len() - 1).min(2);
            let has_working_guest = cloud
                .nova
                .instances
                .values()
                .any(|it| it.host() == host && truth::works(cloud, it));
            return has_working_guest
                || !machine.sends_readings()
                || holds_a_quorum(world, host)
                || !has_witness
                || machine.devices.levels.is_empty();
        }
        let is_observed = others()
            .filter(|it| it.is_observer)
            .all(|it| it.is_working() && it.is_connected());
        let has_announced = cloud.collector.hosts[host].evidence.excuse.is_some();
        let may_have_working_guests =
            !self.is_witnessed_by_ceph(world, host) || holds_a_quorum(world, host);
        // Only a power level can fence a host whose disks may have changed since its agent's last report.
        let has_died_without_agent = self.without_agent.contains(host)
            && (cloud.collector.hosts[host].evidence.is_agent_stopped
                || !truth::has_power_control(machine));
        has_announced
            || machine.faults.has(HostFault::AgentStopped)
            || has_died_without_agent
            || machine.faults.has(HostFault::Hung) && may_have_working_guests
            || !(is_seen_off(machine)
                || is_observed && others().any(|it| it.is_compute && it.reaches_nova()))
    }

    pub(super) fn observe(&mut self, world: &World) {
        let cloud = &world.cloud;
        self.struck.clear();
        for (host, machine) in cloud.machines.iter().filter(|(_, it)| it.is_compute) {
            if !machine.is_working() {
                let has_worked = self.troubled_at.get(host) != Some(&(cloud.now - 1));
                let has_lost_power =
                    machine.run == Run::Off && self.powered_at.get(host) == Some(&(cloud.now - 1));
                let incident = world.database.stored.incidents.get(host);
                if (has_worked || has_lost_power)
                    && incident.is_none_or(|it| it.levels_off.is_empty())
                {
                    self.struck.insert(host.clone());
                }
                if machine.run != Run::Off {
                    self.powered_at.insert(host.clone(), cloud.now);
                }
            }
            if !machine.is_working()
                || !(machine.sends_readings() || machine.reaches_nova())
                || machine.storage_probes.loses_pings()
            {
                self.troubled_at.insert(host.clone(), cloud.now);
            }
            if is_seen_off(machine) {
                self.seen_off_since.entry(host.clone()).or_insert(cloud.now);
            } else {
                self.seen_off_since.remove(host);
            }
            if machine.sends_readings() {
                self.without_agent.remove(host);
            } else if machine.reaches_nova() {
                self.without_agent.insert(host.clone());
            }
            if machine.faults.has(HostFault::Maintenance) {
                self.taken_over.insert(host.clone());
            }
        }
        let outages = [CloudFault::CollectorDown, CloudFault::CommitsFail];
        let has_leader = world
            .leader()
            .is_some_and(|it| world.daemons[it].is_working(cloud));
        let offset = cloud.collector.clock_offset;
        let has_jumped = std::mem::replace(&mut self.clock_offset, offset) != offset;
        if !has_leader || has_jumped || cloud.faults.has_any(&outages) {
            self.decider_ready_at = cloud.now + seconds(world.policy.startup);
        }
        self.decider_ready_at = self.decider_ready_at.max(world.database.settled_at);
    }

    pub(super) fn is_struck(&self, host: &str) -> bool {
        self.struck.contains(host)
    }

    pub(super) fn was_troubled(&self, host: &str) -> bool {
        self.troubled_at.contains_key(host)
    }

    /// Returns what excuses that the guest is down in this second.
    pub(super) fn excuse(
        &self,
        world: &World,
        instance: &Instance,
        homes: &BTreeSet<String>,
    ) -> Option<Excuse> {
        let (cloud, host) = (&world.cloud, instance.host());
        let machine = &cloud.machines[host];
        let is_unfenced = !machine.is_working()
            && world
                .database
                .stored
                .incidents
                .get(host)
                .is_none_or(|it| it.fenced_at.is_none());
        let is_not_ready = !machine.sends_readings()
            || !machine.reaches_nova()
            || machine.faults.has(HostFault::LibvirtHung)
            || machine.storage_probes.loses_pings();
        let is_left_without_storage =
            truth::lacks_storage(cloud, machine) && !instance.is_on_ceph();
        // Someone may be working on a host whose cord is plugged in again, and which stays off.
        let is_found_off = self.seen_off_since.get(host) == Some(&cloud.now)
            && self.powered_at.get(host) < Some(&(cloud.now - 1));
        if !self.taken_over.is_disjoint(homes) || is_found_off {
            Some(Excuse::Operator)
        } else if cloud.now < self.decider_ready_at || !truth::has_api(cloud, instance) {
            Some(Excuse::ControlPlane)
        } else if risks_second_writer(world, instance) || self.awaits_a_destination(world, instance)
        {
            Some(Excuse::SecondWriter)
        } else if is_stuck_in_blocklist(world, instance) {
            Some(Excuse::Blocklisted)
        } else if (self.holds_an_unconfirmed_disk(world, host) || has_lost_evacuation(cloud, host))
            && !truth::can_run_elsewhere(cloud, instance)
        {
            Some(Excuse::UnconfirmedDisk)
        } else if is_unfenced
            && (self.may_be_healthy(world, host) || self.may_return_too(world, host))
        {
            Some(Excuse::MayBeHealthy)
        } else if is_unfenced && self.is_over_a_limit(world, host) {
            Some(Excuse::Limit)
        } else if machine.runs_daemons()
            && truth::has_disks(cloud, machine, instance)
            && is_not_ready
            || is_left_without_storage
            || homes
                .iter()
                .any(|it| it != host && self.without_agent.contains(it))
        {
            Some(Excuse::HostNotReady)
        } else {
            None
        }
    }

    /// Whether the documented limits on mass failures, power-offs or one host's fences apply.
    fn is_over_a_limit(&self, world: &World, host: &str) -> bool {
        let (cloud, policy) = (&world.cloud, &world.policy);
        let fences = |host: &str, period: Seconds| {
            let oldest = utc(cloud.now + self.clock_offset - period);
            let record = world.database.stored.hosts.get(host);
            record
                .into_iter()
                .flat_map(|it| &it.fences)
                .filter(move |it| it.at > oldest)
        };
        let is_failed = |host: &&String| {
            let machine = &cloud.machines[*host];
            let is_troubled = self
                .troubled_at
                .get(*host)
                .is_some_and(|at| cloud.now - at <= seconds(policy.cancel_after));
            is_troubled && !is_seen_off(machine) || fences(host, RECENT_FENCE).any(|it| !it.was_off)
        };
        let size = cloud.nova.services.len();
        let share = size * policy.mass_failure_percent as usize / 100;
        let allowed = share
            .max(policy.mass_failure_hosts as usize)
            .min((size - 1) / 2)
            .max(1);
        let powered_off = world
            .leader()
            .map_or(0, |it| world.daemons[it].powered_off.len());
        let failed = cloud.nova.services.keys().filter(is_failed).count();
        let machine = &cloud.machines[host];
        let is_gone =
            !machine.networks(cloud.now).contains(&true) && self.is_witnessed_by_ceph(world, host);
        failed > allowed && !(is_gone && 2 * failed < size)
            || powered_off >= policy.power_offs_per_hour as usize
            || fences(host, DAY).count() >= 2
    }
}

/// Whether the instance may have a guest that Nova does not know of, or its host may start one of an instance that has
/// left.
fn risks_second_writer(world: &World, instance: &Instance) -> bool {
    let (cloud, host, id) = (&world.cloud, instance.host(), &instance.server.id);
    let is_queued = |(id, it): (&String, &Instance)| {
        // Once the host has taken the request, only its blocklist keeps that copy from writing.
        let machine = &cloud.machines[host];
        let has_started =
            machine.may_run(id) && cloud.is_blocklisted(host) && !truth::has_power_control(machine);
        it.host() != host
            && (has_started || matches!(cloud.nova.queued(host, id), Queued::Request(_)))
    };
    let mut requests = world
        .database
        .stored
        .incidents
        .get(host)
        .into_iter()
        .flat_map(|it| it.instances.values());
    let is_hung = cloud.machines[host].faults.has(HostFault::Hung);
    let is_leaving = |row: &Migration| {
        row.instance == *id
            && row.is_open()
            && (row.kind == "migration" || row.kind == "live-migration" && is_hung)
    };
    // A source that is only blocklisted could still complete a resize, and a hung one a live migration.
    let may_complete = cloud.is_blocklisted(host)
        && !truth::has_power_control(&cloud.machines[host])
        && instance.server.task_state.is_some()
        && cloud.nova.migrations.iter().any(is_leaving);
    // A start would use the devices that were exported to another host.
    let has_foreign_volumes =
        !instance.has_volumes_on(host) && !truth::can_run_elsewhere(cloud, instance);
    may_complete
        || has_foreign_volumes
        || world.auditor.strays.contains(id)
        || world.auditor.duplicated.contains(id)
        || requests.any(|request| {
            request.state == InstanceState::Unanswered
                || request.is_repeat && request.state == InstanceState::Moving
        })
        || !truth::can_run_elsewhere(cloud, instance) && cloud.nova.instances.iter().any(is_queued)
}

/// Whether Nova keeps a record open for an instance that has not left the host. A boot would destroy its domain.
fn has_lost_evacuation(cloud: &Cloud, host: &str) -> bool {
    let mut instances = cloud.nova.instances.values();
    instances.any(|instance| instance.lost_at.is_some() && instance.host() == host)
}

fn is_seen_off(machine: &Machine) -> bool {
    machine.run == Run::Off
        && !machine.devices.levels.is_empty()
        && machine.power_at("bmc").is_some()
}

fn is_stuck_in_blocklist(world: &World, instance: &Instance) -> bool {
    let (cloud, host) = (&world.cloud, instance.host());
    let machine = &cloud.machines[host];
    cloud.is_blocklisted(host)
        && machine.may_run(&instance.server.id)
        && (!truth::has_power_control(machine) || holds_a_quorum(world, host))
        && !truth::can_run_elsewhere(cloud, instance)
}

/// Whether the host has a storage or control role, and another host with one is down.
fn holds_a_quorum(world: &World, host: &str) -> bool {
    let machines = &world.cloud.machines;
    !machines[host].roles.is_empty()
        && machines.iter().any(|(name, it)| {
            name != host && !it.roles.is_empty() && !(it.is_working() && it.is_connected())
        })
}
