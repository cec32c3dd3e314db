//! Derives from a host's incident what its Nova service, maintenance and power should be, and makes them so.
//!
//! | phase | service | maintenance | power |
//! |---|---|---|---|
//! | `failed` | disabled, while the host must be fenced | ended | |
//! | `fenced`, `evacuating`, `evacuated` | disabled and forced down | ended | off, while `incident::power` has a reason |
//! | `recovering` | | ended | on, unless that is unsafe |
//! | `releasing` | restored; enabled only after the probation | ended | on |
//! | `draining` | disabled | once the host is empty | |
//! | `drained` | disabled | yes | |
//! | no incident | | ended | |
//!
//! Only the decider's own changes are undone.
//!
//! A request takes effect only in a later step. So [`reconcile`] is called in every step, sends what is still missing,
//! and returns true once nothing is.

use std::time::Duration;

use crate::memory::services::{STAYS_OFF, disabled_reason};
use crate::turn::{Pace, Turn};
use crate::{
    Action, BLOCKED_MAX, Guest, Incident, Instance, NeedCode, OffCause, Phase, Storage, between,
    seconds,
};

/// An earlier leader's drain is outdated if its host is enabled and nothing has happened for this long.
const OUTDATED_AFTER: Duration = seconds(300);

/// The state in which an incident wants its host's Nova service.
#[derive(Clone, Copy)]
enum ServiceGoal {
    Untouched,
    Disabled,
    ForcedDown,
    /// The decider's own changes are undone.
    Restored,
}

/// Sends the requests that bring the host to its wanted state. Returns whether the host is in that state.
pub(crate) fn reconcile(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    // The power comes first. `power_on` removes each level from `levels_off` once it is on.
    if incident.phase == Phase::Releasing && !incident.levels_off.is_empty() {
        power_on(turn, incident);
        let is_fully_on = incident.levels_off.is_empty();
        if !is_fully_on {
            return false;
        }
    }
    if turn.has_passed_probation() {
        incident.is_on_probation = false;
    }
    let wants_maintenance = match incident.phase {
        Phase::Draining => incident.drain.as_ref().is_some_and(|drain| drain.is_empty),
        Phase::Drained => true,
        _ => false,
    };
    let is_maintenance_as_wanted = if wants_maintenance {
        start_maintenance(turn)
    } else {
        end_maintenance(turn)
    };
    let is_reason_as_wanted = correct_reason(turn, incident);
    let is_service_as_wanted = match service_goal(turn, incident) {
        ServiceGoal::Untouched => true,
        ServiceGoal::Disabled => disable_service(turn, incident),
        ServiceGoal::ForcedDown => force_down(turn, incident),
        // The service is restored only after the maintenance has ended, and if it names this incident.
        ServiceGoal::Restored if !is_maintenance_as_wanted || !is_reason_as_wanted => false,
        ServiceGoal::Restored => restore_service(turn, incident),
    };
    is_maintenance_as_wanted && is_service_as_wanted
}

/// Returns the state that the incident's phase wants for the Nova service. See the table at the top of this file.
fn service_goal(turn: &Turn<'_>, incident: &Incident) -> ServiceGoal {
    match incident.phase {
        Phase::Failed if is_fence_expected(turn, incident) => ServiceGoal::Disabled,
        Phase::Fenced | Phase::Evacuating => ServiceGoal::ForcedDown,
        // An operator may have deleted the service of a host that is gone for good. The service is therefore kept down
        // only if it still exists, and the fence has been confirmed recently.
        Phase::Evacuated if turn.service().is_some() && turn.is_fence_recent() => {
            ServiceGoal::ForcedDown
        }
        // A host that goes back to an interrupted drain stays disabled.
        Phase::Releasing if !incident.resumes_drain() => ServiceGoal::Restored,
        Phase::Draining | Phase::Drained if !was_drain_host_enabled(turn, incident) => {
            ServiceGoal::Disabled
        }
        _ => ServiceGoal::Untouched,
    }
}

/// Whether this decider expects to fence the host, so that no new instance should be placed there.
fn is_fence_expected(turn: &Turn<'_>, incident: &Incident) -> bool {
    let is_drill_of_working_host = incident.drill.is_some() && !turn.finding.verdict.is_failure();
    if is_drill_of_working_host {
        return true;
    }
    // After its start or a gap in its evidence, the decider first watches for `startup`. If the host is its own, it
    // hands over to another decider instead.
    let watched_for = turn.timer.observed_for(turn.timer.continuous_since);
    turn.must_be_fenced() && watched_for >= turn.case.policy.startup && !turn.is_handing_over()
}

