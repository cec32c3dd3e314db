//! The `recovering` and `releasing` phases: returns a host to service.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::actions::Action;
use super::cloud::{GuestState, Migration, Service};
use super::eligibility::Tenancy;
use super::facts::Storage;
use super::instance_needs::name_list;
use super::records::{Ending, Incident, InstanceState, NeedCode, Phase};
use super::timer::{backoff, between, seconds};
use super::turn::{Pace, Turn};
use super::watch::Attempt;
use super::{evacuating, instances, unblocking};

const POWER_ON_RETRY: Duration = seconds(60);

/// How long a host may take to boot before an operator is told.
const BOOT_TIMEOUT: Duration = seconds(30 * 60);

/// How long Nova may take to accept the host again before an operator is told.
const RELEASE_TIMEOUT: Duration = seconds(120);

/// How long to wait for Nova to notice that a rebooted host's guests have stopped. It checks every ten minutes.
const START_TIMEOUT: Duration = seconds(15 * 60);

/// Why the host must stay off: a starting nova-compute destroys the guests that it thinks it has lost.
pub(super) fn power_on_blocker(incident: &Incident, tenancy: Tenancy<'_>) -> Option<String> {
    let instances = || incident.instances.values();
    if let Some(row) = open_evacuation(tenancy) {
        return Some(format!(
            "migration {} of {} is {}",
            row.id, row.instance, row.status
        ));
    }
    if let Some(instance) = instances().find(|one| one.is_in_flight()) {
        return Some(format!(
            "the evacuation of {} is in progress",
            instance.name
        ));
    }
    if let Some(instance) = instances().find(|one| one.may_have_left_a_disk()) {
        return Some(format!(
            "{} is not known to have kept its disks, and the host would delete the originals; see --accept-disks",
            instance.name
        ));
    }
    let floor = incident.migration_floor.unwrap_or(0);
    let may_have_copy = |row: &&Migration| {
        let id = &row.instance;
        match incident.instances.get(id) {
            _ if row.status != "failed" || row.id < tenancy.last_evacuation_of(id) => false,
            Some(one) if one.state == InstanceState::Failed => !tenancy.has_no_copy(id, one.since),
            Some(one) if one.state == InstanceState::Deleted => false,
            // A later evacuation may have been recorded in an earlier migration.
            Some(one) if one.state == InstanceState::Recovered && row.id <= one.given_up => false,
            _ => row.id > floor,
        }
    };
    tenancy.evacuations().find(may_have_copy).map(|row| {
        format!(
            "migration {} of {} failed, and a copy may run",
            row.id, row.instance
        )
    })
}

/// An evacuation that Nova left `accepted` does not count once its instance is elsewhere.
fn open_evacuation(tenancy: Tenancy<'_>) -> Option<&Migration> {
    tenancy.evacuations().find(|row| {
        let is_here = tenancy
            .server(&row.instance)
            .is_some_and(|it| tenancy.is_here(it));
        row.is_open() && (is_here || !row.is_unclaimed())
    })
}

/// Powers the host on and keeps it on probation.
pub(super) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.age(incident.phase_since);
    evacuating::survey(
        turn,
        incident,
        Pace::Urgent(backoff(waited).min(seconds(10))),
    );
    let (name, survey) = (turn.case.name.clone(), turn.fresh_survey());
    let tenancy = survey
        .as_ref()
        .and_then(|survey| turn.tenancy(&name, survey));
    match tenancy.map(|tenancy| power_on_blocker(incident, tenancy)) {
        Some(Some(blocker)) if incident.fence.is_some() => {
            return turn.enter(
                incident,
                Phase::Evacuating,
                &format!("not powering on: {blocker}"),
            );
        }
        Some(None) if turn.may_act() => power_on(turn, incident),
        _ => {}
    }
    let is_stable = matches!(turn.case.host.storage, Storage::Reachable { since }
        if turn.case.host.is_alive() && turn.timer.held(since) >= turn.case.policy.recovery_probation);
    let is_new_boot = incident.boot_id.is_none() || turn.has_rebooted(incident.boot_id.as_ref());
    let is_cleaned = tenancy.map(|tenancy| {
        open_evacuation(tenancy).is_none() && !tenancy.evacuations().any(|row| row.status == "done")
    });
    let is_overdue = turn.timer.held(incident.phase_since) >= BOOT_TIMEOUT;
    let are_over = tenancy.is_some_and(|tenancy| power_on_blocker(incident, tenancy).is_none());
    if let Some(stall) = unblocking::lift(turn, incident, is_stable || is_overdue, are_over) {
        return turn.need(NeedCode::RecoveryStalled, stall);
    }
    let stall = match (is_stable, is_new_boot, is_cleaned) {
        (true, true, Some(true)) if incident.blocklist.is_some() => return,
        (true, true, Some(true)) if incident.levels_off.is_empty() => {
            incident.fence = None;
            return turn.enter(
                incident,
                Phase::Releasing,
                "the host has booted and its storage is stable",
            );
        }
        (true, false, _) => {
            "the host has not rebooted since it failed, so it may still run evacuated guests; reboot it"
        }
        (true, true, Some(false)) => {
            "nova-compute has not cleaned up the evacuated guests; restart it"
        }
        _ if is_overdue => "the host is not back with stable storage; check its power and console",
        _ if incident
            .needs
            .iter()
            .any(|need| need.code == NeedCode::RecoveryStalled)
            && is_stable =>
        {
            "Nova does not list the host's migrations; check Nova"
        }
        _ => return,
    };
    turn.need(NeedCode::RecoveryStalled, stall);
}

