//! The `releasing` phase: ends the incident once the host is in its wanted state and no guest is left to start.
//!
//! This is the last phase. The *wanted state* means that the decider's changes to the host's power, Nova service and
//! maintenance are undone. A host on probation runs its guests, but stays disabled for new ones until its storage has
//! been stable for a while.

use std::time::Duration;

use crate::drain::{draining, migrating};
use crate::guests::{allocations, lost_requests, reconciler};
use crate::ledger;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{BLOCKED_MAX, Ending, Incident, NeedCode, Verdict, backoff, between};

/// Starts the guests that should run on the host, and ends the incident once nothing is left to do. `is_restored` is
/// whether the host is in its wanted state.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident, is_restored: bool) {
    let waited = turn.timer.age(incident.phase_since);
    let pace = Pace::following(waited);
    turn.poll_services(pace);
    if !is_restored || awaits_only_its_service(turn, incident) {
        wait_for_restoration(turn, incident, waited, pace);
        return;
    }
    turn.memory.release.on_restored(turn.timer.now);
    // A drain that has ended may have left a migration to finish.
    let is_migrating = migrating::finish_migration(turn, incident);
    let are_tasks_cleared = lost_requests::clear_tasks(turn, incident);
    ledger::record_unreported_starts(turn, incident);
    // The reconciler starts the guests that should run.
    reconciler::advance(turn, incident);
    if incident.has_guests_to_start_or_stop() || is_migrating {
        if turn.memory.reads.survey().is_none() {
            turn.note_wait("Nova has not listed the host's instances");
        }
        ledger::poll_survey(turn, Some(incident), pace);
    } else if incident.is_on_probation {
        turn.note_wait("the host has to pass its probation");
    } else if may_have_obsolete_evacuation(turn, incident) {
        ask_to_close_evacuations(turn, incident);
    } else if !are_tasks_cleared {
        turn.note_wait("Nova has not shown that the host's instances have no lost task");
        ledger::poll_survey(turn, Some(incident), pace);
    } else if may_finish(turn, incident) {
        let are_allocations_settled = allocations::repair(turn, incident);
        if are_allocations_settled {
            finish(turn, incident);
        }
    }
}

/// Whether a fenced host still has the open record of a lost evacuation. A new leader assumes so until its first survey,
/// if its predecessor has reported one.
fn may_have_obsolete_evacuation(turn: &Turn<'_>, incident: &Incident) -> bool {
    match turn.host_instances() {
        Some(host_instances) => {
            incident.has_forced_down && host_instances.has_obsolete_evacuation()
        }
        None => incident.has_need(NeedCode::RecoveryStalled),
    }
}

/// Keeps the incident of a host that is back in service open, because only a start of nova-compute closes such a record.
fn ask_to_close_evacuations(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.age(incident.phase_since);
    ledger::poll_survey(turn, Some(incident), Pace::Urgent(backoff(waited)));
    // An older survey may predate the start of nova-compute, so only a fresh one raises the need.
    if turn.fresh_host_instances().is_some() || incident.has_need(NeedCode::RecoveryStalled) {
        let message = "the host is in service, but a lost evacuation has left an open record; restart its nova-compute";
        turn.raise_need(NeedCode::RecoveryStalled, message);
    } else {
        turn.note_wait("Nova has not listed the host's instances");
    }
}

/// Whether the incident would end, but the service that it had forced down is not up. Nova then places no instance on
/// the host, and executes no request for those that are there, so the host has not recovered.
fn awaits_only_its_service(turn: &Turn<'_>, incident: &Incident) -> bool {
    let is_service_down = turn
        .service()
        .is_some_and(|service| !service.is_up && !service.is_forced_down);
    let has_other_work = incident.is_on_probation || incident.has_guests_to_start_or_stop();
    incident.has_forced_down && is_service_down && !has_other_work
}

/// Runs the phase while the host is not in its wanted state. `waited` is the time in this phase.
fn wait_for_restoration(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    waited: Duration,
    pace: Pace,
) {
    turn.note_wait("the host is not healthy yet, or Nova has not accepted it again");
    // The host can leave its wanted state again during this phase. The timeout then counts from that moment.
    let last_restored_at = turn.memory.release.restored_at();
    let was_restored_recently = last_restored_at.is_some_and(|at| turn.timer.age(at) < BLOCKED_MAX);
    let is_overdue = waited >= BLOCKED_MAX && !was_restored_recently;
    // The need blames Nova, so it is raised only if nothing else explains the delay.
    let is_powered_on = incident.levels_off.is_empty();
    if is_overdue && turn.may_act() && is_powered_on {
        let message = "Nova does not accept the host again; restart its nova-compute, and check Nova and the decider's role";
        turn.raise_need(NeedCode::NovaRefuses, message);
    }

    // Nova refuses to clear `forced_down` while an evacuation from the host is still `done` instead of `completed`, and
    // that can last. It starts guests on such a host all the same, so they do not wait for the service to be restored.
    let are_evacuations_completed = turn
        .host_instances()
        .is_some_and(HostInstances::is_cleaned_up);
    let may_stay_forced_down = incident.has_forced_down && !are_evacuations_completed;
    if may_stay_forced_down && incident.has_guests_to_start_or_stop() {
        lost_requests::clear_tasks(turn, incident);
        reconciler::advance(turn, incident);
        ledger::poll_survey(turn, Some(incident), pace);
    } else {
        reconciler::keep_earlier_needs(turn, incident);
    }
}

/// Whether the decider may act, and neither a reboot nor one of its own requests could still give the incident work.
fn may_finish(turn: &Turn<'_>, incident: &Incident) -> bool {
    let has_pending_request = turn.outbox.requests().has_pending_effect(&incident.host);
    turn.may_act() && !turn.has_unhandled_reboot() && !has_pending_request
}

/// Closes the incident, or resumes the drain that the failure has interrupted.
fn finish(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.resumes_drain() {
        draining::resume(turn, incident);
        return;
    }
    let mut message = describe_outcome(incident);
    message += &incident.unchecked_remark();
    if let Some(service) = turn.service()
        && (!service.is_enabled || service.is_forced_down)
    {
        message += "; its Nova service stays disabled or forced down, as someone else left it";
    }
    let was_drained_or_fenced = match &incident.drain {
        Some(drain) => drain.drained_at.is_some(),
        None => incident.fenced_at.is_some(),
    };
    let ending = if was_drained_or_fenced {
        Ending::Recovered
    } else {
        Ending::Cancelled
    };
    turn.close_incident(incident, ending, message);
}

fn describe_outcome(incident: &Incident) -> String {
    if let Some(drain) = &incident.drain {
        return match drain.drained_at {
            Some(_) => "the drained host is back in service".to_owned(),
            None => "the drain has ended before the host was empty".to_owned(),
        };
    }
    let was_fenced = incident.fenced_at.is_some();
    if let Some(drill) = &incident.drill {
        return match &drill.failure {
            Some(why) if was_fenced => {
                format!("the host is healthy again, but the drill failed: {why}")
            }
            Some(why) => format!("the drill failed: {why}"),
            None => "the drill has ended, and the host is healthy again".to_owned(),
        };
    }
    if !was_fenced && incident.verdict == Verdict::Rebooted {
        return "the host has rebooted, and no guest is left to start".to_owned();
    }
    if !was_fenced && let Some(returned_at) = incident.returned_at {
        let outage = between(incident.failed_at, returned_at).as_secs();
        return format!("the host came back by itself after {outage} s");
    }
    "the host is healthy again".to_owned()
}
