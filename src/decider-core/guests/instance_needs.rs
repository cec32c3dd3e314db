//! Notifies the operator of instances whose evacuation has stalled or is impossible.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::Name;
use ha_model::UtcTime;

use crate::turn::Turn;
use crate::{
    BLOCKED_MAX, Goal, Hold, Incident, Instance, InstanceState as State, Need, NeedCode, OffCause,
    Phase, ROUTINE_INTERVAL, RiskKind, WAIT_MAX, between, name_list,
};

/// Raises one need for each kind of problem among the instances that the incident waits for. While
/// `is_host_expected_back`, an instance that cannot leave is no problem.
pub(crate) fn raise_needs(turn: &mut Turn<'_>, incident: &Incident, is_host_expected_back: bool) {
    // Most timers start again after a gap in the evidence. That must not delay notifying an operator, so the times in
    // this module are plain differences from `now`.
    let now = turn.timer.now;
    let is_stalled = is_stalled(turn, incident);
    let mut groups: BTreeMap<NeedCode, Vec<&Instance>> = BTreeMap::new();
    for (id, instance) in incident.awaited_instances() {
        let waits_for_host = is_host_expected_back
            && instance.destination.is_none()
            && incident.goal(id) == Some(Goal::Start)
            && (instance.is_stranded() || incident.phase == Phase::Recovering);
        if !waits_for_host && let Some(code) = need_code(instance, now, is_stalled) {
            groups.entry(code).or_default().push(instance);
        }
    }

    let survey = turn.memory.reads.last_survey();
    let has_survey_failed = survey.is_some_and(|survey| survey.result.is_err());
    if has_survey_failed && incident.phase != Phase::Evacuated && is_long_unchanged(incident, now) {
        let message = "Nova does not list the host's instances; check Nova and the decider's role";
        turn.raise_need(NeedCode::NovaRefuses, message);
    }

    // A need that is kept from the last step keeps its message too, so no new one is built for its code.
    for need in needs_kept_during_retry(turn, incident) {
        groups.remove(&need.code);
        turn.raise_built_need(need);
    }
    for (code, instances) in groups {
        turn.raise_need(code, describe_need(code, &instances, incident));
    }
}

/// Whether no evacuation is in progress, and the incident has not changed for `BLOCKED_MAX`.
fn is_stalled(turn: &Turn<'_>, incident: &Incident) -> bool {
    // While the decider may not act, nothing is expected to change. Only a stall that was reported before still counts.
    if !turn.may_act() && !incident.has_need(NeedCode::InstanceBlocked) {
        return false;
    }
    let is_in_progress = awaited_instances(incident).any(Instance::is_in_flight);
    !is_in_progress && is_long_unchanged(incident, turn.timer.now)
}

fn is_long_unchanged(incident: &Incident, now: UtcTime) -> bool {
    between(incident.changed_at(), now) >= BLOCKED_MAX
}

/// Builds a need's message: the instances' names, the advice, and the first cause that any of them has.
fn describe_need(code: NeedCode, instances: &[&Instance], incident: &Incident) -> String {
    let names: Vec<&str> = instances
        .iter()
        .map(|instance| instance.name.as_str())
        .collect();
    let mut message = format!("{}: {}", name_list(&names), advice(code, incident));
    let first_cause = instances
        .iter()
        .find_map(|instance| Some((Name(&instance.name), cause_of(instance)?)));
    if let Some((name, cause)) = first_cause {
        message += &format!(" ({name}: {cause})");
    }
    message
}

/// The detail of a failed attempt names its migration and request. A need leaves those out if a retry follows, or each
/// retry would change its message and notify the operator again.
fn cause_of(instance: &Instance) -> Option<&str> {
    let has_failed_for_now = instance.state == State::Failed && instance.awaits_retry;
    if has_failed_for_now || instance.state == State::NoCapacity {
        instance.last_error.as_deref()
    } else if instance.detail.is_empty() {
        None
    } else {
        Some(&instance.detail)
    }
}

fn awaited_instances(incident: &Incident) -> impl Iterator<Item = &Instance> {
    incident.awaited_instances().map(|(_, instance)| instance)
}

/// Returns the needs of the last step that stay raised while an instance is being retried.
///
/// For example, an instance in `no_capacity` is `planned` and then `requested` during each retry. Those states normally
/// raise no need, so the need would end and begin again with every attempt. Needs that this step has already raised are
/// left out.
fn needs_kept_during_retry(turn: &Turn<'_>, incident: &Incident) -> Vec<Need> {
    let mut instances = awaited_instances(incident);
    if !instances.any(|instance| is_being_retried(instance, turn.timer.now)) {
        return Vec::new();
    }
    let persists = |code| {
        matches!(
            code,
            NeedCode::NoCapacity | NeedCode::NovaRefuses | NeedCode::EvacuationFailed
        )
    };
    let is_raised = |code| turn.outbox.needs().iter().any(|need| need.code == code);
    incident
        .needs
        .iter()
        .filter(|need| persists(need.code) && !is_raised(need.code))
        .cloned()
        .collect()
}

