//! Applies an operator's commands to start and to end a drain.
//!
//! A drain is tracked as an `Incident`, of which a host has at most one.

use super::{drain_plan, draining, migrating};
use crate::turn::Turn;
use crate::{
    Command, Drain, DrainOrder, DrainReport, EventKind, Incident, Mode, Phase, Response, Verdict,
};

/// Handles `compute-ha drain`: makes a plan, and starts the drain unless this is a dry run or the plan has a problem.
/// The plan takes several steps, during which the answer is `Response::Pending` and the client repeats the command.
pub(crate) fn start(
    turn: &mut Turn<'_>,
    command: &Command,
    order: &DrainOrder,
    incident: &mut Option<Incident>,
    next_incident_id: u64,
) -> Response {
    if let Some(why) = reason_to_refuse(turn, order, incident.as_ref()) {
        return Response::Refused(why);
    }
    let Some(mut plan) = poll_fresh_plan(turn, order) else {
        return Response::Pending;
    };
    if order.is_dry_run || plan.problem.is_some() {
        return Response::Drain(Box::new(plan));
    }

    let why = format!("ordered by {}", command.author());
    let event = match incident {
        Some(_) => EventKind::Command,
        None => EventKind::Opened,
    };
    turn.journal(event, format!("drain: {why}"));
    let incident = incident.get_or_insert_with(|| Incident {
        phase: Phase::Draining,
        failed_at: turn.timer.now,
        ..turn.new_incident(next_incident_id, Verdict::Drain)
    });
    let drain = incident.drain.get_or_insert_with(Drain::default);
    drain.by = Some(command.by.clone());
    drain.moves_stopped = order.moves_stopped;
    drain.started_at.get_or_insert(turn.timer.now);

    // If the host had a drain already, it may have halted, given up on some instances, or be in another phase. The
    // order resumes it.
    drain.halt = None;
    migrating::retry_all(turn, incident);
    if incident.phase != Phase::Draining {
        turn.enter_phase(incident, Phase::Draining, &why);
    }
    plan.incident = Some(incident.id);
    Response::Drain(Box::new(plan))
}

/// Returns a plan that is based only on reads newer than the command; None until those have arrived.
fn poll_fresh_plan(turn: &mut Turn<'_>, order: &DrainOrder) -> Option<DrainReport> {
    let is_repeated_command = turn.memory.drain_checks.are_running();
    if !is_repeated_command {
        turn.memory.drain_checks.start(turn.timer.now);
        // Forget the host's instances, the decider's permissions and the free capacity, so that they are read again.
        turn.memory.reads.discard_survey();
        turn.memory.reads.discard_rights();
        turn.memory.reads.discard_room();
    }
    let plan = drain_plan::poll_plan(turn, order.moves_stopped);
    if plan.is_some() {
        turn.memory.drain_checks.stop();
    }
    plan
}

/// Returns why the order is refused without a plan.
fn reason_to_refuse(
    turn: &Turn<'_>,
    order: &DrainOrder,
    incident: Option<&Incident>,
) -> Option<String> {
    let case = &turn.case;
    let name = &case.name;
    if let Some(incident) = incident.filter(|incident| !incident.is_draining()) {
        Some(format!("{name} has incident {}", incident.id))
    } else if !case.host.is_healthy() {
        Some(format!("{name} is not healthy: {}", turn.finding.evidence))
    } else if !order.is_dry_run && case.mode() == Mode::Observe {
        Some(case.describe_observation())
    } else if !case.decider.has_nova {
        Some("the decider has no OpenStack credentials".to_owned())
    } else if turn.is_unknown_to_nova() {
        Some(format!("Nova lists no service for {name}"))
    } else if turn.service().is_none()
        && let Some(error) = &case.nova.error
    {
        Some(format!("OpenStack is unavailable: {error}"))
    } else {
        None
    }
}

/// Cancels the host's drain, or returns the drained host to service. Returns the text for the operator, as an error if
/// the command is refused.
pub(crate) fn end(
    turn: &mut Turn<'_>,
    incident: Option<&mut Incident>,
    operator: &str,
) -> Result<String, String> {
    let name = turn.case.name.clone();
    let incident = match incident {
        Some(incident) if incident.is_draining() => incident,
        Some(other) => {
            return Err(format!(
                "incident {} on {name} is {}",
                other.id, other.phase
            ));
        }
        None => return Err(format!("{name} is not being drained")),
    };
    if incident.phase == Phase::Drained && !turn.case.host.is_healthy() {
        return Err(format!(
            "{name} does not report reachable storage; start or repair it first"
        ));
    }
    let effect = match incident.phase {
        Phase::Degraded => "is not drained",
        Phase::Draining => "returns to service; a migration in progress still completes",
        _ => "returns to service",
    };
    record_declined(turn, incident);
    draining::end(turn, incident, &format!("ended by {operator}"));
    Ok(format!("incident {}: {name} {effect}", incident.id))
}

/// Records that an operator has ended the drain of a host that still lacks a storage path. The decider drains such a
/// host by itself, and would otherwise begin again at once.
pub(crate) fn record_declined(turn: &mut Turn<'_>, incident: &Incident) {
    let is_still_degraded = turn.case.host.lost_paths().next().is_some();
    if incident.drain.is_some() && is_still_degraded {
        turn.case.record.drain_declined_at = Some(turn.timer.now);
    }
}
