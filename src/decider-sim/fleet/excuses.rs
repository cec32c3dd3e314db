//! Decides whether the decider may be blamed for a second in which a guest is down.
//!
//! `downtime.rs` limits how long a guest may stay down. Sometimes waiting is right, for example because starting the
//! guest could give its disk two writers. Each accepted reason is an [`Excuse`], and [`History::excuse`] finds the one
//! that applies. The list is the table "When a guest stays down longer" in `docs/reference/decider.md`.
//!
//! Excuses are derived from the simulated world, the fences and the requests that were sent. The decider's own
//! explanations, such as an alert or a failed safety check, excuse nothing. Otherwise a faulty decider could excuse
//! itself.
//!
//! - An *episode* is one burst of faults, up to the repair of the cloud.
//! - A *power level* is a device that can switch a host off, such as its BMC or a PDU.
//! - A *blocklisted* host is fenced by Ceph refusing its clients. It may keep running, but cannot write.
//! - A *row* is one of Nova's migration records. It is *open* until the migration has ended.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{Migration, PastFence, Queued};

use super::truth;
use crate::world::cloud::Cloud;
use crate::world::faults::{CloudFault, HostFault};
use crate::world::machine::{Machine, Run};
use crate::world::nova::Instance;
use crate::world::{Seconds, World, seconds, utc};

