//! Decides whether the decider may be blamed for a second in which a guest is down.
//!
//! `downtime.rs` limits how long a guest may stay down. Sometimes waiting is right, for example because starting the
//! guest could give its disk two writers. Each accepted reason is an [`Excuse`], and [`find`] returns the one that
//! applies. The list is the section "When a guest stays down longer" in `docs/reference/decider-limits.md`.
//!
//! Excuses are derived from the simulated world, the fences and the requests that were sent. The decider's own
//! explanations, such as an alert or a failed safety check, excuse nothing. Otherwise a faulty decider could excuse
//! itself.

use std::collections::BTreeSet;

use ha_decider_core::{BOOT_TIME, Migration};

use super::history::History;
use super::{fence_obstacles, second_writer, truth};
use crate::world::cloud::Cloud;
use crate::world::faults::{CloudFault, HostFault};
use crate::world::machine::Run;
use crate::world::nova::Instance;
use crate::world::{World, seconds};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// An operator's maintenance lasts, or an operator has switched the host off or abandoned its incident.
    Operator,
    /// The guest can run only on its own host, which a person or a thermal trip has switched off.
    LeftOff,
    /// Someone has taken the guest down through libvirt, or its owner's request hangs. It is only reported.
    DownByHand,
    /// A start could give a disk two writers.
    SecondWriter,
    /// The host's boot would end the evacuations of another guest, which cannot start there without its volumes.
    StrandedNeighbour,
    /// The host is blocklisted and still running. Its guests get their disks back only after a reboot, and no device
    /// can or may reboot it.
    Blocklisted,
    /// The host must stay off, because booting it could destroy data. When a host boots, Nova deletes what evacuated
    /// instances have left on it. That is dangerous while an instance's new host has not reported it, or while an
    /// instance is still on the host because Nova has lost its evacuation.
    UnconfirmedDisk,
    /// The evidence would be the same if the host or some of its guests were working.
    MayBeHealthy,
    /// The host's boot is stuck, within the boot time. Or the guest can run nowhere else, and the host is frozen within
    /// that time, or since its BMC was silent as in a power cut.
    MayBeBooting,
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
            Excuse::LeftOff => "a person or heat has switched the host off",
            Excuse::DownByHand => "someone has taken the guest down",
            Excuse::SecondWriter => "a start could add a second writer",
            Excuse::StrandedNeighbour => "a boot would strand another guest",
            Excuse::Blocklisted => "the blocklisted host cannot be rebooted",
            Excuse::UnconfirmedDisk => "a boot could delete a disk",
            Excuse::MayBeHealthy => "the host may be healthy",
            Excuse::MayBeBooting => "the host may be booting",
            Excuse::Limit => "a limit on failures is reached",
            Excuse::ControlPlane => "the control plane is down",
            Excuse::HostNotReady => "the host lacks its agent or storage",
            Excuse::SecondFailure => "the guest or its new host has failed too",
        }
    }
}

/// Returns the first excuse that applies to the instance's guest being down in this second, if any.
/// `hosts_while_down` are the hosts on which it has been down during this burst of faults.
pub(super) fn find(
    history: &History,
    world: &World,
    instance: &Instance,
    hosts_while_down: &BTreeSet<String>,
) -> Option<Excuse> {
    let host = instance.host();
    if is_left_to_an_operator(history, world, hosts_while_down) {
        return Some(Excuse::Operator);
    }
    if world.cloud.machines[host].is_left_off && !truth::can_run_elsewhere(&world.cloud, instance) {
        return Some(Excuse::LeftOff);
    }
    if instance.owner.is_down_by_hand {
        return Some(Excuse::DownByHand);
    }
    if is_control_plane_down(history, &world.cloud, instance) {
        return Some(Excuse::ControlPlane);
    }
    if second_writer::is_risked_by_a_start(history, world, instance) {
        return Some(Excuse::SecondWriter);
    }
    if needs_a_boot_that_would_strand_a_guest(&world.cloud, instance) {
        return Some(Excuse::StrandedNeighbour);
    }
    if is_stuck_in_blocklist(world, instance) {
        return Some(Excuse::Blocklisted);
    }
    if needs_a_boot_that_could_delete_a_disk(history, world, instance) {
        return Some(Excuse::UnconfirmedDisk);
    }
    if awaits_first_fence(world, host) {
        if fence_obstacles::may_be_healthy(history, world, host)
            || fence_obstacles::may_return_soon(history, world, host)
        {
            return Some(Excuse::MayBeHealthy);
        }
        if fence_obstacles::is_over_a_limit(history, world, host) {
            return Some(Excuse::Limit);
        }
    }
    if may_be_booting(history, &world.cloud, instance) {
        return Some(Excuse::MayBeBooting);
    }
    if is_host_not_ready(&world.cloud, instance)
        || has_left_a_host_without_agent(history, host, hosts_while_down)
    {
        return Some(Excuse::HostNotReady);
    }
    None
}

fn is_left_to_an_operator(
    history: &History,
    world: &World,
    hosts_while_down: &BTreeSet<String>,
) -> bool {
    hosts_while_down
        .iter()
        .any(|name| history.is_taken_over(world, name))
}

