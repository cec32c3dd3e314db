//! Makes sure that no incident is stuck without an operator knowing.
//!
//! Most needs come from the phases themselves. [`check`] runs after them, and covers two remaining cases: a host that
//! stays down without being fenced, and an incident in which nothing has changed for too long.

use std::time::Duration;

use ha_model::Operand;
use ha_model::UtcTime;

use crate::drain::migrating;
use crate::turn::Turn;
use crate::{
    Assessment, BLOCKED_MAX, BOOT_TIME, Cause, Incident, Instance, Mode, Need, NeedCode, Phase,
    WAIT_MAX, between, seconds,
};

/// How long an incident may go without progress.
const STALLED_AFTER: Duration = seconds(15 * 60);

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
    let stall_need = build_stall_need(incident, code);
    // If the incident has another need, that already tells the operator why nothing moves. The watchdog stays quiet
    // while that need lasts, and for `BLOCKED_MAX` afterwards, so that the incident has time to move on.
    let has_need_in_this_step = !turn.outbox.needs().is_empty();
    let had_other_need_in_last_step = incident.needs.iter().any(|need| *need != stall_need);
    if has_need_in_this_step || had_other_need_in_last_step {
        turn.memory.watchdog.on_other_need(timer.now);
    }
    let other_need_at = turn.memory.watchdog.other_need_at();
    if other_need_at.is_some_and(|at| timer.age(at) < BLOCKED_MAX) {
        return;
    }
    if between(last_progress_at(incident), timer.now) >= limit {
        turn.raise_built_need(stall_need);
    }
}

fn build_stall_need(incident: &Incident, code: NeedCode) -> Need {
    let message = format!(
        "the incident makes no progress; see `compute-ha incidents {}` and `compute-ha explain {}`",
        incident.id,
        Operand(&incident.host)
    );
    Need {
        code,
        message,
        cause: None,
    }
}

/// When the incident last changed, or its host came back by itself.
fn last_progress_at(incident: &Incident) -> UtcTime {
    let returned_or_opened_at = incident.returned_at.unwrap_or(incident.opened_at);
    incident.changed_at().max(returned_or_opened_at)
}

/// Returns the need that a stalled incident gets, and after how long; None if it may stay as it is.
fn stall_limit(turn: &Turn<'_>, incident: &Incident) -> Option<(NeedCode, Duration)> {
    if turn.case.mode() == Mode::Observe || incident.closed.is_some() {
        return None;
    }
    let is_moving = incident.any_instance(Instance::is_in_flight);
    let boot_time = BOOT_TIME + turn.case.policy.recovery_probation;
    let is_idle_host = turn.is_idle() && !incident.has_guests_to_start_or_stop();
    let is_held = turn.is_return_held_by_maintenance(incident) || turn.is_power_on_paused(incident);
    match incident.phase {
        // The guests have left, so the host may stay out of service for any length of time.
        Phase::Evacuated | Phase::Drained => None,
        // No drain will start.
        Phase::Degraded if turn.case.policy.drain_mode == Some(Mode::Observe) => None,
        // No guest waits for the fence.
        Phase::Failed if is_idle_host => None,
        Phase::Failed | Phase::Fencing => Some((NeedCode::NotFenced, STALLED_AFTER)),
        Phase::Fenced | Phase::Evacuating => Some((NeedCode::InstanceBlocked, STALLED_AFTER)),
        // An operator holds the host back, and no guest waits for it.
        Phase::Recovering if is_held && !incident.has_waiting_guests() => None,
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
    if !is_unfenced {
        return;
    }
    if !turn.outbox.needs().is_empty() {
        turn.memory.watchdog.on_fence_held(turn.timer.now);
        return;
    }
    // A host without a failure verdict still counts as down if it does not respond. Missing evidence does not show that
    // it has recovered, and the decider may even have powered it off.
    let is_down =
        turn.finding.verdict.is_failure() || !turn.case.host.responds() || turn.is_missing();
    // The assessment is costly, so it is made only once the escalation is near.
    if !is_down || !turn.is_overdue_for_escalation(WAIT_MAX.saturating_sub(BLOCKED_MAX)) {
        return;
    }
    let assessment = turn.case.assess();
    let grace = assessment.grace.as_ref();
    if grace.is_some_and(|grace| grace.remaining_seconds > 0) {
        turn.memory.watchdog.on_fence_held(turn.timer.now);
    }
    if !turn.is_overdue_for_escalation(WAIT_MAX) {
        return;
    }
    // A need that has been raised stays, even if the grace period has started again since.
    if incident.has_need(NeedCode::NotFenced) || !is_fence_under_way(turn, incident, &assessment) {
        let message = format!(
            "the host is down, but has not been fenced; `compute-ha explain {}` shows why",
            Operand(&incident.host)
        );
        turn.raise_need(NeedCode::NotFenced, message);
    }
}

/// Whether the fence may still come without an operator: it has only just become possible, or only Ceph's answer is missing.
fn is_fence_under_way(turn: &Turn<'_>, incident: &Incident, assessment: &Assessment) -> bool {
    let timer = turn.timer;
    if incident.phase == Phase::Fencing {
        return !timer.has_passed(incident.phase_since, WAIT_MAX);
    }
    // Only a host that must be fenced has a grace period.
    let must_be_fenced = assessment.grace.is_some();
    let fence_held_at = turn.memory.watchdog.fence_held_at();
    let due_since = fence_held_at.map_or(incident.phase_since, |at| at.max(incident.phase_since));
    // Such a gate opens by itself when the host's Ceph sessions time out.
    let mut closed_gates = assessment.closed_gates().peekable();
    let awaits_only_ceph = closed_gates.peek().is_some()
        && closed_gates.all(|gate| gate.cause == Some(Cause::AwaitingCeph));
    must_be_fenced && (!timer.has_passed(due_since, BLOCKED_MAX) || awaits_only_ceph)
}
