//! The `recovering` phase: powers a fenced host on and waits until its storage has been stable for the probation
//! period. A host on which guests wait moves on as soon as it is healthy, and spends its probation in `releasing`.
//!
//! [`advance`] runs in every step. `incident.fence` is set until the host is powered on. A host can return by an
//! operator's command, or *by itself*: the decider has powered it on, or it has just started.

use std::time::Duration;

use super::{boot_risks, booting, open_records, power, power_plan};
use crate::fence::{fencing, storage_fence, unblocking};
use crate::guests::{instance_needs, reconciler};
use crate::host::wanted;
use crate::ledger;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{BOOT_TIME, Cause, FOLLOWING_INTERVAL, Incident, NeedCode, Phase, RiskKind};

/// Powers the host on and waits for its probation period to pass.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.age(incident.phase_since);
    let is_down = turn.case.host.is_silent() || turn.finding.verdict.is_failure();
    if is_down && was_returned_to_service(turn, incident) {
        start_over(turn, incident);
        return;
    }
    boot_risks::update(turn, incident);
    if incident.is_returning_by_itself() {
        watch_unordered_return(turn, incident);
        if incident.phase != Phase::Recovering {
            return;
        }
        instance_needs::raise_needs(turn, incident, power::is_expected_back(turn, incident));
    } else if let Some(why) = booting::poll_ordered_boot(turn, incident) {
        incident.returns += 1;
        fencing::fence_again(turn, incident, &why);
        return;
    }
    watch_blocklist(turn, incident);
    if incident.phase != Phase::Recovering {
        return;
    }

    let pace = Pace::following(waited);
    ledger::poll_survey(turn, Some(incident), pace);
    let host_instances = turn.fresh_host_instances();
    if let Some(host_instances) = host_instances {
        // An owner can start an instance on the host before its probation has ended, so the ledger is kept up to date
        // in this phase too.
        ledger::update_goals(turn, incident, host_instances);
    }
    reconciler::advance(turn, incident);

    // Without a fresh survey, the host is neither powered on nor removed from the blocklist.
    let mut is_safe_to_return = false;
    if let Some(host_instances) = host_instances {
        if let Some(why) = reason_to_fence_again(incident, host_instances) {
            fencing::fence_again(turn, incident, &why);
            return;
        }
        let is_still_fenced = incident.fence.is_some();
        if is_still_fenced && let Some(risk) = incident.boot_risk(RiskKind::refuses_recover) {
            let why = format!("not powering on: {}", risk.message);
            turn.enter_phase(incident, Phase::Evacuating, &why);
            return;
        }
        is_safe_to_return = incident.may_boot();
    }
    if turn.is_return_held_by_maintenance(incident) {
        turn.note_wait("the host's maintenance has not ended");
        return;
    }
    if turn.is_power_on_paused(incident) {
        turn.note_wait(Cause::Paused.summary());
        return;
    }
    if is_safe_to_return && turn.may_act() {
        unblocking::remove_precaution(turn, incident);
        wanted::power_on(turn, incident);
    }
    await_return(turn, incident, host_instances, waited, is_safe_to_return);
}

/// Handles a host that is down, although it has been put back in service since its fence. Either someone did that by
/// hand, or this incident was restored from a backup. The recorded fence says nothing about the new failure, so it is
/// forgotten, and the incident starts again in `failed`.
fn start_over(turn: &mut Turn<'_>, incident: &mut Incident) {
    incident.discard_fence();
    turn.fail_again(
        incident,
        "the host was back in service, and has failed again",
    );
}

/// Whether the host has rebooted, and someone else has undone the decider's changes to its Nova service.
fn was_returned_to_service(turn: &Turn<'_>, incident: &Incident) -> bool {
    incident.has_forced_down
        && turn.has_rebooted(incident.boot_id.as_ref())
        && turn
            .fresh_service()
            .is_some_and(|service| !service.is_forced_down && !service.is_disabled_for(incident.id))
}

