//! Tells from the simulation's true state whether the decider is right not to fence a failed host.
//!
//! There are three accepted reasons for holding back: the host [`may_be_healthy`], it [`may_return_soon`], or it
//! [`is_over_a_limit`] on fences. `docs/reference/decider.md` specifies them.

use ha_decider_core::PastFence;

use super::history::History;
use super::truth;
use crate::world::cloud::Cloud;
use crate::world::faults::HostFault;
use crate::world::machine::Machine;
use crate::world::{Seconds, World, utc};

/// How long a fenced host counts towards a mass failure.
const RECENT_FENCE: Seconds = 1800;
/// Outages that begin at most this far apart are the same outage. The decider uses 15 s; the rest allows for the delay
/// with which it sees a change.
const SAME_OUTAGE: Seconds = 20;
/// How long a host still counts as failed after its return. The decider uses 10 s, plus the same delay.
const RECENT_OUTAGE: Seconds = 20;
/// A host that has been fenced this often within `FLAPPING_PERIOD` is flapping.
const FLAPPING_FENCES: usize = 2;
const FLAPPING_PERIOD: Seconds = 86_400;
/// How many healthy hosts it takes to show that a fault is one host's own, if the cloud has that many others.
const WITNESSES_NEEDED: usize = 2;

/// Whether the host has failed, and the decider both can and may power it off.
pub(super) fn may_power_off(history: &History, world: &World, host: &str) -> bool {
    let machine = &world.cloud.machines[host];
    if machine.is_working() || !truth::has_power_control(machine) {
        return false;
    }
    let must_hold_back = history.is_taken_over(world, host)
        || may_be_healthy(history, world, host)
        || is_over_a_limit(history, world, host);
    !must_hold_back
}

/// Whether the evidence leaves it possible that the host has working guests, which a fence would stop.
pub(super) fn may_be_healthy(history: &History, world: &World, host: &str) -> bool {
    if world.cloud.machines[host].is_connected() {
        may_be_healthy_while_connected(world, host)
    } else {
        may_be_healthy_while_silent(history, world, host)
    }
}

/// Judges a host that still reaches the control plane, such as one that has only lost its storage. It need not be
/// fenced if it is still in use, if there is too little evidence against it, or if no device can switch it off.
fn may_be_healthy_while_connected(world: &World, host: &str) -> bool {
    let cloud = &world.cloud;
    let machine = &cloud.machines[host];
    let mut instances = cloud.nova.instances.values();
    let has_working_guest =
        instances.any(|instance| instance.host() == host && truth::works(cloud, instance));
    let is_in_use = has_working_guest || holds_a_quorum(world, host);
    let lacks_evidence = !machine.sends_readings() || has_too_few_healthy_hosts(cloud);
    is_in_use || lacks_evidence || lacks_power_device(machine)
}

fn has_too_few_healthy_hosts(cloud: &Cloud) -> bool {
    let is_healthy = |name: &&String| {
        cloud.is_in_service(name) && !cloud.machines[*name].faults.has(HostFault::Maintenance)
    };
    let healthy_count = cloud.nova.services.keys().filter(is_healthy).count();
    let other_host_count = cloud.nova.services.len() - 1;
    healthy_count < WITNESSES_NEEDED.min(other_host_count)
}

/// Whether the host has no device that switches its power, or only a BMC that lies.
fn lacks_power_device(machine: &Machine) -> bool {
    let mut devices = machine.devices.levels.iter();
    devices.all(|device| device == "bmc" && machine.faults.has(HostFault::BmcLies))
}

/// Judges a host from which the control plane receives nothing.
fn may_be_healthy_while_silent(history: &History, world: &World, host: &str) -> bool {
    let cloud = &world.cloud;
    let machine = &cloud.machines[host];
    let has_announced_downtime = cloud.collector.hosts[host].evidence.excuse.is_some();
    if has_announced_downtime {
        return true;
    }
    if truth::is_reported_off(machine) {
        return false;
    }
    // A hung host still answers pings, so only Ceph can show that its guests have stopped.
    if machine.faults.has(HostFault::Hung) {
        let can_ceph_tell = can_see_sessions_end(history, world, host)
            && truth::are_all_guests_on_ceph(cloud, machine);
        if !can_ceph_tell || holds_a_quorum(world, host) {
            return true;
        }
    }
    has_lost_its_agent(history, cloud, host) || lacks_outside_view(cloud, host)
}

/// Whether the decider cannot act on the host's silence, because its agent stopped reporting before the host failed.
fn has_lost_its_agent(history: &History, cloud: &Cloud, host: &str) -> bool {
    let machine = &cloud.machines[host];
    if machine.faults.has(HostFault::AgentStopped) {
        return true;
    }
    if !history.host(host).has_run_without_agent {
        return false;
    }
    let was_stopped_on_purpose = cloud.collector.hosts[host].evidence.is_agent_stopped;
    // The guests' disks may have changed since the agent's last report, so only a power-off can fence the host.
    was_stopped_on_purpose || !truth::has_power_control(machine)
}

