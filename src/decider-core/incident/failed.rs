//! The `failed` phase: waits for the grace period and the gates, or for the host to come back.
//!
//! This is an incident's first phase. A host with a failure verdict gets a grace period in which to recover. After that
//! it is fenced, but only if all gates are open.

use std::time::Duration;

use ha_model::Operand;
use ha_model::UtcTime;

use super::power;
use crate::fence::{fencing, storage_fence};
use crate::guests::placement;
use crate::host::observing;
use crate::ledger;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Announcement, Assessment, BLOCKED_MAX, Cause, CephClients, Ending, EventKind, Gate, GateReport,
    Incident, Mode, NeedCode, Opener, Phase, Power, Verdict, between, seconds,
};

/// Delay after an incident opens before closed gates are reported. This gives the first reads time to complete.
const REPORT_GATES_AFTER: Duration = seconds(5);

/// How long before the end of the grace period a storage fence is prepared.
const READ_AHEAD_SECONDS: u64 = 2;

/// Takes one step of the phase: towards `fencing` if the host must be fenced, and otherwise towards cancelling.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    drop_approval_after_reboot(turn, incident);
    update_verdict(incident, turn.finding.verdict);
    if turn.must_be_fenced() {
        incident.returned_at = None;
        consider_fencing(turn, incident);
    } else {
        turn.memory.journalled.forget_closed_gates();
        consider_cancelling(turn, incident);
    }
}

/// An operator approves a fence for the failure that they saw. If the host has rebooted since, that failure is over, so
/// the approval must not be used to power off the new boot.
fn drop_approval_after_reboot(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.approval.is_some() && turn.has_unhandled_reboot() {
        incident.approval = None;
        turn.journal(
            EventKind::Held,
            "the approval is void, since the host has rebooted",
        );
        turn.copy_incident_to_case(Some(incident));
    }
}

/// Records the latest failure verdict. If this incident has itself sent `off`, the verdict `failed_powered_off` may be
/// just the result of that, so the incident keeps the verdict that led to the fence.
fn update_verdict(incident: &mut Incident, verdict: Verdict) {
    let has_sent_off = !incident.levels_off.is_empty();
    let is_own_power_off = verdict == Verdict::FailedPoweredOff && has_sent_off;
    if verdict.is_failure() && !is_own_power_off {
        incident.verdict = verdict;
    }
}

/// Updates what the gates need to know about a host that has not been fenced, and requests new readings. Also records
/// in the incident's ledger which guests should run.
pub(crate) fn gather_for_incident(turn: &mut Turn<'_>, incident: &mut Incident) {
    if let Some(host_instances) = turn.host_instances() {
        // Evacuations with a higher ID than the first survey's last one belong to this incident.
        incident
            .migration_floor
            .get_or_insert(host_instances.last_evacuation_id());
        ledger::update_goals(turn, incident, host_instances);
        if turn.case.mode() == Mode::Observe {
            compare_with_other_evacuator(turn, incident, host_instances);
        }
        let lost_disks = turn.case.host.lost_disks();
        turn.case.impact = Some(host_instances.impact(&lost_disks, Some(incident)));
        incident.lacks_room =
            turn.must_be_fenced() && placement::poll_for_full_cloud(turn, incident, host_instances);
        turn.case.nova.lacks_room = incident.lacks_room;
    }
    turn.case.peers.is_room_needed = power::is_room_needed(turn, incident);
    if let Some(pace) = observing::gather_evidence(turn, Some(incident)) {
        ledger::poll_survey(turn, Some(incident), pace);
    }
}

/// Journals when someone else, such as Masakari, has begun to evacuate an observed host, and how much sooner `auto` mode
/// would have acted.
fn compare_with_other_evacuator(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    if incident.evacuated_by_others_at.is_some() {
        return;
    }
    let Some(requested_at) = host_instances.first_evacuation_since(incident.failed_at) else {
        return;
    };
    incident.evacuated_by_others_at = Some(requested_at);
    let waited = between(incident.failed_at, requested_at).as_secs();
    let mut message = format!("someone else has requested an evacuation after {waited} s");
    if let Some(would_fence_at) = incident.would_fence_at
        && would_fence_at < requested_at
    {
        let gain = between(would_fence_at, requested_at).as_secs();
        message += &format!("; auto mode would have fenced the host {gain} s sooner");
    }
    turn.journal(EventKind::Instance, message);
}

