//! The `recovering` phase: powers a fenced host on and waits until its storage has been stable for the probation
//! period.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::actions::Action;
use super::cloud::Migration;
use super::eligibility::Tenancy;
use super::facts::Storage;
use super::records::{FencedBy, Hold, Incident, Instance, InstanceState, NeedCode, Phase};
use super::timer::{backoff, seconds};
use super::turn::{Pace, Turn};
use super::watch::Attempt;
use super::{evacuating, fencing, unblocking};

const POWER_ON_RETRY: Duration = seconds(60);

/// How long a host may take to boot before an operator is notified.
const BOOT_TIMEOUT: Duration = seconds(30 * 60);

/// Timeout for the decider's automatic attempt to bring a host back. The host is then fenced again and the evacuation
/// resumes.
const RETURN_TIMEOUT: Duration = seconds(15 * 60);

/// Powers the host on if all remaining instances can run on no other host. This is tried only once per incident.
pub(super) fn return_if_stranded(turn: &mut Turn<'_>, incident: &mut Incident) {
    // Skip a fence that an operator confirmed, because that operator may be working on the machine.
    let fence = (incident.fence.as_ref()).filter(|it| matches!(it.by, FencedBy::Level(_)));
    let delay = fence.zip(turn.case.policy.return_stranded_after);
    let is_due = delay.is_some_and(|(fence, delay)| turn.timer.held(fence.at) >= delay)
        && incident.phase == Phase::Evacuating
        && incident.tried_return_at.is_none()
        && turn.case.host.excuse.is_none()
        && turn.may_act();
    let is_stranded = |one: &Instance| {
        matches!(
            one.state,
            InstanceState::Ineligible | InstanceState::NoCapacity
        ) || one.is_held_by(Some(Hold::NoTarget))
    };
    let left = || incident.instances.values().filter(|one| !one.is_settled());
    let is_wanted = left().any(|one| !one.was_stopped && one.hold != Some(Hold::Unlisted));
    if !is_due || !is_wanted || !left().all(is_stranded) {
        return;
    }
    let survey = turn.fresh_survey();
    let tenancy = survey
        .as_ref()
        .and_then(|it| turn.tenancy(&incident.host, it));
    if tenancy.is_some_and(|tenancy| power_on_blocker(incident, tenancy).is_none()) {
        incident.tried_return_at = Some(turn.timer.now);
        let why = "the remaining instances can run nowhere else";
        turn.enter(incident, Phase::Recovering, why);
    }
}

/// Returns the reason why the host must stay off, if any. When nova-compute starts, it destroys the local guests that
/// it believes were evacuated.
pub(super) fn power_on_blocker(incident: &Incident, tenancy: Tenancy<'_>) -> Option<String> {
    let instances = || incident.instances.values();
    if let Some(row) = tenancy.open_evacuation() {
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
            // Nova may have recorded the successful retry in an earlier migration record.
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

/// Powers the host on and waits for its probation period to pass.
pub(super) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.age(incident.phase_since);
    let is_own_attempt = incident.tried_return_at == Some(incident.phase_since);
    if is_own_attempt && waited >= RETURN_TIMEOUT && !turn.case.host.is_healthy() {
        return fencing::repeat(turn, incident, "the host has not come back");
    }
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
    let is_cleaned = tenancy.map(Tenancy::is_cleaned_up);
    let is_overdue = waited >= BOOT_TIMEOUT;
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
        _ => return turn.wait("the host has to boot and pass its probation"),
    };
    turn.need(NeedCode::RecoveryStalled, stall);
}

/// Powers the levels on in reverse order, so that outlets are on before the BMC that they supply is contacted.
pub(super) fn power_on(turn: &mut Turn<'_>, incident: &mut Incident) {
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