/// How long a fenced host counts towards a mass failure.
const RECENT_FENCE: Seconds = 1800;
/// The tolerance for treating the outages of several hosts as one. Outages that begin at most this far apart are the
/// same outage, and a host still counts as failed for this long after its return. The decider uses 15 s and 10 s for
/// these; the rest allows for the delay with which it sees a change.
const SAME_OUTAGE: Seconds = 20;
const DAY: Seconds = 86_400;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// An operator's maintenance lasts, or an operator has switched the host off or abandoned its incident.
    Operator,
    /// A start could give a disk two writers.
    SecondWriter,
    /// The host is blocklisted and still running. Its guests get their disks back only after a reboot, and no device
    /// can or may reboot it.
    Blocklisted,
    /// The host must stay off, because booting it could destroy data. When a host boots, Nova deletes what evacuated
    /// instances have left on it. That is dangerous while an instance's new host has not reported it, or while an
    /// instance is still on the host because Nova has lost its evacuation.
    UnconfirmedDisk,
    /// The evidence would be the same if the host or some of its guests were working.
    MayBeHealthy,
    /// Too many hosts have failed, or this host or guest has failed too often.
    Limit,
    /// No decider can work, or OpenStack's APIs fail.
    ControlPlane,
    /// The host runs, but reports nothing or lacks its storage.
    HostNotReady,
    /// The guest's new host has failed, its host has failed again, or it has died more often than it may be restarted.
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
    /// The first second of each host's latest period of failing or being out of contact.
    troubled_since: BTreeMap<String, Seconds>,
    /// When Nova has lost a request to evacuate each instance.
    lost_requests: BTreeMap<String, BTreeSet<Seconds>>,
    /// The hosts that an operator has switched off, or whose incident was abandoned.
    pub taken_over: BTreeSet<String>,
    /// The hosts that have gone on running since their agent's last report.
    without_agent: BTreeSet<String>,
    /// The last second in which each failed host had power.
    powered_at: BTreeMap<String, Seconds>,
    /// The hosts that have stopped working or lost power in this second, without a fence.
    just_failed: BTreeSet<String>,
    /// Since when the BMC of each host has shown it to be off.
    seen_off_since: BTreeMap<String, Seconds>,

    /// The index of the episode's first migration.
    first_migration: usize,
    /// The offset of the database's clock in the previous second, to detect a jump.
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

    /// Returns a host that may be running the instance's guest unnoticed. Such a host was the destination of a
    /// migration that has not succeeded, and is neither fenced nor reporting its guests. Migrations before the latest
    /// successful one are ignored.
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
            .is_some_and(|instance| instance.server.vm_state == "error");
        let first = if is_in_error { 0 } else { self.first_migration };
        let oldest = utc(world.now() - DAY);
        nova.migrations[first..]
            .iter()
            .rev()
            .filter(|row| row.instance == id && row.updated_at.is_some_and(|at| at > oldest))
            .take_while(|row| !row.has_succeeded())
            .find_map(|row| {
                let host = row.destination.as_ref()?;
                may_hide_a_guest(world, host, row).then_some(host)
            })
    }

    /// Whether the host may be about to come back by itself, because another host returned from the same outage in this
    /// second. After a power cut, for example, hosts finish booting one by one. A host that is known to be off is not
    /// expected to return.
    fn may_return_too(&self, world: &World, host: &str) -> bool {
        let Some(trouble_began) = self.troubled_since.get(host) else {
            return false;
        };
        let has_returned = |(other, at): (&String, &Seconds)| {
            other != host
                && world.now() - at == 1
                && self.troubled_since[other] <= trouble_began + SAME_OUTAGE
        };
        !is_seen_off(&world.cloud.machines[host]) && self.troubled_at.iter().any(has_returned)
    }

    /// Whether an operator is responsible for the host now. The maintenance of a drain does not count.
    fn is_taken_over(&self, world: &World, host: &str) -> bool {
        self.taken_over.contains(host) || world.cloud.machines[host].is_being_serviced()
    }

    /// Whether an instance was evacuated from the host to one whose agent has not reported it.
    fn holds_an_unconfirmed_disk(&self, world: &World, host: &str) -> bool {
        let cloud = &world.cloud;
        let rows = cloud.nova.migrations[self.first_migration..].iter();
        let is_unreported = |row: &Migration| {
            let reports = cloud.collector.reports_of(&row.instance);
            reports
                .iter()
                .all(|guest| Some(&guest.host) != row.destination.as_ref())
        };
        rows.filter(|row| row.status == "done" && row.source.as_deref() == Some(host))
            .any(is_unreported)
    }

    /// Whether the guest must wait because of a doubtful destination (see [`History::doubtful_destination`]) that
    /// cannot be powered off. There are two cases:
    ///
    /// - That destination may run a copy of this guest.
    /// - It may run a copy of another guest that was being evacuated from the same host. That host must then stay off,
    ///   and this guest can run nowhere else.
    fn awaits_a_destination(&self, world: &World, instance: &Instance) -> bool {
        let is_in_doubt = |id: &str| {
            self.doubtful_destination(world, id)
                .is_some_and(|destination| self.is_exempt_from_power_off(world, destination))
        };
        if is_in_doubt(&instance.server.id) {
            return true;
        }
        let keeps_host_off = world.cloud.nova.migrations[self.first_migration..]
            .iter()
            .filter(|row| row.kind == "evacuation" && row.source == instance.server.host)
            .any(|row| is_in_doubt(&row.instance));
        keeps_host_off && !truth::can_run_elsewhere(&world.cloud, instance)
    }

    /// Whether a host cannot or may not be powered off.
    fn is_exempt_from_power_off(&self, world: &World, host: &str) -> bool {
        let machine = &world.cloud.machines[host];
        if machine.is_working() || !truth::has_power_control(machine) {
            return true;
        }
        self.is_taken_over(world, host)
            || self.may_be_healthy(world, host)
            || self.is_over_a_limit(world, host)
    }

    /// Whether the decider could tell from Ceph that the host's guests have stopped. A running guest keeps a session at
    /// a Ceph monitor, so the end of all the host's sessions shows that its guests are gone.
    fn has_visible_sessions(&self, world: &World, host: &str) -> bool {
        let record = &world.database.stored.hosts[host];
        let machine = &world.cloud.machines[host];
        // The end of the sessions proves something only if the decider has seen one since the host's last boot. It has
        // missed them if it has recorded none for this boot, and the last one was heard before a decider was ready.
        let was_missed = record.ceph_client_boot != record.boot_id
            && machine
                .client_heard_at
                .is_none_or(|at| at < self.decider_ready_at);
        !was_missed
            && !self.without_agent.contains(host)
            && truth::has_visible_sessions(&world.cloud, machine)
    }

    /// Whether the evidence leaves it possible that the host has working guests, which a power-off would stop. The
    /// decider is then right not to fence it.
    fn may_be_healthy(&self, world: &World, host: &str) -> bool {
        let cloud = &world.cloud;
        let machine = &cloud.machines[host];
        if machine.is_connected() {
            return may_be_healthy_while_connected(world, host);
        }
        let evidence = &cloud.collector.hosts[host].evidence;
        let has_announced = evidence.excuse.is_some();
        if has_announced {
            return true;
        }
        if is_seen_off(machine) {
            return false;
        }

        // Only a power level can fence a host whose disks may have changed since its agent's last report.
        let has_died_without_agent = self.without_agent.contains(host)
            && (evidence.is_agent_stopped || !truth::has_power_control(machine));
        let lacks_agent = machine.faults.has(HostFault::AgentStopped) || has_died_without_agent;

        let is_witnessed_by_ceph =
            self.has_visible_sessions(world, host) && truth::needs_sessions(cloud, machine);
        let may_have_working_guests = machine.faults.has(HostFault::Hung)
            && (!is_witnessed_by_ceph || holds_a_quorum(world, host));

        lacks_agent || may_have_working_guests || lacks_witnesses(cloud, host)
    }

    /// Updates the history with the second that `world` has just run.
    pub(super) fn observe(&mut self, world: &World) {
        let cloud = &world.cloud;
        self.just_failed.clear();
        for (host, machine) in &cloud.machines {
            if machine.is_compute {
                self.observe_host(world, host, machine);
            }
        }
        for (id, instance) in &cloud.nova.instances {
            if let Some(at) = instance.lost_at {
                self.lost_requests.entry(id.clone()).or_default().insert(at);
            }
        }
        self.observe_decider(world);
    }

    fn observe_host(&mut self, world: &World, host: &str, machine: &Machine) {
        let now = world.now();
        // This looks at the previous second, so it comes before the updates below.
        if self.is_new_failure(world, host, machine) {
            self.just_failed.insert(host.to_owned());
        }
        if !machine.is_working() && machine.run != Run::Off {
            self.powered_at.insert(host.to_owned(), now);
        }
        let is_in_contact = machine.sends_readings() || machine.reaches_nova();
        if !machine.is_working() || !is_in_contact || machine.storage_probes.loses_pings() {
            let previous = self.troubled_at.insert(host.to_owned(), now);
            if previous != Some(now - 1) {
                self.troubled_since.insert(host.to_owned(), now);
            }
        }
        if is_seen_off(machine) {
            self.seen_off_since.entry(host.to_owned()).or_insert(now);
        } else {
            self.seen_off_since.remove(host);
        }
        if machine.sends_readings() {
            self.without_agent.remove(host);
        } else if machine.reaches_nova() {
            self.without_agent.insert(host.to_owned());
        }
    }

    /// Whether the host has stopped working or lost its power in this second, and not because the decider fenced it.
    fn is_new_failure(&self, world: &World, host: &str, machine: &Machine) -> bool {
        if machine.is_working() {
            return false;
        }
        let previous_second = world.now() - 1;
        let was_working = self.troubled_at.get(host) != Some(&previous_second);
        let had_power = self.powered_at.get(host) == Some(&previous_second);
        let has_lost_power = had_power && machine.run == Run::Off;
        let incident = world.database.stored.incidents.get(host);
        let is_switched_off = incident.is_some_and(|incident| !incident.levels_off.is_empty());
        (was_working || has_lost_power) && !is_switched_off
    }

    /// Postpones `decider_ready_at` while no decider can work, and after a jump of the clock.
    fn observe_decider(&mut self, world: &World) {
        let cloud = &world.cloud;
        let outages = [
            CloudFault::CollectorDown,
            CloudFault::CommitsFail,
            CloudFault::EvidenceLags,
        ];
        let has_leader = world
            .leader()
            .is_some_and(|index| world.daemons[index].is_working(cloud));
        let has_jumped = self.clock_offset != cloud.collector.clock_offset;
        self.clock_offset = cloud.collector.clock_offset;
        if !has_leader || has_jumped || cloud.faults.has_any(&outages) {
            self.decider_ready_at = cloud.now + seconds(world.policy.startup);
        }
        self.decider_ready_at = self.decider_ready_at.max(world.database.settled_at);
    }

    pub(super) fn has_just_failed(&self, host: &str) -> bool {
        self.just_failed.contains(host)
    }

    pub(super) fn was_troubled(&self, host: &str) -> bool {
        self.troubled_at.contains_key(host)
    }

    /// Returns the first excuse that applies to the guest being down in this second, if any. `homes` are the hosts on
    /// which it has been down during this episode.
    pub(super) fn excuse(
        &self,
        world: &World,
        instance: &Instance,
        homes: &BTreeSet<String>,
    ) -> Option<Excuse> {
        let cloud = &world.cloud;
        let host = instance.host();

        if self.is_newly_found_off(host, cloud.now)
            || homes.iter().any(|home| self.is_taken_over(world, home))
        {
            return Some(Excuse::Operator);
        }

        let lacks_api =
            !truth::has_api(cloud, instance) || cloud.faults.has(CloudFault::NovaRefusesForceDown);
        if cloud.now < self.decider_ready_at || lacks_api {
            return Some(Excuse::ControlPlane);
        }

        if self.is_request_lost_again(instance)
            || risks_second_writer(world, instance)
            || self.awaits_a_destination(world, instance)
        {
            return Some(Excuse::SecondWriter);
        }

        if is_stuck_in_blocklist(world, instance) {
            return Some(Excuse::Blocklisted);
        }

        let may_delete_a_disk =
            self.holds_an_unconfirmed_disk(world, host) || has_lost_evacuation(cloud, host);
        if may_delete_a_disk && !truth::can_run_elsewhere(cloud, instance) {
            return Some(Excuse::UnconfirmedDisk);
        }

        let incident = world.database.stored.incidents.get(host);
        let is_fenced = incident.is_some_and(|incident| incident.fenced_at.is_some());
        if !cloud.machines[host].is_working() && !is_fenced {
            if self.may_be_healthy(world, host) || self.may_return_too(world, host) {
                return Some(Excuse::MayBeHealthy);
            }
            if self.is_over_a_limit(world, host) {
                return Some(Excuse::Limit);
            }
        }

        let former_home_lacks_agent = homes
            .iter()
            .any(|home| home != host && self.without_agent.contains(home));
        if is_host_not_ready(cloud, instance) || former_home_lacks_agent {
            return Some(Excuse::HostNotReady);
        }
        None
    }

    /// Whether the BMC shows the host as off for the first time, although it lost power earlier. This happens when its
    /// cord is plugged in again and it stays off, so someone may be working on it.
    fn is_newly_found_off(&self, host: &str, now: Seconds) -> bool {
        let was_already_off = self.powered_at.get(host).is_none_or(|at| *at < now - 1);
        self.seen_off_since.get(host) == Some(&now) && was_already_off
    }

    /// Whether Nova has lost the latest request to evacuate the instance, and an earlier one too.
    fn is_request_lost_again(&self, instance: &Instance) -> bool {
        let losses = self.lost_requests.get(&instance.server.id);
        instance.lost_at.is_some() && losses.is_some_and(|times| times.len() > 1)
    }

    /// Whether one of the documented limits forbids fencing the host: the limit on mass failures, on power-offs per
    /// hour, or on repeated fences of one host.
    fn is_over_a_limit(&self, world: &World, host: &str) -> bool {
        let machine = &world.cloud.machines[host];
        let responds = machine.networks(world.now()).contains(&true);
        // A host is "gone" if it answers on no network and Ceph can show that its guests have stopped. Fencing it harms
        // nobody, so it is exempt from the hourly limit and, while most hosts work, from the limit on mass failures.
        let is_gone = !responds && self.has_visible_sessions(world, host);

        let services = &world.cloud.nova.services;
        let failed_count = services
            .keys()
            .filter(|name| self.counts_as_failed(world, name))
            .count();
        let is_gone_in_a_minority = is_gone && 2 * failed_count < services.len();
        let is_mass_failure = failed_count > failures_tolerated(world) && !is_gone_in_a_minority;

        let is_harmless_to_power_off = is_gone || is_seen_off(machine);
        let is_over_hourly_limit = has_used_hourly_power_offs(world) && !is_harmless_to_power_off;

        let is_flapping = responds && self.fences_within(world, host, DAY).count() >= 2;

        is_mass_failure || is_over_hourly_limit || is_flapping
    }

    /// Whether the host counts towards a mass failure. One that is known to be off counts only if the decider has
    /// recently fenced it while it was on.
    fn counts_as_failed(&self, world: &World, host: &str) -> bool {
        let troubled_at = self.troubled_at.get(host);
        let is_down = troubled_at.is_some_and(|at| world.now() - at <= SAME_OUTAGE);
        let was_fenced = self
            .fences_within(world, host, RECENT_FENCE)
            .any(|fence| !fence.was_off);
        is_down && (was_fenced || !is_seen_off(&world.cloud.machines[host]))
    }

    /// The host's fences in the last `period` seconds.
    fn fences_within<'a>(
        &self,
        world: &'a World,
        host: &str,
        period: Seconds,
    ) -> impl Iterator<Item = &'a PastFence> + use<'a> {
        let oldest = utc(world.now() + self.clock_offset - period);
        let record = world.database.stored.hosts.get(host);
        record
            .into_iter()
            .flat_map(|record| &record.fences)
            .filter(move |fence| fence.at > oldest)
    }
}

