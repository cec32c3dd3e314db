//! Checks, before each power-off or blocklist request, that the fence is still justified.
//!
//! A fence can be delayed for hours by a failing device or by the stop file. A restored backup can also bring back an
//! incident that ended long ago. The incident's phase alone therefore never justifies a fence.
//!
//! [`recheck`] reaches a [`Decision`] and applies it. There are three situations:
//!
//! - The host was never fenced. Then the usual conditions must still hold: a failure verdict, an ended grace period,
//!   and open gates.
//! - It was fenced before, and runs again. Then it is fenced only if it might write to the disks of a guest that has
//!   been evacuated, or might execute an outdated request from its message queue.
//! - It is being cycled for its [open records](super::open_records). Then it must still be empty.

use super::{boot_risks, failed, open_records, power};
use crate::fence::{fencing, storage_fence};
use crate::ledger;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Assessment, BLOCKED_MAX, Cause, Guest, Host, Incident, InstanceState, NeedCode, Opener,
    Phase, Power, ROUTINE_INTERVAL, RiskKind, Service, Verdict,
};

/// What becomes of the fence in this step.
enum Decision {
    Proceed,
    /// Nothing is sent, and the fence is checked again in the next step.
    Wait,
    /// The host has never been fenced, and no longer may be, for this reason.
    BackToFailed(String),
    /// The host is booting safely, and its incident has already moved to `recovering`.
    LeftBooting,
    /// The host is running again, and endangers no disk.
    GiveUp,
}

/// Whether the fence may proceed. If it is no longer justified, the incident changes its phase.
pub(crate) fn recheck(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    match decide(turn, incident) {
        Decision::Proceed => return true,
        Decision::Wait | Decision::LeftBooting => {}
        Decision::BackToFailed(why) => turn.enter_phase(incident, Phase::Failed, &why),
        Decision::GiveUp => give_up_fence(turn, incident),
    }
    false
}

fn decide(turn: &mut Turn<'_>, incident: &mut Incident) -> Decision {
    // A request that has been sent cannot be taken back, so it is followed to its end.
    let has_sent_fence_request = turn
        .memory
        .attempts
        .actions()
        .any(|action| matches!(action, Action::PowerOff { .. } | Action::Blocklist { .. }));
    if has_sent_fence_request {
        return Decision::Proceed;
    }
    if incident.is_cycling && incident.phase == Phase::Fencing {
        return decide_cycle(turn, incident);
    }
    // A round tries each level once, and a pause follows if all have failed. Proceeding during that pause sends
    // nothing, and only lets the caller start the next round when it is due.
    let is_between_rounds =
        fencing::next_level(turn).is_none() && storage_fence::due_level(turn, incident).is_none();

    let was_never_fenced = incident.fenced_at.is_none() && incident.blocklist.is_none();
    if was_never_fenced {
        return decide_first_fence(turn, incident, is_between_rounds);
    }
    // A host whose fence has only just been confirmed cannot have been returned to service since.
    if is_between_rounds || turn.is_fence_recent() {
        return Decision::Proceed;
    }
    decide_repeated_fence(turn, incident)
}

/// Decides about the power cycle of a healthy host, which is given up at the first obstacle.
fn decide_cycle(turn: &mut Turn<'_>, incident: &mut Incident) -> Decision {
    turn.poll_services(Pace::URGENT);
    ledger::poll_survey(turn, Some(incident), Pace::URGENT);
    let (Some(host_instances), Some(_)) = (turn.fresh_host_instances(), turn.fresh_service())
    else {
        turn.note_wait("Nova has not shown that the host is still empty");
        return Decision::Wait;
    };
    if open_records::is_cycle_harmless(turn, host_instances) && incident.levels_off.is_empty() {
        return proceed_unless_paused(turn, incident);
    }
    turn.enter_phase(incident, Phase::Recovering, "the power cycle is given up");
    Decision::LeftBooting
}

