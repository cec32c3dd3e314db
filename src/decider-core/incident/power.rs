//! Decides whether a fenced host should have power.
//!
//! A host must stay off while its boot has a [risk](super::boot_risks). Otherwise:
//!
//! - A host that starts by itself is left on ([`try_leave_on`]).
//! - One that the decider has switched off, or that has lost its mains, is powered on when a guest needs it, or after
//!   `return_fenced_after` ([`return_if_wanted`]), unless a person has taken it over.
//! - Any other stays off.
//!
//! A host that has power moves to the phase `recovering`, where `booting` watches it.
//!
//! A *stray* domain is one on this host whose instance has left.

use std::time::Duration;

use super::boot_risks;
use super::power_plan::reason_to_stay_off;
use crate::fence::{fencing, queues};
use crate::guests::connections;
use crate::turn::Turn;
use crate::{
    BLOCKED_MAX, BOOT_TIME, Entry, Goal, Guest, Hold, Incident, Instance, OffCause, Phase, Power,
    ROUTINE_INTERVAL, RiskKind, WAIT_MAX, retry_pause, seconds,
};

/// How long a power-on waits for a guest that may be about to leave: for a reserved host to make room, or for a
/// migration's destination to list its guests. Nothing is evacuated during the boot.
const PLACING_WAIT: Duration = seconds(75);

impl Incident {
    /// Whether the host is returning without a command, so that the decider may also end that return.
    pub(crate) fn is_returning_by_itself(&self) -> bool {
        // The two times are equal if it was `begin_return` that entered this phase.
        self.phase == Phase::Recovering && self.tried_return_at == Some(self.phase_since)
    }

    /// Whether a guest that should run has not left the host.
    pub(crate) fn has_waiting_guests(&self) -> bool {
        self.ledger
            .iter()
            .any(|(id, entry)| entry.goal == Goal::Start && !self.has_moved(id))
    }
}

/// Whether a fenced host shows that it is starting, or has started.
pub(crate) fn is_starting(turn: &Turn<'_>, incident: &Incident) -> bool {
    let is_blocklisted_without_heartbeats =
        incident.is_storage_fenced() && !turn.case.host.is_alive();
    if !is_blocklisted_without_heartbeats {
        return fencing::evidence_of_running(turn, incident).is_some();
    }
    // A blocklisted host without heartbeats may have been running all along, so a sign of it does not prove a boot. It
    // counts as starting only if its power was seen to return, and no instance is waiting to be evacuated. Nothing is
    // evacuated from a booting host, so such an instance would otherwise have to wait.
    let can_leave = |instance: &Instance| {
        instance.is_planned_without_hold() || instance.is_planned_with_hold(Some(Hold::Withheld))
    };
    let has_power_returned = turn.memory.observed.power_returned_at().is_some();
    let are_instances_listed = !incident.instances.is_empty();
    has_power_returned && are_instances_listed && !incident.any_instance(can_leave)
}

/// Moves the incident of a fenced host that is starting to `recovering`, unless the host must be off. Returns whether
/// the host is left on.
pub(crate) fn try_leave_on(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    boot_risks::update(turn, incident);
    // `recovering` is only for a host that is still out of service. One whose Nova service is no longer forced down has
    // been returned by someone else. In `fenced`, the decider may not have forced the service down yet.
    let is_out_of_service = incident.phase == Phase::Fenced
        || turn.service().is_none()
        || turn.services.is_forced_down(&turn.case.name);
    if incident.drill.is_some() || !is_out_of_service {
        return false;
    }
    if !incident.may_boot() || may_run_copies(turn, incident) || is_boot_unwelcome(turn, incident) {
        return false;
    }
    incident.leave_on(&turn.case.devices.external);
    let why = "the host is starting, and nothing requires it to be off";
    begin_return(turn, incident, why);
    true
}

/// Whether something keeps switching the host on, and its boot would again hold up a guest that can leave.
pub(super) fn is_boot_unwelcome(turn: &Turn<'_>, incident: &Incident) -> bool {
    let mut waiting = incident.waiting_instances();
    incident.unrequested_boots > 1
        && !turn.case.host.is_healthy()
        && !turn.is_power_off_paused(incident)
        && waiting.any(|(_, instance)| !instance.is_stranded())
}

/// Whether the host has not rebooted, runs a guest whose instance has left, or runs a duplicate.
fn may_run_copies(turn: &Turn<'_>, incident: &Incident) -> bool {
    runs_old_boot(turn, incident) || runs_stray_guest(turn, incident) || turn.case.misplaced > 0
}

