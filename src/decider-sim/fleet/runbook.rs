//! Tells the simulated operator how to respond to each of the decider's alerts.
//!
//! The result is a list of script lines, such as `n1 switched-off` or `operator approve 7`, which the simulation runs. A
//! [`NeedCode`] is the kind of an incident's alert.

use ha_decider_core::{Incident, NeedCode, Phase, VmState};

use super::mix::DelayedLine;
use crate::world::World;
use crate::world::cloud::Cloud;
use crate::world::nova_state::Intent;

/// Returns the script lines that respond to an alert, with their delays in seconds.
pub(super) fn steps(world: &World, incident: &Incident, code: NeedCode) -> Vec<DelayedLine> {
    let id = incident.id;
    let host = &incident.host;
    let is_host_working = world.cloud.machines[host].is_working();
    // A host that works again before its first fence needs no operator.
    if awaits_fence(incident) && incident.fenced_at.is_none() && is_host_working {
        return Vec::new();
    }
    match code {
        // The host's message queue holds a request that could start a guest that has moved.
        NeedCode::QueuedRequest if incident.phase == Phase::Recovering => vec![
            DelayedLine::after(1, format!("{host} queue-purged")),
            DelayedLine::after(2, format!("operator recover {id} queue-purged")),
        ],
        // The queue is purged once the host is repaired.
        NeedCode::QueuedRequest => Vec::new(),
        // Ceph's blocklist already fences the host, so only the power-off is missing.
        NeedCode::FenceFailed if incident.is_storage_fenced() => {
            vec![DelayedLine::after(1, format!("{host} switched-off"))]
        }
        // The operator switches the host off by hand, and tells the decider.
        NeedCode::FenceFailed | NeedCode::NotFenced | NeedCode::Identity if !is_host_working => {
            vec![
                DelayedLine::after(1, format!("{host} switched-off")),
                DelayedLine::after(10, format!("operator confirm-off {id}")),
            ]
        }
        _ => unblock_incident(world, incident, code)
            .into_iter()
            .map(|line| DelayedLine::after(1, line))
            .collect(),
    }
}

fn awaits_fence(incident: &Incident) -> bool {
    matches!(incident.phase, Phase::Failed | Phase::Fencing)
}

/// Removes what holds an incident up. If the operator finds nothing, it lets the decider go ahead with `approve`.
fn unblock_incident(world: &World, incident: &Incident, code: NeedCode) -> Vec<String> {
    let cloud = &world.cloud;
    let host = &incident.host;
    if code == NeedCode::InstanceBlocked {
        let corrections = correct_strays(world, Some(host));
        if !corrections.is_empty() {
            return corrections;
        }
    }
    // While an evacuation is under way, it may be retried only once its failed destination has been off.
    if incident.instances.keys().any(|id| cloud.nova.is_moving(id)) {
        return reset_failed_destinations(cloud, incident);
    }
    let is_back_after_fence = cloud.machines[host].is_connected() && !awaits_fence(incident);
    match code {
        NeedCode::RecoveryStalled | NeedCode::NovaRefuses if is_back_after_fence => {
            vec![format!("{host} nova-compute-restarts")]
        }
        NeedCode::NotRunning => start_down_guests(cloud, incident),
        _ => vec![format!("operator approve {}", incident.id)],
    }
}

fn reset_failed_destinations(cloud: &Cloud, incident: &Incident) -> Vec<String> {
    incident
        .instances
        .values()
        .filter_map(|instance| instance.destination.as_ref())
        .filter(|target| !cloud.machines[*target].is_working())
        .map(|target| format!("{target} resets 60"))
        .collect()
}

/// Reconnects and reboots the incident's guests that should run but do not.
fn start_down_guests(cloud: &Cloud, incident: &Incident) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, instance) in &cloud.nova.instances {
        // The ledger lists the guests that the incident follows.
        if !incident.ledger.contains_key(id) || instance.owner.intent == Intent::Off {
            continue;
        }
        let is_down = cloud.hosts_running(id).is_empty() && !cloud.nova.is_moving(id);
        if is_down && cloud.nova.services[instance.host()].is_up(cloud.now) {
            lines.push(format!("{id} admin-reconnects"));
            lines.push(format!("{id} admin-reboots"));
        }
    }
    lines
}

/// Corrects Nova's record of the *strays*, which are the guests that a failed migration has left on another host. With
/// `source`, only the instances that Nova records on that host are corrected.
pub(super) fn correct_strays(world: &World, source: Option<&String>) -> Vec<String> {
    let cloud = &world.cloud;
    let mut lines = Vec::new();
    for id in &world.auditor.strays {
        let Some(instance) = cloud.nova.instances.get(id) else {
            continue;
        };
        let Some(destination) = last_live_migration_destination(cloud, id) else {
            continue;
        };
        let machine = &cloud.machines[destination];
        let is_found_there = destination != instance.host()
            && machine.is_connected()
            && machine.guests.contains_key(id);
        let is_idle_in_error =
            instance.server.vm_state == VmState::Error && instance.server.task_state.is_none();
        let is_from_source = source.is_none_or(|source| source == instance.host());
        if is_found_there && is_idle_in_error && is_from_source {
            lines.push(format!("{id} admin-assigns {destination}"));
        }
    }
    lines
}

fn last_live_migration_destination<'a>(cloud: &'a Cloud, id: &str) -> Option<&'a String> {
    let mut migrations = cloud.nova.migrations.iter();
    let latest = migrations.rfind(|row| row.instance == id && row.kind == "live-migration")?;
    latest.destination.as_ref()
}