/// The decision about a power-off that protects no disk.
fn proceed_unless_paused(turn: &mut Turn<'_>, incident: &Incident) -> Decision {
    if turn.is_power_off_paused(incident) {
        turn.note_wait(Cause::Paused.summary());
        return Decision::Wait;
    }
    Decision::Proceed
}

/// Decides about a fence that has never been confirmed. Nothing has been evacuated yet, so the verdict, the grace
/// period and the gates still apply. While `is_between_rounds`, proceeding sends nothing.
fn decide_first_fence(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    is_between_rounds: bool,
) -> Decision {
    // A drill fences a healthy host, so no verdict applies.
    if incident.drill.is_some() {
        return Decision::Proceed;
    }
    failed::gather_for_incident(turn, incident);
    let assessment = turn.case.assess();
    let is_due = assessment.is_due();
    if !is_due {
        let verdict = assessment.verdict;
        if !may_soon_count_as_dead(&turn.case.host, verdict) {
            let why = format!("no fence was confirmed, and the verdict is now {verdict}");
            return Decision::BackToFailed(why);
        }
        turn.note_wait("the host has fallen silent, and does not count as dead yet");
    }
    if is_between_rounds {
        Decision::Proceed
    } else if is_due {
        decide_by_gates(turn, &assessment)
    } else {
        Decision::Wait
    }
}

/// Whether the host answers nowhere, and nothing shows that it works. For example, it had lost its storage and has now
/// been powered off, perhaps by an operator who is about to run `confirm-off`. Its incident then stays in `fencing`.
fn may_soon_count_as_dead(host: &Host, verdict: Verdict) -> bool {
    let may_have_failed = verdict == Verdict::Unknown || verdict.is_failure();
    may_have_failed && host.is_silent() && !host.answers_pings()
}

/// A gate that opens by waiting, or the stop file, only delays the fence. Any other closed gate ends it.
fn decide_by_gates(turn: &mut Turn<'_>, assessment: &Assessment) -> Decision {
    let mut decision = Decision::Proceed;
    for gate in assessment.closed_gates() {
        let Some(cause) = gate.cause else { continue };
        let only_delays = gate.opened_by == Some(Opener::Waiting) || cause == Cause::StopFile;
        if !only_delays {
            let why = format!("no fence was confirmed, and {}", cause.summary());
            return Decision::BackToFailed(why);
        }
        turn.note_wait(cause.summary());
        decision = Decision::Wait;
    }
    decision
}

/// Decides whether a previously fenced host must be fenced again to protect a disk. This is the case only if the host
/// may be running a guest that belongs on another host, or may be about to start one.
fn decide_repeated_fence(turn: &mut Turn<'_>, incident: &mut Incident) -> Decision {
    let pace = if turn.may_act() {
        Pace::URGENT
    } else {
        Pace::Urgent(ROUTINE_INTERVAL)
    };
    turn.poll_services(pace);
    ledger::poll_survey(turn, Some(incident), pace);
    let runs_second_copy = turn.case.misplaced > 0;
    if runs_second_copy || power::runs_stray_guest(turn, incident) {
        return Decision::Proceed;
    }
    // The host would execute a queued request as soon as its nova-compute starts, so there is no time to wait for Nova.
    // Nova is needed only to rule out an outdated incident from a backup, which a leader that saw the fence cannot
    // have.
    let has_leader_seen_fence = turn.memory.observed.fence_confirmed_at().is_some();
    if incident.describe_queued_requests().is_some() && has_leader_seen_fence {
        return Decision::Proceed;
    }
    match (turn.fresh_host_instances(), turn.fresh_service()) {
        (Some(host_instances), Some(service)) => {
            decide_with_nova(turn, incident, host_instances, service)
        }
        _ => decide_without_nova(turn, incident),
    }
}

