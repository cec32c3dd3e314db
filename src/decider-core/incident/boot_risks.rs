//! Says whether a fenced host may boot, and why not.
//!
//! [`update`] stores the answer in the incident. The automatic return, `recover`, the suggested commands, `coverage`
//! and the blocklist all read it there. A risk ends on evidence, never because time has passed.

use ha_model::Name;

use super::{queued, shared_directory};
use crate::fence::storage_fence;
use crate::guests::{connections, guard, lost};
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{
    BLOCKED_MAX, BootRisk, Guest, Incident, Instance, InstanceState, NeedCode, Phase, RiskKind,
    between,
};

/// Stores the risks of the host's boot in the incident. While Nova does not answer, the last ones stand.
pub(crate) fn update(turn: &Turn<'_>, incident: &mut Incident) {
    if let Some(host_instances) = turn.host_instances() {
        let risks = find(turn, incident, host_instances);
        incident.on_boot_risks_surveyed(risks);
    }
}

/// Returns the first risk of each kind.
fn find(turn: &Turn<'_>, incident: &Incident, host_instances: HostInstances<'_>) -> Vec<BootRisk> {
    let lost_mount = shared_directory::find_hazard(turn, incident, host_instances);
    let unknown_queue = incident.describe_unknown_queue().map(str::to_owned);
    let findings = [
        (
            RiskKind::Evacuation,
            unfinished_evacuation(incident, host_instances),
        ),
        (RiskKind::Copy, copy(incident, host_instances)),
        (
            RiskKind::PossibleCopy,
            possible_copy(turn, incident, host_instances),
        ),
        (
            RiskKind::LostMount,
            lost_mount.map(|hazard| hazard.description),
        ),
        (
            RiskKind::StartsOnBoot,
            guest_that_starts(incident, host_instances),
        ),
        (
            RiskKind::QueuedRequest,
            queued::describe_unpurgeable_requests(turn, incident),
        ),
        (
            RiskKind::HeldRequest,
            queued::describe_held_requests(turn, incident),
        ),
        (RiskKind::ReplacedDisk, replaced_disk(incident)),
        (RiskKind::UnknownQueue, unknown_queue),
        (
            RiskKind::MovedConnections,
            moved_connections(turn, incident, host_instances),
        ),
    ];
    findings
        .into_iter()
        .filter_map(|(kind, message)| {
            Some(BootRisk {
                kind,
                message: message?,
            })
        })
        .collect()
}

/// Blocklists a host whose boot would allow a second writer, and tells an operator not to start it.
pub(crate) fn contain(turn: &mut Turn<'_>, incident: &mut Incident) {
    // Entries that have removed a risk must stay in place.
    if incident.boot_risk(RiskKind::is_second_writer).is_some() || incident.blocklist.is_some() {
        storage_fence::blocklist_while_off(turn, incident);
    }
    shared_directory::report_hazard(turn, incident);

    let has_lasted = between(incident.changed_at(), turn.timer.now) >= BLOCKED_MAX;
    for risk in incident.boot_risks.iter().flatten() {
        // Someone may switch the host on at any time, so a queued request is notified at once.
        let needs_operator = has_lasted || risk.kind == RiskKind::QueuedRequest;
        let code = match risk.kind {
            RiskKind::UnknownQueue if queued::awaits_late_purge(turn, incident) => continue,
            RiskKind::QueuedRequest | RiskKind::UnknownQueue => NeedCode::QueuedRequest,
            RiskKind::StartsOnBoot => NeedCode::RecoveryStalled,
            // A held request needs nobody, and the others are escalated with the instance that they concern.
            _ => continue,
        };
        if needs_operator {
            let message = format!("do not start the host: {}", explain(turn, incident, risk));
            turn.raise_need(code, message);
        }
    }
}

/// Describes a risk together with its remedy, unless an instance's own escalation has that.
pub(crate) fn explain(turn: &Turn<'_>, incident: &Incident, risk: &BootRisk) -> String {
    let remedy = match risk.kind {
        RiskKind::QueuedRequest | RiskKind::UnknownQueue => queued::recovery_advice(turn, incident),
        RiskKind::ReplacedDisk => "see --accept-disks".to_owned(),
        RiskKind::StartsOnBoot => format!(
            "run `compute-ha abandon {} --reason 'starts guests on boot'`, and boot it without its storage to turn that off",
            incident.id
        ),
        _ => return risk.message.clone(),
    };
    format!("{}; {remedy}", risk.message)
}