/// Enters `fencing` if the grace period has ended, all gates are open, and Nova and the BMC have been read again.
fn consider_fencing(turn: &mut Turn<'_>, incident: &mut Incident) {
    let assessment = turn.case.assess();
    if assessment.mode == Mode::Observe {
        record_would_fence(turn, incident, &assessment);
        return;
    }
    if !assessment.is_due() {
        wait_for_grace_period(turn, &assessment);
        return;
    }
    let is_any_gate_closed = assessment.closed_gates().next().is_some();
    if is_any_gate_closed {
        if is_time_to_report_gates(turn, incident) {
            journal_closed_gates(turn, &assessment);
            raise_gate_needs(turn, incident, &assessment);
        }
        return;
    }
    // The fence is due and every gate is open, but that may rest on old readings. Read them again, and go on only in a
    // step in which all of them are recent.
    poll_evidence(turn, incident);
    if !is_evidence_fresh(turn) {
        turn.note_wait("Nova or the fence device has not answered the last check");
        return;
    }
    if turn.may_act() {
        begin_fencing(turn, incident, &assessment);
    }
}

/// Reports why the grace period differs from the configured one, and prepares a storage fence shortly before its end.
fn wait_for_grace_period(turn: &mut Turn<'_>, assessment: &Assessment) {
    let Some(grace) = &assessment.grace else {
        return;
    };
    if grace.remaining_seconds <= READ_AHEAD_SECONDS {
        storage_fence::read_ahead(turn);
    }
    if !grace.detail.is_empty() {
        turn.note_wait(format!("the grace period has not ended ({})", grace.detail));
    }
}

fn begin_fencing(turn: &mut Turn<'_>, incident: &mut Incident, assessment: &Assessment) {
    let mut why = if let Some(duplication) = turn.case.describe_duplicates() {
        duplication.to_owned()
    } else if turn.case.ceph_clients == CephClients::Gone {
        "its Ceph sessions have ended and all gates are open".to_owned()
    } else {
        "the grace period has ended and all gates are open".to_owned()
    };
    for report in &assessment.gates {
        if turn.memory.journalled.closed_gates().contains(&report.gate) {
            why += &format!("; {} has opened ({})", report.gate, report.detail);
        }
    }
    turn.enter_phase(incident, Phase::Fencing, &why);
    // A device that has not answered since the host fell silent is tried last, so that it does not delay the others.
    let unresponsive = fencing::unresponsive_level(turn);
    turn.memory.round.set_deferred_level(unresponsive);
}

/// Refreshes the stale evidence behind the verdict and the gates.
fn poll_evidence(turn: &mut Turn<'_>, incident: &Incident) {
    turn.poll_services(Pace::URGENT);
    ledger::poll_survey(turn, Some(incident), Pace::URGENT);
    if let Some(level) = level_to_confirm_off(turn).cloned() {
        turn.poll_power(&level, Pace::URGENT);
    }
}

/// Whether all evidence behind the verdict and the gates is recent.
fn is_evidence_fresh(turn: &Turn<'_>) -> bool {
    let is_power_fresh =
        level_to_confirm_off(turn).is_none_or(|level| turn.fresh_power(level) == Some(Power::Off));
    is_power_fresh && turn.fresh_service().is_some() && turn.fresh_host_instances().is_some()
}

/// Returns the first usable power level of a host whose verdict is `failed_powered_off`. Such a host skips the grace
/// period and several gates, so that level's "off" must be recent too.
fn level_to_confirm_off<'a>(turn: &'a Turn<'_>) -> Option<&'a String> {
    if turn.finding.verdict != Verdict::FailedPoweredOff {
        return None;
    }
    turn.case.levels().next()
}