/// How many hosts may fail before it is a mass failure: the larger of the two configured limits, but fewer than half of
/// all hosts, and at least one.
fn failures_tolerated(world: &World) -> usize {
    let host_count = world.cloud.nova.services.len();
    let hosts_by_percent = host_count * world.policy.mass_failure_percent as usize / 100;
    hosts_by_percent
        .max(world.policy.mass_failure_hosts as usize)
        .min((host_count - 1) / 2)
        .max(1)
}

fn has_used_hourly_power_offs(world: &World) -> bool {
    let powered_off = world
        .leader()
        .map_or(0, |index| world.daemons[index].powered_off.len());
    powered_off >= world.policy.power_offs_per_hour as usize
}

/// Whether too few other hosts can testify to this one's state: an observer is down, or no other compute host reaches
/// Nova.
fn lacks_witnesses(cloud: &Cloud, host: &str) -> bool {
    let others = || {
        cloud
            .machines
            .iter()
            .filter(|(name, _)| *name != host)
            .map(|(_, other)| other)
    };
    let are_observers_up = others()
        .filter(|other| other.is_observer)
        .all(|observer| observer.is_working() && observer.is_connected());
    let has_peer_in_nova = others().any(|other| other.is_compute && other.reaches_nova());
    !are_observers_up || !has_peer_in_nova
}

