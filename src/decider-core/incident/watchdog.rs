//! Turns any lack of progress into a need, unless the incident already has one.

use std::time::Duration;

use super::recovering;
use crate::drain::migrating;
use crate::turn::Turn;
use crate::{Cause, Incident, Instance, Mode, Need, NeedCode, Phase, between, seconds};

/// An incident is escalated to an operator if its host has been down for this long without being fenced.
pub(crate) const UNFENCED_MAX: Duration = seconds(300);

/// Extra delay before an unfenced host is escalated to an operator. It is added to the grace period, which may be
/// longer than `UNFENCED_MAX`.
const GRACE_SLACK: Duration = seconds(60);

/// How long an incident may go without progress.
const STALLED_AFTER: Duration = seconds(15 * 60);

/// How long the next step may take after the cause of a need has gone.
const RESUMED_WITHIN: Duration = seconds(120);

pub(crate) fn check(turn: &mut Turn<'_>, incident: &Incident) {
    report_missing_fence(turn, incident);
    let is_moving = incident.any_instance(Instance::is_in_flight);
    let boot_time = recovering::BOOT_TIMEOUT + turn.probation();
    let (code, limit) = match incident.phase {
        _ if turn.case.mode() == Mode::Observe || incident.closed.is_some() => return,
        Phase::Evacuated | Phase::Drained => return,
        Phase::Degraded if turn.case.policy.drain_mode == Some(Mode::Observe) => return,
        // Fencing an empty host has no benefit, and monitoring already reports its failure.
        Phase::Failed if turn.memory.is_empty && !incident.owes_guests() => return,
        Phase::Failed | Phase::Fencing => (NeedCode::NotFenced, STALLED_AFTER),
        Phase::Fenced | Phase::Evacuating => (NeedCode::InstanceBlocked, STALLED_AFTER),
        Phase::Recovering if turn.is_in_repair(incident) && !incident.has_waiting_guests() => {
            return;
        }
        Phase::Recovering => (NeedCode::RecoveryStalled, boot_time),
        Phase::Releasing if incident.is_on_probation => (NeedCode::RecoveryStalled, boot_time),
        Phase::Releasing => (NeedCode::RecoveryStalled, STALLED_AFTER),
        Phase::Draining if is_moving => (NeedCode::DrainStalled, migrating::MOVING_MAX),
        Phase::Degraded | Phase::Draining => (NeedCode::DrainStalled, STALLED_AFTER),
    };
    let (id, host, timer) = (incident.id, &incident.host, turn.timer);
    let message = format!(
        "the incident makes no progress; see `compute-ha incidents {id}` and `compute-ha explain {host}`"
    );
    let need = Need {
        code,
        message,
        cause: None,
    };
    if !turn.needs.is_empty() || incident.needs.iter().any(|it| *it != need) {
        turn.memory.needed_at = Some(timer.now);
    }
    let changed_at = incident
        .changed_at()
        .max(incident.returned_at.unwrap_or(incident.opened_at));
    let is_resuming = turn
        .memory
        .needed_at
        .is_some_and(|at| timer.age(at) < RESUMED_WITHIN);
    if between(changed_at, timer.now) >= limit && !is_resuming {
        turn.needs.push(need);
    }
}

/// Escalates to an operator if the host stays down without being fenced, unless the incident is already escalated.
fn report_missing_fence(turn: &mut Turn<'_>, incident: &Incident) {
    if turn.has_lost_its_agent() && incident.phase == Phase::Failed && turn.needs.is_empty() {
        let message =
            "the host is back, but its agent is not, so its guests may be down; start the agent";
        return turn.need(NeedCode::NotFenced, message);
    }
    // Missing evidence does not show that the host has recovered. The decider may even have powered it off.
    let is_down =
        turn.finding.verdict.is_failure() || !turn.case.host.responds() || turn.is_missing();
    let is_unfenced = matches!(incident.phase, Phase::Failed | Phase::Fencing);
    if !is_down || !is_unfenced || !turn.needs.is_empty() || !turn.has_waited(UNFENCED_MAX) {
        return;
    }
    let assessment = turn.case.assess();
    let period = assessment
        .grace
        .as_ref()
        .map_or(Duration::ZERO, |it| seconds(it.seconds));
    let is_under_way = match incident.phase {
        Phase::Fencing => !turn.timer.has_passed(incident.phase_since, UNFENCED_MAX),
        _ if assessment.grace.is_none() => false,
        _ if !turn.timer.has_passed(incident.phase_since, GRACE_SLACK) => true,
        _ => {
            assessment.is_due()
                && assessment
                    .closed_gates()
                    .all(|it| it.cause == Some(Cause::AwaitingCeph))
        }
    };
    let was_reported = incident.has_need(NeedCode::NotFenced);
    if !is_under_way && (was_reported || turn.has_waited(period + GRACE_SLACK)) {
        let message = format!(
            "the host is down, but has not been fenced; `compute-ha explain {}` shows why",
            incident.host
        );
        turn.need(NeedCode::NotFenced, message);
    }
}
