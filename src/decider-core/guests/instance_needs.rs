//! Notifies the operator of instances whose evacuation has stalled or is impossible.
//!
//! It does so by raising a *need*, which has a code and a message, and lasts only while every step raises it again. A
//! *hold* is a condition that keeps a planned evacuation from being requested. A request is *lost* if Nova has made no
//! progress with it, but may still carry it out.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::UtcTime;

use crate::turn::Turn;
use crate::{
    Hold, Incident, Instance, InstanceState as State, Need, NeedCode, Phase, between, name_list,
    seconds,
};

/// An instance is escalated to an operator after it has been blocked for this long.
const BLOCKED_MAX: Duration = seconds(120);

/// How long a failed evacuation waits for the target's agent to show that a retry is safe. It is then escalated to an
/// operator. The value equals three of the agent's poll intervals.
const RETRY_WAIT_MAX: Duration = seconds(90);

/// How long the target's agent may take to report the disks of a moved instance.
const DISKS_WAIT_MAX: Duration = seconds(300);

/// Raises one need for each kind of problem among the instances that the incident waits for.
pub(crate) fn raise_needs(turn: &mut Turn<'_>, incident: &Incident) {
    // Most timers start again after a gap in the evidence. That must not delay notifying an operator, so the times here
    // are plain differences from `now`.
    let now = turn.timer.now;
    let is_unchanged_for_too_long = || between(incident.changed_at(), now) >= BLOCKED_MAX;
    // While the decider may not act, a stall raises no new need, but an existing one stays.
    let may_report_stall = turn.may_act() || incident.has_need(NeedCode::InstanceBlocked);
    let is_stalled = may_report_stall
        && !awaited_instances(incident).any(Instance::is_in_flight)
        && is_unchanged_for_too_long();
    let mut groups: BTreeMap<NeedCode, Vec<&Instance>> = BTreeMap::new();
    for instance in awaited_instances(incident) {
        if let Some(code) = need_code(instance, now, is_stalled) {
            groups.entry(code).or_default().push(instance);
        }
    }

    let survey = turn.memory.reads.last_survey();
    let has_survey_failed = survey.is_some_and(|survey| survey.result.is_err());
    if has_survey_failed && incident.phase != Phase::Evacuated && is_unchanged_for_too_long() {
        let message = "Nova does not list the host's instances; check Nova and the decider's role";
        turn.raise_need(NeedCode::NovaRefuses, message);
    }

    // If a need with the same code carries over from the last step, raise that one with its old message, and drop the
    // group from which a new message would be built.
    for need in lasting_needs(turn, incident) {
        groups.remove(&need.code);
        turn.raise_built_need(need);
    }
    for (code, group) in groups {
        let names: Vec<&str> = group
            .iter()
            .map(|instance| instance.name.as_str())
            .collect();
        let mut message = format!("{}: {}", name_list(&names), advice(code, incident));
        if let Some(first) = group.iter().find(|instance| !instance.detail.is_empty()) {
            message += &format!(" ({}: {})", first.name, first.detail);
        }
        turn.raise_need(code, message);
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
fn lasting_needs(turn: &Turn<'_>, incident: &Incident) -> Vec<Need> {
    let retried = || {
        awaited_instances(incident).filter(|instance| is_being_retried(instance, turn.timer.now))
    };
    if retried().next().is_none() {
        return Vec::new();
    }
    let is_repeating_lost_request = retried().any(Instance::has_lost_request);
    let persists = |code| match code {
        NeedCode::NoCapacity | NeedCode::NovaRefuses | NeedCode::EvacuationFailed => true,
        NeedCode::InstanceBlocked => is_repeating_lost_request,
        _ => false,
    };
    let is_raised = |code| turn.outbox.needs().iter().any(|need| need.code == code);
    incident
        .needs
        .iter()
        .filter(|need| persists(need.code) && !is_raised(need.code))
        .cloned()
        .collect()
}

/// Whether a slow retry, or the repeat of a lost request, is under way, and the instance has been in its present state
/// for less than `BLOCKED_MAX`.
fn is_being_retried(instance: &Instance, now: UtcTime) -> bool {
    let is_under_way = instance.is_in_flight() || instance.is_planned_without_hold();
    let is_repeating_lost_request =
        instance.has_lost_request() && (is_under_way || instance.will_be_retried());
    let is_in_slow_retry = instance.is_retried_slowly() && is_under_way;
    (is_in_slow_retry || is_repeating_lost_request) && between(instance.since, now) < BLOCKED_MAX
}

/// Returns the need that an instance raises, if any. `is_stalled` says that the incident as a whole has no evacuation
/// in progress, and has not changed for `BLOCKED_MAX`.
fn need_code(instance: &Instance, now: UtcTime, is_stalled: bool) -> Option<NeedCode> {
    let time_in_state = between(instance.since, now);
    let is_held_for_too_long = time_in_state >= BLOCKED_MAX && instance.hold.is_some();
    let are_disks_unaccepted = !instance.are_disks_accepted;
    Some(match instance.state {
        State::Planned if instance.hold == Some(Hold::Withheld) => NeedCode::FenceFailed,
        State::Planned if instance.hold == Some(Hold::Repeated) => NeedCode::Approval,
        State::Planned if is_held_for_too_long || is_stalled => NeedCode::InstanceBlocked,
        State::Planned if instance.has_lost_request() && !instance.is_retried_slowly() => {
            NeedCode::InstanceBlocked
        }
        State::Moving if instance.is_stuck(now) => NeedCode::InstanceBlocked,
        State::Moved if time_in_state >= DISKS_WAIT_MAX && are_disks_unaccepted => {
            NeedCode::NotRunning
        }
        State::NoCapacity => NeedCode::NoCapacity,
        State::Refused => NeedCode::NovaRefuses,
        State::Unanswered => NeedCode::EvacuationUnanswered,
        State::Failed if !instance.will_be_retried() || time_in_state >= RETRY_WAIT_MAX => {
            NeedCode::EvacuationFailed
        }
        State::DiskReplaced if are_disks_unaccepted => NeedCode::DiskReplaced,
        State::Ineligible => NeedCode::InstancesLeft,
        _ => return None,
    })
}

/// Tells the operator what a need means for the instances that have it, and what to do.
fn advice(code: NeedCode, incident: &Incident) -> String {
    let id = incident.id;
    match code {
        NeedCode::FenceFailed => format!(
            "not released by the storage fence; power the host off, then run `compute-ha confirm-off {id} --reason 'powered off by hand'`"
        ),
        NeedCode::InstancesLeft if incident.is_storage_fenced() => format!(
            "not evacuated; repair the host and run `compute-ha recover {id}` (the host may be running, so do not evacuate by hand)"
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
        _ => format!("not evacuated; `compute-ha incidents {id}` shows why and what to do"),
    }
}