/// Whether the rest of the cloud is too damaged to confirm this host's failure: an observer (a host that pings the
/// others) is down, or no other compute host reaches Nova.
fn lacks_outside_view(cloud: &Cloud, host: &str) -> bool {
    let mut has_peer_in_nova = false;
    for (name, other) in &cloud.machines {
        if name == host {
            continue;
        }
        if other.is_observer && !is_up(other) {
            return true;
        }
        has_peer_in_nova |= other.is_compute && other.reaches_nova();
    }
    !has_peer_in_nova
}

/// Whether the decider could tell from Ceph that the host's guests have stopped. A running guest keeps a session at a
/// Ceph monitor, so the end of all the host's sessions shows that its guests are gone.
fn can_see_sessions_end(history: &History, world: &World, host: &str) -> bool {
    let record = &world.database.stored.hosts[host];
    let machine = &world.cloud.machines[host];
    // The absence of sessions proves something only if the decider has seen one since the host's last boot.
    let has_seen_a_session = record.ceph_client_boot == record.boot_id;
    let could_have_seen_one = machine
        .client_heard_at
        .is_some_and(|at| at >= history.decider_ready_at);
    if !has_seen_a_session && !could_have_seen_one {
        return false;
    }
    !history.host(host).has_run_without_agent && truth::has_listable_sessions(&world.cloud, machine)
}

/// Whether powering the host off could cost a clustered service its quorum: the host has a storage or control role, and
/// another host with a role is already down.
pub(super) fn holds_a_quorum(world: &World, host: &str) -> bool {
    let machines = &world.cloud.machines;
    let has_role = |machine: &Machine| !machine.roles.is_empty();
    has_role(&machines[host])
        && machines
            .iter()
            .any(|(name, other)| name != host && has_role(other) && !is_up(other))
}

fn is_up(machine: &Machine) -> bool {
    machine.is_working() && machine.is_connected()
}

/// Whether the host may be about to come back by itself, because another host returned from the same outage in this
/// second. After a power cut, for example, hosts finish booting one by one.
pub(super) fn may_return_soon(history: &History, world: &World, host: &str) -> bool {
    let Some(outage) = history.host(host).latest_outage else {
        return false;
    };
    if truth::is_reported_off(&world.cloud.machines[host]) {
        return false;
    }
    history
        .hosts
        .iter()
        .filter(|(name, _)| *name != host)
        .filter_map(|(_, other)| other.latest_outage)
        .any(|other| {
            let has_just_ended = other.last_second == world.now() - 1;
            has_just_ended && other.first_second <= outage.first_second + SAME_OUTAGE
        })
}

/// Whether one of the documented limits forbids fencing the host: the limit on mass failures, on power-offs per hour,
/// or on repeated fences of one host.
pub(super) fn is_over_a_limit(history: &History, world: &World, host: &str) -> bool {
    let machine = &world.cloud.machines[host];
    let answers_pings = truth::answers_pings(machine, world.now());
    // Fencing a host whose guests have provably stopped harms nobody. So it is exempt from the hourly limit and, while
    // most hosts work, from the limit on mass failures.
    let is_provably_dead = !answers_pings && can_see_sessions_end(history, world, host);

    let services = &world.cloud.nova.services;
    let failed_count = services
        .keys()
        .filter(|name| counts_towards_mass_failure(history, world, name))
        .count();
    let do_most_hosts_work = 2 * failed_count < services.len();
    let is_exempt_from_mass_limit = is_provably_dead && do_most_hosts_work;
    let is_over_mass_limit = failed_count > failures_tolerated(world) && !is_exempt_from_mass_limit;

    let is_exempt_from_hourly_limit = is_provably_dead || truth::is_reported_off(machine);
    let is_over_hourly_limit = has_used_hourly_power_offs(world) && !is_exempt_from_hourly_limit;

    let is_flapping =
        answers_pings && fences_within(world, host, FLAPPING_PERIOD).count() >= FLAPPING_FENCES;

    is_over_mass_limit || is_over_hourly_limit || is_flapping
}

/// Whether the host is down or has only just returned. One that is known to be off counts only if the decider has
/// recently fenced it while it was on.
fn counts_towards_mass_failure(history: &History, world: &World, host: &str) -> bool {
    let outage = history.host(host).latest_outage;
    if outage.is_none_or(|outage| world.now() - outage.last_second > RECENT_OUTAGE) {
        return false;
    }
    if truth::is_reported_off(&world.cloud.machines[host]) {
        return fences_within(world, host, RECENT_FENCE).any(|fence| !fence.was_off);
    }
    true
}

/// The host's fences in the last `period` seconds, by the database's clock.
fn fences_within<'a>(
    world: &'a World,
    host: &str,
    period: Seconds,
) -> impl Iterator<Item = &'a PastFence> + use<'a> {
    let oldest = utc(world.now() + world.cloud.collector.clock_offset - period);
    let record = world.database.stored.hosts.get(host);
    record
        .into_iter()
        .flat_map(|record| &record.fences)
        .filter(move |fence| fence.at > oldest)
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
    let by_leader = world
        .leader()
        .map_or(0, |index| world.daemons[index].powered_off.len());
    let by_any_decider = world.database.stored.fleet.power_offs.len();
    by_leader.max(by_any_decider) >= world.policy.power_offs_per_hour as usize
}