/// In `observe` mode, records that `auto` mode would have fenced the host now. A gate that is closed only because of
/// missing configuration, or of what Masakari has done to the host's service, is treated as open.
fn record_would_fence(turn: &mut Turn<'_>, incident: &mut Incident, assessment: &Assessment) {
    if !assessment.is_due() || incident.would_fence_at.is_some() {
        return;
    }
    let has_masakari = turn.case.masakari_segment().is_some();
    let would_be_open = |gate: &GateReport| {
        gate.opened_by == Some(Opener::Configuration)
            || (has_masakari && gate.gate == Gate::ForeignChange)
    };
    if !assessment.closed_gates().all(would_be_open) {
        if is_time_to_report_gates(turn, incident) {
            journal_closed_gates(turn, assessment);
        }
        return;
    }
    incident.would_fence_at = Some(turn.timer.now);
    let mut message = "auto mode would fence the host now".to_owned();
    if !assessment.missing.is_empty() {
        message += &format!("; facts lacking: {}", assessment.missing.join("; "));
    }
    turn.journal(EventKind::WouldFence, message);
}

fn is_time_to_report_gates(turn: &Turn<'_>, incident: &Incident) -> bool {
    turn.timer.age(incident.opened_at) >= REPORT_GATES_AFTER
}

/// Journals the closed gates, if they differ from those journalled last.
fn journal_closed_gates(turn: &mut Turn<'_>, assessment: &Assessment) {
    let closed: Vec<Gate> = assessment
        .closed_gates()
        .map(|report| report.gate)
        .collect();
    let has_changed = turn.memory.journalled.note_closed_gates(closed);
    if has_changed {
        let reasons: Vec<String> = assessment
            .closed_gates()
            .map(|report| format!("{} ({})", report.gate, report.detail))
            .collect();
        let message = format!("not fencing; closed gates: {}", reasons.join(", "));
        turn.journal(EventKind::Held, message);
    }
}

/// Raises a need for each closed gate that an operator can open.
fn raise_gate_needs(turn: &mut Turn<'_>, incident: &Incident, assessment: &Assessment) {
    if turn.case.impact.is_some_and(|impact| impact.is_idle) {
        // No guest is down, and the opening of the incident has told of the host.
        return;
    }
    let id = incident.id;
    let host = &incident.host;
    let mut approvable = Vec::new();
    for gate in assessment.closed_gates() {
        let Some(cause) = gate.cause else { continue };
        if let Some((code, message)) = need_for_useless_fence(turn, cause) {
            // Approving any other gate would open this one too.
            turn.raise_need_with_cause(code, Some(cause), message);
            return;
        }
        if gate.opened_by == Some(Opener::Approval) {
            approvable.push(format!("{}: {}", gate.gate, cause.summary()));
        } else {
            raise_need_for_remedy(turn, incident, gate, cause);
        }
    }
    // One approval opens all of these gates, so they share one need.
    if !approvable.is_empty() {
        let message = format!(
            "fencing needs approval ({}); check `compute-ha explain {}`, then run `compute-ha approve {id}`",
            approvable.join("; "),
            Operand(host)
        );
        turn.raise_need(NeedCode::Approval, message);
    }
}

/// Returns what a person can do for guests that cannot leave, unless an approved power cycle might help them.
fn need_for_useless_fence(turn: &Turn<'_>, cause: Cause) -> Option<(NeedCode, String)> {
    let (code, problem) = match cause {
        Cause::NoTarget => (NeedCode::NoCapacity, "no other host can take its guests"),
        Cause::NothingEvacuable => (NeedCode::InstancesLeft, "none of its guests can move"),
        _ => return None,
    };
    let case = &turn.case;
    let remedy = if case.has_duplicates() {
        return None;
    } else if case.host.announcement == Some(Announcement::Poweroff) {
        "the host was shut down, so switch it on"
    } else if case.is_booting(turn.finding.verdict) {
        "the host has not finished its boot, so check its console"
    } else if case.host.is_alive() {
        "repair the host's storage"
    } else if case.can_be_cycled() {
        return None;
    } else {
        "check the host's power"
    };
    Some((code, format!("{problem}; {remedy}")))
}