/// Whether the host reports from the boot in which it was fenced, and so may still have its old guests.
pub(crate) fn runs_old_boot(turn: &Turn<'_>, incident: &Incident) -> bool {
    // Restoring a missing blocklist entry counts as a new fence, and records the boot ID of that moment. A host that
    // had already rebooted would then seem not to have. A healthy host is therefore also compared with the boot in
    // which it was first blocklisted.
    let is_healthy_in_new_boot = turn.case.host.is_healthy()
        && incident
            .blocklist
            .as_ref()
            .is_some_and(|blocklist| turn.has_rebooted(blocklist.boot_id.as_ref()));
    turn.case.host.is_alive() && !turn.has_booted_since_fence(incident) && !is_healthy_in_new_boot
}

/// Begins to power a fenced host on if it is wanted, and nothing requires it to be off.
pub(crate) fn return_if_wanted(turn: &mut Turn<'_>, incident: &mut Incident) {
    if !incident.is_evacuating() || !may_switch_on(turn, incident) {
        return;
    }
    let Some(why) = reason_to_power_on(turn, incident) else {
        return;
    };
    if turn.host_instances().is_none() {
        return;
    }
    boot_risks::update(turn, incident);
    match incident.boot_risks.iter().flatten().next() {
        Some(risk) => turn.note_wait(format!("the host stays off: {}", risk.message)),
        None => begin_return(turn, incident, why),
    }
}

/// Whether the decider can and may switch the fenced host on now.
fn may_switch_on(turn: &Turn<'_>, incident: &Incident) -> bool {
    // A host that is only blocklisted may still have power, or an `off` may be on its way.
    let is_seen_off = turn.case.power == Some(Power::Off) && !turn.is_powering_off();
    let is_off = !incident.is_storage_fenced() || is_seen_off;
    turn.may_act()
        && is_off
        && turn.case.pause.is_none()
        && reason_to_stay_off(turn, incident).is_none()
}

/// Whether the host is booting or is about to be switched on, so that no person has to act for a guest that cannot
/// leave it.
pub(crate) fn is_expected_back(turn: &Turn<'_>, incident: &Incident) -> bool {
    if incident.is_returning_by_itself() {
        let has_power = incident.levels_off.is_empty() && turn.case.power != Some(Power::Off);
        let limit = if has_power { BOOT_TIME } else { BLOCKED_MAX };
        return !turn.case.host.is_down_on_purpose()
            && turn.timer.is_within(incident.phase_since, limit);
    }
    // The host waits for the other instances to leave, and perhaps for a late purge of its queues.
    let is_held = incident
        .boot_risk(|kind| kind == RiskKind::HeldRequest)
        .is_some();
    let limit = if is_held || turn.memory.purges.was_late() {
        queues::REDELIVERY_TIME + ROUTINE_INTERVAL
    } else {
        WAIT_MAX
    };
    let is_first_fence_recent = incident
        .fenced_at
        .is_some_and(|at| turn.timer.is_within(at, limit));
    is_first_fence_recent
        && incident.returns == 0
        && (may_switch_on(turn, incident) || incident.off_cause == Some(OffCause::Unchecked))
        && incident.boot_risk(|kind| !kind.usually_ends()).is_none()
}

/// Enters `recovering` for a return that no operator has ordered, and counts the attempt.
fn begin_return(turn: &mut Turn<'_>, incident: &mut Incident, why: &str) {
    incident.returns += 1;
    incident.tried_return_at = Some(turn.timer.now);
    turn.enter_phase(incident, Phase::Recovering, why);
}