/// Whether someone has enabled the host of a drain, which ends the drain.
pub(crate) fn was_drain_host_enabled(turn: &Turn<'_>, incident: &Incident) -> bool {
    let service = turn.fresh_service();
    if !service.is_some_and(|service| service.is_enabled) {
        return false;
    }
    // The service is also enabled at the start of a drain, so it must have been disabled in between.
    let drain = incident.drain.as_ref();
    let was_seen_disabled = drain.is_some_and(|drain| drain.was_disabled);
    // A drain that was restored from a backup may have run and ended since, without any record of that.
    let leader_since = turn.memory.since();
    let is_from_earlier_leader = incident.phase_since < leader_since;
    let is_outdated =
        is_from_earlier_leader && between(incident.changed_at(), leader_since) >= OUTDATED_AFTER;
    was_seen_disabled || is_outdated
}

/// Starts a maintenance once the host is seen to have no active guest. Returns whether the host is in maintenance
/// already, or is no longer known. During an operator's maintenance, the decider's own begins when that expires.
fn start_maintenance(turn: &mut Turn<'_>) -> bool {
    // `turn.case.host` always shows a drained host as in maintenance, so the real state has to come from the facts.
    let host = turn.facts.hosts.get(&turn.case.name);
    if host.is_none_or(|host| host.is_in_maintenance()) {
        return true;
    }
    // A crashed guest in the host's ledger is about to be restarted.
    if !turn.case.record.ledger.is_empty() {
        return false;
    }
    let Some(is_empty) = is_seen_empty(turn) else {
        turn.send_read(Action::ListGuests, Pace::URGENT);
        return false;
    };
    if is_empty {
        let start = Action::SetMaintenance { is_on: true };
        let is_sent = turn.send_effect_with_retries(start, "starting the host's maintenance");
        if is_sent {
            turn.case.record.has_maintenance = true;
        }
    }
    false
}

/// Ends the maintenance that the decider has started, if any. Returns whether none is left.
pub(crate) fn end_maintenance(turn: &mut Turn<'_>) -> bool {
    let start = Action::SetMaintenance { is_on: true };
    let end = Action::SetMaintenance { is_on: false };
    if turn
        .finished_attempt(&end)
        .is_some_and(|ended| ended.result.is_ok())
    {
        turn.memory.attempts.forget(&end);
        turn.case.record.has_maintenance = false;
    }
    // The end waits for a pending request that starts the maintenance. That request could otherwise take effect
    // afterwards, and leave the host in maintenance.
    if turn.case.record.has_maintenance && !turn.is_pending(&start) {
        turn.send_effect_with_retries(end, "ending the host's maintenance");
        turn.note_wait("the host's maintenance has not ended");
    }
    !turn.case.record.has_maintenance
}

/// Whether the host has no active guest; None without a recent reading. The incident's record is not enough, since it
/// may come from a backup.
fn is_seen_empty(turn: &Turn<'_>) -> Option<bool> {
    if let Some(host_instances) = turn.fresh_host_instances() {
        return Some(!host_instances.own_guests().any(Guest::is_active));
    }
    let list = turn.guests_since(turn.memory.since())?;
    Some(!list.guests.iter().any(Guest::is_active))
}

/// Disables the service, so that the scheduler places no instances on the host. A failover does not wait for the
/// result, because Nova may block while it contacts the dead host. Returns whether the service is disabled.
fn disable_service(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    let Some(service) = turn.service() else {
        return false;
    };
    // `is_open` also covers a service that Nova has disabled itself, and will enable when libvirt recovers.
    if !service.is_enabled_or_auto_disabled() {
        return true;
    }
    turn.poll_services(Pace::URGENT);
    // An administrator may have disabled the service since the last listing. Disabling it again would overwrite their
    // reason, and the decider would later enable it as its own change. The request therefore needs a fresh listing.
    if turn.fresh_service().is_some() {
        let action = Action::Disable {
            service: service.id.clone(),
            reason: disabled_reason(incident.id),
        };
        let is_sent = turn.send_effect_with_retries(action, "disabling the Nova service");
        if is_sent {
            incident.has_disabled = true;
        }
    }
    false
}

/// Makes a fenced host's service name this incident instead of one that a restore has lost, and say if the host stays
/// off. Returns whether it does.
fn correct_reason(turn: &mut Turn<'_>, incident: &Incident) -> bool {
    let Some(service) = turn.service() else {
        return true;
    };
    let Some(named) = service.disabling_incident() else {
        return true;
    };
    // The evacuations come first.
    let is_moving =
        |instance: &Instance| instance.is_in_flight() || instance.is_planned_without_hold();
    let has_settled = incident.phase == Phase::Evacuated
        || (incident.phase == Phase::Evacuating
            && !incident.instances.is_empty()
            && !incident.any_instance(is_moving));
    let stays_off = has_settled && incident.off_cause == Some(OffCause::Unexplained);
    let is_correct = named == incident.id && (!stays_off || service.is_marked_to_stay_off());
    if is_correct || !incident.has_disabled || !service.is_forced_down {
        return true;
    }
    turn.poll_services(Pace::URGENT);
    if turn.fresh_service().is_some() {
        let suffix = if stays_off { STAYS_OFF } else { "" };
        let action = Action::Disable {
            service: service.id.clone(),
            reason: disabled_reason(incident.id) + suffix,
        };
        turn.send_effect_with_retries(action, "updating the Nova service's disabled reason");
    }
    false
}

