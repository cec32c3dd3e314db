//! Watches a host that returns without a command, and tells when to fence it again.
//!
//! Nothing is evacuated while a host boots, because a starting nova-compute would take that evacuation for finished. A
//! host that does not come up must therefore not keep guests that could run elsewhere.
//!
//! The host was fenced, and has since been powered on by the decider or has started by itself. Its power is never cut
//! for guests that cannot leave. A function named `poll_` may request a reading, which arrives in a later step.

use super::power;
use crate::fence::fencing::CONFIRM_TIMEOUT;
use crate::guests::lost::Repeat;
use crate::guests::placement::Room;
use crate::guests::{connections, guard, lost, placement};
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    BOOT_TIME, FOLLOWING_INTERVAL, Goal, Hold, Incident, Instance, InstanceState, OffCause, Power,
    RiskKind, Server,
};

/// Returns why a booting host must be fenced again, or None if its boot may go on. May send reads, whose results arrive
/// in a later step.
pub(crate) fn poll_for_interruption(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
) -> Option<String> {
    // The fence is cleared when the host is powered on. While it is still set, there is no boot to interrupt.
    if incident.fence.is_some() {
        return None;
    }
    if power::runs_old_boot(turn, incident) {
        return Some("the fenced host is running, and has not rebooted".to_owned());
    }
    if turn.case.host.is_healthy() {
        return None;
    }
    // Someone has evacuated the starting host, or an old rebuild has launched its guest.
    let is_new_risk = |kind| {
        matches!(
            kind,
            RiskKind::Evacuation | RiskKind::Copy | RiskKind::StartsOnBoot
        )
    };
    if turn.fresh_host_instances().is_some()
        && let Some(risk) = incident.boot_risk(is_new_risk)
    {
        return Some(risk.message.clone());
    }
    // The polls go on even while the boot may not be interrupted.
    let level_off = poll_for_power_loss(turn, incident);
    let guests = poll_waiting_guests(turn, incident)?;
    if !may_interrupt_boot(turn, incident) {
        return None;
    }
    level_off.or_else(|| reason_to_end_boot(turn, incident, &guests).map(str::to_owned))
}

/// Returns why a host that an operator has returned must be fenced again: it has gone off during its boot.
pub(super) fn poll_ordered_boot(turn: &mut Turn<'_>, incident: &mut Incident) -> Option<String> {
    if incident.fence.is_some() || incident.drill.is_some() {
        return None;
    }
    let why = poll_for_power_loss(turn, incident)?;
    may_interrupt_boot(turn, incident).then_some(why)
}

/// Whether the decider may act, has no request for the host in flight, and neither a pause nor the host's excuse
/// holds it back.
fn may_interrupt_boot(turn: &Turn<'_>, incident: &Incident) -> bool {
    turn.may_act()
        && !turn.outbox.requests().has_pending_effect(&incident.host)
        && turn.case.host.excuse.is_none()
        && !turn.is_power_off_paused(incident)
}

/// Polls the first fence level of a silent host, and says so if the host is off after its power-on.
fn poll_for_power_loss(turn: &mut Turn<'_>, incident: &mut Incident) -> Option<String> {
    if !turn.case.host.is_silent() {
        return None;
    }
    let level = turn.case.levels().next()?.clone();
    turn.poll_power(&level, Pace::Urgent(FOLLOWING_INTERVAL));
    let are_all_levels_switched_on = incident.levels_off.is_empty();
    let switched_on_at = turn.memory.attempts.switched_on_at();
    let may_bmc_lag = switched_on_at.is_some_and(|at| turn.timer.age(at) < CONFIRM_TIMEOUT);
    let should_have_power = are_all_levels_switched_on && !may_bmc_lag;
    if !should_have_power || turn.fresh_power(&level) != Some(Power::Off) {
        return None;
    }
    incident.on_found_off(turn.timer.now);
    if incident.off_cause.is_none() {
        incident.set_off_cause(Some(OffCause::Unchecked));
    }
    Some(format!("{level} reports power off"))
}

