//! The `releasing` phase: undoes the decider's changes, starts the guests that a reboot stopped, and ends the incident.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::actions::Action;
use super::cloud::{GuestState, Server, Service};
use super::eligibility::Tenancy;
use super::instance_needs::name_list;
use super::records::{Ending, Incident, NeedCode, Verdict};
use super::timer::{backoff, between, seconds};
use super::turn::{Pace, Turn};
use super::{crashes, draining, instances, recovering};

/// Delay before an operator is notified if the host's Nova service cannot be restored.
const RELEASE_TIMEOUT: Duration = seconds(120);

/// How long guests may stay down before an operator is notified. Nova checks for stopped guests every ten minutes.
const START_TIMEOUT: Duration = seconds(15 * 60);

/// The pause before an unsuccessful hard reboot is retried.
const REBOOT_RETRY: Duration = seconds(300);

/// The states in which Nova expects no guest.
const DORMANT_STATES: [&str; 4] = ["suspended", "shelved", "shelved_offloaded", "soft-delete"];

pub(super) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.age(incident.phase_since);
    turn.poll_services(Pace::Urgent(backoff(waited).min(seconds(10))));
    if !incident.levels_off.is_empty() {
        return recovering::power_on(turn, incident);
    }
    if !draining::end_maintenance(turn, incident) {
        return turn.wait("the host's maintenance has not ended");
    }
    let is_restored = match turn.fresh_service() {
        Some(_) if incident.resumes_drain() => true,
        Some(service) => restore_service(turn, incident, service),
        // A host without a Nova service has nothing to restore.
        None => incident.verdict == Verdict::Rebooted && turn.is_unknown_to_nova(),
    };
    if !is_restored {
        turn.wait("the host is not healthy yet, or Nova has not accepted it again");
        if waited >= RELEASE_TIMEOUT && turn.may_act() {
            let message = "Nova does not accept the host again; restart its nova-compute, and check Nova and the decider's role";
            turn.need(NeedCode::NovaRefuses, message);
        }
        return;
    }
    if turn.service().is_some() && !incident.running.is_empty() {
        start_guests(turn, incident);
        if !incident.running.is_empty() {
            return;
        }
    }
    if turn.may_act() && !turn.has_new_boot() && !turn.requests.has_effect(&incident.host) {
        finish(turn, incident);
    }
}

/// Reverts the decider's changes to the Nova service. Returns whether all are reverted.
fn restore_service(turn: &mut Turn<'_>, incident: &Incident, service: &Service) -> bool {
    let id = service.id.clone();
    let (action, what) = if incident.has_forced_down && service.is_forced_down {
        (
            Action::ForceDown {
                service: id,
                is_down: false,
            },
            "clearing forced_down on the Nova service",
        )
    } else if service.is_disabled_for(incident.id) {
        (Action::Enable { service: id }, "enabling the Nova service")
    } else {
        return true;
    };
    if turn.case.host.is_healthy() {
        turn.change(incident, action, what.to_owned());
    }
    false
}

/// Starts the instances in `running`. An instance is removed from that set only when its guest is running or is no
/// longer supposed to run.
fn start_guests(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.age(incident.phase_since);
    let pace = Pace::Urgent(backoff(waited).min(seconds(10)));
    turn.poll_stops(pace, &incident.running);
    let (name, survey) = (turn.case.name.clone(), turn.fresh_survey());
    let tenancy = survey.as_ref().and_then(|it| turn.tenancy(&name, it));
    let (mut names, mut is_refused) = (Vec::new(), false);
    for id in incident.running.clone() {
        let Some(tenancy) = tenancy else {
            names.push(id);
            continue;
        };
        match tenancy.server(&id).filter(|it| is_down(turn, it, tenancy)) {
            None => drop(incident.running.remove(&id)),
            Some(server) => {
                is_refused |= !start(turn, incident, server, tenancy);
                names.push(server.name.clone());
            }
        }
    }
    let was_reported = (incident.needs.iter()).find(|it| it.code == NeedCode::NotRunning);
    match was_reported {
        Some(need) if tenancy.is_none() => turn.needs.push(need.clone()),
        _ if names.is_empty() => {}
        None if !is_refused && waited < START_TIMEOUT => {}
        _ => {
            let names = name_list(&Vec::from_iter(names.iter().map(String::as_str)));
            let message = format!(
                "{names}: not started after the host's reboot; `compute-ha incidents {}` shows why",
                incident.id
            );
            turn.need(NeedCode::NotRunning, message);
        }
    }
}

/// Whether the instance should run on this host, and has not run since the reboot.
fn is_down(turn: &Turn<'_>, server: &Server, tenancy: Tenancy<'_>) -> bool {
    let instance = server.id.clone();
    let started = turn.ended(&Action::Start { instance });
    let has_run = tenancy.own_guest(&server.id).is_some_and(|guest| {
        let has_stopped_again = started.is_some_and(|it| it.result.is_ok() && guest.since > it.at);
        guest.is_current && (guest.state != GuestState::Stopped || has_stopped_again)
    });
    let is_unwanted =
        server.is_stopped_on_request() || DORMANT_STATES.contains(&server.vm_state.as_str());
    tenancy.is_here(server) && !has_run && !is_unwanted
}

/// Starts an instance once its host and Nova are ready. Returns false if the decider cannot start it.
fn start(turn: &mut Turn<'_>, incident: &Incident, server: &Server, tenancy: Tenancy<'_>) -> bool {
    let (instance, label) = (
        server.id.clone(),
        format!("{} ({})", server.name, server.id),
    );
    if !turn.case.host.is_healthy() || !turn.service().is_some_and(|service| service.is_up) {
        turn.wait("the host's storage or its Nova service is not up yet");
    } else if let Some(why) = instances::blocker(server, tenancy, 0, Some(incident.phase_since)) {
        turn.wait(format!("{label} is blocked: {why}"));
    } else if server.is_idle_in_error() {
        // Nova starts an instance in error only with a hard reboot.
        turn.poll_rights();
        let action = Action::Reboot { instance };
        let has_failed = turn.ended(&action).is_some_and(|it| it.result.is_err());
        if !turn.are_rights_recent() {
            return true;
        }
        if let Some(why) = crashes::missing_right(turn, server, tenancy) {
            turn.wait(format!("{label} is not rebooted: {why}"));
            return false;
        }
        turn.ensure(incident, action, REBOOT_RETRY, format!("rebooting {label}"));
        return !has_failed;
    } else if server.vm_state != "stopped" {
        turn.wait("Nova has not noticed yet that guests are down");
    } else if server.task_state.is_none() && server.is_stopped_by_user.is_some() {
        turn.change(
            incident,
            Action::Start { instance },
            format!("starting {label}"),
        );
    }
    true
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