/// Forces the service down, which Nova requires for an evacuation. Returns whether the service is forced down.
fn force_down(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    // Unless this decider confirmed the fence itself, require that Nova shows the service as down. The incident may
    // have been restored from a backup after its host returned to service.
    let has_confirmed_fence = turn.memory.observed.fence_confirmed_at().is_some();
    let dead_service = turn
        .service()
        .filter(|service| has_confirmed_fence || !service.is_up);
    if dead_service.is_some() {
        disable_service(turn, incident);
        if turn.services.is_forced_down(&turn.case.name) {
            return true;
        }
    }
    turn.poll_services(Pace::URGENT);
    turn.note_wait("the Nova service is not forced down yet");
    if let Some(service) = dead_service {
        let action = Action::ForceDown {
            service: service.id.clone(),
            is_down: true,
        };
        let is_sent = turn.send_effect_with_retries(action, "forcing the Nova service down");
        if is_sent {
            incident.has_forced_down = true;
        }
    }
    report_overdue_force_down(turn, incident);
    false
}

/// Notifies an operator if the service is still not forced down after `BLOCKED_MAX`.
fn report_overdue_force_down(turn: &mut Turn<'_>, incident: &Incident) {
    let is_overdue = turn.timer.age(incident.phase_since) >= BLOCKED_MAX;
    let has_asked_nova = turn.services.last_attempt.is_some();
    if is_overdue && has_asked_nova && turn.may_act() {
        let message = match turn.service() {
            Some(_) => "the Nova service cannot be forced down; check Nova and the decider's role",
            None => "Nova lists no service for this host; check Nova and the host's name",
        };
        turn.raise_need(NeedCode::NovaRefuses, message);
    }
}

/// Reverts the decider's changes to the Nova service, one per step and only while the host is healthy. Returns whether
/// none is left to revert for now.
fn restore_service(turn: &mut Turn<'_>, incident: &Incident) -> bool {
    let Some(service) = turn.fresh_service() else {
        // Wait for a fresh listing, unless Nova has no such service and the decider has never changed one.
        let has_changed_service = incident.has_disabled || incident.has_forced_down;
        return !has_changed_service && turn.is_unknown_to_nova();
    };
    let must_clear_forced_down = incident.has_forced_down && service.is_forced_down;
    let must_enable = service.is_disabled_for(incident.id) && !incident.is_on_probation;
    if !must_clear_forced_down && !must_enable {
        return true;
    }
    if turn.case.host.is_healthy() {
        let service = service.id.clone();
        if must_clear_forced_down {
            let action = Action::ForceDown {
                service,
                is_down: false,
            };
            turn.send_effect_with_retries(action, "clearing forced_down on the Nova service");
        } else {
            turn.send_effect_with_retries(Action::Enable { service }, "enabling the Nova service");
        }
    }
    false
}

/// Powers the levels on in reverse order, so that outlets are on before the BMC that they supply is contacted.
pub(crate) fn power_on(turn: &mut Turn<'_>, incident: &mut Incident) {
    // Nothing is powered on while an `off` is pending. That `off` could otherwise take effect after the `on`, and leave
    // the host off.
    let is_off_pending = turn
        .memory
        .attempts
        .actions()
        .any(|action| matches!(action, Action::PowerOff { .. }) && turn.is_pending(action));
    if is_off_pending {
        return;
    }
    incident.begin_power_on(turn.case.levels().next());
    switch_levels_on(turn, incident);
}

/// Sends `on` to each level in `levels_off`, last first, and removes those that are on from that list.
fn switch_levels_on(turn: &mut Turn<'_>, incident: &mut Incident) {
    for level in incident.levels_off.clone().into_iter().rev() {
        let action = Action::PowerOn {
            level: level.clone(),
        };
        let ended = turn.finished_attempt(&action);
        let has_ended = ended.is_some();
        // A failed `on` no longer matters once the host runs.
        let is_on = ended.is_some_and(|ended| ended.result.is_ok() || turn.case.host.is_alive());
        if is_on {
            incident.on_level_powered_on(&level, turn.timer.now);
            turn.memory.on_switched_on();
            continue;
        }
        let what = format!("powering on through {level}");
        turn.send_effect_with_retries(action, &what);
        // The next level waits for this one's answer, but a level that has failed does not hold it up.
        if !has_ended {
            return;
        }
    }
}

impl Turn<'_> {
    /// Whether the host sends heartbeats, and its storage has been reachable for the whole probation.
    pub(crate) fn has_passed_probation(&self) -> bool {
        let Storage::Reachable { since } = self.case.host.storage else {
            return false;
        };
        self.case.host.is_alive()
            && self.timer.observed_for(since) >= self.case.policy.recovery_probation
    }
}
