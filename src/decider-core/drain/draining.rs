//! The phases of a drain, which empties a running host by live migration.
//!
//! ```text
//! degraded → draining ⇄ drained → releasing → closed
//!     └──────────┴─────────┴→ failed
//! ```
//!
//! A host that fails keeps its incident, which continues as an ordinary failover. If the host comes back without a
//! fence, `releasing` resumes the drain.
//!
//! An operator's drain begins in `draining`. The decider opens one by itself, in `degraded`, when the host alone has
//! lost a *path* to its storage. It then only journals the drain in `observe` mode, asks first in `approve` mode, and
//! starts it in `auto` mode.
//!
//! `note_wait` records why nothing happens yet, and `raise_need` asks an operator for help. Both last for that step
//! only.

use ha_model::Operand;

use super::migrating::Occupancy;
use super::{degradation, drain_plan, migrating};
use crate::host::{observing, wanted};
use crate::turn::{Pace, Turn};
use crate::{
    Action, BLOCKED_MAX, Drain, DrainReport, Ending, EventKind, Incident, InstanceState, Mode,
    NeedCode, Phase, ROUTINE_INTERVAL, Verdict, VmState, name_list,
};

/// The reason that is reported if `would_exceed_limit` holds.
const LIMIT_EXCEEDED: &str = "too many hosts of the cluster are drained or have failed";

/// Takes one step of the drain, unless a failure, an operator or a reboot has ended or interrupted it.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    // The host may fail during its drain, so keep watching it, unless it is expected to be down (as in maintenance).
    if turn.case.host.excuse.is_none() {
        observing::gather_evidence(turn, None);
    }
    let has_failed = turn.needs_incident();
    if has_failed {
        turn_into_failover(turn, incident);
        return;
    }
    if incident.phase != Phase::Degraded && wanted::was_drain_host_enabled(turn, incident) {
        end(turn, incident, "ended, since someone has enabled the host");
        return;
    }
    if incident.has_guests_to_start_or_stop() {
        turn.enter_phase(incident, Phase::Releasing, "a reboot has stopped guests");
        return;
    }
    let drain = incident.drain.clone().unwrap_or_default();
    if incident.phase == Phase::Drained {
        advance_drained(turn, incident);
    } else if !turn.case.host.is_healthy() {
        turn.note_wait("the host does not report reachable storage");
    } else if incident.phase == Phase::Degraded {
        advance_degraded(turn, incident, &drain);
    } else {
        advance_draining(turn, incident, &drain);
    }
}

/// Continues the incident as a failover. Its verdict is `Unknown` if the host has only been in trouble for too long,
/// without proof of a failure.
fn turn_into_failover(turn: &mut Turn<'_>, incident: &mut Incident) {
    let verdict = turn.finding.verdict;
    incident.verdict = if verdict.is_failure() {
        verdict
    } else {
        Verdict::Unknown
    };
    let message = format!("{}: {}", incident.verdict, turn.finding.evidence);
    turn.journal(EventKind::Opened, message);
    turn.fail_again(incident, "the host has failed during its drain");
}

/// Continues an interrupted drain.
pub(crate) fn resume(turn: &mut Turn<'_>, incident: &mut Incident) {
    let drain = incident.drain.get_or_insert_default();
    drain.is_empty = false;
    // Restore the verdict that the failure has replaced. Only a drain that the decider opened has lost `paths`.
    incident.verdict = if drain.paths.is_empty() {
        Verdict::Drain
    } else {
        Verdict::Degraded
    };
    incident.returned_at = None;
    incident.ledger.clear();
    turn.enter_phase(incident, Phase::Draining, "the host is healthy again");
}

/// Ends the drain, and undoes what it has changed.
pub(crate) fn end(turn: &mut Turn<'_>, incident: &mut Incident, why: &str) {
    // A drain that has not started has nothing to undo.
    if incident.phase == Phase::Degraded {
        turn.close_incident(incident, Ending::Cancelled, format!("the drain was {why}"));
        return;
    }
    turn.enter_phase(incident, Phase::Releasing, &format!("the drain was {why}"));
    incident.drain.get_or_insert_default().is_ended = true;
}