/// Whether the destination of an unsuccessful migration is neither fenced nor reporting.
fn may_hide_a_guest(world: &World, host: &str, row: &Migration) -> bool {
    let incident = world.database.stored.incidents.get(host);
    // A blocklist does not count while the migration is open.
    let is_fenced = incident.is_some_and(|incident| {
        incident.fence.is_some() && !(incident.is_storage_fenced() && row.is_open())
    });
    let machine = &world.cloud.machines[host];
    let reports_guests = machine.sends_readings() && !machine.faults.has(HostFault::LibvirtHung);
    let is_stalled = row.is_open() && !(machine.is_working() && machine.reaches_nova());
    !is_fenced && (!reports_guests || is_stalled)
}

/// The part of [`History::may_be_healthy`] for a host that still reaches the control plane, such as one that has only
/// lost its storage. It need not be fenced if it is still in use, if there is too little evidence against it, or if no
/// device can switch it off.
fn may_be_healthy_while_connected(world: &World, host: &str) -> bool {
    let cloud = &world.cloud;
    let machine = &cloud.machines[host];
    let is_witness = |name: &&String| {
        cloud.is_in_service(name) && !cloud.machines[*name].faults.has(HostFault::Maintenance)
    };
    let witnesses = cloud.nova.services.keys().filter(is_witness).count();
    let witnesses_needed = (cloud.nova.services.len() - 1).min(2);
    let lacks_evidence = !machine.sends_readings() || witnesses < witnesses_needed;

    let mut instances = cloud.nova.instances.values();
    let has_working_guest =
        instances.any(|instance| instance.host() == host && truth::works(cloud, instance));
    let is_in_use = has_working_guest || holds_a_quorum(world, host);

    is_in_use || lacks_evidence || lacks_power_level(machine)
}

