//! Checks, before each power-off or blocklist request, that the fence is still justified.
//!
//! A fence can be delayed for hours by a failing device or by the stop file. A restored backup can also bring back an
//! incident that ended long ago. The incident's phase alone therefore never justifies a fence.
//!
//! Every `recheck` function returns true if the fence may go ahead. Otherwise it either records what the fence waits
//! for, or moves the incident to another phase. There are two situations:
//!
//! - The host was never fenced. Then the usual conditions must still hold: a failure *verdict*, an ended grace period,
//!   and open *gates* (the safety checks).
//! - It was fenced before, and runs again. Then it is fenced only if it might write to the disks of a guest that has
//!   been evacuated, or might execute an outdated request from its message queue.

use std::time::Duration;

use super::{failed, power};
use crate::fence::{fencing, storage_fence};
use crate::ledger;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Cause, Guest, Incident, InstanceState, NeedCode, Opener, Phase, Service, Verdict,
    seconds,
};

/// Delay before an operator is notified if Nova does not show whether a running host still has evacuated guests.
const NOVA_WAIT: Duration = seconds(30);

/// Whether the fence may proceed. If it is no longer justified, the incident changes its phase.
pub(crate) fn recheck(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    // A request that has been sent cannot be taken back, so it is followed to its end.
    let has_sent_fence_request = turn
        .memory
        .attempts
        .actions()
        .any(|action| matches!(action, Action::PowerOff { .. } | Action::Blocklist { .. }));
    if has_sent_fence_request {
        return true;
    }
    // A round tries each fence level once, and a pause follows if all have failed. During that pause no level is left
    // to try, so returning true sends nothing and only lets the caller wait for the next round.
    let is_between_rounds =
        fencing::next_level(turn).is_none() && storage_fence::due_level(turn, incident).is_none();

    let was_never_fenced = incident.fenced_at.is_none() && incident.blocklist.is_none();
    if was_never_fenced {
        // A drill fences a healthy host, so no verdict applies.
        incident.drill.is_some() || recheck_still_due(turn, incident, is_between_rounds)
    } else {
        is_between_rounds || turn.is_fence_recent() || recheck_protects_a_disk(turn, incident)
    }
}

/// Whether a fence that has never been confirmed is still due. Nothing has been evacuated yet, so the verdict, the
/// grace period and the gates still apply. `is_between_rounds` means that no level is left in this round, so that
/// proceeding sends nothing.
fn recheck_still_due(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    is_between_rounds: bool,
) -> bool {
    failed::gather_for_incident(turn, incident);
    let assessment = turn.case.assess();
    if !assessment.is_due() {
        // The fence is no longer due, but the host answers nowhere. For example, it had lost its storage and has now
        // been powered off, perhaps by an operator who is about to run `confirm-off`. The incident stays in `fencing`,
        // and sends nothing until the fence is due again.
        let host = &turn.case.host;
        let verdict = assessment.verdict;
        let is_undecided = verdict == Verdict::Unknown || verdict.is_failure();
        if is_undecided && host.is_silent() && !host.answers_pings() {
            turn.note_wait("the host has fallen silent, and does not count as dead yet");
            return is_between_rounds;
        }
        let why = format!("no fence was confirmed, and the verdict is now {verdict}");
        turn.enter_phase(incident, Phase::Failed, &why);
        return false;
    }
    if is_between_rounds {
        return true;
    }
    // A gate that opens by waiting, or the stop file, only delays the fence. Any other closed gate sends the incident
    // back to `failed`.
    let mut are_gates_open = true;
    for gate in assessment.closed_gates() {
        let Some(cause) = gate.cause else { continue };
        let only_delays = gate.opened_by == Some(Opener::Waiting) || cause == Cause::StopFile;
        if !only_delays {
            let why = format!("no fence was confirmed, and {}", cause.summary());
            turn.enter_phase(incident, Phase::Failed, &why);
            return false;
        }
        turn.note_wait(cause.summary());
        are_gates_open = false;
    }
    are_gates_open
}

/// Whether a previously fenced host must be fenced again to protect a disk. This is the case only if the host may be
/// running a guest that belongs on another host, or may be about to start one.
fn recheck_protects_a_disk(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    let pace = if turn.may_act() {
        Pace::URGENT
    } else {
        Pace::Urgent(seconds(30))
    };
    turn.poll_services(pace);
    ledger::poll_survey(turn, Some(incident), pace);
    let runs_second_copy = turn.case.misplaced > 0;
    if runs_second_copy || power::runs_stray_guest(turn, incident) {
        return true;
    }
    let has_queued_request = incident.describe_queued_requests().is_some();
    // The host would execute a queued request as soon as its nova-compute starts, so there is no time to wait for Nova.
    // Nova is needed only to rule out an outdated incident from a backup, and this leader has seen the fence confirmed
    // itself.
    if has_queued_request && turn.memory.observed.confirmed_at().is_some() {
        return true;
    }
    match (turn.fresh_host_instances(), turn.fresh_service()) {
        (Some(host_instances), Some(service)) => {
            recheck_with_nova(turn, incident, host_instances, service)
        }
        _ => recheck_without_nova(turn, incident),
    }
}

