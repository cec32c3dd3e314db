//! Tells from the simulation's true state whether a guest works, and whether there is a safe way to run it.
//!
//! The decider sees only delayed evidence. These functions see everything, so the checks use them to find out what the
//! decider could have achieved. A guest can run *at home*, on the host that Nova records for it, or *elsewhere* after
//! an evacuation. An evacuation needs a fence first: a power-off, or an entry in Ceph's blocklist.

use crate::world::Seconds;
use crate::world::cloud::Cloud;
use crate::world::faults::{CloudFault, HostFault, InstanceFault};
use crate::world::machine::{Machine, Run};
use crate::world::nova::Instance;
use ha_decider_core::VmState;

/// The outages during which Nova starts no guest for a client.
const API_OUTAGES: [CloudFault; 5] = [
    CloudFault::NovaDown,
    CloudFault::NovaUnreachable,
    CloudFault::ConductorDown,
    CloudFault::KeystoneDown,
    CloudFault::NeutronDown,
];

/// Whether a guest of the instance runs, and reaches its disks and its network.
pub(super) fn works(cloud: &Cloud, instance: &Instance) -> bool {
    let home = instance.host();
    if runs_with_disks_on(cloud, home, &cloud.machines[home], instance)
        && instance.has_network_on(home)
    {
        return true;
    }
    // A failed migration can leave the guest running on another host, and its instance in error.
    instance.server.vm_state == VmState::Error
        && cloud
            .machines
            .iter()
            .any(|(host, machine)| runs_with_disks_on(cloud, host, machine, instance))
}

fn runs_with_disks_on(cloud: &Cloud, host: &str, machine: &Machine, instance: &Instance) -> bool {
    let id = &instance.server.id;
    let is_running = machine.runs_daemons() && machine.may_run(id);
    if !is_running || !has_disks(cloud, machine, instance) {
        return false;
    }
    // The first test only saves time.
    cloud.blocklist.is_empty() || cloud.may_write(host, id)
}

pub(super) fn lacks_storage(cloud: &Cloud, machine: &Machine) -> bool {
    cloud.faults.has(CloudFault::StorageDown) || machine.faults.has(HostFault::StorageCut)
}

/// Whether the host could reach the instance's disks. Only those on Ceph depend on the storage network.
pub(super) fn has_disks(cloud: &Cloud, machine: &Machine, instance: &Instance) -> bool {
    !lacks_storage(cloud, machine) || !instance.is_on_ceph()
}

/// Whether OpenStack could start the instance for a client.
pub(super) fn has_api(cloud: &Cloud, instance: &Instance) -> bool {
    let lacks_cinder =
        cloud.faults.has(CloudFault::CinderDown) && !instance.server.volumes.is_empty();
    !cloud.faults.has_any(&API_OUTAGES) && !lacks_cinder
}

/// Whether someone who knew the true state, and had only the decider's means, could now get the guest running.
pub(super) fn has_safe_way(cloud: &Cloud, instance: &Instance) -> bool {
    has_api(cloud, instance)
        && !instance.faults.has(InstanceFault::LaunchFails)
        && (can_run_at_home(cloud, instance) || can_run_elsewhere(cloud, instance))
}

/// Whether the guest's host works, or would after a boot that is under way or that its BMC can cause.
fn can_run_at_home(cloud: &Cloud, instance: &Instance) -> bool {
    let host = instance.host();
    let machine = &cloud.machines[host];
    let has_storage = instance.has_volumes_on(host) && has_disks(cloud, machine, instance);
    if !has_storage || has_lasting_defect(machine) {
        return false;
    }
    // A guest that has run on under a blocklist has lost its disks until its host reboots.
    let has_blocked_guests = cloud.is_blocklisted(host) && machine.runs_a_guest();
    let needs_boot = !machine.runs_daemons() || has_blocked_guests;
    let is_booting = matches!(machine.run, Run::Booting { .. });
    let can_boot_by_bmc = !machine.devices.levels.is_empty() && machine.obeys("bmc");
    !needs_boot || is_booting || can_boot_by_bmc
}

/// Whether the host has a fault that keeps it from starting guests, and that a boot is not expected to cure.
fn has_lasting_defect(machine: &Machine) -> bool {
    let defects = [
        HostFault::FeedDead,
        HostFault::FailsToBoot,
        HostFault::ManagementCut,
        HostFault::NovaComputeStopped,
    ];
    let is_unresponsive = machine
        .faults
        .has_any(&[HostFault::Frozen, HostFault::Hung]);
    let has_started = matches!(machine.run, Run::Up { .. }) && !machine.is_nova_compute_starting;
    let is_stuck_in_boot = is_unresponsive && !has_started;
    machine.faults.has_any(&defects) || is_stuck_in_boot
}