fn may_be_booting(history: &History, cloud: &Cloud, instance: &Instance) -> bool {
    let machine = &cloud.machines[instance.host()];
    let host = history.host(instance.host());
    if let Some(began_at) = host.boot_began_at {
        return (machine.boot_time..=seconds(BOOT_TIME)).contains(&(cloud.now - began_at));
    }
    let is_frozen = matches!(machine.run, Run::Up { .. }) && !machine.runs_daemons();
    let is_recent = host.latest_outage.is_some_and(|outage| {
        cloud.now - outage.first_second.max(history.decider_ready_at) <= seconds(BOOT_TIME)
    });
    is_frozen
        && (is_recent || host.has_bmc_been_silent)
        && !truth::can_run_elsewhere(cloud, instance)
}

fn is_control_plane_down(history: &History, cloud: &Cloud, instance: &Instance) -> bool {
    cloud.now < history.decider_ready_at
        || !truth::has_api(cloud, instance)
        || cloud.faults.has(CloudFault::NovaRefusesForceDown)
}

/// Whether the guest can run only on its own host, which must stay off: see [`Excuse::StrandedNeighbour`].
fn needs_a_boot_that_would_strand_a_guest(cloud: &Cloud, instance: &Instance) -> bool {
    let host = instance.host();
    let mut instances = cloud.nova.instances.values();
    !cloud.machines[host].is_working()
        && instances.any(|other| other.host() == host && !other.has_volumes_on(host))
        && !truth::can_run_elsewhere(cloud, instance)
}

/// Whether the guest runs on a host that Ceph has blocklisted, and can get its disks back neither by a reboot of that
/// host nor by an evacuation.
fn is_stuck_in_blocklist(world: &World, instance: &Instance) -> bool {
    let cloud = &world.cloud;
    let host = instance.host();
    let machine = &cloud.machines[host];
    let runs_under_blocklist = cloud.is_blocklisted(host) && machine.may_run(&instance.server.id);
    if !runs_under_blocklist {
        return false;
    }
    let can_reboot =
        truth::has_power_control(machine) && !fence_obstacles::holds_a_quorum(world, host);
    !can_reboot && !truth::can_run_elsewhere(cloud, instance)
}

/// Whether the guest can run only on its own host, and that host must stay off: see [`Excuse::UnconfirmedDisk`].
fn needs_a_boot_that_could_delete_a_disk(
    history: &History,
    world: &World,
    instance: &Instance,
) -> bool {
    let host = instance.host();
    let could_delete_a_disk =
        has_unconfirmed_evacuation(history, world, host) || has_lost_evacuation(&world.cloud, host);
    could_delete_a_disk && !truth::can_run_elsewhere(&world.cloud, instance)
}

/// Whether an instance was evacuated from the host to one whose agent has not reported it.
fn has_unconfirmed_evacuation(history: &History, world: &World, host: &str) -> bool {
    let is_reported_by_destination = |migration: &Migration| {
        let reports = world.cloud.collector.reports_of(&migration.instance);
        reports
            .iter()
            .any(|guest| Some(&guest.host) == migration.destination.as_ref())
    };
    history
        .migrations(world)
        .iter()
        .filter(|migration| migration.status == "done" && migration.source.as_deref() == Some(host))
        .any(|migration| !is_reported_by_destination(migration))
}

/// Whether Nova has lost the evacuation of an instance that is still on this host, or has left its record open. If the
/// host booted, it would take the instance for evacuated and destroy its libvirt domain.
fn has_lost_evacuation(cloud: &Cloud, host: &str) -> bool {
    let nova = &cloud.nova;
    for (id, instance) in &nova.instances {
        if instance.host() != host {
            continue;
        }
        if instance.lost_at.is_some() {
            return true;
        }
        let is_open_evacuation = |migration: &Migration| {
            migration.instance == *id
                && migration.is_open()
                && migration.source.as_deref() == Some(host)
                && migration.kind == "evacuation"
        };
        if !nova.is_moving(id) && nova.migrations.iter().any(is_open_evacuation) {
            return true;
        }
    }
    false
}

/// Whether the host does not work, and has not been fenced yet.
fn awaits_first_fence(world: &World, host: &str) -> bool {
    let incident = world.database.stored.incidents.get(host);
    let is_fenced = incident.is_some_and(|incident| incident.fenced_at.is_some());
    !world.cloud.machines[host].is_working() && !is_fenced
}

/// Whether the guest's host is unhealthy, although the guest itself could run there. The decider starts guests only on
/// a healthy host.
fn is_host_not_ready(cloud: &Cloud, instance: &Instance) -> bool {
    let machine = &cloud.machines[instance.host()];
    // The guest does not need Ceph, but the loss of Ceph makes its host unhealthy.
    if truth::lacks_storage(cloud, machine) && !instance.is_on_ceph() {
        return true;
    }
    let could_run_guest = machine.runs_daemons() && truth::has_disks(cloud, machine, instance);
    let is_in_contact = machine.sends_readings() && machine.reaches_nova();
    let has_bad_readings =
        machine.faults.has(HostFault::LibvirtHung) || machine.storage_probes.loses_pings();
    let reports_good_health = is_in_contact && !has_bad_readings;
    could_run_guest && !reports_good_health
}

/// Whether the guest has been moved from a host whose agent has stopped reporting. It then waits for that agent.
fn has_left_a_host_without_agent(
    history: &History,
    current_host: &str,
    hosts_while_down: &BTreeSet<String>,
) -> bool {
    hosts_while_down
        .iter()
        .any(|name| name != current_host && history.host(name).has_run_without_agent)
}
