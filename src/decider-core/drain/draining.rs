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

use std::time::Duration;

use super::migrating::Occupancy;
use super::{degradation, drain_plan, migrating};
use crate::host::{observing, wanted};
use crate::turn::{Pace, Turn};
use crate::{
    Action, Drain, DrainReport, Ending, EventKind, Incident, InstanceState, Mode, NeedCode, Phase,
    Verdict, name_list, seconds,
};

/// How often a drained host is checked for guests.
const REVIEW_INTERVAL: Duration = seconds(30);

/// An operator is notified if a change in Nova or of the maintenance has failed for this long.
const CHANGE_TIMEOUT: Duration = seconds(120);

/// The reason that is reported if `would_exceed_limit` holds.
const LIMIT_EXCEEDED: &str = "too many hosts of the cluster are drained or have failed";

/// Takes one step of the drain, unless a failure, an operator or a reboot has ended or interrupted it.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    if turn.case.host.excuse.is_none() {
        observing::gather_evidence(turn, None);
    }
    if turn.needs_incident() {
        interrupt(turn, incident);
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

/// Turns the drain into a failover.
fn interrupt(turn: &mut Turn<'_>, incident: &mut Incident) {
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
        // The earlier needs stay while the checks are repeated.
        turn.keep_needs(incident);
        return;
    };
    if mode == Mode::Observe {
        predict_start(turn, incident, &report);
    } else {
        try_start(turn, incident, &report, mode);
    }
}

/// Journals what `auto` mode would do with the degraded host.
fn predict_start(turn: &mut Turn<'_>, incident: &mut Incident, report: &DrainReport) {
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
    drained + turn.case.peers.failed >= turn.case.policy.failures_allowed(cluster_size)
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

/// The `draining` phase: closes the host to new instances, moves the others, and starts its maintenance.
fn advance_draining(turn: &mut Turn<'_>, incident: &mut Incident, drain: &Drain) {
    // The decider starts a drain by itself when this host alone has lost a storage path. If many other hosts lose it
    // too, moving the guests gains nothing, so that drain ends. One that an operator has ordered (`by`) goes on.
    let is_automatic = drain.by.is_none();
    if is_automatic
        && drain
            .paths
            .iter()
            .all(|path| degradation::has_spread(turn, path))
    {
        let why = "stopped, since other hosts lack the path too";
        end(turn, incident, why);
        return;
    }

    let is_overdue = turn.timer.age(incident.changed_at()) >= CHANGE_TIMEOUT && turn.may_act();
    // Move nothing until Nova shows the service as disabled, or the scheduler could put new instances on the host.
    if turn.service().is_none_or(|service| service.is_open()) {
        if is_overdue && turn.services.attempt.is_some() {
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
    // Without a recent survey the stored result stays, but only a recent one completes the drain.
    if occupancy != Occupancy::Unknown {
        drain.is_empty = occupancy == Occupancy::Empty;
    }
    if occupancy == Occupancy::Empty && turn.case.host.is_in_maintenance() {
        drain.drained_at = Some(turn.timer.now);
        let why = format!(
            "no guest runs on the host, which stays in maintenance until `compute-ha recover {}`",
            incident.id
        );
        turn.enter_phase(incident, Phase::Drained, &why);
    } else if drain.is_empty && is_overdue {
        let message = format!(
            "the host is empty, but its maintenance was not started; run `compute-ha maintenance {} --until 2h --reason drained`",
            incident.host
        );
        turn.raise_need(NeedCode::DrainStalled, message);
    }
}

/// The `drained` phase: waits for the operator, unless a guest starts on the host.
fn advance_drained(turn: &mut Turn<'_>, incident: &mut Incident) {
    let listed_at = turn
        .memory
        .reads
        .guests()
        .map_or(incident.phase_since, |list| list.at);
    if turn.timer.age(listed_at) >= REVIEW_INTERVAL {
        turn.send_read(Action::ListGuests, Pace::Routine(REVIEW_INTERVAL));
    }
    let list = turn.guests_since(incident.phase_since);
    let mut guests = list.iter().flat_map(|list| &list.guests);
    if guests.any(|guest| guest.is_current && guest.is_active()) {
        incident.drain.get_or_insert_default().is_empty = false;
        turn.enter_phase(incident, Phase::Draining, "a guest has started on the host");
    } else if !turn.case.host.is_healthy() {
        report_starts(turn, incident);
    }
}

/// Names the instances that stayed on a drained host, and that their owners try to start while it is down.
fn report_starts(turn: &mut Turn<'_>, incident: &Incident) {
    if !incident.any_instance(|instance| instance.state == InstanceState::OptedOut) {
        return;
    }
    turn.poll_survey(Pace::Routine(REVIEW_INTERVAL));
    let Some(host_instances) = turn.host_instances() else {
        return;
    };
    let names: Vec<&str> = host_instances
        .residents()
        .filter(|server| server.is_starting() || server.vm_state == "active")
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
