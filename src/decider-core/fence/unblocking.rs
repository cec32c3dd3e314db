//! Removes the entries of a storage fence while its host is recovering.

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
/// `is_settled` indicates that the host has had enough time to clean up. `is_safe` indicates that a fresh survey
/// shows no open or failed evacuation, and that no harmful request can be queued for the host.
pub(crate) fn remove_entries(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    is_settled: bool,
    is_safe: bool,
) -> Option<String> {
    let blocklist = incident.blocklist.as_mut()?;
    let removal = blocklist.remove_action();
    if let Some(ended) = turn.ended(&removal) {
        if ended.result.is_ok() {
            incident.blocklist = None;
            turn.log(EventKind::Device, REMOVAL_NOTE);
            return None;
        }
        blocklist.has_removal_failed = true;
    }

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
    // A guest may have been evacuated or deleted. The next survey reads it by its ID.
    let is_unread = |guest: &Guest| {
        host_instances.server(&guest.instance).is_none()
            && !turn.memory.reads.surveyed().contains(&guest.instance)
    };
    if host_instances.own_guests().any(is_unread) {
        return None;
    }
    let leftovers: Vec<&str> = host_instances
        .own_guests()
        .filter(|guest| is_leftover(guest, incident, host_instances))
        .map(|guest| guest.instance.as_str())
        .collect();
    if !leftovers.is_empty() {
        if !is_settled {
            return None;
        }
        let names = name_list(&leftovers);
        return Some(format!(
            "the host stays blocklisted while it has the evacuated guests {names}; restart its nova-compute, or undefine them in its libvirt"
        ));
    }

    let entries = blocklist.describe();
    // An addition that is still pending could overtake the removal.
    if incident.fence.is_none() && is_safe && !turn.is_pending(&blocklist.add_action()) {
        let what = format!("removing {entries} from the blocklist");
        turn.ensure(removal, &what);
    }
    if blocklist.has_removal_failed {
        return Some(format!(
            "failed to remove {entries} from the blocklist; retrying"
        ));
    }
    None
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
        // Nova removes the domain of a deleted instance only once it can list the pool again, so the removal of the
        // entries must not wait for one that cannot run.
        return may_run && was_listed;
    };
    if host_instances.is_here(server) {
        return false;
    }
    let was_evacuated = incident.has_moved(&server.id)
        || host_instances
            .evacuations_of(&server.id)
            .any(|migration| migration.is_open() || migration.status == "done");
    // Nova neither starts nor removes a stopped domain that an earlier mishap has left behind.
    may_run || was_evacuated
}
