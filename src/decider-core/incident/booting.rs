//! Watches a host that returns without a command, and tells when to fence it again.
//!
//! Nothing is evacuated while a host boots, because a starting nova-compute would take that evacuation for finished. A
//! host that does not come up must therefore not keep guests that could run elsewhere.

use std::time::Duration;

use super::power;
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
            || power::starts_copies(incident, host_instances))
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
        && !turn.outbox.requests().has_effect(&incident.host)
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
    let host_instances = turn.host_instances()?;
    let waiting: Vec<&Server> = host_instances
        .residents()
        .filter(|server| incident.goal(&server.id) == Some(Goal::Start))
        .collect();
    let mut movable_count = 0_usize;
    for server in &waiting {
        let is_movable = poll_movability(turn, incident, server, host_instances);
        if is_movable {
            movable_count += 1;
        }
    }
    if !waiting.is_empty() {
        turn.poll_rights();
    }
    let host = &turn.case.host;

    // An operator who approves an evacuation wants it now, but nothing is evacuated from a booting host. The boot is
    // therefore interrupted without waiting for the boot time, if every waiting guest can move or an instance has the
    // hold `Repeated`. That hold marks an instance that was recently evacuated from other hosts and may be what makes
    // them fail, so it moves only with an approval.
    let has_repeated_hold = incident.any_instance(|instance| instance.hold == Some(Hold::Repeated));
    let are_all_movable = movable_count == waiting.len();
    if !host.is_alive()
        && is_evacuation_approved(incident)
        && (are_all_movable || has_repeated_hold)
    {
        return Some("the host has not come back yet, and its instances may now run elsewhere");
    }

    let answers_nowhere = host.is_silent() && !host.answers_pings();
    if !answers_nowhere && !turn.finding.verdict.is_failure() {
        return None;
    }
    // The previous boot may have been interrupted only because it was slow, so each attempt gets more time: once, twice
    // and then three times `domain_grace`. A host that is not known to have power gets no such extension.
    let has_power = turn.case.power == Some(Power::On);
    let attempt = if has_power {
        incident.returns.clamp(1, RETURNS_MAX)
    } else {
        1
    };
    let boot_time = turn.case.policy.domain_grace * attempt;
    if movable_count > 0 && turn.timer.observed_for(incident.phase_since) >= boot_time {
        return Some("the host has not come back, and its instances may run elsewhere");
    }
    // No guest can be evacuated, or the time for that has not come. A power cycle may still help if the boot is stuck
    // and guests need this host, either its own or those of another failed host. After `RETURNS_MAX` attempts, the host
    // is no longer cycled for this reason.
    let is_needed_by_guests = !waiting.is_empty() || power::is_room_needed(turn, incident);
    let can_be_cycled = has_power && incident.returns < RETURNS_MAX;
    if is_needed_by_guests && can_be_cycled && booting_for(turn, incident) >= boot_time {
        return Some("the host has not come back");
    }
    None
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
        let may_have_room = placement::poll_for_room(turn, server, host_instances);
        return may_have_room == Some(true);
    }
    true
}
