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
/// How long guests wait for a host that has not booted in time before.
const SLOW_BOOT: Duration = seconds(9 * 60);
/// A host that stays silent for this long is power-cycled, even if its guests can run nowhere else.
const STUCK_AFTER: Duration = seconds(15 * 60);
/// After this many attempts, such a host is left on.
const RETURNS_MAX: u32 = 3;

/// The chance of evacuating a waiting instance.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Chance {
    None,
    /// Nothing rules it out, but that was so when the host began to boot.
    Unchanged,
    /// What kept the instance on the host has ended.
    New,
}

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

/// Returns why the host has had enough time to boot.
fn gives_way(turn: &mut Turn<'_>, incident: &Incident) -> Option<&'static str> {
    let host_instances = turn.host_instances()?;
    let waiting = host_instances
        .residents()
        .filter(|it| incident.goal(&it.id) == Some(Goal::Start));
    let chances =
        Vec::from_iter(waiting.map(|server| chance(turn, incident, server, host_instances)));
    if !chances.is_empty() {
        turn.poll_rights();
    }
    let (host, timer) = (&turn.case.host, turn.timer);
    let is_dark = host.is_silent() && !host.answers_pings();
    let is_approved = |it: &Instance| {
        it.is_approved
            && it.state == State::Planned
            && (it.since >= incident.phase_since || it.hold == Some(Hold::Repeated))
    };
    let is_unneeded = is_dark
        && incident.returns == 1
        && !turn.case.peers.is_widespread
        && !chances.is_empty()
        && chances.iter().all(|it| *it == Chance::New);
    if is_unneeded
        || !host.is_alive()
            && incident.any_instance(is_approved)
            && (!chances.contains(&Chance::None)
                || incident.any_instance(|it| it.hold == Some(Hold::Repeated)))
    {
        return Some("the host has not come back yet, and its instances may now run elsewhere");
    }
    if !is_dark && !turn.finding.verdict.is_failure() {
        return None;
    }
    let boot_time = turn.case.policy.domain_grace;
    let has_power = incident.levels_off.is_empty();
    let allowed = if incident.returns > 1 && has_power {
        boot_time.max(SLOW_BOOT)
    } else {
        boot_time
    };
    if chances.iter().any(|it| *it != Chance::None) && timer.held(incident.phase_since) >= allowed {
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
    // The blocklisted host may never have been off.
    let may_have_old_guests = incident.blocklist.is_some()
        && incident.returns == 0
        && !turn.has_booted_since_fence(incident);
    let limit = if may_have_old_guests || turn.has_booted_since_fence(incident) {
        boot_time
    } else {
        boot_time.max(STUCK_AFTER)
    };
    let is_worthwhile =
        may_have_old_guests || !chances.is_empty() && incident.returns < RETURNS_MAX;
    (is_worthwhile && turn.case.power == Some(Power::On) && silent_for >= limit)
        .then_some("the host has not come back")
}

fn chance(
    turn: &mut Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Chance {
    let is_possible = host_instances.exclusion(server).is_none()
        && connections::obstacle(turn, server).is_none()
        && placement::has_target(turn, &server.id, host_instances)
        && guard::objection_after_fence(turn, incident, server, host_instances).is_none();
    let has_new_target = turn
        .memory
        .targets
        .is_some_and(|it| turn.case.nova.targets > it);
    match incident.instances.get(&server.id) {
        _ if !is_possible => Chance::None,
        Some(it) if it.is_held_by(Some(Hold::Repeated)) => Chance::None,
        Some(it)
            if (it.lacks_room() || it.is_approved)
                && placement::has_room(turn, server, host_instances) != Some(true) =>
        {
            Chance::None
        }
        Some(it) if it.lacks_room() && has_new_target || it.is_held_by(Some(Hold::NoTarget)) => {
            Chance::New
        }
        Some(it) if it.state == State::Ineligible && host_instances.is_checked(server) => {
            Chance::New
        }
        _ => Chance::Unchanged,
    }
}