/// Decides from Nova's fresh data whether to repeat the fence. If the host may stay on, the incident changes its phase.
fn recheck_with_nova(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
    service: &Service,
) -> bool {
    // The host may be starting, and may be safe to leave on. That is checked again here, because a new leader has only
    // now read Nova, and a host whose boot took too long may have come up since.
    let is_starting = is_coming_back(turn, incident);
    let is_restoring_entries = turn.memory.round.is_storage_first();
    if is_starting && !is_restoring_entries {
        let is_left_on = power::try_leave_on(turn, incident);
        if is_left_on {
            return false;
        }
    }

    // A host that has failed to come back, and that nobody has returned to service, is powered off again.
    let has_stayed_down = incident.tried_return_at.is_some()
        && service.is_forced_down
        && !turn.case.host.is_healthy();
    if has_stayed_down || may_run_evacuated_guest(incident, host_instances, service) {
        return true;
    }
    if service.is_forced_down && !incident.is_queue_harmless() {
        let has_queued_request = incident.describe_queued_requests().is_some();
        if !has_queued_request {
            turn.note_wait("Nova has not shown whether a request is queued for the host");
        }
        return has_queued_request;
    }

    // Nothing suggests that the host runs or will start an evacuated guest. Someone has returned it to service, or the
    // incident was restored from a backup.
    if needs_reboot_after_blocklist(turn, incident, service) {
        return true;
    }
    give_up_fence(turn, incident);
    false
}

/// Whether there is a sign that the host runs. After a failed return or under a blocklist, it must even be healthy.
fn is_coming_back(turn: &Turn<'_>, incident: &Incident) -> bool {
    if incident.tried_return_at.is_some() || incident.blocklist.is_some() {
        turn.case.host.is_healthy()
    } else {
        fencing::evidence_of_running(turn, incident).is_some()
    }
}

/// Whether the host is blocklisted, and has neither rebooted nor been returned to service. Its guests have lost their
/// disks, and only a reboot terminates them.
fn needs_reboot_after_blocklist(turn: &Turn<'_>, incident: &Incident, service: &Service) -> bool {
    let Some(blocklist) = &incident.blocklist else {
        return false;
    };
    // A service that is not forced down suggests that someone has returned the host. That holds only once the incident
    // has instances, because before then the decider may not have forced it down yet.
    let was_returned = !service.is_forced_down && !incident.instances.is_empty();
    let has_rebooted = turn.has_rebooted(blocklist.boot_id.as_ref());
    !has_rebooted && !was_returned
}

/// Leaves the host on, and moves the incident to the phase that returns it to service.
fn give_up_fence(turn: &mut Turn<'_>, incident: &mut Incident) {
    // Only `recovering` removes blocklist entries.
    let phase = if incident.blocklist.is_some() {
        Phase::Recovering
    } else {
        Phase::Releasing
    };
    incident.fence = None;
    incident.levels_off.clear();
    let why = "the host is running again, and has none of the evacuated guests";
    turn.enter_phase(incident, phase, why);
}

/// Whether the host may still run an evacuated guest. nova-compute completes an evacuation when it has destroyed the
/// old guest, and only then can `forced_down` be cleared.
fn may_run_evacuated_guest(
    incident: &Incident,
    host_instances: HostInstances<'_>,
    service: &Service,
) -> bool {
    if !host_instances.is_cleaned_up() {
        return true;
    }
    if !service.is_forced_down {
        return false;
    }
    let has_open_evacuation = incident.any_instance(|instance| {
        instance.is_in_flight() || instance.state == InstanceState::Unanswered
    });
    has_open_evacuation
        || host_instances.own_guests().any(|guest| {
            let has_left = host_instances.resident(&guest.instance).is_none();
            has_left && is_evacuated(incident, guest)
        })
}

/// Decides whether to repeat the fence when Nova's data is unavailable, and only the agent's list is left.
fn recheck_without_nova(turn: &mut Turn<'_>, incident: &Incident) -> bool {
    turn.note_wait("Nova has not shown whether the host has evacuated guests");
    let will_nova_answer = turn.case.nova.error.is_none() && turn.service().is_some();
    if will_nova_answer {
        return false;
    }
    turn.poll_guests();
    if let Some(list) = turn.guests_since(incident.phase_since)
        && list.is_complete
    {
        // An active guest that this incident does not know suggests that the host has received instances since. It is
        // then back in service, and its nova-compute has already taken whatever was queued.
        let runs_unknown_guest = list
            .guests
            .iter()
            .any(|guest| guest.is_active() && !incident.instances.contains_key(&guest.instance));
        let may_have_queued_request = !incident.is_queue_harmless() && !runs_unknown_guest;
        let runs_evacuated_guest = list
            .guests
            .iter()
            .any(|guest| is_evacuated(incident, guest));
        if may_have_queued_request || runs_evacuated_guest {
            return true;
        }
    }
    if turn.timer.age(incident.phase_since) >= NOVA_WAIT {
        let message = "the fenced host is running, and Nova does not show whether someone has returned it to service; unless they have, power it off";
        turn.raise_need(NeedCode::NovaRefuses, message);
    }
    false
}

/// Whether a guest is active although this incident has requested or observed its evacuation.
fn is_evacuated(incident: &Incident, guest: &Guest) -> bool {
    let instance = incident.instances.get(&guest.instance);
    guest.is_current
        && guest.is_active()
        && instance
            .is_some_and(|instance| instance.destination.is_some() || instance.is_in_flight())
}
