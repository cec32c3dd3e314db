//! Tells from the simulation's true state whether a guest works, and whether there is a safe way to run it.

use crate::world::cloud::Cloud;
use crate::world::faults::{CloudFault, HostFault, InstanceFault};
use crate::world::machine::{Machine, Run};
use crate::world::nova::Instance;

/// The outages during which Nova starts no guest for a client.
const API_OUTAGES: [CloudFault; 4] = [
    CloudFault::NovaDown,
    CloudFault::ConductorDown,
    CloudFault::KeystoneDown,
    CloudFault::NeutronDown,
];

/// Whether a guest of the instance runs, and reaches its disks and its network.
pub(super) fn works(cloud: &Cloud, instance: &Instance) -> bool {
    let id = &instance.server.id;
    let works_on = |host: &str, machine: &Machine| {
        machine.runs_daemons()
            && machine.may_run(id)
            && has_disks(cloud, machine, instance)
            && (cloud.blocklist.is_empty() || cloud.may_write(host, id))
    };
    let home = instance.host();
    works_on(home, &cloud.machines[home]) && instance.has_network_on(home)
        || instance.server.vm_state == "error"
            && cloud.machines.iter().any(|(host, it)| works_on(host, it))
}

pub(super) fn lacks_storage(cloud: &Cloud, machine: &Machine) -> bool {
    cloud.faults.has(CloudFault::StorageDown) || machine.faults.has(HostFault::StorageCut)
}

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
    let machine = &cloud.machines[instance.host()];
    let defects = [
        HostFault::FeedDead,
        HostFault::FailsToBoot,
        HostFault::ManagementCut,
        HostFault::NovaComputeStopped,
    ];
    let has_bmc = !machine.devices.levels.is_empty() && machine.obeys("bmc");
    // A guest that has run on under a blocklist has lost its disks until its host reboots.
    let needs_boot = !machine.runs_daemons()
        || cloud.is_blocklisted(instance.host())
            && machine.guests.keys().any(|id| machine.may_run(id));
    let is_booting = matches!(machine.run, Run::Booting { .. });
    let is_stuck_in_boot = machine
        .faults
        .has_any(&[HostFault::Frozen, HostFault::Hung])
        && (machine.is_nova_compute_starting || !matches!(machine.run, Run::Up { .. }));
    !machine.faults.has_any(&defects)
        && !is_stuck_in_boot
        && instance.has_volumes_on(instance.host())
        && has_disks(cloud, machine, instance)
        && (!needs_boot || is_booting || has_bmc)
}

/// Whether the guest's host can be fenced, and Nova would rebuild the guest on another.
pub(super) fn can_run_elsewhere(cloud: &Cloud, instance: &Instance) -> bool {
    let source = &cloud.machines[instance.host()];
    // The decider can complete an attachment, but must leave a backup or a detach alone.
    let is_volume_taken = instance.is_volume_busy() && instance.volume_status() != "attaching";
    let is_movable = instance.is_on_ceph()
        && !is_volume_taken
        && instance.server.has_vtpm != Some(true)
        && instance.group.as_ref().is_none_or(|it| !it.is_affine);
    let ceph_outages = [CloudFault::CephUnreachable, CloudFault::CephIgnoresChanges];
    let can_blocklist = source.devices.storage.is_some() && !cloud.faults.has_any(&ceph_outages);
    let can_fence = !source.is_working() && (has_power_control(source) || can_blocklist);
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
    let is_refused = cloud.faults.has_any(&refusals) || instance.faults.has_any(&request_faults);
    let is_target = |host: &String| {
        let machine = &cloud.machines[host];
        cloud.is_in_service(host)
            && machine.reaches_nova()
            && has_disks(cloud, machine, instance)
            && machine.guests.len() < machine.slots
            // Nova refuses a host that has a domain of the instance, and only an operator can remove that.
            && (!machine.guests.contains_key(&instance.server.id) || cloud.nova.is_moving(&instance.server.id))
            && !machine
                .faults
                .has_any(&[HostFault::Full, HostFault::FailsEvacuations])
    };
    is_movable && can_fence && !is_refused && cloud.nova.services.keys().any(is_target)
}

pub(super) fn has_power_control(machine: &Machine) -> bool {
    machine
        .devices
        .levels
        .iter()
        .any(|level| machine.obeys(level))
}

/// Whether the host has had monitor sessions whose end can be seen.
pub(super) fn has_visible_sessions(cloud: &Cloud, machine: &Machine) -> bool {
    let outages = [CloudFault::StorageDown, CloudFault::CephUnreachable];
    machine.devices.storage.is_some()
        && machine.client_heard_at.is_some()
        && !cloud.faults.has_any(&outages)
        && cloud.elected_at != Some(cloud.now)
}

/// Whether none of the host's guests can work without a monitor session.
pub(super) fn needs_sessions(cloud: &Cloud, machine: &Machine) -> bool {
    let mut instances = machine.guests.keys().map(|id| cloud.nova.instances.get(id));
    instances.all(|instance| instance.is_some_and(Instance::is_on_ceph))
}
