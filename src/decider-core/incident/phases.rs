//! Opens incidents and moves them through their phases.
//!
//! ```text
//! failed → fencing → fenced → evacuating → evacuated → recovering → releasing → closed
//!    │        ↑────────┴──────────┴───────────┘                        ↑
//!    └─────────────────────────────────────────────────────────────────┘
//! ```
//!
//! - `failed` → `fencing`: the grace period has ended and all gates are open.
//! - `failed` → `releasing`: the host came back by itself. An incident for a mere reboot begins there.
//! - `fencing` → `failed`: no fence was confirmed, and the verdict or a gate has changed.
//! - `fencing` → `releasing`: a host that was fenced is running, and has none of the evacuated guests.
//! - `fencing` → `fenced`: a device or an operator confirmed that the host is off, or Ceph that it is blocklisted.
//! - `fenced` → `evacuating`: its Nova service is forced down.
//! - `evacuating` → `evacuated`: two surveys show nothing left to do.
//! - back to `fencing`: a host that must be off is running again, or a blocklist entry is missing.
//! - back to `fenced`: a host that was only blocklisted is confirmed off.
//! - from `fenced` on → `recovering`: `recover` was ordered, or `power` wants the host on.
//! - `recovering` → `releasing`: the host has booted, and has passed its probation or has guests to start.
//! - `recovering` → `fencing`: the host runs a duplicate, its return has failed or proved unsafe, or it has
//!   [open records](super::open_records).
//! - `releasing` → `failed`: it has failed again, or runs a duplicate.
//!
//! `draining` describes the phases of a drain.

use super::{
    boot_risks, drill, failed, justification, lost_fence, off_cause, open_records, power,
    power_plan, queued, recovering, releasing, watchdog,
};
use crate::drain::draining;
use crate::fence::{fencing, storage_fence};
use crate::guests::{
    connections, evacuating, instance_needs, lost, lost_requests, reconciler, reserves,
};
use crate::host::boots::Reboot;
use crate::host::wanted;
use crate::judge::grace;
use crate::ledger;
use crate::turn::{Pace, Turn};
use crate::{Action, EventKind, Incident, Phase, Verdict, backoff};

/// Opens an incident if the host has failed, or has been unreachable for `WAIT_MAX` without a verdict.
pub(crate) fn open(turn: &mut Turn<'_>, id: u64) -> Option<Incident> {
    let case = &turn.case;
    // A query such as `explain` also surveys a host, and must not open an incident by what it finds. An incident
    // therefore needs a sign of trouble that the decider watches by itself: a failure verdict, silence, or a Nova
    // service that is down.
    let shows_trouble = turn.finding.verdict.is_failure()
        || case.host.is_silent()
        || turn.memory.observed.service_down_at().is_some();
    let is_due = shows_trouble && !case.record.is_abandoned && turn.needs_incident();
    // A host that runs a second copy of another host's guest always gets an incident, even if an operator has abandoned
    // its last one, because two copies may write to one disk.
    let runs_second_copy = case.misplaced > 0;
    if !is_due && !runs_second_copy && !lost_fence::exists(turn, None) {
        return None;
    }
    let verdict = if turn.finding.verdict.is_failure() {
        turn.finding.verdict
    } else {
        Verdict::Unknown
    };
    let incident = turn.new_incident(id, verdict);
    let mut message = format!("{}: {}", incident.verdict, turn.finding.evidence);
    if let Some(duplication) = case.describe_duplicates() {
        message += &format!("; {duplication}");
    }
    if let Some(grace) = grace::grace(case, turn.finding.verdict)
        && grace.remaining_seconds > 0
    {
        message += &format!("; the grace period ends in {} s", grace.remaining_seconds);
    }
    if let Some(remark) = case.describe_masakari() {
        message += &format!("; {remark}");
    }
    turn.journal(EventKind::Opened, message);
    Some(incident)
}

/// Schedules a restart of the guests that a reboot has stopped. Uses the host's open incident, or opens a new one.
pub(crate) fn handle_reboot(
    turn: &mut Turn<'_>,
    incident: &mut Option<Incident>,
    id: u64,
    reboot: Reboot,
) {
    let incident = incident.get_or_insert_with(|| {
        let count = reboot.stopped.len();
        let message = format!("rebooted: guests that were running: {count}");
        turn.journal(EventKind::Opened, message);
        Incident {
            phase: Phase::Releasing,
            returned_at: Some(turn.timer.now),
            ..turn.new_incident(id, Verdict::Rebooted)
        }
    });
    ledger::record_reboot(incident, reboot, turn.timer.now);
    // An earlier survey may still show these guests as running.
    turn.memory.reads.discard_survey();
}