/// Whether the guest's host runs but does not report properly, or lacks the storage of a guest that is not on Ceph.
fn is_host_not_ready(cloud: &Cloud, instance: &Instance) -> bool {
    let machine = &cloud.machines[instance.host()];
    let could_run_guest = machine.runs_daemons() && truth::has_disks(cloud, machine, instance);
    let is_in_contact = machine.sends_readings() && machine.reaches_nova();
    let has_bad_readings =
        machine.faults.has(HostFault::LibvirtHung) || machine.storage_probes.loses_pings();
    let is_not_reporting = !is_in_contact || has_bad_readings;
    let is_left_without_storage = truth::lacks_storage(cloud, machine) && !instance.is_on_ceph();
    (could_run_guest && is_not_reporting) || is_left_without_storage
}

/// Whether getting this guest to run could give some disk a second writer. Either the guest may already run on a host
/// that Nova does not record, or it can only run on its own host and that is dangerous: its volumes are prepared for
/// another host, or its host may also start a guest that has moved away.
fn risks_second_writer(world: &World, instance: &Instance) -> bool {
    let cloud = &world.cloud;
    let host = instance.host();
    let id = &instance.server.id;
    let may_run_elsewhere = world.auditor.strays.contains(id)
        || world.auditor.duplicated.contains(id)
        || instance.is_unanswered;
    if may_run_elsewhere || may_complete_migration(cloud, instance) {
        return true;
    }
    // The other risks matter only to a guest that depends on its own host.
    if truth::can_run_elsewhere(cloud, instance) {
        return false;
    }
    // A start would use the devices that were exported to another host.
    let has_foreign_volumes = !instance.has_volumes_on(host);
    has_foreign_volumes || may_start_a_departed_guest(cloud, host)
}

