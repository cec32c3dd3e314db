//! Chooses where an instance may go, and keeps it from hosts that Nova wrongly takes for working.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_model::{HostNames, Resolved};

use crate::memory::targets::{Fit, Target};
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{Action, Incident, Instance, Resources, Server, Storage, seconds};

/// How long Nova may still schedule to a dead host: its default `service_down_time`, and the age of a listing.
const DOWN_WITHIN: Duration = seconds(90);
const ROOM_INTERVAL: Duration = seconds(30);

/// Where an evacuation goes.
pub(crate) enum Destination {
    Any,
    Named(String),
    /// The scheduler might choose a host that has just failed, and no other can be named.
    NotYet,
    /// A named target was full, and Placement has not shown which has room.
    RoomUnknown,
}

/// Returns for how long a target has been unable to run the instance. A host that stays silent although its Nova
/// service is up only lacks its agent.
fn unfit_for(
    turn: &Turn<'_>,
    target: &Target,
    id: &str,
    host_instances: HostInstances<'_>,
) -> Option<Duration> {
    let host = turn.facts.hosts.get(&target.agent)?;
    if let Storage::Lost { since, .. } = host.storage {
        let mut disks = host_instances.own_guest(id)?.disks.iter().flatten();
        let is_affected = host.ping_veto().is_none()
            && !host.may_have_filtered_pings()
            && disks.any(|disk| host.lost_disks().contains(disk));
        return is_affected.then(|| turn.timer.age(since));
    }
    let since = host.silent_since()?;
    let age = turn.timer.age(since);
    let report = turn.services.by_host.get(&target.agent)?.report;
    let is_working = host.answers_pings() && report.is_some_and(|it| it.after.sent_at > since);
    (age < DOWN_WITHIN && !is_working).then_some(age)
}

/// Whether some other host is up, enabled and able to run the instance.
pub(crate) fn has_target(turn: &Turn<'_>, id: &str, host_instances: HostInstances<'_>) -> bool {
    host_instances
        .candidates()
        .all()
        .any(|it| unfit_for(turn, it, id, host_instances).is_none())
}

/// Whether Placement shows room for the instance, or cannot be read; None before its first answer. Keeps that reading
/// up to date.
pub(crate) fn has_room(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<bool> {
    let pace = Pace::Routine(ROOM_INTERVAL);
    if turn.is_due(turn.memory.room.as_ref(), pace) {
        turn.read(Action::MeasureRoom, pace);
    }
    let Ok(free) = &turn.memory.room.as_ref()?.result else {
        return Some(true);
    };
    let fit = host_instances
        .candidates()
        .all()
        .filter(|it| unfit_for(turn, it, &server.id, host_instances).is_none());
    let has_room =
        free_resources(free, fit).any(|free| free.is_none_or(|mut it| it.take(server.size)));
    Some(has_room)
}

/// Returns the hosts that lacked room for the instance when Placement was last read.
fn full_targets<'a>(
    turn: &Turn<'_>,
    id: &str,
    host_instances: HostInstances<'a>,
) -> BTreeSet<&'a String> {
    let free = turn
        .memory
        .room
        .as_ref()
        .and_then(|it| it.result.as_ref().ok());
    let Some((free, server)) = free.zip(host_instances.residents().find(|it| it.id == id)) else {
        return BTreeSet::new();
    };
    let targets = || host_instances.candidates().all();
    targets()
        .zip(free_resources(free, targets()))
        .filter(|(_, free)| free.is_some_and(|mut it| !it.take(server.size)))
        .map(|(target, _)| &target.host)
        .collect()
}

/// Looks up each target in a reading of Placement. Yields None for one without a provider of its name.
pub(crate) fn free_resources<'a>(
    free: &BTreeMap<String, Resources>,
    targets: impl Iterator<Item = &'a Target>,
) -> impl Iterator<Item = Option<Resources>> {
    let providers = HostNames::from_iter(free.keys().map(String::as_str));
    targets.map(move |target| match providers.resolve(&target.host) {
        Resolved::Host(provider) => free.get(provider).copied(),
        Resolved::Ambiguous(_) | Resolved::Unknown => None,
    })
}