/// Whether the guest's host can be fenced, and Nova would rebuild the guest on another.
pub(super) fn can_run_elsewhere(cloud: &Cloud, instance: &Instance) -> bool {
    let source = &cloud.machines[instance.host()];
    // A working host is never fenced.
    if source.is_working() || !has_usable_fence(cloud, source) {
        return false;
    }
    if !is_movable(instance) || is_evacuation_refused(cloud, instance) {
        return false;
    }
    let mut hosts = cloud.nova.services.keys();
    hosts.any(|host| can_rebuild_on(cloud, host, instance))
}

/// Whether the host could now be powered off or blocklisted.
fn has_usable_fence(cloud: &Cloud, machine: &Machine) -> bool {
    let ceph_outages = [CloudFault::CephUnreachable, CloudFault::CephIgnoresChanges];
    let can_blocklist = machine.devices.storage.is_some() && !cloud.faults.has_any(&ceph_outages);
    has_power_control(machine) || can_blocklist
}

fn is_movable(instance: &Instance) -> bool {
    // The decider can complete an attachment, but must leave a backup or a detach alone.
    let is_volume_taken = instance.is_volume_busy() && instance.volume_status() != "attaching";
    let has_vtpm = instance.server.has_vtpm == Some(true);
    let is_affine = instance.group.as_ref().is_some_and(|group| group.is_affine);
    let is_tied_to_host = !instance.is_on_ceph() || has_vtpm || is_affine;
    !is_tied_to_host && !is_volume_taken
}

/// Whether an active fault would make a request to evacuate the instance fail.
fn is_evacuation_refused(cloud: &Cloud, instance: &Instance) -> bool {
    let request_faults = [
        InstanceFault::Refused,
        InstanceFault::NotSent,
        InstanceFault::ConductorFails,
        InstanceFault::FailsEarly,
        InstanceFault::FailsAfterPorts,
        InstanceFault::FailsAfterReserving,
        InstanceFault::FailsAfterVolumes,
    ];
    let refusals = [
        CloudFault::NovaRefusesEvacuations,
        CloudFault::NovaRefusesForceDown,
    ];
    cloud.faults.has_any(&refusals) || instance.faults.has_any(&request_faults)
}

/// Whether Nova could rebuild the instance on this host.
fn can_rebuild_on(cloud: &Cloud, host: &str, instance: &Instance) -> bool {
    let id = &instance.server.id;
    let machine = &cloud.machines[host];
    let is_usable =
        cloud.is_in_service(host) && machine.reaches_nova() && has_disks(cloud, machine, instance);
    if !is_usable || machine.faults.has(HostFault::FailsEvacuations) {
        return false;
    }
    let has_room = machine.guests.len() < machine.slots && !machine.faults.has(HostFault::Full);
    // Nova refuses a host that has a domain of the instance, and only an operator can remove that.
    let has_leftover = machine.guests.contains_key(id) && !cloud.nova.is_moving(id);
    has_room && !has_leftover
}

/// Whether one of the host's power devices, its BMC or its PDU, is reachable and does what it is told.
pub(super) fn has_power_control(machine: &Machine) -> bool {
    machine
        .devices
        .levels
        .iter()
        .any(|level| machine.obeys(level))
}

/// Whether the host is off, and has a reachable BMC to report that.
pub(super) fn is_reported_off(machine: &Machine) -> bool {
    machine.run == Run::Off
        && !machine.devices.levels.is_empty()
        && machine.power_at("bmc").is_some()
}

/// Whether the host answers pings on any network.
pub(super) fn answers_pings(machine: &Machine, now: Seconds) -> bool {
    let [on_management, on_storage] = machine.networks(now);
    on_management || on_storage
}

/// Whether the host's guests have had sessions at Ceph's monitors, and the decider could see those sessions end.
pub(super) fn has_listable_sessions(cloud: &Cloud, machine: &Machine) -> bool {
    let outages = [CloudFault::StorageDown, CloudFault::CephUnreachable];
    let has_had_sessions = machine.devices.storage.is_some() && machine.client_heard_at.is_some();
    // An election of the monitors ends the sessions of healthy hosts too.
    let is_electing = cloud.elected_at == Some(cloud.now);
    let can_list_sessions = !cloud.faults.has_any(&outages) && !is_electing;
    has_had_sessions && can_list_sessions
}

/// Whether all the host's guests have their disks on Ceph, so that none can work without a session at a monitor.
pub(super) fn are_all_guests_on_ceph(cloud: &Cloud, machine: &Machine) -> bool {
    let mut instances = machine.guests.keys().map(|id| cloud.nova.instances.get(id));
    instances.all(|instance| instance.is_some_and(Instance::is_on_ceph))
}

/// Whether a request for the instance waits for the host, or the deciders cannot purge the queue to rule that out.
pub(super) fn may_have_queued_request(cloud: &Cloud, host: &str, id: &str) -> bool {
    cloud.nova.is_queued(host, id) || !cloud.can_purge()
}
