//! Notifies the operator of instances whose evacuation has stalled or is impossible.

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
    // Gaps in the evidence restart other timers, but must not delay notifying an operator.
    let now = turn.timer.now;
    let is_unchanged = || between(incident.changed_at(), now) >= BLOCKED_MAX;
    // While the decider may not act, a stall raises no new need, but an existing one stays.
    let reports_stall = turn.may_act() || incident.has_need(NeedCode::InstanceBlocked);
    let is_stalled =
        reports_stall && !owed_instances(incident).any(Instance::is_in_flight) && is_unchanged();
    let mut groups: BTreeMap<NeedCode, Vec<&Instance>> = BTreeMap::new();
    for instance in owed_instances(incident) {
        if let Some(code) = need_code(instance, now, is_stalled) {
            groups.entry(code).or_default().push(instance);
        }
    }

    let survey = turn.memory.reads.last_survey();
    let has_survey_failed = survey.is_some_and(|survey| survey.result.is_err());
    if has_survey_failed && incident.phase != Phase::Evacuated && is_unchanged() {
        let message = "Nova does not list the host's instances; check Nova and the decider's role";
        turn.need(NeedCode::NovaRefuses, message);
    }

    // A need that lasts keeps its message, so it replaces the new one with its code.
    for need in lasting_needs(turn, incident) {
        groups.remove(&need.code);
        turn.raise(need);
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
        turn.need(code, message);
    }
}

fn owed_instances(incident: &Incident) -> impl Iterator<Item = &Instance> {
    incident.owed_instances().map(|(_, instance)| instance)
}

/// Returns the earlier needs that last through a slow retry, or through the repeat of a lost request. Those that this
/// step has already raised are left out.
fn lasting_needs(turn: &Turn<'_>, incident: &Incident) -> Vec<Need> {
    let retried =
        || owed_instances(incident).filter(|instance| is_being_retried(instance, turn.timer.now));
    if retried().next().is_none() {
        return Vec::new();
    }
    let is_repeating = retried().any(Instance::has_lost_request);
    let lasts = |code| match code {
        NeedCode::NoCapacity | NeedCode::NovaRefuses | NeedCode::EvacuationFailed => true,
        NeedCode::InstanceBlocked => is_repeating,
        _ => false,
    };
    let is_raised = |code| turn.outbox.needs().iter().any(|need| need.code == code);
    incident
        .needs
        .iter()
        .filter(|need| lasts(need.code) && !is_raised(need.code))
        .cloned()
        .collect()
}

fn is_being_retried(instance: &Instance, now: UtcTime) -> bool {
    let is_under_way = instance.is_in_flight() || instance.is_held_by(None);
    let is_repeating = instance.has_lost_request() && (is_under_way || instance.will_be_retried());
    let is_retrying = instance.is_retried_slowly() && is_under_way;
    (is_retrying || is_repeating) && between(instance.since, now) < BLOCKED_MAX
}

/// Returns the need that an instance raises. `is_stalled` is about the whole incident.
fn need_code(instance: &Instance, now: UtcTime, is_stalled: bool) -> Option<NeedCode> {
    let time_in_state = between(instance.since, now);
    let is_blocked = time_in_state >= BLOCKED_MAX && instance.hold.is_some();
    let are_disks_unaccepted = !instance.are_disks_accepted;
    Some(match instance.state {
        State::Planned if instance.hold == Some(Hold::Withheld) => NeedCode::FenceFailed,
        State::Planned if instance.hold == Some(Hold::Repeated) => NeedCode::Approval,
        State::Planned if is_blocked || is_stalled => NeedCode::InstanceBlocked,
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