/// The `degraded` phase: starts the drain if the mode, the other hosts and their capacity allow it.
fn advance_degraded(turn: &mut Turn<'_>, incident: &mut Incident, drain: &Drain) {
    let Some(drain_mode) = turn.case.policy.drain_mode else {
        end(turn, incident, "not started, since drain_mode is off");
        return;
    };
    // `drain_mode` cannot allow more than the cluster's mode. For example, `auto` in an `observe` cluster only
    // observes.
    let mode = drain_mode.min(turn.case.mode());
    if !turn.case.host.is_degraded(&drain.paths, turn.timer) {
        end(turn, incident, "not started, since the path works again");
        return;
    }
    // In `observe` mode, the prediction is journalled only once.
    if drain.would_start_at.is_some() && mode == Mode::Observe {
        return;
    }
    // Moving the guests helps only if the fault lies with this host, and not with the storage.
    let is_own_fault = drain
        .paths
        .iter()
        .any(|path| degradation::is_fault_local_to_host(turn, path));
    if !is_own_fault {
        turn.note_wait("too few other hosts report a stable path");
        return;
    }
    let is_draining_in_cluster =
        |other: &Incident| other.cluster == incident.cluster && other.phase == Phase::Draining;
    if turn.other_incidents.values().any(is_draining_in_cluster) {
        turn.note_wait("another host of the cluster is being drained");
        return;
    }
    let moves_stopped = false;
    let Some(report) = drain_plan::poll_plan(turn, moves_stopped) else {
        // While the plan is being refreshed, keep any request for help from the previous plan open.
        turn.keep_needs(incident);
        return;
    };
    if mode == Mode::Observe {
        journal_would_start(turn, incident, &report);
    } else {
        try_start(turn, incident, &report, mode);
    }
}

/// Journals what `auto` mode would do with the degraded host.
fn journal_would_start(turn: &mut Turn<'_>, incident: &mut Incident, report: &DrainReport) {
    if let Some(why) = reason_not_to_start(report) {
        turn.note_wait(format!("auto mode would not drain the host: {why}"));
    } else if would_exceed_limit(turn, incident) {
        turn.note_wait(format!(
            "auto mode would not drain the host: {LIMIT_EXCEEDED}"
        ));
    } else {
        incident.drain.get_or_insert_default().would_start_at = Some(turn.timer.now);
        turn.journal(EventKind::WouldDrain, "auto mode would drain the host now");
    }
}

/// Starts the drain of a degraded host, or raises the need that prevents it.
fn try_start(turn: &mut Turn<'_>, incident: &mut Incident, report: &DrainReport, mode: Mode) {
    if let Some(why) = reason_not_to_start(report) {
        let message = format!("the degraded host is not drained: {why}");
        turn.raise_need(NeedCode::DrainStalled, message);
        return;
    }
    let exceeds_limit = would_exceed_limit(turn, incident);
    let needs_approval = exceeds_limit || mode == Mode::Approve;
    if needs_approval && turn.case.approver().is_none() {
        let id = incident.id;
        let why = if exceeds_limit {
            format!(", since {LIMIT_EXCEEDED}")
        } else {
            String::new()
        };
        let message = format!("the drain needs approval{why}; run `compute-ha approve {id}`");
        turn.raise_need(NeedCode::Approval, message);
        return;
    }
    if !turn.may_act() {
        turn.report_suspension();
        return;
    }
    incident.drain.get_or_insert_default().started_at = Some(turn.timer.now);
    let why = "the other hosts have the path, and room";
    turn.enter_phase(incident, Phase::Draining, why);
}

/// Whether one more drained host would exceed the limit for failed hosts, which drained ones count towards.
fn would_exceed_limit(turn: &Turn<'_>, incident: &Incident) -> bool {
    let is_drained =
        |other: &&Incident| other.cluster == incident.cluster && other.phase == Phase::Drained;
    let drained = turn.other_incidents.values().filter(is_drained).count();
    // `cluster_size` omits hosts in maintenance, which the drained ones are, so add them back.
    let cluster_size = turn.case.peers.cluster_size + drained;
    let already_out_of_service = drained + turn.case.peers.failed;
    already_out_of_service >= turn.case.policy.failures_allowed(cluster_size)
}

/// Returns why the decider does not start this drain by itself.
fn reason_not_to_start(report: &DrainReport) -> Option<String> {
    if let Some(why) = report.problem.as_ref().or(report.warning.as_ref()) {
        return Some(why.clone());
    }
    if let Some(why) = &report.unknown_capacity {
        return Some(format!("the free capacity is unknown: {why}"));
    }
    let mut prospects = report.instances.iter();
    if prospects.any(|prospect| prospect.state == InstanceState::NoCapacity) {
        return Some("the other hosts have no room for its instances".to_owned());
    }
    None
}

