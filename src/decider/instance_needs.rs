//! Tells the operator about instances whose evacuation has stalled or is impossible.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::records::{Incident, Instance, InstanceState as State, NeedCode};
use super::timer::seconds;
use super::turn::Turn;

/// An instance that has been blocked for this long needs an operator.
const BLOCKED_MAX: Duration = seconds(120);

/// So does one that has been moving for this long.
const MOVING_MAX: Duration = seconds(600);

/// So does one that has not been seen running this long after it moved.
const NOT_RUNNING_MAX: Duration = seconds(300);

/// How many instances a message names.
const NAMES_MAX: usize = 5;

pub(super) fn list(turn: &mut Turn<'_>, incident: &Incident) {
    let instances = || incident.instances.values();
    let held = |since| turn.timer.held(since);
    let is_stalled = turn.may_act()
        && !instances().any(Instance::is_in_flight)
        && held(incident.changed_at()) >= BLOCKED_MAX;
    let mut names: BTreeMap<NeedCode, Vec<&str>> = BTreeMap::new();
    for instance in instances() {
        if let Some(code) = code(instance, held(instance.since), is_stalled) {
            names.entry(code).or_default().push(&instance.name);
        }
    }
    let is_unlisted = turn
        .watch
        .survey
        .as_ref()
        .is_some_and(|survey| survey.result.is_err());
    if is_unlisted && held(incident.changed_at()) >= BLOCKED_MAX {
        let message = "Nova does not list the host's instances; check Nova and the decider's role";
        turn.need(NeedCode::NovaRefuses, message);
    }
    for (code, names) in names {
        turn.need(
            code,
            format!("{}: {}", name_list(&names), advice(code, incident)),
        );
    }
}

fn code(instance: &Instance, held: Duration, is_stalled: bool) -> Option<NeedCode> {
    let is_blocked = held >= BLOCKED_MAX && !instance.detail.is_empty();
    Some(match instance.state {
        State::Planned if instance.is_withheld() => NeedCode::FenceFailed,
        State::Planned if is_blocked || is_stalled => NeedCode::InstanceBlocked,
        State::Moving if held >= MOVING_MAX => NeedCode::InstanceBlocked,
        State::Moved if held >= NOT_RUNNING_MAX => NeedCode::NotRunning,
        State::NoCapacity => NeedCode::NoCapacity,
        State::Refused => NeedCode::NovaRefuses,
        State::Unanswered => NeedCode::EvacuationUnanswered,
        State::Failed => NeedCode::EvacuationFailed,
        State::Ineligible => NeedCode::InstancesLeft,
        _ => return None,
    })
}

fn advice(code: NeedCode, incident: &Incident) -> String {
    let id = incident.id;
    match code {
            NeedCode::FenceFailed => format!("not released by the storage fence; power the host off, then run `compute-ha confirm-off {id}`"),
            NeedCode::InstancesLeft if incident.is_storage_fenced() => format!("not evacuated; repair the host and run `compute-ha recover {id}` (the host may be running, so do not evacuate by hand)"),
            NeedCode::InstanceBlocked => format!("the evacuation is not progressing; see `compute-ha incidents {id}`"),
            NeedCode::NotRunning => "moved, but not seen running without I/O errors; check the guest and the target's agent".to_owned(),
            NeedCode::NoCapacity => format!("Nova found no host; free capacity, then run `compute-ha approve {id}`"),
            NeedCode::NovaRefuses => format!("Nova refused the evacuation; fix the cause, then run `compute-ha approve {id}`"),
            NeedCode::EvacuationUnanswered => "the request got no answer and is never resent; check Nova, then evacuate by hand".to_owned(),
            NeedCode::EvacuationFailed => "the migration failed, so a copy may run on the target; check there, then evacuate by hand".to_owned(),
            _ => format!("not evacuated; repair the host and run `compute-ha recover {id}` (evacuating by hand loses local disks)"),
        }
}

pub(super) fn name_list(names: &[&str]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