/// Ends a return that no operator has ordered, if the host must stay off after all, or be fenced again.
fn watch_unordered_return(turn: &mut Turn<'_>, incident: &mut Incident) {
    let is_still_fenced = incident.fence.is_some();
    if is_still_fenced && let Some(why) = power_plan::reason_to_stay_off(turn, incident) {
        turn.enter_phase(
            incident,
            Phase::Evacuating,
            &format!("the host stays off {why}"),
        );
        return;
    }
    if let Some(why) = booting::poll_for_interruption(turn, incident) {
        fencing::fence_again(turn, incident, &why);
    }
}

/// Fences the host again if a blocklist entry goes missing while it is still needed.
///
/// The host may have the old copy of a guest that now runs elsewhere, until its nova-compute destroys that copy.
/// Meanwhile the Ceph blocklist may be all that keeps the copy from writing to the guest's disks.
fn watch_blocklist(turn: &mut Turn<'_>, incident: &mut Incident) {
    let has_old_guests = turn.host_instances().is_some_and(|host_instances| {
        !host_instances.is_cleaned_up()
            && host_instances
                .own_guests()
                .any(|guest| incident.has_moved(&guest.instance))
    });
    if has_old_guests
        && let Some(blocklist) = &incident.blocklist
        && turn
            .memory
            .attempts
            .get(&blocklist.remove_action())
            .is_none()
    {
        turn.poll_blocklist(&blocklist.cluster, Pace::Urgent(FOLLOWING_INTERVAL));
        storage_fence::fence_again_if_entry_missing(turn, incident);
    }
}

/// Returns why a host that is already on must not finish its boot: a queued request, or a lost mount.
fn reason_to_fence_again(incident: &Incident, host_instances: HostInstances<'_>) -> Option<String> {
    if incident.fence.is_some() {
        return None;
    }
    // The host was powered on before the decider learned that a request may be queued for it. Its nova-compute has not
    // cleaned up yet, and would execute that request when it starts. Without a blocklist, only another power-off
    // protects the disks. No blocklist keeps nova-compute from deleting disks in a shared directory.
    let would_take_requests = incident.blocklist.is_none() && !host_instances.is_cleaned_up();
    let risk = incident.boot_risk(|kind| {
        kind == RiskKind::LostMount || (kind == RiskKind::QueuedRequest && would_take_requests)
    })?;
    Some(risk.message.clone())
}

/// Removes any blocklist entries, and enters `releasing` once the host is back. Otherwise reports what it lacks.
///
/// `waited` is the time in this phase. The entries are removed only if `is_safe_to_return`: a fresh survey shows no
/// reason to keep the host off.
fn await_return(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: Option<HostInstances<'_>>,
    waited: Duration,
    is_safe_to_return: bool,
) {
    let progress = Progress::assess(turn, incident, host_instances, waited);
    let has_had_time_to_clean_up = progress.has_passed_probation || progress.is_overdue;
    let removal_problem =
        unblocking::remove_entries(turn, incident, has_had_time_to_clean_up, is_safe_to_return);
    if let Some(problem) = removal_problem {
        turn.raise_need(NeedCode::RecoveryStalled, problem);
        return;
    }

    let is_fence_undone = incident.blocklist.is_none() && incident.levels_off.is_empty();
    let is_back = turn.case.host.is_healthy() && progress.has_rebooted && is_fence_undone;
    let may_release = progress.is_complete() || can_start_waiting_guests(incident, host_instances);
    if is_back && open_records::is_another_boot_needed(turn, incident) && !progress.is_overdue {
        open_records::cycle_once_started(turn, incident);
    } else if is_back && may_release {
        begin_releasing(turn, incident, &progress);
    } else {
        report_what_is_missing(turn, incident, &progress);
    }
}

/// How far the host has come on its way back.
struct Progress {
    /// Also true if the host's boot ID at its failure is unknown.
    has_rebooted: bool,
    has_passed_probation: bool,
    /// Whether nova-compute has destroyed its old copies of the evacuated guests; None without a fresh survey.
    has_cleaned_up: Option<bool>,
    /// Whether the return has taken so long that an operator should look at it.
    is_overdue: bool,
}