/// Runs the incident's current phase. If the phase changes, runs the new phase too, until a phase has to wait.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    // A decider never fences its own host, so it releases its lease for a standby to do that.
    if turn.is_handing_over() {
        let needs_fence = turn.must_be_fenced() || incident.phase == Phase::Fencing;
        if needs_fence {
            turn.send_read(Action::HandOver, Pace::URGENT);
        }
    }
    queued::track_departures(turn, incident);
    if let Some(host_instances) = turn.host_instances() {
        let is_cleaned_up = host_instances.unclosed_records() == 0;
        turn.memory.observed.on_evacuations_surveyed(is_cleaned_up);
    }
    storage_fence::track_entries(turn, incident);
    lost_fence::adopt(turn, incident);
    off_cause::track(turn, incident);
    turn.copy_incident_to_case(Some(incident));
    lost_requests::roll_back_detaches(turn, incident);
    run_phases_until_one_waits(turn, incident);

    // These matter in several phases.
    if matches!(incident.phase, Phase::Recovering | Phase::Releasing) && incident.closed.is_none() {
        lost::reset_late_failures(turn, incident);
    }
    if incident.closed.is_none() {
        reconciler::start_on_unhealthy_host(turn, incident);
    }
    reserves::advance(turn, incident);
    queued::advance(turn, incident);
    let is_fenced_and_not_back = incident.fenced_at.is_some() && incident.phase < Phase::Releasing;
    if is_fenced_and_not_back {
        boot_risks::update(turn, incident);
        boot_risks::contain(turn, incident);
        connections::watch_waiting_instances(turn, incident);
    } else {
        incident.forget_boot_risks();
    }
    power_plan::report(turn, incident);
    report_if_unable_to_act(turn, incident);
    watchdog::check(turn, incident);
}

fn run_phases_until_one_waits(turn: &mut Turn<'_>, incident: &mut Incident) {
    // The bound ensures that the step ends even if two phases keep entering each other.
    for _ in Phase::ALL {
        let phase = incident.phase;
        // Only the phase in which the incident stays has needs and waits to report.
        turn.discard_needs_and_waits();
        run_phase(turn, incident);
        if incident.phase == phase {
            break;
        }
    }
}

/// Says why the decider may change nothing at present, if the incident's phase depends on changes.
fn report_if_unable_to_act(turn: &mut Turn<'_>, incident: &Incident) {
    let is_waiting_anyway = matches!(
        incident.phase,
        Phase::Failed | Phase::Evacuated | Phase::Degraded | Phase::Drained
    );
    if is_waiting_anyway {
        return;
    }
    turn.report_suspension();
    if let Some(cause) = turn.case.reason_not_to_act() {
        turn.replace_waits(cause.summary());
    }
}

/// Runs the incident's current phase once: checks the host, brings it to its wanted state, and does the phase's work.
fn run_phase(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.phase >= Phase::Recovering {
        incident.is_cycling = false;
    }
    // A host can fail while it is being drained. Once it has been fenced, the incident is a failover, and the drain is
    // dropped so that it is not resumed later.
    if incident.fenced_at.is_some() {
        incident.drain = None;
    }
    // Before a phase sends any request, check that the host is still as the phase assumes.
    let phase = incident.phase;
    match phase {
        Phase::Fenced | Phase::Evacuating | Phase::Evacuated => watch_fenced_host(turn, incident),
        Phase::Recovering => watch_recovering_host(turn, incident),
        Phase::Releasing => watch_released_host(turn, incident),
        _ => {}
    }
    if incident.phase != phase {
        return;
    }

    // Each phase wants the host in a certain state. In `fenced`, for example, its Nova service must be forced down.
    let is_as_wanted = wanted::reconcile(turn, incident);
    match incident.phase {
        Phase::Failed => advance_failed(turn, incident),
        Phase::Fencing => advance_fencing(turn, incident),
        Phase::Fenced if is_as_wanted => {
            let why = "the Nova service is forced down";
            turn.enter_phase(incident, Phase::Evacuating, why);
        }
        Phase::Fenced => read_for_evacuation(turn, incident),
        Phase::Evacuated if incident.drill.is_some() => return_drilled_host(turn, incident),
        Phase::Evacuating | Phase::Evacuated => {
            if let Some(summary) = evacuating::advance(turn, incident) {
                power_plan::enter_evacuated(turn, incident, &summary);
            }
            open_records::count_before_boot(turn, incident);
            power::return_if_wanted(turn, incident);
            instance_needs::raise_needs(turn, incident, power::is_expected_back(turn, incident));
        }
        Phase::Recovering => recovering::advance(turn, incident),
        Phase::Releasing => releasing::advance(turn, incident, is_as_wanted),
        Phase::Degraded | Phase::Draining | Phase::Drained => draining::advance(turn, incident),
    }
}

/// Ends a drill by bringing the host back. A host that is only blocklisted must reboot first, so the drill waits until
/// it has been powered off, or every attempt to do so has failed once.
fn return_drilled_host(turn: &mut Turn<'_>, incident: &mut Incident) {
    let awaits_power_off =
        incident.is_storage_fenced() && !turn.memory.round.has_any_round_failed();
    if !awaits_power_off {
        let why = "the drill brings the host back";
        turn.enter_phase(incident, Phase::Recovering, why);
    }
}

