//! Chooses which planned instances of a fenced host to evacuate now, and where to.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::time::Duration;

use super::actions::Action;
use super::cloud::Server;
use super::eligibility::Tenancy;
use super::instances::blocker;
use super::records::{Incident, Instance, InstanceState as State};
use super::report::EventKind;
use super::targets::{Fit, Target};
use super::timer::seconds;
use super::turn::Turn;
use super::{fencing, storage_fence};

/// The wait before a refused request is repeated grows by this much each time.
const REFUSAL_PAUSE: Duration = seconds(10);

/// The longest that the evacuation of one member of a server group delays the next.
const GROUP_WAIT_MAX: Duration = seconds(100);

pub(super) fn request(turn: &mut Turn<'_>, incident: &mut Incident, tenancy: Tenancy<'_>) {
    let limit = usize::try_from(turn.case.policy.parallel_evacuations).unwrap_or(usize::MAX);
    let in_flight = incident.instances.values().filter(|one| one.is_in_flight());
    let holds = match incident.is_storage_fenced() {
        true => storage_fence::holds(turn, incident),
        false => fencing::holds(turn, incident),
    };
    let mut free = match holds && turn.are_rights_recent() {
        true => limit.saturating_sub(in_flight.count()),
        false => 0,
    };
    let planned = incident.instances.iter();
    let planned = planned.filter(|(_, one)| one.state == State::Planned);
    let mut planned = Vec::from_iter(planned.map(|(id, one)| (Reverse(one.priority), id.clone())));
    planned.sort();
    for (_, id) in planned {
        let Some((server, instance)) = tenancy.server(&id).zip(incident.instances.get(&id)) else {
            continue;
        };
        let (mut instance, label) = (instance.clone(), format!("{} ({id})", instance.name));
        let blocker = why_blocked(turn, incident, (server, &instance), tenancy).unwrap_or_default();
        if !blocker.is_empty() && blocker != instance.detail {
            turn.log(
                EventKind::Instance,
                format!("{label} is blocked: {blocker}"),
            );
        }
        instance.detail = blocker;
        if free > 0 && is_ready(turn, incident, (server, &instance), tenancy) {
            let target = choose_target(turn, incident, &id, tenancy);
            let to = target
                .as_ref()
                .map_or(String::new(), |host| format!(" to {host}"));
            let action = Action::Evacuate {
                instance: id.clone(),
                target: target.clone(),
            };
            if turn.act(incident, action, format!("evacuating {label}{to}")) {
                free -= 1;
                (instance.state, instance.since) = (State::Requested, turn.timer.now);
                (instance.migration_floor, instance.target) =
                    (tenancy.last_evacuation_of(&id), target);
                instance.needs_start |=
                    server.vm_state == "stopped" && incident.running.contains(&id);
            }
        }
        incident.instances.insert(id, instance);
    }
}

fn why_blocked(
    turn: &Turn<'_>,
    incident: &Incident,
    (server, instance): (&Server, &Instance),
    tenancy: Tenancy<'_>,
) -> Option<String> {
    let blocklist = incident.blocklist.as_ref();
    let blocklist = blocklist.filter(|_| incident.is_storage_fenced());
    let no_target =
        || (turn.case.nova.targets == 0).then(|| "no other host is up and enabled".to_owned());
    blocklist
        .and_then(|blocklist| storage_fence::withholds(blocklist, tenancy, &server.id))
        .or_else(|| blocker(server, tenancy, instance.given_up))
        .or_else(no_target)
}

/// Whether the waits that end by themselves are over.
fn is_ready(
    turn: &Turn<'_>,
    incident: &Incident,
    (server, instance): (&Server, &Instance),
    tenancy: Tenancy<'_>,
) -> bool {
    let fenced_for = incident.fence.as_ref().map(|it| turn.timer.held(it.at));
    let are_locks_held = fenced_for < Some(turn.case.policy.nfs_lease);
    instance.detail.is_empty()
        && tenancy.is_checked(server, &turn.case.policy)
        && turn.timer.age(instance.since) >= REFUSAL_PAUSE * instance.refusals
        && !(are_locks_held && tenancy.has_nfs_disk(&server.id))
        && !is_group_moving(turn, incident, instance)
}

/// A target checks a group's policy against the members that are moving too, and fails instead of rescheduling.
fn is_group_moving(turn: &Turn<'_>, incident: &Incident, instance: &Instance) -> bool {
    let incidents = turn.other_incidents.values().chain([incident]);
    let mut others = incidents.flat_map(|one| one.instances.values());
    instance.group.is_some()
        && others.any(|other| {
            other.is_in_flight()
                && other.group == instance.group
                && turn.timer.age(other.since) < GROUP_WAIT_MAX
        })
}

/// None if the scheduler may choose. Otherwise a host with the guest's storage, which the scheduler still checks.
fn choose_target(
    turn: &Turn<'_>,
    incident: &Incident,
    id: &str,
    tenancy: Tenancy<'_>,
) -> Option<String> {
    let candidates = tenancy.candidates();
    let guest = tenancy
        .own_guest(id)
        .filter(|it| candidates.are_mixed(it))?;
    let zone = turn.service().and_then(|service| service.zone.as_ref());
    let rank = |target: &&Target| {
        let is_it = |host: &Option<String>| host.as_ref() == Some(&target.host);
        let attempts = tenancy
            .evacuations_of(id)
            .filter(|row| is_it(&row.destination));
        let arrivals = incident.instances.values().filter(|one| is_it(&one.target));
        let is_elsewhere = target.zone.as_ref() != zone;
        (
            !target.is_healthy,
            attempts.count(),
            is_elsewhere,
            arrivals.count(),
        )
    };
    let best = candidates.that(Fit::Has, guest).min_by_key(rank);
    best.map(|target| target.host.clone())
}
