//! Removes the entries of a storage fence while its host is recovering.
//!
//! A storage fence puts a host's addresses on Ceph's blocklist, so that its guests cannot write to their disks while
//! they are started elsewhere. Removing the entries is safe only once the host has rebooted, and has no libvirt domain
//! of such a guest left. A *survey* (`HostInstances`) is one reading of Nova's records of the host's instances
//! (`Server`), and of the guests that the agents see in libvirt (`Guest`).

use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{EventKind, Guest, Incident, InstanceState, name_list};

/// What is journalled once the entries are removed. The host has booted while it was blocklisted, and cephadm's units
/// give up after five failed starts, so an operator may have to restart them.
const REMOVAL_NOTE: &str = "Ceph serves the host again; if it has gateways or CephFS mounts, check `ceph orch ps`, run \
    `ceph orch daemon restart` for each failed daemon, and mount again";

/// Removes the blocklist entries once the host has rebooted and has none of the evacuated guests. If something prevents
/// the removal and an operator could fix it, returns a message for the operator.
///
/// Old copies of evacuated guests are reported only if `has_had_time_to_clean_up`. `is_safe_to_return` means that a
/// fresh survey shows no reason to keep the host off, such as an open evacuation, and that no harmful request can be
/// queued for the host.
pub(crate) fn remove_entries(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    has_had_time_to_clean_up: bool,
    is_safe_to_return: bool,
) -> Option<String> {
    // First apply the result of a removal that an earlier step has requested.
    let blocklist = incident.blocklist.as_mut()?;
    let removal = blocklist.remove_action();
    if let Some(ended) = turn.finished_attempt(&removal) {
        if ended.result.is_ok() {
            incident.blocklist = None;
            turn.journal(EventKind::Device, REMOVAL_NOTE);
            return None;
        }
        blocklist.has_removal_failed = true;
    }

    // The entries are still there. Wait until it is safe to remove them.
    let blocklist = incident.blocklist.as_ref()?;
    let host = &turn.case.host;
    if !host.is_alive() {
        return None;
    }
    let has_new_boot_id = host.boot_id.is_some() && host.boot_id != blocklist.boot_id;
    if !has_new_boot_id {
        return Some("the host has not rebooted since it was blocklisted; reboot it".to_owned());
    }
    let host_instances = turn.host_instances()?;
    let leftovers = find_leftovers(turn, incident, host_instances)?;
    if !leftovers.is_empty() {
        if !has_had_time_to_clean_up {
            return None;
        }
        let names = name_list(&leftovers);
        return Some(format!(
            "the host stays blocklisted while it has the evacuated guests {names}; restart its nova-compute, or undefine them in its libvirt"
        ));
    }

    let entries = blocklist.describe();
    // The removal waits for a pending request that adds the entries. That request could otherwise take effect after the
    // removal, and blocklist the host again.
    let is_adding_entries = turn.is_pending(&blocklist.add_action());
    let is_fence_lifted = incident.fence.is_none();
    if is_fence_lifted && is_safe_to_return && !is_adding_entries {
        let what = format!("removing {entries} from the blocklist");
        turn.send_effect_with_retries(removal, &what);
    }
    if blocklist.has_removal_failed {
        return Some(format!(
            "failed to remove {entries} from the blocklist; retrying"
        ));
    }
    None
}

/// Returns the IDs of the instances that have left, but still have a domain on the host; None while that is not known.
fn find_leftovers<'a>(
    turn: &Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'a>,
) -> Option<Vec<&'a str>> {
    let mut leftovers = Vec::new();
    for guest in host_instances.own_guests() {
        let id = &guest.instance;
        // If the survey says nothing about the instance, it may have been evacuated or deleted. The next survey looks
        // it up by its ID.
        let is_covered_by_survey =
            host_instances.server(id).is_some() || turn.memory.reads.looked_up_ids().contains(id);
        if !is_covered_by_survey {
            return None;
        }
        if is_leftover(guest, incident, host_instances) {
            leftovers.push(id.as_str());
        }
    }
    Some(leftovers)
}

/// Whether a libvirt domain remains on the host although its instance has moved away. A stopped domain can count too,
/// because it could start on boot.
fn is_leftover(guest: &Guest, incident: &Incident, host_instances: HostInstances<'_>) -> bool {
    let may_run = guest.is_active() || guest.starts_on_boot;
    let Some(server) = host_instances.server(&guest.instance) else {
        // The `Ineligible` state here marks a guest that Nova never listed, so that guest has not moved away.
        let was_listed = incident
            .instances
            .get(&guest.instance)
            .is_some_and(|instance| instance.state != InstanceState::Ineligible);
        // Otherwise the instance has been deleted. Nova removes its domain only once the host can list the Ceph pool
        // again, which the blocklist prevents. Waiting for that would never end, so the domain counts only if it may
        // run.
        return may_run && was_listed;
    };
    if host_instances.is_here(server) {
        return false;
    }
    let was_evacuated = incident.has_moved(&server.id)
        || host_instances
            .evacuations_of(&server.id)
            .any(|migration| migration.is_open() || migration.status == "done");
    // The instance is on another host. Its domain here counts if it may run, or if it was evacuated, since nova-compute
    // will then remove it. Any other stopped domain is ignored, because Nova neither starts nor removes it.
    may_run || was_evacuated
}
