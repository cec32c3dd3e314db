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

pub(crate) fn list(turn: &mut Turn<'_>, incident: &Incident) {
    let instances = || incident.owed_instances().map(|(_, one)| one);
    // Gaps in the evidence restart other timers, but must not delay notifying an operator.
    let now = turn.timer.now;
    let held = |since| between(since, now);
    let is_stalled = (turn.may_act() || incident.has_need(NeedCode::InstanceBlocked))
        && !instances().any(Instance::is_in_flight)
        && held(incident.changed_at()) >= BLOCKED_MAX;
    let mut groups: BTreeMap<NeedCode, Vec<&Instance>> = BTreeMap::new();
    for instance in instances() {
        if let Some(code) = code(instance, now, is_stalled) {
            groups.entry(code).or_default().push(instance);
        }
    }
    let is_unlisted = turn
        .memory
        .survey
        .as_ref()
        .is_some_and(|survey| survey.result.is_err());
    if is_unlisted
        && incident.phase != Phase::Evacuated
        && held(incident.changed_at()) >= BLOCKED_MAX
    {
        let message = "Nova does not list the host's instances; check Nova and the decider's role";
        turn.need(NeedCode::NovaRefuses, message);
    }
    // A need lasts through a slow retry, and through the repeat of a lost request.
    let is_being_retried = |instance: &Instance| {
        let is_under_way = instance.is_in_flight() || instance.is_held_by(None);
        let is_repeating =
            instance.has_lost_request() && (is_under_way || instance.will_be_retried());
        let is_retrying = instance.is_retried_slowly() && is_under_way;
        (is_retrying || is_repeating) && held(instance.since) < BLOCKED_MAX
    };
    if instances().any(is_being_retried) {
        let mut lasting = vec![
            NeedCode::NoCapacity,
            NeedCode::NovaRefuses,
            NeedCode::EvacuationFailed,
        ];
        if instances().any(|instance| instance.has_lost_request() && is_being_retried(instance)) {
            lasting.push(NeedCode::InstanceBlocked);
        }
        let is_lasting = |need: &&Need| {
            lasting.contains(&need.code) && turn.needs.iter().all(|it| it.code != need.code)
        };
        let needs = Vec::from_iter(incident.needs.iter().filter(is_lasting).cloned());
        groups.retain(|code, _| needs.iter().all(|it| it.code != *code));
        turn.needs.extend(needs);
    }
    for (code, group) in groups {
        let names = Vec::from_iter(group.iter().map(|one| one.name.as_str()));
        let mut message = format!("{}: {}", name_list(&names), advice(code, incident));
        if let Some(first) = group.iter().find(|one| !one.detail.is_empty()) {
            message += &format!(" ({}: {})", first.name, first.detail);
        }
        turn.need(code, message);
    }
}

fn code(instance: &Instance, now: UtcTime, is_stalled: bool) -> Option<NeedCode> {
    let held = between(instance.since, now);
    let is_blocked = held >= BLOCKED_MAX && instance.hold.is_some();
    let are_disks_open = !instance.are_disks_accepted;
    Some(match instance.state {
        State::Planned if instance.hold == Some(Hold::Withheld) => NeedCode::FenceFailed,
        State::Planned if instance.hold == Some(Hold::Repeated) => NeedCode::Approval,
        State::Planned if is_blocked || is_stalled => NeedCode::InstanceBlocked,
        State::Planned if instance.has_lost_request() && !instance.is_retried_slowly() => {
            NeedCode::InstanceBlocked
        }
        State::Moving if instance.is_stuck(now) => NeedCode::InstanceBlocked,
        State::Moved if held >= DISKS_WAIT_MAX && are_disks_open => NeedCode::NotRunning,
        State::NoCapacity => NeedCode::NoCapacity,
        State::Refused => NeedCode::NovaRefuses,
        State::Unanswered => NeedCode::EvacuationUnanswered,
        State::Failed if !instance.will_be_retried() || held >= RETRY_WAIT_MAX => {
            NeedCode::EvacuationFailed
        }
        State::DiskReplaced if are_disks_open => NeedCode::DiskReplaced,
        State::Ineligible => NeedCode::InstancesLeft,
        _ => return None,
    })
}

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
