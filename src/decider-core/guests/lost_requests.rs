//! Undoes what Nova's API has recorded for requests that were purged from a fenced host's queue.
//!
//! A starting nova-compute finishes or clears the tasks of a start, stop, delete, snapshot or outgoing move. Any other
//! task would stay for ever and block its instance, and a volume would stay `detaching`. So would the task of another
//! host's instance that this host was asked to claim for a resize.

use std::time::Duration;

use super::connections;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{
    Action, Incident, Instance, LastRequest, Phase, Server, Task, VmState, between, seconds,
};

/// How often the decider tries to clear a task. A guest that cannot start because of it is escalated.
const ATTEMPTS_MAX: u32 = 3;

/// How long a running nova-compute may take to begin a request.
const PICKUP_TIME_MAX: Duration = seconds(30);

/// Rolls back the detaches of the host's instances. Nova accepts none while the service is forced down, so each that
/// remains is queued or lost. A queued one keeps the host off if its instance leaves, and otherwise still works. Without
/// a broker account, the detach is left to the returning host, which then needs no operator.
pub(crate) fn roll_back_detaches(turn: &mut Turn<'_>, incident: &Incident) {
    let is_out_of_service =
        incident.phase == Phase::Fenced || turn.services.is_forced_down(&turn.case.name);
    let is_purging = incident.fence.is_some() && turn.case.verified_broker().is_some();
    if !is_purging || !is_out_of_service || incident.phase == Phase::Releasing {
        return;
    }
    let residents = turn
        .host_instances()
        .into_iter()
        .flat_map(HostInstances::residents);
    for server in residents.filter(|server| !server.volumes.is_empty()) {
        // An evacuation detaches the volumes itself.
        let instance = incident.instances.get(&server.id);
        if !instance.is_some_and(Instance::is_in_flight) {
            connections::roll_back_detach(turn, server);
        }
    }
}

/// Clears the tasks of a returned host's instances that no host works on. Returns whether a fresh survey shows that none
/// is left to clear.
pub(crate) fn clear_tasks(turn: &mut Turn<'_>, incident: &Incident) -> bool {
    let Some(fenced_at) = incident.fenced_at else {
        return true;
    };
    let Some(host_instances) = turn.fresh_host_instances() else {
        return false;
    };
    let mut is_over = true;
    for server in host_instances.residents() {
        if !may_have_lost_task(server, host_instances) {
            continue;
        }
        let is_history_read = server.is_stopped_by_user.is_some();
        is_over &= match server.last_request {
            Some(request) if request.step_at.is_some_and(|at| at > fenced_at) => true,
            Some(request) => clear_task(turn, incident, server, request),
            None => is_history_read,
        };
    }
    for server in host_instances.with_lost_resize(incident) {
        if server.task_state == Some(Task::ResizePrep)
            && let Some(request) = server.last_request
        {
            is_over &= clear_task(turn, incident, server, request);
        }
    }
    is_over
}

/// Whether the instance has a task that nothing else accounts for.
fn may_have_lost_task(server: &Server, host_instances: HostInstances<'_>) -> bool {
    let is_moving = host_instances.open_migrations(server).next().is_some()
        && host_instances.unfinished_resize(server).is_none();
    let is_left_to_nova = is_moving || server.is_deleting() || server.vm_state == VmState::Building;
    server.task_state.is_some() && !is_left_to_nova && !server.has_stale_task()
}

/// Clears a task once nova-compute has been running for a while without taking its request. Returns whether the
/// attempts are used up.
fn clear_task(
    turn: &mut Turn<'_>,
    incident: &Incident,
    server: &Server,
    request: LastRequest,
) -> bool {
    let action = Action::ClearTask {
        instance: server.id.clone(),
        request,
    };
    if turn.memory.attempts.count(&action) >= ATTEMPTS_MAX {
        return true;
    }
    // `report.after` is the last listing of the services that did not show the report yet.
    let has_reported = turn
        .case
        .nova
        .report()
        .is_some_and(|report| report.after.id > turn.memory.reads.last_request_before_phase());
    // Both times are by Nova's clock.
    let has_waited = turn
        .service()
        .and_then(|service| service.updated_at)
        .is_some_and(|reported_at| between(request.made_at, reported_at) > PICKUP_TIME_MAX);
    // A request that no purge has reached is long older than the host's return.
    let has_just_returned = turn.timer.is_within(incident.phase_since, PICKUP_TIME_MAX);
    if has_reported && has_waited && !has_just_returned {
        let what = format!(
            "clearing the task {} of {}, whose request was lost",
            server.task_name(),
            server.label()
        );
        turn.send_effect_with_retries(action, &what);
    }
    false
}
