//! The `releasing` phase: ends the incident once the host is in its wanted state and no guest is left to start.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use crate::failover::core::data::timer::{backoff, between, seconds};
use crate::failover::core::drain::{draining, migrating};
use crate::failover::core::guests::{ledger, reconciler};
use crate::failover::core::turn::{Pace, Turn};
use crate::failover::core::{Ending, Incident, NeedCode, Verdict};

/// Delay before an operator is notified if the host's Nova service cannot be restored.
const RELEASE_TIMEOUT: Duration = seconds(120);

/// `is_restored` tells whether the host is in its wanted state.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident, is_restored: bool) {
    let waited = turn.timer.age(incident.phase_since);
    let pace = Pace::Urgent(backoff(waited).min(seconds(10)));
    turn.poll_services(pace);
    if !is_restored {
        turn.wait("the host is not healthy yet, or Nova has not accepted it again");
        if waited >= RELEASE_TIMEOUT && turn.may_act() && incident.levels_off.is_empty() {
            let message = "Nova does not accept the host again; restart its nova-compute, and check Nova and the decider's role";
            turn.need(NeedCode::NovaRefuses, message);
        }
        return;
    }
    let is_migrating = migrating::confirm_cold(turn, incident);
    reconciler::advance(turn, incident);
    if incident.owes_guests() || is_migrating {
        if turn.watch.survey().is_none() {
            turn.wait("Nova has not listed the host's instances");
        }
        ledger::survey(turn, Some(incident), pace);
    } else if turn.may_act() && !turn.has_new_boot() && !turn.requests.has_effect(&incident.host) {
        finish(turn, incident);
    }
}

fn finish(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.resumes_drain() {
        return draining::resume(turn, incident);
    }
    let drain = incident.drain.as_ref();
    let drill = incident.drill.as_ref().map(|drill| &drill.failure);
    let (ending, mut message) = match (drill, incident.fenced_at, incident.returned_at) {
        _ if drain.is_some_and(|it| it.drained_at.is_some()) => (
            Ending::Recovered,
            "the drained host is back in service".to_owned(),
        ),
        _ if drain.is_some() => (
            Ending::Cancelled,
            "the drain has ended before the host was empty".to_owned(),
        ),
        (Some(Some(why)), None, _) => (Ending::Cancelled, format!("the drill failed: {why}")),
        (Some(Some(why)), ..) => (
            Ending::Recovered,
            format!("the host is healthy again, but the drill failed: {why}"),
        ),
        (Some(None), ..) => (
            Ending::Recovered,
            "the drill has ended, and the host is healthy again".to_owned(),
        ),
        (None, None, _) if incident.verdict == Verdict::Rebooted => (
            Ending::Cancelled,
            "the host has rebooted, and no guest is left to start".to_owned(),
        ),
        (None, None, Some(returned_at)) => {
            let outage = between(incident.failed_at, returned_at).as_secs();
            (
                Ending::Cancelled,
                format!("the host came back by itself after {outage} s"),
            )
        }
        _ => (Ending::Recovered, "the host is healthy again".to_owned()),
    };
    if turn
        .service()
        .is_some_and(|service| !service.is_enabled || service.is_forced_down)
    {
        message += "; its Nova service stays disabled or forced down, as someone else left it";
    }
    turn.close(incident, ending, message);
}