/// Keeps a fence in force. At a sign of the host, the incident goes to `fencing` if the host must be off, and otherwise
/// to `recovering`.
fn watch_fenced_host(turn: &mut Turn<'_>, incident: &mut Incident) {
    if power::is_starting(turn, incident) && !turn.is_powering_off() {
        // A blocklisted host that runs stays in this phase, so it would be counted in every step.
        if !incident.is_storage_fenced() {
            incident.unrequested_boots += 1;
        }
        let is_left_on = power::try_leave_on(turn, incident);
        if is_left_on {
            return;
        }
    }
    if incident.is_storage_fenced() {
        watch_blocklisted_host(turn, incident);
    } else if let Some(sign) = fencing::evidence_of_running(turn, incident) {
        let why = format!("the fenced host is running: {sign}");
        fencing::fence_again(turn, incident, &why);
    }
}

/// Keeps the host's blocklist entries in place, and powers it off too if that is needed. A blocklist holds even if the
/// host runs, so the evacuations go on during the power-off.
fn watch_blocklisted_host(turn: &mut Turn<'_>, incident: &mut Incident) {
    let is_fencing_again = storage_fence::fence_again_if_entry_missing(turn, incident);
    if is_fencing_again {
        return;
    }
    storage_fence::watch_entries(turn, incident);
    let should_power_off = storage_fence::decide_power_off(turn, incident);
    if !should_power_off {
        return;
    }
    let is_justified = justification::recheck(turn, incident);
    if is_justified {
        fencing::try_power(turn, incident);
    }
}

/// Fences a recovering host again if it runs a guest of another host.
fn watch_recovering_host(turn: &mut Turn<'_>, incident: &mut Incident) {
    // A duplicate is a guest that runs both here and on the host where Nova has it. While this host is blocklisted, its
    // copy cannot write to Ceph, so a duplicate alone is a reason to fence only without a blocklist.
    let runs_second_copy = turn.case.misplaced > 0;
    if runs_second_copy
        && incident.blocklist.is_none()
        && let Some(why) = turn.case.describe_duplicates()
    {
        fencing::fence_again(turn, incident, why);
    } else if power::runs_stray_guest(turn, incident) {
        fencing::fence_again(turn, incident, "the host runs a guest of another host");
    }
}

/// Returns the incident to `failed` after a new failure, a long time without a sign of the host, or a duplicate.
fn watch_released_host(turn: &mut Turn<'_>, incident: &mut Incident) {
    let runs_second_copy = turn.case.misplaced > 0;
    if turn.finding.verdict.is_failure() || turn.is_missing() {
        turn.fail_again(incident, "the host has failed again");
    } else if runs_second_copy && let Some(why) = turn.case.describe_duplicates() {
        turn.fail_again(incident, why);
    }
}

/// Runs the phase `failed`, either for a drill or for a real failure.
fn advance_failed(turn: &mut Turn<'_>, incident: &mut Incident) {
    let runs_second_copy = turn.case.misplaced > 0;
    let is_real_failure = turn.finding.verdict.is_failure() || runs_second_copy;
    if !is_real_failure && let Some(drill) = incident.drill.clone() {
        drill::prepare(turn, incident, &drill);
        return;
    }
    // A real failure supersedes a drill.
    incident.drill = None;
    turn.copy_incident_to_case(Some(incident));
    failed::advance(turn, incident);
}

/// Runs the phase `fencing`. Evacuations may have been requested before the host had to be fenced again, so their
/// answers are still applied.
fn advance_fencing(turn: &mut Turn<'_>, incident: &mut Incident) {
    evacuating::apply_answers(turn, incident);
    turn.refresh_rights();
    try_fence_levels(turn, incident);
    if incident.tried_return_at.is_some() && turn.outbox.needs().is_empty() {
        // The host is being fenced again after an attempt to bring it back. The guests that needed it are still down,
        // so the needs of the previous step stay raised.
        turn.keep_needs(incident);
    }
}

/// Reads what the first evacuation request needs, while the Nova service is being forced down.
fn read_for_evacuation(turn: &mut Turn<'_>, incident: &Incident) {
    let pace = Pace::Urgent(backoff(turn.timer.age(incident.phase_since)));
    ledger::poll_survey(turn, Some(incident), pace);
    connections::read_ahead(turn);
    if let Some(level) = fencing::watched_level(&turn.case, incident) {
        turn.poll_power(&level, pace);
    }
}

/// Tries the verified power levels in order, then the storage level, and last a power level that was deferred because
/// it did not answer. Stops as soon as a level confirms the fence.
fn try_fence_levels(turn: &mut Turn<'_>, incident: &mut Incident) {
    if turn.case.is_own_host() {
        turn.report_own_host();
        return;
    }
    let is_justified = justification::recheck(turn, incident);
    if is_justified {
        match storage_fence::due_level(turn, incident) {
            Some(level) => storage_fence::try_level(turn, incident, &level),
            None => fencing::try_power(turn, incident),
        }
    }
    fencing::report_failure(turn, incident);
}