/// Whether the guest's host is fenced only by the blocklist, and could still complete a migration of the instance: a
/// resize, or a live migration if the host is hung.
fn may_complete_migration(cloud: &Cloud, instance: &Instance) -> bool {
    let host = instance.host();
    let is_hung = cloud.machines[host].faults.has(HostFault::Hung);
    let is_leaving = |row: &Migration| {
        row.instance == instance.server.id
            && row.is_open()
            && (row.kind == "migration" || (row.kind == "live-migration" && is_hung))
    };
    is_only_blocklisted(cloud, host)
        && instance.server.task_state.is_some()
        && cloud.nova.migrations.iter().any(is_leaving)
}

/// Whether the host has started, or would start, the guest of an instance that is on another host.
fn may_start_a_departed_guest(cloud: &Cloud, host: &str) -> bool {
    let machine = &cloud.machines[host];
    cloud
        .nova
        .instances
        .iter()
        .filter(|(_, instance)| instance.host() != host)
        .any(|(id, _)| {
            // Once the host has taken the request, only its blocklist keeps that copy from writing.
            let has_started = machine.may_run(id) && is_only_blocklisted(cloud, host);
            has_started
                || machine.starts_on_boot(id)
                || matches!(cloud.nova.queued(host, id), Queued::Request(_))
        })
}

/// Whether the host is blocklisted, and no device can power it off.
fn is_only_blocklisted(cloud: &Cloud, host: &str) -> bool {
    cloud.is_blocklisted(host) && !truth::has_power_control(&cloud.machines[host])
}

/// Whether Nova has lost the evacuation of an instance that is still on this host, or has left its record open. If the
/// host booted, it would take the instance for evacuated and destroy its libvirt domain.
fn has_lost_evacuation(cloud: &Cloud, host: &str) -> bool {
    let nova = &cloud.nova;
    let is_left_open = |row: &Migration| {
        row.is_open() && row.source.as_deref() == Some(host) && row.kind == "evacuation"
    };
    let mut residents = nova
        .instances
        .iter()
        .filter(|(_, instance)| instance.host() == host);
    residents.any(|(id, instance)| {
        let mut rows = nova.migrations.iter().filter(|row| row.instance == *id);
        instance.lost_at.is_some() || (!nova.is_moving(id) && rows.any(is_left_open))
    })
}

/// Whether the host has no power level, or only a BMC that lies.
fn lacks_power_level(machine: &Machine) -> bool {
    let mut levels = machine.devices.levels.iter();
    levels.all(|level| level == "bmc" && machine.faults.has(HostFault::BmcLies))
}

/// Whether the host is off, has a power level, and its BMC is reachable to report that.
fn is_seen_off(machine: &Machine) -> bool {
    machine.run == Run::Off
        && !machine.devices.levels.is_empty()
        && machine.power_at("bmc").is_some()
}

/// Whether the guest runs on a blocklisted host that cannot be rebooted, and cannot be evacuated either.
fn is_stuck_in_blocklist(world: &World, instance: &Instance) -> bool {
    let cloud = &world.cloud;
    let host = instance.host();
    let machine = &cloud.machines[host];
    let runs_under_blocklist = cloud.is_blocklisted(host) && machine.may_run(&instance.server.id);
    if !runs_under_blocklist {
        return false;
    }
    let can_reboot = truth::has_power_control(machine) && !holds_a_quorum(world, host);
    !can_reboot && !truth::can_run_elsewhere(cloud, instance)
}

/// Whether powering the host off could cost a clustered service its quorum: the host has a storage or control role, and
/// another host with a role is already down.
fn holds_a_quorum(world: &World, host: &str) -> bool {
    let machines = &world.cloud.machines;
    let has_role = |machine: &Machine| !machine.roles.is_empty();
    let is_up = |machine: &Machine| machine.is_working() && machine.is_connected();
    has_role(&machines[host])
        && machines
            .iter()
            .any(|(name, other)| name != host && has_role(other) && !is_up(other))
}
