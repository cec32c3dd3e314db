//! Watches a host that returns without a command, and tells when to fence it again.
//!
//! Nothing is evacuated while a host boots, because a starting nova-compute would take that evacuation for finished. A
//! host that does not come up must therefore not keep guests that could run elsewhere.

use std::time::Duration;

use super::power;
use crate::guests::{connections, guard, placement};
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{Goal, Hold, Incident, Instance, InstanceState as State, Power, Server, seconds};

const POWER_INTERVAL: Duration = seconds(10);
/// How long a BMC may still report off after it has accepted `on`.
const POWER_ON_LAG: Duration = seconds(30);
/// The boot time grows for this many attempts. After them, a host whose guests can run nowhere else is left on.
const RETURNS_MAX: u32 = 3;

/// Returns why the host must be fenced again.
pub(crate) fn interruption(turn: &mut Turn<'_>, incident: &Incident) -> Option<String> {
    if incident.fence.is_some() {
        return None;
    }
    if power::runs_old_boot(turn, incident) {
        return Some("the fenced host is running, and has not rebooted".to_owned());
    }
    if turn.case.host.is_healthy() {
        return None;
    }
    let is_at_risk = |it: HostInstances<'_>| {
        it.open_evacuation().is_some() || power::starts_copies(incident, it)
    };
    if turn.fresh_host_instances().is_some_and(is_at_risk) {
        return Some("someone has evacuated the starting host".to_owned());
    }
    let why = reports_off(turn, incident).or_else(|| gives_way(turn, incident).map(str::to_owned));
    why.filter(|_| {
        turn.may_act()
            && !turn.requests.has_effect(&incident.host)
            && turn.case.host.excuse.is_none()
    })
}

fn reports_off(turn: &mut Turn<'_>, incident: &Incident) -> Option<String> {
    let level = turn
        .case
        .levels()
        .next()
        .filter(|_| turn.case.host.is_silent())?
        .clone();
    turn.poll_power(&level, Pace::Urgent(POWER_INTERVAL));
    let is_settled = incident.levels_off.is_empty()
        && turn
            .timer
            .is_due(turn.memory.switched_on_at(), POWER_ON_LAG);
    (is_settled && turn.fresh_power(&level) == Some(Power::Off))
        .then(|| format!("{level} reports power off"))
}

/// Returns why the host has had enough time to boot. A boot for which no guest waits is never cut short.
fn gives_way(turn: &mut Turn<'_>, incident: &Incident) -> Option<&'static str> {
    let host_instances = turn.host_instances()?;
    let waiting: Vec<&Server> = host_instances
        .residents()
        .filter(|server| incident.goal(&server.id) == Some(Goal::Start))
        .collect();
    let movable = waiting
        .iter()
        .filter(|server| can_move(turn, incident, server, host_instances))
        .count();
    if !waiting.is_empty() {
        turn.poll_rights();
    }
    let host = &turn.case.host;
    let timer = turn.timer;

    let is_newly_approved = |instance: &Instance| {
        instance.is_approved
            && instance.state == State::Planned
            && (instance.since >= incident.phase_since || instance.hold == Some(Hold::Repeated))
    };
    let awaited_approval = incident.any_instance(|instance| instance.hold == Some(Hold::Repeated));
    let may_all_move = movable == waiting.len() || awaited_approval;
    if !host.is_alive() && incident.any_instance(is_newly_approved) && may_all_move {
        return Some("the host has not come back yet, and its instances may now run elsewhere");
    }

    let is_dark = host.is_silent() && !host.answers_pings();
    if !is_dark && !turn.finding.verdict.is_failure() {
        return None;
    }
    // The time grows in case the last boot was only slow. A host that shows no power is not booting slowly.
    let has_power = turn.case.power == Some(Power::On);
    let attempt = if has_power {
        incident.returns.clamp(1, RETURNS_MAX)
    } else {
        1
    };
    let boot_time = turn.case.policy.domain_grace * attempt;
    if movable > 0 && timer.held(incident.phase_since) >= boot_time {
        return Some("the host has not come back, and its instances may run elsewhere");
    }
    let starts = [
        Some(incident.phase_since),
        host.silent_since(),
        turn.memory.powered_at,
        turn.memory.switched_on_at(),
    ];
    let silent_for = starts
        .into_iter()
        .flatten()
        .map(|at| timer.held(at))
        .min()?;
    let is_needed = !waiting.is_empty() || power::is_room_needed(turn, incident);
    let can_be_cycled = has_power && incident.returns < RETURNS_MAX;
    (is_needed && can_be_cycled && silent_for >= boot_time).then_some("the host has not come back")
}

/// Whether nothing rules out the evacuation of a waiting instance.
fn can_move(
    turn: &mut Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> bool {
    let is_possible = host_instances.exclusion(server).is_none()
        && connections::obstacle(turn, server).is_none()
        && placement::has_target(turn, &server.id, host_instances)
        && guard::objection_after_fence(turn, incident, server, host_instances).is_none();
    match incident.instances.get(&server.id) {
        _ if !is_possible => false,
        Some(instance) if instance.is_held_by(Some(Hold::Repeated)) => false,
        Some(instance) if instance.lacks_room() || instance.is_approved => {
            placement::has_room(turn, server, host_instances) == Some(true)
        }
        _ => true,
    }
}
