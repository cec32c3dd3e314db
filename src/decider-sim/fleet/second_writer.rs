//! Tells whether the decider must leave a guest down because starting it could give some disk two writers.
//!
//! Two guests that write to one disk destroy its data. That happens if an instance is started while an older copy of
//! its guest still runs on another host, or starts there later. A host is harmless once it is fenced. On Ceph's
//! blocklist, it may keep running but cannot write.

use ha_decider_core::{Migration, VmState};

use super::history::History;
use super::{fence_obstacles, truth};
use crate::world::cloud::Cloud;
use crate::world::faults::HostFault;
use crate::world::nova::Instance;
use crate::world::{Seconds, World, utc};

/// How long the destination of an unsuccessful migration is suspected of running the guest.
const MIGRATION_AGE_MAX: Seconds = 86_400;

/// Whether every way to get this instance's guest running could give some disk a second writer.
pub(super) fn is_risked_by_a_start(history: &History, world: &World, instance: &Instance) -> bool {
    if may_have_another_copy(history, world, instance) {
        return true;
    }
    // The remaining risks come from the guest's own host, so an evacuation avoids them.
    !truth::can_run_elsewhere(&world.cloud, instance) && is_own_host_risky(history, world, instance)
}

/// Whether a copy of the guest may run, now or later, on a host that Nova does not record.
fn may_have_another_copy(history: &History, world: &World, instance: &Instance) -> bool {
    let id = &instance.server.id;
    let has_known_copy = world.auditor.strays.contains(id) || world.auditor.duplicated.contains(id);
    // A request to evacuate whose outcome is unknown may still launch the guest.
    let has_pending_request = instance.is_unanswered || history.is_request_lost_again(instance);
    has_known_copy
        || has_pending_request
        || may_complete_migration(&world.cloud, instance)
        || has_unstoppable_suspect(history, world, id)
}

/// Whether it is dangerous to boot the guest's own host, or to start the guest there.
fn is_own_host_risky(history: &History, world: &World, instance: &Instance) -> bool {
    let host = instance.host();
    // A start would use the devices that were exported to another host.
    let has_foreign_volumes = !instance.has_volumes_on(host);
    // A host stays off while a guest that was being evacuated from it may run unnoticed elsewhere.
    let has_doubtful_evacuation = history
        .migrations(world)
        .iter()
        .filter(|migration| migration.kind == "evacuation")
        .filter(|migration| migration.source == instance.server.host)
        .any(|migration| has_unstoppable_suspect(history, world, &migration.instance));
    has_foreign_volumes
        || has_doubtful_evacuation
        || has_instance_with_a_copy(history, world, host)
        || may_start_a_departed_guest(&world.cloud, host)
}

/// Whether the host is fenced, and one of its instances may run elsewhere. After a boot, a request of that instance's
/// owner would start it a second time.
fn has_instance_with_a_copy(history: &History, world: &World, host: &str) -> bool {
    let incident = world.database.stored.incidents.get(host);
    let mut instances = world.cloud.nova.instances.values();
    incident.is_some_and(|incident| incident.fence.is_some())
        && instances
            .any(|other| other.host() == host && may_have_another_copy(history, world, other))
}

/// Whether a host may be running the instance's guest unnoticed, and cannot or may not be powered off.
fn has_unstoppable_suspect(history: &History, world: &World, id: &str) -> bool {
    suspected_destination(history, world, id)
        .is_some_and(|host| !fence_obstacles::may_power_off(history, world, host))
}

/// Returns a host that may be running the instance's guest unnoticed. Such a host was the destination of a migration
/// that has not succeeded, and is neither fenced nor reporting its guests.
pub(super) fn suspected_destination<'a>(
    history: &History,
    world: &'a World,
    id: &str,
) -> Option<&'a String> {
    let nova = &world.cloud.nova;
    let is_in_error = nova
        .instances
        .get(id)
        .is_some_and(|instance| instance.server.vm_state == VmState::Error);
    // A migration that has left its instance in error still matters after the burst of faults in which it failed.
    let migrations = if is_in_error {
        nova.migrations.as_slice()
    } else {
        history.migrations(world)
    };
    let oldest = utc(world.now() - MIGRATION_AGE_MAX);
    for migration in migrations.iter().rev() {
        if migration.instance != id || migration.updated_at.is_none_or(|at| at <= oldest) {
            continue;
        }
        // Migrations before the latest successful one are ignored.
        if migration.has_succeeded() {
            break;
        }
        if let Some(host) = &migration.destination
            && may_hide_a_guest(world, host, migration)
        {
            return Some(host);
        }
    }
    None
}

/// Whether the destination of an unsuccessful migration is neither fenced nor reporting.
fn may_hide_a_guest(world: &World, host: &str, migration: &Migration) -> bool {
    if let Some(incident) = world.database.stored.incidents.get(host) {
        // A blocklisted host keeps running, so it could still complete a migration that has not ended.
        let could_complete_it = incident.is_storage_fenced() && migration.is_open();
        if incident.fence.is_some() && !could_complete_it {
            return false;
        }
    }
    let machine = &world.cloud.machines[host];
    let reports_guests = machine.sends_readings() && !machine.faults.has(HostFault::LibvirtHung);
    let can_finish_migration = machine.is_working() && machine.reaches_nova();
    let is_migration_stalled = migration.is_open() && !can_finish_migration;
    !reports_guests || is_migration_stalled
}

/// Whether the guest's host is fenced only by the blocklist, and could still complete a migration of the instance: a
/// cold migration or resize, or a live migration if the host is hung.
fn may_complete_migration(cloud: &Cloud, instance: &Instance) -> bool {
    let host = instance.host();
    if !is_only_blocklisted(cloud, host) || instance.server.task_state.is_none() {
        return false;
    }
    let is_hung = cloud.machines[host].faults.has(HostFault::Hung);
    let can_complete = |migration: &Migration| {
        if migration.kind == "live-migration" {
            is_hung
        } else {
            migration.kind == "migration"
        }
    };
    cloud
        .nova
        .migrations
        .iter()
        .filter(|migration| migration.instance == instance.server.id && migration.is_open())
        .any(can_complete)
}

/// Whether the host has started, or would start, the guest of an instance that is on another host.
fn may_start_a_departed_guest(cloud: &Cloud, host: &str) -> bool {
    let machine = &cloud.machines[host];
    for (id, instance) in &cloud.nova.instances {
        if instance.host() == host {
            continue;
        }
        // Only the blocklist keeps such a copy from writing.
        let has_started = machine.may_run(id) && is_only_blocklisted(cloud, host);
        let has_queued_request = truth::may_have_queued_request(cloud, host, id);
        if has_started || has_queued_request || machine.starts_on_boot(id) {
            return true;
        }
    }
    false
}

/// Whether the host is blocklisted, and no device can power it off.
fn is_only_blocklisted(cloud: &Cloud, host: &str) -> bool {
    cloud.is_blocklisted(host) && !truth::has_power_control(&cloud.machines[host])
}