/// Asks an operator to remove the cause of a closed gate that no approval opens.
fn raise_need_for_remedy(
    turn: &mut Turn<'_>,
    incident: &Incident,
    gate: &GateReport,
    cause: Cause,
) {
    let id = incident.id;
    let host = &incident.host;
    let opens_by_waiting = gate.opened_by == Some(Opener::Waiting);
    if gate.gate == Gate::Identity && !opens_by_waiting {
        let message = format!(
            "the host cannot be fenced without {}; or power it off and run `compute-ha confirm-off {id} --reason 'powered off by hand'`",
            gate.remedy
        );
        turn.raise_need_with_cause(NeedCode::Identity, Some(cause), message);
        return;
    }
    let is_openstack_overdue = turn.timer.age(incident.opened_at) >= BLOCKED_MAX;
    match cause {
        Cause::OpenStackUnavailable if is_openstack_overdue => {
            let message = format!(
                "the host is not fenced while OpenStack is unavailable; `compute-ha explain {}` has the error",
                Operand(host)
            );
            turn.raise_need(NeedCode::NovaRefuses, message);
        }
        Cause::OwnHost => turn.report_own_host(),
        Cause::PowerOffLimit => turn.report_power_off_limit(),
        Cause::StopFile => turn.report_suspension(),
        Cause::MasakariUnread if is_openstack_overdue => {
            let message = format!("{}; the fence needs {}", cause.summary(), gate.remedy);
            turn.raise_need(NeedCode::Suspended, message);
        }
        // If any other cause lasts, the watchdog reports that the host stays unfenced.
        _ => {}
    }
}

/// Ends the failure of a host that has been healthy for `cancel_after`, or has rebooted.
fn consider_cancelling(turn: &mut Turn<'_>, incident: &mut Incident) {
    if !turn.case.host.is_healthy() {
        return;
    }
    let Some(healthy_since) = turn.memory.observed.healthy_since() else {
        return;
    };
    let returned_at = *incident.returned_at.get_or_insert(healthy_since);
    // A host that has merely come back must stay healthy for `cancel_after`, in case it fails again. After a reboot its
    // guests are down, and that wait would only keep them down longer. A host with a guest to start or stop counts as
    // rebooted.
    let has_rebooted =
        incident.has_guests_to_start_or_stop() || turn.has_rebooted(incident.boot_id.as_ref());
    if !has_rebooted && turn.timer.observed_for(healthy_since) < turn.case.policy.cancel_after {
        return;
    }
    if awaits_survey(turn, healthy_since) {
        turn.note_wait("Nova has not shown whether someone has evacuated the host's guests");
        return;
    }
    if turn.has_unhandled_reboot() {
        turn.note_wait("the agent has not listed its guests since the reboot");
        return;
    }
    let outage = between(incident.failed_at, returned_at).as_secs();
    let how = if has_rebooted { "rebooted and " } else { "" };
    let why = format!("the host {how}came back by itself after {outage} s");
    ledger::record_return(turn, incident, has_rebooted);
    if has_work_for_releasing(incident) {
        turn.enter_phase(incident, Phase::Releasing, &why);
    } else {
        turn.close_incident(incident, Ending::Cancelled, why);
    }
}

/// Whether anything is left for the last phase, `releasing`, so that the incident cannot be closed at once.
fn has_work_for_releasing(incident: &Incident) -> bool {
    let has_changes_to_undo =
        incident.has_disabled || incident.has_forced_down || !incident.levels_off.is_empty();
    let has_tracked_guests =
        incident.has_guests_to_start_or_stop() || !incident.instances.is_empty();
    has_changes_to_undo || has_tracked_guests || incident.resumes_drain()
}

/// Whether the incident must wait for a survey that was sent after the host became healthy. Someone may have evacuated
/// the host's guests while it was down, and only Nova can show that.
fn awaits_survey(turn: &Turn<'_>, healthy_since: UtcTime) -> bool {
    let needs_survey = turn.case.decider.has_nova
        && !turn.is_unknown_to_nova()
        && turn.case.cluster_mode() != Mode::Observe;
    let is_surveyed = turn.memory.reads.last_survey().is_some_and(|survey| {
        let was_sent_since_return = turn.timer.age(survey.sent_at) <= turn.timer.age(healthy_since);
        survey.result.is_ok() && was_sent_since_return
    });
    needs_survey && !is_surveyed
}