/// Avoids the hosts that are unfit, have failed to rebuild the instance, or are in maintenance.
pub(crate) fn destination(
    turn: &mut Turn<'_>,
    incident: &Incident,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Destination {
    let id = &server.id;
    let failed = host_instances.failed_destinations(id);
    let (mut avoided, mut unfit) = (Vec::new(), Vec::new());
    for target in host_instances.candidates().all() {
        let age = unfit_for(turn, target, id, host_instances);
        let is_excused = turn
            .facts
            .hosts
            .get(&target.agent)
            .is_some_and(|it| it.excuse.is_some());
        if age.is_some() || is_excused || failed.contains(&&target.host) {
            avoided.push(&target.host);
        }
        unfit.extend(age.map(|age| (&target.host, age)));
    }
    // A named target may be full, which would put a stopped instance in error.
    let may_name = instance.errors + instance.refusals == 0 && server.vm_state != "stopped";
    let is_temporary = unfit.iter().all(|(_, age)| *age < DOWN_WITHIN);
    let excluded = Vec::from_iter(
        unfit
            .iter()
            .filter(|_| !is_temporary)
            .map(|(host, _)| *host),
    );
    if !may_name && is_temporary {
        avoided.clear();
    }
    match choose_target(turn, incident, id, &avoided, &excluded, host_instances) {
        Some(_) if instance.errors > 0 && has_room(turn, server, host_instances).is_none() => {
            Destination::RoomUnknown
        }
        Some(host) => Destination::Named(host),
        None if is_temporary && !unfit.is_empty() => Destination::NotYet,
        None => Destination::Any,
    }
}

/// Returns None if the scheduler may choose the target. A target is named if some host lacks the guest's storage or is
/// `excluded`, or if a healthy host in the same zone can replace `avoided`. The scheduler still validates that host.
pub(crate) fn choose_target(
    turn: &Turn<'_>,
    incident: &Incident,
    id: &str,
    avoided: &[&String],
    excluded: &[&String],
    host_instances: HostInstances<'_>,
) -> Option<String> {
    let (candidates, guest) = (host_instances.candidates(), host_instances.own_guest(id)?);
    let are_mixed = candidates.are_mixed(guest);
    let must_name = are_mixed || !excluded.is_empty();
    if !must_name && avoided.is_empty() {
        return None;
    }
    let zone = turn.service().and_then(|service| service.zone.as_ref());
    let is_elsewhere = |target: &Target| target.zone.as_ref() != zone;
    let is_avoided = |target: &Target| avoided.contains(&&target.host);
    let is_healthy = |target: &Target| {
        let host = turn.facts.hosts.get(&target.agent);
        host.is_some_and(|it| it.is_compute && it.is_healthy())
    };
    let full = full_targets(turn, id, host_instances);
    let rank = |target: &&Target| {
        let is_it = |host: &Option<String>| host.as_ref() == Some(&target.host);
        let attempts = host_instances
            .evacuations_of(id)
            .filter(|row| is_it(&row.destination));
        let arrivals = incident.instances.values().filter(|one| is_it(&one.target));
        let host = turn.facts.hosts.get(&target.agent);
        let is_foreign = host.is_some_and(|it| it.cluster != incident.cluster);
        let fit = (is_elsewhere(target), is_avoided(target), is_foreign);
        (
            excluded.contains(&&target.host),
            full.contains(&target.host),
            !is_healthy(target),
            attempts.count(),
            fit,
            arrivals.count(),
        )
    };
    let best = if are_mixed {
        candidates.that(Fit::Has, guest).min_by_key(rank)?
    } else {
        candidates.all().min_by_key(rank)?
    };
    let is_replacement = is_healthy(best) && !is_elsewhere(best) && !is_avoided(best);
    (must_name || is_replacement).then(|| best.host.clone())
}