/// The `draining` phase: waits until the host's Nova service is disabled, moves the instances, and waits until the
/// empty host is in maintenance. The `wanted` module sends the requests for both waits.
fn advance_draining(turn: &mut Turn<'_>, incident: &mut Incident, drain: &Drain) {
    if has_become_pointless(turn, drain) {
        let why = "stopped, since other hosts lack the path too";
        end(turn, incident, why);
        return;
    }

    let is_overdue = turn.timer.age(incident.changed_at()) >= BLOCKED_MAX && turn.may_act();
    // Move nothing until Nova shows the service as disabled, or the scheduler could put new instances on the host.
    let may_receive_instances = turn
        .service()
        .is_none_or(|service| service.is_enabled_or_auto_disabled());
    if may_receive_instances {
        let has_tried_to_list_services = turn.services.last_attempt.is_some();
        if is_overdue && has_tried_to_list_services {
            let message =
                "Nova has not disabled the host's service; check Nova and the decider's role";
            turn.raise_need(NeedCode::DrainStalled, message);
        }
        turn.note_wait("Nova has not disabled the host's service");
        return;
    }

    let occupancy = migrating::advance(turn, incident, drain.moves_stopped);
    let drain = incident.drain.get_or_insert_default();
    drain.was_disabled = true;
    // `Unknown` means that Nova has not listed the instances recently. `is_empty` then keeps the last known result,
    // which is enough for the warning below, but not to complete the drain.
    if occupancy != Occupancy::Unknown {
        drain.is_empty = occupancy == Occupancy::Empty;
    }
    if occupancy == Occupancy::Empty && turn.case.host.is_in_maintenance() {
        drain.drained_at = Some(turn.timer.now);
        let why = format!(
            "no guest runs on the host, which stays in maintenance until `compute-ha drain --end {}`",
            Operand(&incident.host)
        );
        turn.enter_phase(incident, Phase::Drained, &why);
    } else if drain.is_empty && is_overdue {
        let message = format!(
            "the host is empty, but its maintenance was not started; run `compute-ha maintenance --until 2h --reason drained {}`",
            Operand(&incident.host)
        );
        turn.raise_need(NeedCode::DrainStalled, message);
    }
}

/// Whether the decider has started this drain by itself, and many other hosts have since lost the same paths. Moving
/// the guests then gains nothing. A drain that an operator has ordered goes on regardless.
fn has_become_pointless(turn: &Turn<'_>, drain: &Drain) -> bool {
    let is_ordered_by_operator = drain.by.is_some();
    if is_ordered_by_operator {
        return false;
    }
    drain
        .paths
        .iter()
        .all(|path| degradation::has_spread(turn, path))
}

/// The `drained` phase: waits for the operator, unless a guest starts on the host.
fn advance_drained(turn: &mut Turn<'_>, incident: &mut Incident) {
    let listed_at = turn
        .memory
        .reads
        .guests()
        .map_or(incident.phase_since, |list| list.at);
    if turn.timer.age(listed_at) >= ROUTINE_INTERVAL {
        turn.send_read(Action::ListGuests, Pace::ROUTINE);
    }
    let has_active_guest = turn.guests_since(incident.phase_since).is_some_and(|list| {
        list.guests
            .iter()
            .any(|guest| guest.is_current && guest.is_active())
    });
    if has_active_guest {
        incident.drain.get_or_insert_default().is_empty = false;
        turn.enter_phase(incident, Phase::Draining, "a guest has started on the host");
    } else if !turn.case.host.is_healthy() {
        report_starts_on_down_host(turn, incident);
    }
}

/// Names the instances that stayed on a drained host, and that their owners try to start while it is down.
fn report_starts_on_down_host(turn: &mut Turn<'_>, incident: &Incident) {
    let has_any_stayed =
        incident.any_instance(|instance| instance.state == InstanceState::OptedOut);
    if !has_any_stayed {
        return;
    }
    turn.poll_survey(Pace::ROUTINE);
    let Some(host_instances) = turn.host_instances() else {
        return;
    };
    let names: Vec<&str> = host_instances
        .residents()
        .filter(|server| server.is_starting() || server.vm_state == VmState::Active)
        .map(|server| server.name.as_str())
        .collect();
    if !names.is_empty() {
        let message = format!(
            "{}: started by the owner, but the drained host is down; bring the host back",
            name_list(&names)
        );
        turn.raise_need(NeedCode::DrainStalled, message);
    }
}