impl Progress {
    fn assess(
        turn: &Turn<'_>,
        incident: &Incident,
        host_instances: Option<HostInstances<'_>>,
        waited: Duration,
    ) -> Progress {
        let mut limit = BOOT_TIME;
        if turn.case.host.is_healthy() {
            limit += turn.case.policy.recovery_probation;
        }
        Progress {
            has_rebooted: incident.boot_id.is_none()
                || turn.has_rebooted(incident.boot_id.as_ref()),
            has_passed_probation: turn.has_passed_probation(),
            has_cleaned_up: host_instances.map(HostInstances::is_cleaned_up),
            is_overdue: waited >= limit,
        }
    }

    fn is_complete(&self) -> bool {
        self.has_rebooted && self.has_passed_probation && self.has_cleaned_up == Some(true)
    }
}

/// Whether guests wait on the host, and may be started now. They stay down until `releasing` starts them, so they do
/// not wait for the probation. Nor do they wait for Nova to record the clean-up, if the agent no longer lists an old
/// copy.
fn can_start_waiting_guests(
    incident: &Incident,
    host_instances: Option<HostInstances<'_>>,
) -> bool {
    incident.fence.is_none()
        && incident.has_waiting_guests()
        && host_instances.is_some_and(HostInstances::has_no_old_guest)
}

fn begin_releasing(turn: &mut Turn<'_>, incident: &mut Incident, progress: &Progress) {
    incident.revoke_fence();
    incident.is_on_probation = !progress.has_passed_probation;
    let why = if progress.has_passed_probation {
        "the host has booted and its storage is stable"
    } else {
        "the host has booted, and its guests need not wait for its probation"
    };
    turn.enter_phase(incident, Phase::Releasing, why);
}

/// Raises a need if the return has stalled, and otherwise records what it waits for.
fn report_what_is_missing(turn: &mut Turn<'_>, incident: &Incident, progress: &Progress) {
    // Only the blocklist entries remain to be removed, and `await_return` reports any problem with that.
    if progress.is_complete() && incident.blocklist.is_some() {
        return;
    }
    let is_stable = progress.has_passed_probation;
    // A slow Nova leaves moments without a fresh survey. The last one stands for those, so that the message is steady.
    let had_cleaned_up = turn.host_instances().map(HostInstances::is_cleaned_up);
    let stall = if is_stable && !progress.has_rebooted {
        "the host has not rebooted since it failed, so it may still run evacuated guests; reboot it"
    } else if is_stable && had_cleaned_up == Some(false) {
        "nova-compute has not cleaned up the evacuated guests; restart it"
    } else if progress.is_overdue {
        "the host is not back with stable storage; check its power and console"
    } else if is_stable && had_cleaned_up.is_none() && incident.has_need(NeedCode::RecoveryStalled)
    {
        // An earlier stall stays reported while no survey shows whether it has ended.
        "Nova does not list the host's migrations; check Nova"
    } else {
        turn.note_wait("the host has to boot and pass its probation");
        return;
    };
    turn.raise_need(NeedCode::RecoveryStalled, stall);
}

impl Turn<'_> {
    /// Whether a pause holds the power-on of a returning host, because no operator has ordered it during that pause.
    pub(crate) fn is_power_on_paused(&self, incident: &Incident) -> bool {
        let Some(pause) = &self.case.pause else {
            return false;
        };
        let is_due = incident.fence.is_some() || !incident.levels_off.is_empty();
        let began_at = match incident.drill {
            Some(_) => incident.opened_at,
            None => incident.phase_since,
        };
        let is_ordered = !incident.is_returning_by_itself() && began_at >= pause.at;
        incident.phase == Phase::Recovering && is_due && !is_ordered && !self.case.host.responds()
    }

    /// Whether a maintenance holds up a return that no operator has ordered.
    pub(crate) fn is_return_held_by_maintenance(&self, incident: &Incident) -> bool {
        incident.is_returning_by_itself() && self.case.host.is_in_maintenance()
    }
}
