//! The `releasing` phase: ends the incident once the host is in its wanted state and no guest is left to start.

use std::time::Duration;

use crate::drain::{draining, migrating};
use crate::guests::{ledger, reconciler};
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{Ending, Incident, NeedCode, Verdict, backoff, between, seconds};

/// Delay before an operator is notified if the host's Nova service cannot be restored.
const RELEASE_TIMEOUT: Duration = seconds(120);

/// `is_restored` tells whether the host is in its wanted state.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident, is_restored: bool) {
    let waited = turn.timer.age(incident.phase_since);
    let pace = Pace::Urgent(backoff(waited).min(seconds(10)));
    turn.poll_services(pace);
    if !is_restored {
        turn.wait("the host is not healthy yet, or Nova has not accepted it again");
        if waited >= RELEASE_TIMEOUT
            && turn.timer.is_due(turn.memory.restored_at, RELEASE_TIMEOUT)
            && turn.may_act()
            && incident.levels_off.is_empty()
        {
            let message = "Nova does not accept the host again; restart its nova-compute, and check Nova and the decider's role";
            turn.need(NeedCode::NovaRefuses, message);
        }
        // A migration that stays `done` keeps the service forced down, but Nova starts a guest all the same.
        if incident.has_forced_down
            && incident.owes_guests()
            && !turn
                .host_instances()
                .is_some_and(HostInstances::is_cleaned_up)
        {
            reconciler::advance(turn, incident);
            ledger::survey(turn, Some(incident), pace);
        }
        return;
    }
    turn.memory.restored_at = Some(turn.timer.now);
    let is_migrating = migrating::confirm_cold(turn, incident);
    reconciler::advance(turn, incident);
    if incident.owes_guests() || is_migrating {
        if turn.memory.survey().is_none() {
            turn.wait("Nova has not listed the host's instances");
        }
        ledger::survey(turn, Some(incident), pace);
    } else if incident.is_on_probation {
        turn.wait("the host has to pass its probation");
    } else if turn.may_act() && !turn.has_new_boot() && !turn.requests.has_effect(&incident.host) {
        finish(turn, incident);
    }
}

fn finish(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.resumes_drain() {
        return draining::resume(turn, incident);
    }
    let drill = incident.drill.as_ref().map(|drill| &drill.failure);
    let is_drained = incident.drain.as_ref().map(|it| it.drained_at.is_some());
    let outage = incident
        .returned_at
        .map(|at| between(incident.failed_at, at).as_secs());
    let is_fenced = incident.fenced_at.is_some();
    let mut message = match (drill, outage) {
        _ if is_drained == Some(true) => "the drained host is back in service".to_owned(),
        _ if is_drained.is_some() => "the drain has ended before the host was empty".to_owned(),
        (Some(Some(why)), _) if !is_fenced => format!("the drill failed: {why}"),
        (Some(Some(why)), _) => format!("the host is healthy again, but the drill failed: {why}"),
        (Some(None), _) => "the drill has ended, and the host is healthy again".to_owned(),
        _ if !is_fenced && incident.verdict == Verdict::Rebooted => {
            "the host has rebooted, and no guest is left to start".to_owned()
        }
        (_, Some(outage)) if !is_fenced => format!("the host came back by itself after {outage} s"),
        _ => "the host is healthy again".to_owned(),
    };
    message += &incident.unchecked_remark();
    let ending = if is_drained.unwrap_or(is_fenced) {
        Ending::Recovered
    } else {
        Ending::Cancelled
    };
    if turn
        .service()
        .is_some_and(|it| !it.is_enabled || it.is_forced_down)
    {
        message += "; its Nova service stays disabled or forced down, as someone else left it";
    }
    turn.close(incident, ending, message);
}
