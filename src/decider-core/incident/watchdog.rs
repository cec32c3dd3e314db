//! Makes sure that no incident is stuck without an operator knowing.
//!
//! An incident follows one failed or drained host through several phases. It asks an operator for help by raising a
//! *need*, which lasts while every step raises it again. Most needs come from the phases themselves. [`check`] runs
//! after them, and covers two remaining cases: a host that stays down without being *fenced* (powered off), and an
//! incident in which nothing has changed for too long.

use std::time::Duration;

use super::recovering;
use crate::drain::migrating;
use crate::host::failure::UNFENCED_MAX;
use crate::turn::Turn;
use crate::{
    Assessment, Cause, Incident, Instance, Mode, Need, NeedCode, Phase, Timer, between, seconds,
};

/// Extra delay before an unfenced host is escalated to an operator. It is added to the grace period, which may be
/// longer than `UNFENCED_MAX`.
const GRACE_SLACK: Duration = seconds(60);

/// How long an incident may go without progress.
const STALLED_AFTER: Duration = seconds(15 * 60);

/// How long the next step may take after the cause of a need has gone.
const RESUMED_WITHIN: Duration = seconds(120);

/// Raises a need if the host stays unfenced, or the incident has not changed for the time limit of its phase.
pub(crate) fn check(turn: &mut Turn<'_>, incident: &Incident) {
    report_missing_fence(turn, incident);
    report_stall(turn, incident);
}

fn report_stall(turn: &mut Turn<'_>, incident: &Incident) {
    let Some((code, limit)) = stall_limit(turn, incident) else {
        return;
    };
    let timer = turn.timer;
    let message = format!(
        "the incident makes no progress; see `compute-ha incidents {}` and `compute-ha explain {}`",
        incident.id, incident.host
    );
    let need = Need {
        code,
        message,
        cause: None,
    };
    // If the incident has another need, that already tells the operator why nothing moves. The watchdog stays quiet
    // while that need lasts, and for `RESUMED_WITHIN` afterwards, so that the incident has time to move on.
    let has_other_need =
        !turn.outbox.needs().is_empty() || incident.needs.iter().any(|earlier| *earlier != need);
    if has_other_need {
        turn.memory.watchdog.on_other_need(timer.now);
    }
    let changed_at = incident
        .changed_at()
        .max(incident.returned_at.unwrap_or(incident.opened_at));
    let had_other_need_recently = turn
        .memory
        .watchdog
        .other_need_at()
        .is_some_and(|at| timer.age(at) < RESUMED_WITHIN);
    if between(changed_at, timer.now) >= limit && !had_other_need_recently {
        turn.raise_built_need(need);
    }
}

/// Returns the need that a stalled incident gets, and after how long; None if it may stay as it is.
fn stall_limit(turn: &Turn<'_>, incident: &Incident) -> Option<(NeedCode, Duration)> {
    if turn.case.mode() == Mode::Observe || incident.closed.is_some() {
        return None;
    }
    let is_moving = incident.any_instance(Instance::is_in_flight);
    let boot_time = recovering::BOOT_TIMEOUT + turn.probation();
    let is_empty_host =
        turn.memory.observed.has_no_instances() && !incident.has_guests_to_start_or_stop();
    let is_in_harmless_maintenance =
        turn.is_return_held_by_maintenance(incident) && !incident.has_waiting_guests();
    match incident.phase {
        Phase::Evacuated | Phase::Drained => None,
        Phase::Degraded if turn.case.policy.drain_mode == Some(Mode::Observe) => None,
        // Fencing an empty host has no benefit, and monitoring already reports its failure.
        Phase::Failed if is_empty_host => None,
        Phase::Failed | Phase::Fencing => Some((NeedCode::NotFenced, STALLED_AFTER)),
        Phase::Fenced | Phase::Evacuating => Some((NeedCode::InstanceBlocked, STALLED_AFTER)),
        Phase::Recovering if is_in_harmless_maintenance => None,
        Phase::Recovering => Some((NeedCode::RecoveryStalled, boot_time)),
        Phase::Releasing if incident.is_on_probation => {
            Some((NeedCode::RecoveryStalled, boot_time))
        }
        Phase::Releasing => Some((NeedCode::RecoveryStalled, STALLED_AFTER)),
        Phase::Draining if is_moving => Some((NeedCode::DrainStalled, migrating::MOVING_MAX)),
        Phase::Degraded | Phase::Draining => Some((NeedCode::DrainStalled, STALLED_AFTER)),
    }
}

/// Escalates to an operator if the host stays down without being fenced, unless the incident is already escalated.
fn report_missing_fence(turn: &mut Turn<'_>, incident: &Incident) {
    let is_unfenced = matches!(incident.phase, Phase::Failed | Phase::Fencing);
    if !is_unfenced || !turn.outbox.needs().is_empty() {
        return;
    }
    if incident.phase == Phase::Failed && turn.has_lost_its_agent() {
        let message =
            "the host is back, but its agent is not, so its guests may be down; start the agent";
        turn.raise_need(NeedCode::NotFenced, message);
        return;
    }
    // A host without a failure verdict still counts as down if it does not respond. Missing evidence does not show that
    // it has recovered, and the decider may even have powered it off.
    let is_down =
        turn.finding.verdict.is_failure() || !turn.case.host.responds() || turn.is_missing();
    if !is_down || !turn.is_overdue_for_escalation(UNFENCED_MAX) {
        return;
    }
    let assessment = turn.case.assess();
    if is_fence_under_way(turn.timer, incident, &assessment) {
        return;
    }
    let period = assessment
        .grace
        .map_or(Duration::ZERO, |grace| seconds(grace.seconds));
    // A need that has been raised stays, even if the grace period has grown since.
    let was_reported = incident.has_need(NeedCode::NotFenced);
    if was_reported || turn.is_overdue_for_escalation(period + GRACE_SLACK) {
        let message = format!(
            "the host is down, but has not been fenced; `compute-ha explain {}` shows why",
            incident.host
        );
        turn.raise_need(NeedCode::NotFenced, message);
    }
}

/// Whether the fence may still come without an operator: the phase has just begun, or only Ceph's answer is missing.
fn is_fence_under_way(timer: Timer, incident: &Incident, assessment: &Assessment) -> bool {
    if incident.phase == Phase::Fencing {
        return !timer.has_passed(incident.phase_since, UNFENCED_MAX);
    }
    // Only a host that must be fenced has a grace period.
    if assessment.grace.is_none() {
        return false;
    }
    if !timer.has_passed(incident.phase_since, GRACE_SLACK) {
        return true;
    }
    assessment.is_due()
        && assessment
            .closed_gates()
            .all(|gate| gate.cause == Some(Cause::AwaitingCeph))
}