/// Returns why a host that is off should be powered on now.
fn reason_to_power_on(turn: &Turn<'_>, incident: &Incident) -> Option<&'static str> {
    if incident.is_cycling {
        return Some("the next boot closes more records");
    }
    // After a return has failed, the evacuations get time for another attempt.
    let fenced_for = turn.timer.age(incident.fence.as_ref()?.at);
    if fenced_for >= retry_pause(incident.returns)
        && !may_guest_leave_soon(turn, incident)
        && let Some(why) = reason_guests_need_host(turn, incident)
    {
        return Some(why);
    }
    let delay = turn.case.policy.return_fenced_after?;
    let is_due =
        incident.phase == Phase::Evacuated && turn.timer.has_passed(incident.phase_since, delay);
    is_due.then_some("automatic recovery is due")
}

/// Returns why guests need this host, if they do: its own, or those of another failed host.
fn reason_guests_need_host(turn: &Turn<'_>, incident: &Incident) -> Option<&'static str> {
    // An instance needs this host if no other host can take it for now. That excludes one whose volumes an evacuation
    // has already taken away: it cannot start here, and can only be evacuated.
    let is_needed_by_own_guest = incident
        .waiting_instances()
        .any(|(id, instance)| instance.is_stranded() && connections::can_start_at_home(turn, id));
    if is_needed_by_own_guest {
        return Some("the remaining instances can run nowhere else");
    }
    if incident.phase == Phase::Evacuated && is_room_needed(turn, incident) {
        return Some("the guests of another host need room");
    }
    None
}

/// Whether a guest that should run may be about to leave. The power-on waits for such a guest, because nothing is
/// evacuated while the host boots.
fn may_guest_leave_soon(turn: &Turn<'_>, incident: &Incident) -> bool {
    // Without a fresh survey, the states of the instances may be outdated.
    if incident.phase == Phase::Evacuating && turn.fresh_host_instances().is_none() {
        return true;
    }
    let has_reserve = turn.case.nova.reserves > 0 || !incident.reserves.is_empty();
    let awaits_reserve = has_reserve && turn.timer.age(incident.changed_at()) < PLACING_WAIT;
    let is_just_fenced = incident
        .fence
        .as_ref()
        .is_some_and(|fence| turn.timer.age(fence.at) < PLACING_WAIT);
    incident.waiting_instances().any(|(_, instance)| {
        let will_be_requested = instance.is_planned_without_hold() || instance.will_be_retried();
        let may_get_room = awaits_reserve && instance.lacks_room();
        let may_become_unblocked =
            is_just_fenced && instance.is_planned_with_hold(Some(Hold::Busy));
        will_be_requested || may_get_room || may_become_unblocked
    })
}

/// Whether another failed host of this cluster and cell has guests for which there is no room, and this host
/// would take instances after its return.
pub(crate) fn is_room_needed(turn: &Turn<'_>, incident: &Incident) -> bool {
    let would_be_enabled = turn
        .service()
        .is_some_and(|service| service.is_enabled || service.is_disabled_for(incident.id));
    // This host provides no room if its service would stay disabled after its return. It is not needed either if there
    // is a reserved host, which can be enabled to provide the room.
    if !would_be_enabled || turn.case.nova.reserves > 0 {
        return false;
    }
    // In a mass failure, each of a thousand incidents scans all others in every step. So the cheap test comes first,
    // and a host is looked up by its name only if it passes.
    turn.other_incidents
        .values()
        .any(|other| has_guests_without_room(turn, other) && is_failed_neighbour(turn, other))
}

/// Whether the host of the `other` incident is unhealthy, and in the same cluster and cell as this one.
fn is_failed_neighbour(turn: &Turn<'_>, other: &Incident) -> bool {
    let Some(other_host) = turn.facts.hosts.get(&other.host) else {
        return false;
    };
    let this_host = &turn.case.host;
    !other_host.is_healthy()
        && other_host.cluster == this_host.cluster
        && other_host.hosting.cell == this_host.hosting.cell
}

/// Whether the `other` incident has a guest that should run, and that no host has room for.
fn has_guests_without_room(turn: &Turn<'_>, other: &Incident) -> bool {
    // If no host at all could take its guests, the gate `benefit` keeps the other host from being fenced. None of its
    // instances is then marked as lacking room, so its ledger is checked for guests that should run.
    let is_unfenced_for_lack_of_targets =
        other.phase == Phase::Failed && (turn.case.nova.targets == 0 || other.lacks_room);
    if is_unfenced_for_lack_of_targets && other.ledger.values().any(Entry::should_run) {
        return true;
    }
    other
        .waiting_instances()
        .any(|(_, instance)| instance.lacks_room())
}

/// Whether the host has booted since its fence, is still out of service, and runs a guest whose instance has left. That
/// guest need not run anywhere else yet: its next start would add the second writer.
pub(crate) fn runs_stray_guest(turn: &Turn<'_>, incident: &Incident) -> bool {
    let Some(host_instances) = turn.fresh_host_instances() else {
        return false;
    };
    let Some(fenced_at) = incident.fenced_at else {
        return false;
    };
    let has_started =
        |guest: &Guest| guest.is_current && guest.is_active() && guest.since > fenced_at;
    turn.has_booted_since_fence(incident)
        && turn.services.is_forced_down(&turn.case.name)
        && boot_risks::stray_domains(incident, host_instances).any(has_started)
}
