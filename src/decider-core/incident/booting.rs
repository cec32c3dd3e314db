//! Watches a host that returns without a command, and tells when to fence it again.
//!
//! Nothing is evacuated while a host boots, because a starting nova-compute would take that evacuation for finished. A
//! host that does not come up must therefore not keep guests that could run elsewhere.
//!
//! The host was *fenced*, and has since been powered on by the decider or has started by itself. The functions here
//! only give the reason for interrupting its boot; the caller powers it off. A function named `poll_` may also request
//! a reading, which arrives in a later step. A *level* is a fence device, such as a BMC.

use std::time::Duration;

use super::power;
use crate::guests::placement::Room;
use crate::guests::{connections, guard, placement};
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{Goal, Hold, Incident, InstanceState, Power, Server, seconds};

/// How often the power state of a silent, booting host is read.
const POWER_INTERVAL: Duration = seconds(10);
/// How long a BMC may still report off after it has accepted `on`.
const POWER_ON_LAG: Duration = seconds(30);
/// The boot time grows for this many attempts. After them, a host whose guests can run nowhere else is left on.
const RETURNS_MAX: u32 = 3;

/// Returns why a booting host must be fenced again, or None if its boot may go on. May send reads, whose results arrive
/// in a later step.
pub(crate) fn poll_for_interruption(turn: &mut Turn<'_>, incident: &Incident) -> Option<String> {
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
    if let Some(host_instances) = turn.fresh_host_instances()
        && (host_instances.open_evacuation().is_some()
            || power::would_boot_start_strays(incident, host_instances))
    {
        return Some("someone has evacuated the starting host".to_owned());
    }
    // Both checks can send reads. They run before the test of `may_interrupt`, so those reads are sent even in a step
    // that may not interrupt the boot.
    let mut why = poll_for_off(turn, incident);
    if why.is_none() {
        why = poll_for_overdue_boot(turn, incident).map(str::to_owned);
    }
    let why = why?;
    let may_interrupt = turn.may_act()
        && !turn.outbox.requests().has_pending_effect(&incident.host)
        && turn.case.host.excuse.is_none();
    may_interrupt.then_some(why)
}

/// Polls the first fence level of a silent host, and describes its answer if the host is off after its power-on.
fn poll_for_off(turn: &mut Turn<'_>, incident: &Incident) -> Option<String> {
    if !turn.case.host.is_silent() {
        return None;
    }
    let level = turn.case.levels().next()?.clone();
    turn.poll_power(&level, Pace::Urgent(POWER_INTERVAL));
    // A level leaves `levels_off` once it has been powered on. A BMC may go on reporting off for a while after that, so
    // an "off" counts only once `POWER_ON_LAG` has passed.
    let should_have_power = incident.levels_off.is_empty()
        && turn
            .timer
            .is_due(turn.memory.attempts.switched_on_at(), POWER_ON_LAG);
    if should_have_power && turn.fresh_power(&level) == Some(Power::Off) {
        return Some(format!("{level} reports power off"));
    }
    None
}

/// Returns why the decider should stop waiting for the host to boot, or None to keep waiting. A boot for which no guest
/// waits is never cut short, since it may be a firmware update.
fn poll_for_overdue_boot(turn: &mut Turn<'_>, incident: &Incident) -> Option<&'static str> {
    let guests = poll_waiting_guests(turn, incident)?;
    let host = &turn.case.host;
    if !host.is_alive() && does_operator_want_evacuation(incident, &guests) {
        return Some("the host has not come back yet, and its instances may now run elsewhere");
    }

    let answers_nowhere = host.is_silent() && !host.answers_pings();
    let is_down = answers_nowhere || turn.finding.verdict.is_failure();
    if !is_down {
        return None;
    }
    let boot_time = allowed_boot_time(turn, incident);
    if guests.movable > 0 && turn.timer.observed_for(incident.phase_since) >= boot_time {
        return Some("the host has not come back, and its instances may run elsewhere");
    }
    // No guest can be evacuated, or the time for that has not come. A power cycle may still help if the boot is stuck
    // and guests need this host, either its own or those of another failed host. After `RETURNS_MAX` attempts, the host
    // is no longer cycled for this reason.
    let is_needed_by_guests = guests.total > 0 || power::is_room_needed(turn, incident);
    let can_be_cycled = turn.case.power == Some(Power::On) && incident.returns < RETURNS_MAX;
    if is_needed_by_guests && can_be_cycled && booting_for(turn, incident) >= boot_time {
        return Some("the host has not come back");
    }
    None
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
        turn.poll_rights();
    }
    Some(guests)
}

/// Whether an operator's approval of an evacuation ends the boot at once. It does if every waiting guest can move, or
/// if an instance was waiting for just that approval, because it had been evacuated repeatedly (`Hold::Repeated`).
fn does_operator_want_evacuation(incident: &Incident, guests: &WaitingGuests) -> bool {
    let has_repeated_hold = incident.any_instance(|instance| instance.hold == Some(Hold::Repeated));
    let are_all_movable = guests.movable == guests.total;
    is_evacuation_approved(incident) && (are_all_movable || has_repeated_hold)
}

/// The previous boot may have been interrupted only because it was slow, so each attempt gets more time: once, twice
/// and then three times `domain_grace`. A host that is not known to have power gets no such extension.
fn allowed_boot_time(turn: &Turn<'_>, incident: &Incident) -> Duration {
    let first_attempt_time = turn.case.policy.domain_grace;
    if turn.case.power == Some(Power::On) {
        first_attempt_time * incident.returns.clamp(1, RETURNS_MAX)
    } else {
        first_attempt_time
    }
}

/// Whether an operator has approved an evacuation during this return, or one that was held for an approval.
fn is_evacuation_approved(incident: &Incident) -> bool {
    incident.any_instance(|instance| {
        let has_changed_in_this_phase = instance.since >= incident.phase_since;
        let has_repeated_hold = instance.hold == Some(Hold::Repeated);
        instance.is_approved
            && instance.state == InstanceState::Planned
            && (has_changed_in_this_phase || has_repeated_hold)
    })
}

/// Returns the time since the latest event that may have begun a boot.
fn booting_for(turn: &Turn<'_>, incident: &Incident) -> Duration {
    let timer = turn.timer;
    let possible_boot_starts = [
        turn.case.host.silent_since(),
        turn.memory.observed.powered_at(),
        turn.memory.attempts.switched_on_at(),
    ];
    let mut shortest = timer.observed_for(incident.phase_since);
    for at in possible_boot_starts.into_iter().flatten() {
        shortest = shortest.min(timer.observed_for(at));
    }
    shortest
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
    let is_eligible = host_instances.exclusion(server).is_none()
        && connections::volume_obstacle(turn, server).is_none();
    if !is_eligible || !placement::has_target(turn, &server.id, host_instances) {
        return false;
    }
    if guard::objection_after_fence(turn, incident, server, host_instances).is_some() {
        return false;
    }
    let Some(instance) = incident.instances.get(&server.id) else {
        return true;
    };
    if instance.is_planned_with_hold(Some(Hold::Repeated)) {
        return false;
    }
    if instance.lacks_room() || instance.is_approved {
        return placement::poll_for_room(turn, server, host_instances) == Room::Possible;
    }
    true
}