/// Whether a slow retry is under way, and is not stuck itself. The instance has then probably raised a need before.
fn is_being_retried(instance: &Instance, now: UtcTime) -> bool {
    let is_under_way = instance.is_in_flight() || instance.is_planned_without_hold();
    is_under_way && instance.is_retried_slowly() && between(instance.since, now) < BLOCKED_MAX
}

/// Returns the need that an instance raises, if any. `is_stalled` is about the incident as a whole.
fn need_code(instance: &Instance, now: UtcTime, is_stalled: bool) -> Option<NeedCode> {
    let time_in_state = between(instance.since, now);
    match instance.state {
        State::Planned if is_owners_rebuild_being_reset(instance, now) => None,
        State::Planned => need_code_while_planned(instance, time_in_state, is_stalled),
        State::Moving if instance.is_stuck(now) && !is_being_reset(instance, now) => {
            Some(NeedCode::InstanceBlocked)
        }
        State::Moved if time_in_state >= WAIT_MAX && !instance.are_disks_accepted => {
            Some(NeedCode::NotRunning)
        }
        State::NoCapacity => Some(NeedCode::NoCapacity),
        State::Refused => Some(NeedCode::NovaRefuses),
        State::Unanswered => Some(NeedCode::EvacuationUnanswered),
        State::Failed if !instance.will_be_retried() || time_in_state >= BLOCKED_MAX => {
            Some(NeedCode::EvacuationFailed)
        }
        State::DiskReplaced if !instance.are_disks_accepted => Some(NeedCode::DiskReplaced),
        State::Ineligible => Some(NeedCode::InstancesLeft),
        _ => None,
    }
}

/// Whether the decider has just given the instance's first lost request up, and is about to repeat it.
fn is_being_reset(instance: &Instance, now: UtcTime) -> bool {
    let stalled_for = between(instance.last_progress(), now);
    instance.was_reset && !instance.is_repeat && stalled_for < instance.stall_limit() + BLOCKED_MAX
}

/// Whether the decider has just cleared the task of an owner's rebuild, and is about to request the first evacuation.
fn is_owners_rebuild_being_reset(instance: &Instance, now: UtcTime) -> bool {
    let has_time = between(instance.since, now) < instance.stall_limit() + ROUTINE_INTERVAL;
    instance.was_reset && instance.requested_at.is_none() && has_time
}

/// Returns the need of an instance whose evacuation has yet to be requested, if it has one.
fn need_code_while_planned(
    instance: &Instance,
    time_in_state: Duration,
    is_stalled: bool,
) -> Option<NeedCode> {
    match instance.hold {
        // The host is only blocklisted in Ceph, and that does not cover all of the instance's disks.
        Some(Hold::Withheld) => Some(NeedCode::FenceFailed),
        // The instance has been evacuated so often recently that it may be what makes its hosts fail.
        Some(Hold::Repeated) => Some(NeedCode::Approval),
        Some(_) if time_in_state >= BLOCKED_MAX => Some(NeedCode::InstanceBlocked),
        _ => is_stalled.then_some(NeedCode::InstanceBlocked),
    }
}

/// Tells the operator what a need means for the instances that have it, and what to do.
fn advice(code: NeedCode, incident: &Incident) -> String {
    let id = incident.id;
    match code {
        NeedCode::FenceFailed => format!(
            "not released by the storage fence; power the host off, then run `compute-ha confirm-off {id} --reason 'powered off by hand'`"
        ),
        NeedCode::InstancesLeft if incident.is_storage_fenced() => {
            let step = match incident.boot_risk(RiskKind::is_second_writer) {
                Some(_) => format!("see `compute-ha incidents {id}`"),
                None => format!("repair the host and run `compute-ha recover {id}`"),
            };
            format!("not evacuated; {step} (the host may be running, so do not evacuate by hand)")
        }
        NeedCode::InstancesLeft if incident.off_cause == Some(OffCause::Unexplained) => format!(
            "not evacuated, and the host stays off, since a person may have switched it off; `compute-ha recover {id}` switches it on"
        ),
        NeedCode::Approval => format!(
            "may be what makes hosts fail; to evacuate again, run `compute-ha approve {id}`"
        ),
        NeedCode::InstanceBlocked => {
            format!("the evacuation is not progressing; see `compute-ha incidents {id}`")
        }
        NeedCode::NotRunning => {
            "moved, but its disks have not been reported; check the target's agent".to_owned()
        }
        NeedCode::NoCapacity => {
            format!("Nova found no host; free capacity, then run `compute-ha approve {id}`")
        }
        NeedCode::NovaRefuses => format!(
            "Nova refused the evacuation; fix the cause, then run `compute-ha approve {id}`"
        ),
        NeedCode::EvacuationUnanswered => format!(
            "the request got no answer; check that Nova has no backlog, then run `compute-ha approve {id}`"
        ),
        NeedCode::EvacuationFailed => format!(
            "the evacuation failed; fix the cause, check that no copy runs on the target, then run `compute-ha approve {id}`"
        ),
        NeedCode::DiskReplaced => format!(
            "evacuated without its disk; save the original, then run `compute-ha recover {id} --accept-disks`"
        ),
        // Of the codes that `need_code` returns, only `InstancesLeft` remains.
        _ => format!("not evacuated; `compute-ha incidents {id}` shows why and what to do"),
    }
}