/// Decides from Nova's fresh data whether to repeat the fence.
fn decide_with_nova(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
    service: &Service,
) -> Decision {
    // The host may be starting, and may be safe to leave on. That is checked again here, because a new leader has only
    // now read Nova, and a host whose boot took too long may have come up since.
    let is_restoring_blocklist = turn.memory.round.is_storage_first();
    if is_coming_back(turn, incident) && !is_restoring_blocklist {
        let is_left_on = power::try_leave_on(turn, incident);
        if is_left_on {
            return Decision::LeftBooting;
        }
    }

    boot_risks::update(turn, incident);
    let has_second_writer = incident.boot_risk(RiskKind::is_second_writer).is_some();
    if service.is_forced_down && has_second_writer {
        return Decision::Proceed;
    }
    // A service that is still forced down shows that nobody has returned the host to service.
    let has_failed_to_return = incident.tried_return_at.is_some() && !turn.case.host.is_healthy();
    let is_off = turn.case.power == Some(Power::Off);
    let is_in_the_way = has_failed_to_return || is_off || power::is_boot_unwelcome(turn, incident);
    if service.is_forced_down && is_in_the_way {
        let endangers_a_disk = !incident.may_boot() || power::runs_old_boot(turn, incident);
        return if endangers_a_disk {
            Decision::Proceed
        } else {
            proceed_unless_paused(turn, incident)
        };
    }
    if may_run_evacuated_guest(incident, host_instances, service) {
        return Decision::Proceed;
    }
    if service.is_forced_down
        && let Some(unknown) = incident.describe_unknown_queue()
    {
        turn.note_wait(unknown);
        return Decision::Wait;
    }
    if needs_reboot_after_blocklist(turn, incident, service) {
        return Decision::Proceed;
    }
    // Someone has returned the host to service, or the incident was restored from a backup.
    Decision::GiveUp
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
    incident.give_up_fence();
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
            has_left && is_active_despite_evacuation(incident, guest)
        })
}

/// Decides whether to repeat the fence when Nova's data is unavailable, and only the agent's list is left.
fn decide_without_nova(turn: &mut Turn<'_>, incident: &Incident) -> Decision {
    turn.note_wait("Nova has not shown whether the host has evacuated guests");
    let will_nova_answer = turn.case.nova.error.is_none() && turn.service().is_some();
    if will_nova_answer {
        return Decision::Wait;
    }
    turn.poll_guests();
    if does_guest_list_show_danger(turn, incident) {
        return Decision::Proceed;
    }
    if turn.timer.age(incident.phase_since) >= BLOCKED_MAX {
        let message = "the fenced host is running, and Nova does not show whether someone has returned it to service; unless they have, power it off";
        turn.raise_need(NeedCode::NovaRefuses, message);
    }
    Decision::Wait
}

/// Whether the agent's complete list of guests shows that the host runs an evacuated guest, or may yet start one.
fn does_guest_list_show_danger(turn: &Turn<'_>, incident: &Incident) -> bool {
    let Some(list) = turn.guests_since(incident.phase_since) else {
        return false;
    };
    if !list.is_complete {
        return false;
    }
    // An active guest that this incident does not know suggests that the host has received instances since. It is then
    // back in service, and its nova-compute has already taken whatever was queued.
    let seems_back_in_service = list
        .guests
        .iter()
        .any(|guest| guest.is_active() && !incident.instances.contains_key(&guest.instance));
    let may_have_queued_request = !incident.is_queue_harmless() && !seems_back_in_service;
    let runs_evacuated_guest = list
        .guests
        .iter()
        .any(|guest| is_active_despite_evacuation(incident, guest));
    may_have_queued_request || runs_evacuated_guest
}

/// Whether a guest is active although this incident has requested or observed its evacuation.
fn is_active_despite_evacuation(incident: &Incident, guest: &Guest) -> bool {
    let instance = incident.instances.get(&guest.instance);
    guest.is_current
        && guest.is_active()
        && instance
            .is_some_and(|instance| instance.destination.is_some() || instance.is_in_flight())
}
