//! Removes the entries of a storage fence while its host is recovering.
//!
//! A storage fence puts a host's addresses on Ceph's blocklist, so that its guests cannot write to their disks while
//! they are started elsewhere. Removing the entries is safe only once the host has rebooted, and has no libvirt domain
//! of such a guest left.
//!
//! A host that is off can be blocklisted too, as a precaution against its boot. Those entries go with that risk.

use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Blocklist, EventKind, Guest, Incident, InstanceState, name_list};

/// What is journalled once the entries are removed. The host has booted while it was blocklisted, and cephadm's units
/// give up after five failed starts, so an operator may have to restart them.
const REMOVAL_NOTE: &str = "Ceph serves the host again; if it has gateways or CephFS mounts, check `ceph orch ps`, run \
    `ceph orch daemon restart` for each failed daemon, and mount again";

/// Whether a host may write to Ceph again.
enum Readiness {
    Ready,
    /// The host is not up, or not enough is known yet. A later step looks again.
    NotYet,
    /// The text tells an operator what to do.
    NeedsOperator(String),
}

/// Removes a precaution from a host that is still off, and whose boot has no risk. Otherwise Ceph would refuse its
/// daemons when they start, and the deletes that its nova-compute completes. The power-on does not wait for the answer:
/// after a failure, [`remove_entries`] does the work.
pub(crate) fn remove_precaution(turn: &mut Turn<'_>, incident: &Incident) {
    let (Some(blocklist), Some(host_instances)) = (&incident.blocklist, turn.host_instances())
    else {
        return;
    };
    let is_off = incident.fence.is_some() && turn.is_fence_recent();
    // The entries themselves are why such a domain is no risk.
    let starts_a_guest = host_instances
        .own_guests()
        .any(|guest| guest.starts_on_boot);
    // Without an account, only an operator's word says that the queue is empty.
    let has_purged = turn.case.verified_broker().is_some();
    if blocklist.is_precaution
        && is_off
        && has_purged
        && !starts_a_guest
        && !turn.is_pending(&blocklist.add_action())
    {
        send_removal(turn, blocklist);
    }
}

fn send_removal(turn: &mut Turn<'_>, blocklist: &Blocklist) {
    let what = format!("removing {} from the blocklist", blocklist.describe());
    turn.send_effect_with_retries(blocklist.remove_action(), &what);
}

/// Removes the blocklist entries once the host has rebooted and has none of the evacuated guests. It is called in every
/// step, and returns a message if an operator should act.
///
/// Old copies of evacuated guests are reported only if `has_had_time_to_clean_up`. `is_safe_to_return` means that a
/// fresh survey shows no risk in the host's boot.
pub(crate) fn remove_entries(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    has_had_time_to_clean_up: bool,
    is_safe_to_return: bool,
) -> Option<String> {
    apply_removal_result(turn, incident);
    let blocklist = incident.blocklist.as_ref()?;
    match readiness(turn, incident, blocklist, has_had_time_to_clean_up) {
        Readiness::Ready => {}
        Readiness::NotYet => return None,
        Readiness::NeedsOperator(message) => return Some(message),
    }

    let entries = blocklist.describe();
    // The removal waits for a pending request that adds the entries. That request could otherwise take effect after the
    // removal, and blocklist the host again.
    let is_adding_entries = turn.is_pending(&blocklist.add_action());
    let is_fence_lifted = incident.fence.is_none();
    if is_fence_lifted && is_safe_to_return && !is_adding_entries {
        send_removal(turn, blocklist);
    }
    if blocklist.has_removal_failed {
        return Some(format!(
            "failed to remove {entries} from the blocklist; retrying"
        ));
    }
    None
}

/// If a removal that an earlier step requested has ended, records its success or failure in the incident.
fn apply_removal_result(turn: &mut Turn<'_>, incident: &mut Incident) {
    let Some(blocklist) = &incident.blocklist else {
        return;
    };
    let removal = blocklist.remove_action();
    let Some(ended) = turn.finished_attempt(&removal) else {
        return;
    };
    if ended.result.is_ok() {
        incident.on_blocklist_removed();
        if turn.case.host.is_alive() {
            turn.journal(EventKind::Device, REMOVAL_NOTE);
        }
    } else {
        incident.on_blocklist_removal_failed();
    }
}

/// Checks that the host is up, has rebooted since it was blocklisted, and has no domain of an instance that has left.
fn readiness(
    turn: &Turn<'_>,
    incident: &Incident,
    blocklist: &Blocklist,
    has_had_time_to_clean_up: bool,
) -> Readiness {
    let host = &turn.case.host;
    if !host.is_alive() {
        return Readiness::NotYet;
    }
    let has_new_boot_id = host.boot_id.is_some() && host.boot_id != blocklist.boot_id;
    if !has_new_boot_id {
        let message = "the host has not rebooted since it was blocklisted; reboot it";
        return Readiness::NeedsOperator(message.to_owned());
    }
    let Some(host_instances) = turn.host_instances() else {
        return Readiness::NotYet;
    };
    if !has_surveyed_all_guests(turn, host_instances) {
        return Readiness::NotYet;
    }

    let leftovers: Vec<&str> = host_instances
        .own_guests()
        .filter(|guest| is_leftover(guest, incident, host_instances))
        .map(|guest| guest.instance.as_str())
        .collect();
    if leftovers.is_empty() {
        return Readiness::Ready;
    }
    if !has_had_time_to_clean_up {
        // nova-compute removes the domains of evacuated instances when it starts.
        return Readiness::NotYet;
    }
    let names = name_list(&leftovers);
    Readiness::NeedsOperator(format!(
        "the host stays blocklisted while it has the evacuated guests {names}; restart its nova-compute, or undefine them in its libvirt"
    ))
}

/// Whether the survey has listed the instance of each guest on the host, or has asked Nova for it by its ID. An
/// instance that is merely absent from the listing may have been evacuated or deleted; the next survey looks it up.
fn has_surveyed_all_guests(turn: &Turn<'_>, host_instances: HostInstances<'_>) -> bool {
    host_instances.own_guests().all(|guest| {
        let id = &guest.instance;
        host_instances.server(id).is_some() || turn.memory.reads.looked_up_ids().contains(id)
    })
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