/// Switches the levels on in reverse, so that outlets come before the BMC that they feed.
fn power_on(turn: &mut Turn<'_>, incident: &mut Incident) {
    let mut pending = turn
        .watch
        .attempts
        .iter()
        .filter(|(_, attempt)| **attempt == Attempt::Pending);
    if pending.any(|(action, _)| matches!(action, Action::PowerOff { .. })) {
        return;
    }
    if incident.fence.take().is_some() && incident.levels_off.is_empty() {
        incident
            .levels_off
            .extend(turn.case.levels().next().cloned());
    }
    for level in incident.levels_off.clone().into_iter().rev() {
        let action = Action::PowerOn {
            level: level.clone(),
        };
        let is_done = turn.ended(&action).map(|ended| ended.result.is_ok());
        if is_done == Some(true) || is_done.is_some() && turn.case.host.is_alive() {
            incident.levels_off.retain(|other| *other != level);
            continue;
        }
        turn.ensure(
            incident,
            action,
            POWER_ON_RETRY,
            format!("powering on through {level}"),
        );
        if is_done.is_none() {
            return;
        }
    }
}

/// Undoes the decider's changes in Nova, starts the guests that a reboot stopped, and closes the incident.
pub(super) fn release(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.held(incident.phase_since);
    turn.poll_services(Pace::Urgent(backoff(waited).min(seconds(10))));
    if incident.drill.is_some() && !incident.levels_off.is_empty() {
        return power_on(turn, incident);
    }
    let is_restored = turn
        .fresh_service()
        .is_some_and(|service| restore_service(turn, incident, service));
    if !is_restored || !turn.case.host.is_healthy() {
        turn.watch.unready_at = Some(turn.timer.now);
    }
    if !is_restored {
        if waited >= RELEASE_TIMEOUT && turn.may_act() {
            let message = "Nova does not accept the host again; restart its nova-compute, and check Nova and the decider's role";
            turn.need(NeedCode::NovaRefuses, message);
        }
        return;
    }
    start_guests(turn, incident);
    let unready_at = turn.watch.unready_at;
    let waited = unready_at.map_or(waited, |at| waited.min(turn.timer.held(at)));
    // Nova refuses to start an instance that a failed evacuation has left in error.
    let is_in_error = |id: &String| {
        let state = incident.instances.get(id).map(|one| one.state);
        matches!(
            state,
            Some(InstanceState::Failed | InstanceState::NoCapacity)
        )
    };
    let is_waiting = !incident.running.iter().all(is_in_error) && waited < START_TIMEOUT;
    if !is_waiting && turn.may_act() && !turn.requests.has_effect(&incident.host) {
        finish(turn, incident);
    }
}

/// Returns whether none of the decider's changes is left.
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

fn start_guests(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.running.is_empty() {
        return;
    }
    let interval = backoff(turn.timer.age(incident.phase_since)).min(seconds(10));
    turn.poll_survey(Pace::Urgent(interval), Vec::new(), Vec::new());
    let (name, survey) = (turn.case.name.clone(), turn.fresh_survey());
    let Some(tenancy) = survey
        .as_ref()
        .and_then(|survey| turn.tenancy(&name, survey))
    else {
        return;
    };
    let is_host_ready =
        turn.case.host.is_healthy() && turn.service().is_some_and(|service| service.is_up);
    for id in incident.running.clone() {
        let action = Action::Start {
            instance: id.clone(),
        };
        let is_started = turn
            .ended(&action)
            .is_some_and(|ended| ended.result.is_ok())
            || tenancy
                .own_guest(&id)
                .is_some_and(|guest| guest.is_current && guest.state != GuestState::Stopped);
        let server = tenancy
            .server(&id)
            .filter(|server| tenancy.is_here(server) && !is_started);
        match server {
            None => drop(incident.running.remove(&id)),
            Some(server) if server.vm_state == "stopped" && server.task_state.is_none() => {
                if is_host_ready && instances::blocker(server, tenancy, 0).is_none() {
                    turn.change(incident, action, format!("starting {} ({id})", server.name));
                }
            }
            Some(_) => {}
        }
    }
}

fn finish(turn: &mut Turn<'_>, incident: &mut Incident) {
    let drill = incident.drill.as_ref().map(|drill| &drill.failure);
    let (ending, mut message) = match (drill, incident.fenced_at, incident.returned_at) {
        (Some(Some(why)), None, _) => (Ending::Cancelled, format!("the drill failed: {why}")),
        (Some(Some(why)), ..) => (
            Ending::Recovered,
            format!("the host is healthy again, but the drill failed: {why}"),
        ),
        (Some(None), ..) => (
            Ending::Recovered,
            "the drill has ended, and the host is healthy again".to_owned(),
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
    if !incident.running.is_empty() {
        let ids = Vec::from_iter(incident.running.iter().map(String::as_str));
        message += &format!("; not started, so hard-reboot them: {}", name_list(&ids));
    }
    turn.close(incident, ending, message);
}