/// Returns why the waiting guests should be evacuated instead, or None to keep waiting.
fn reason_to_end_boot(
    turn: &Turn<'_>,
    incident: &Incident,
    guests: &WaitingGuests,
) -> Option<&'static str> {
    let host = &turn.case.host;
    if !host.is_alive() && does_approval_end_boot(incident, guests) {
        return Some("the host has not come back yet, and its instances may now run elsewhere");
    }
    let is_overdue = if host.is_alive() {
        // It has booted, so a loss of its storage gets the usual grace period.
        turn.finding.verdict.is_failure() && turn.case.assess().is_due()
    } else {
        let answers_nowhere = host.is_silent() && !host.answers_pings();
        let is_down = answers_nowhere || turn.finding.verdict.is_failure();
        is_down && turn.timer.observed_for(incident.phase_since) >= BOOT_TIME
    };
    (is_overdue && guests.movable > 0)
        .then_some("the host has not come back, and its instances may run elsewhere")
}

/// The guests that should run, and are still on the booting host.
#[derive(Default)]
struct WaitingGuests {
    total: usize,
    /// How many of them could be evacuated.
    movable: usize,
}

/// Counts the waiting guests, and requests the readings that show whether they can move. Returns None until Nova has
/// listed the host's instances.
fn poll_waiting_guests(turn: &mut Turn<'_>, incident: &Incident) -> Option<WaitingGuests> {
    let host_instances = turn.host_instances()?;
    let mut guests = WaitingGuests::default();
    for server in host_instances.residents() {
        if incident.goal(&server.id) != Some(Goal::Start) {
            continue;
        }
        guests.total += 1;
        let is_movable = poll_movability(turn, incident, server, host_instances);
        if is_movable {
            guests.movable += 1;
        }
    }
    if guests.total > 0 {
        // An instance can move only if the decider is known to have the Nova permissions that it needs.
        turn.poll_rights();
    }
    Some(guests)
}

/// Whether an operator has approved an evacuation that should not wait for the boot to end.
fn does_approval_end_boot(incident: &Incident, guests: &WaitingGuests) -> bool {
    let is_approved =
        |instance: &Instance| instance.is_approved && instance.state == InstanceState::Planned;
    // An instance that has been evacuated repeatedly is held until an operator approves another evacuation.
    let is_held = |instance: &Instance| instance.hold == Some(Hold::Repeated);
    if incident.any_instance(|instance| is_approved(instance) && is_held(instance)) {
        return true;
    }
    // Any other approval counts only if it was given during this boot.
    let is_approved_during_boot = incident
        .any_instance(|instance| is_approved(instance) && instance.since >= incident.phase_since);
    let can_all_guests_move = guests.movable == guests.total;
    is_approved_during_boot && (can_all_guests_move || incident.any_instance(is_held))
}

/// Returns whether nothing rules out the evacuation of an instance that waits for the booting host. If the instance has
/// lacked room, or an operator has approved its evacuation, this also polls Placement for room, and returns false until
/// Placement has answered.
fn poll_movability(
    turn: &mut Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let instance = incident.instances.get(&server.id);
    let is_eligible = host_instances.exclusion(server).is_none()
        && connections::device_obstacle(turn, server, host_instances).is_none()
        && connections::volume_obstacle(turn, server, instance).is_none();
    if !is_eligible || !placement::has_target(turn, &server.id, host_instances) {
        return false;
    }
    if guard::objection_after_fence(turn, incident, server, host_instances).is_some() {
        return false;
    }
    let Some(instance) = instance else {
        // The incident does not track this instance yet, so no earlier attempt speaks against it.
        return true;
    };
    let repeat = lost::allowed_repeat(turn, server, instance, host_instances);
    if instance.is_planned_with_hold(Some(Hold::Repeated)) || matches!(repeat, Repeat::Nowhere) {
        return false;
    }
    if instance.lacks_room() || instance.is_approved {
        return placement::poll_for_room(turn, server, host_instances) == Room::Possible;
    }
    true
}