/// Describes an evacuation that Nova may still carry out.
fn unfinished_evacuation(incident: &Incident, host_instances: HostInstances<'_>) -> Option<String> {
    if let Some(migration) = host_instances.evacuation_against_boot() {
        return Some(format!(
            "migration {} of {} is {}",
            migration.id, migration.instance, migration.status
        ));
    }
    // Nova may have no record yet of an evacuation that has been requested.
    incident.instances.values().find_map(|instance| {
        let name = Name(&instance.name);
        if instance.is_in_flight() {
            Some(format!("the evacuation of {name} is in progress"))
        } else if has_unanswered_evacuation(instance) {
            Some(format!("a request to evacuate {name} may still arrive"))
        } else {
            None
        }
    })
}

/// Whether a request that got no answer may still evacuate the instance. Repeating the request does not rule that out.
fn has_unanswered_evacuation(instance: &Instance) -> bool {
    let was_repeated = instance.unanswered_target.is_some()
        && instance.destination.is_none()
        && instance.state != InstanceState::Deleted;
    instance.state == InstanceState::Unanswered || was_repeated
}

/// Describes another host's copy of an instance that Nova has here, and that no move is working on.
fn copy(incident: &Incident, host_instances: HostInstances<'_>) -> Option<String> {
    host_instances.residents().find_map(|server| {
        let instance = incident.instances.get(&server.id);
        if server.task_state.is_some() || instance.is_some_and(Instance::is_in_flight) {
            return None;
        }
        let copy = host_instances.copies(&server.id).next()?;
        Some(format!(
            "{} could start here, but {}",
            Name(&server.name),
            guard::describe_copy(copy)
        ))
    })
}

/// Describes an instance that Nova has here, and of which a move may have left a copy, or may yet launch one.
fn possible_copy(
    turn: &Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    host_instances.residents().find_map(|server| {
        let instance = incident.instances.get(&server.id);
        let why = guard::objection_to_boot(turn, incident, server, host_instances)
            .or_else(|| lost::describe_late_launch(turn, server, instance?, host_instances))?;
        Some(format!(
            "{} could start here, but {why}",
            Name(&server.name)
        ))
    })
}

fn guest_that_starts(incident: &Incident, host_instances: HostInstances<'_>) -> Option<String> {
    let guest = stray_domains(incident, host_instances).find(|guest| guest.starts_on_boot)?;
    let instance = incident.instances.get(&guest.instance);
    let name = Name(instance.map_or(&guest.instance, |instance| &instance.name));
    Some(format!("it would start {name}, which has left it"))
}

/// The host's domains whose instance has left, except those that a confirmed blocklist keeps from all their disks.
pub(super) fn stray_domains<'a>(
    incident: &Incident,
    host_instances: HostInstances<'a>,
) -> impl Iterator<Item = &'a Guest> {
    host_instances.own_guests().filter(move |guest| {
        let server = host_instances.server(&guest.instance);
        let has_left = incident.has_moved(&guest.instance)
            || incident.departures.contains_key(&guest.instance)
            || server.is_some_and(|server| !host_instances.is_here(server));
        let is_cut_off = || {
            incident.blocklist.as_ref().is_some_and(|blocklist| {
                !blocklist.is_unconfirmed && blocklist.covers(server, Some(guest))
            })
        };
        has_left && !is_cut_off()
    })
}

fn replaced_disk(incident: &Incident) -> Option<String> {
    let mut instances = incident.instances.values();
    let instance = instances.find(|instance| instance.may_have_left_a_disk())?;
    Some(format!(
        "{} is not known to have kept its disks, and the host would delete the originals",
        Name(&instance.name)
    ))
}

/// Describes a guest that cannot start here, and that is evacuated again only while the host stays off.
fn moved_connections(
    turn: &Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    // The return has begun, so the retries have ended anyway.
    if incident.phase == Phase::Recovering {
        return None;
    }
    let (_, instance) = incident.waiting_instances().find(|(id, instance)| {
        let can_leave = host_instances
            .resident(id)
            .is_some_and(|server| !host_instances.is_excluded_for_good(server));
        can_leave && !instance.is_in_flight() && !connections::can_start_at_home(turn, id)
    })?;
    Some(format!(
        "a failed move may have left the volumes or ports of {} elsewhere, so it can only be evacuated",
        Name(&instance.name)
    ))
}
