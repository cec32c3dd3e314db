//! Chooses the target of an evacuation or a migration.
//!
//! Normally Nova's scheduler chooses. But it may pick a host that died seconds ago, or one that has lost the instance's
//! storage, because their services still count as up. In such cases the decider names a target in its request.
//!
//! A target is *unfit* if it cannot run the instance, although it is up and enabled.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_model::{HostNames, Resolved, UtcTime};

use crate::memory::targets::{GuestStorage, Target};
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{
    Entry, Host, Incident, Instance, ROUTINE_INTERVAL, Resources, Server, Storage, VmState, seconds,
};

/// How long Nova may still schedule to a dead host: its default `service_down_time`, and the age of a listing.
const DOWN_WITHIN: Duration = seconds(90);

/// Where an evacuation goes.
pub(crate) enum Destination {
    /// Nova's scheduler chooses the host.
    Any,
    /// The request names this host.
    Named(String),
    /// The scheduler might choose a host that has just failed, and no other can be named.
    NotYet,
    /// A named target was full, and Placement has not shown which has room.
    RoomUnknown,
}

/// Whether another host has room for an instance, according to Placement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    /// Placement has not answered yet.
    Unknown,
    /// No host that could run the instance has room.
    Lacking,
    /// Some host has room, or may have it. A failed reading counts, so that an outage of Placement stops no evacuation.
    Possible,
}

/// Returns for how long a target has been unable to run the instance, or None if nothing shows that it is unable.
///
/// A target is unfit if it has lost storage that the instance uses, has just fallen silent, or has the instance's
/// domain from before a resize.
fn time_unfit(
    turn: &Turn<'_>,
    target: &Target,
    id: &str,
    host_instances: HostInstances<'_>,
) -> Option<Duration> {
    if host_instances.has_domain_from_before_resize(&target.host, id) {
        return Some(Duration::MAX);
    }
    // Nothing else is known against a target without an agent.
    let host = turn.facts.hosts.get(&target.agent)?;
    if let Storage::Lost { since, .. } = host.storage {
        return has_lost_disk_of(host, id, host_instances).then(|| turn.timer.age(since));
    }
    if let Some(since) = host.silent_since()
        && may_have_just_died(turn, target, host, since)
    {
        return Some(turn.timer.age(since));
    }
    None
}

/// Whether a host that reports a loss of storage has really lost one of the instance's disks.
fn has_lost_disk_of(host: &Host, id: &str, host_instances: HostInstances<'_>) -> bool {
    if host.probe_contradicting_pings().is_some() {
        return false;
    }
    let Some(guest) = host_instances.guest_to_move(id) else {
        return false;
    };
    let mut disks = guest.disks.iter().flatten();
    disks.any(|disk| host.lost_disks().contains(disk))
}

/// Whether a target whose agent is silent may be dead, and does not merely lack its agent.
fn may_have_just_died(
    turn: &Turn<'_>,
    target: &Target,
    host: &Host,
    silent_since: UtcTime,
) -> bool {
    if turn.timer.age(silent_since) >= DOWN_WITHIN {
        // Nova would no longer have a dead host as up.
        return false;
    }
    let Some(history) = turn.services.by_host.get(&target.agent) else {
        return false;
    };
    let has_service_reported_since = history
        .report
        .is_some_and(|report| report.after.sent_at > silent_since);
    let is_seen_running = host.answers_pings() && has_service_reported_since;
    !is_seen_running
}

/// Whether some other host is up, enabled and able to run the instance.
pub(crate) fn has_target(turn: &Turn<'_>, id: &str, host_instances: HostInstances<'_>) -> bool {
    host_instances
        .candidates()
        .all()
        .any(|target| time_unfit(turn, target, id, host_instances).is_none())
}

/// Asks Placement for the hosts' free resources if a reading is due, and evaluates the latest one.
pub(crate) fn poll_for_room(
    turn: &mut Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Room {
    turn.poll_room();
    let Some(reading) = turn.memory.reads.room() else {
        return Room::Unknown;
    };
    let Ok(free) = &reading.result else {
        return Room::Possible;
    };
    let targets = host_instances
        .candidates()
        .all()
        .filter(|target| time_unfit(turn, target, &server.id, host_instances).is_none());
    let may_have_room = free_resources(free, targets).any(|free| may_fit(server, free));
    if may_have_room {
        Room::Possible
    } else {
        Room::Lacking
    }
}

/// Whether Placement shows that no guest for which the host would be fenced fits elsewhere. A fence does not wait for
/// that reading.
pub(crate) fn poll_for_full_cloud(
    turn: &mut Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> bool {
    let reading = turn.memory.reads.room();
    let is_current = reading.is_some_and(|read| turn.timer.age(read.at) < 2 * ROUTINE_INTERVAL);
    let mut is_full = false;
    for server in host_instances.residents() {
        let host = &turn.case.host;
        let is_working =
            host.is_alive() && !host.lacks_storage_of(host_instances.own_guest(&server.id));
        let should_run = incident
            .ledger
            .get(&server.id)
            .is_some_and(Entry::should_run);
        if should_run && !is_working && host_instances.exclusion(server).is_none() {
            if poll_for_room(turn, server, host_instances) != Room::Lacking {
                return false;
            }
            is_full = is_current;
        }
    }
    is_full
}

/// Whether the instance fits into a host's free resources, or those are unknown.
fn may_fit(server: &Server, free: Option<Resources>) -> bool {
    free.is_none_or(|mut free| free.take(server.size))
}

/// Returns the hosts that lacked room for the instance when Placement was last read.
fn full_targets<'a>(
    turn: &Turn<'_>,
    id: &str,
    host_instances: HostInstances<'a>,
) -> BTreeSet<&'a String> {
    let Some(Ok(free)) = turn.memory.reads.room().map(|reading| &reading.result) else {
        return BTreeSet::new();
    };
    let Some(server) = host_instances.residents().find(|server| server.id == id) else {
        return BTreeSet::new();
    };
    let targets = || host_instances.candidates().all();
    targets()
        .zip(free_resources(free, targets()))
        .filter(|(_, free)| !may_fit(server, *free))
        .map(|(target, _)| &target.host)
        .collect()
}

/// Looks up each target in a reading of Placement. Yields None for one without a provider of its name.
pub(crate) fn free_resources<'a>(
    free: &BTreeMap<String, Resources>,
    targets: impl Iterator<Item = &'a Target>,
) -> impl Iterator<Item = Option<Resources>> {
    let providers: HostNames<'_> = free.keys().map(String::as_str).collect();
    targets.map(move |target| match providers.resolve(&target.host) {
        Resolved::Host(provider) => free.get(provider).copied(),
        Resolved::Ambiguous(_) | Resolved::Unknown => None,
    })
}

/// Chooses where an evacuation goes. It avoids the hosts that cannot run the instance, have failed to rebuild it, or
/// are in maintenance.
pub(crate) fn choose_destination(
    turn: &mut Turn<'_>,
    incident: &Incident,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Destination {
    let id = &server.id;
    let bad = find_bad_targets(turn, id, host_instances);

    let is_naming_harmless =
        instance.errors == 0 && instance.refusals == 0 && server.vm_state != VmState::Stopped;
    let unwanted = if bad.has_long_unfit_target {
        // The scheduler might choose that target again and again, so a host has to be named.
        Unwanted {
            avoided: &bad.avoided,
            excluded: &bad.unfit,
        }
    } else if is_naming_harmless {
        Unwanted {
            avoided: &bad.avoided,
            excluded: &[],
        }
    } else {
        // Naming a target has a risk: if that host is full, the evacuation fails, and a stopped instance ends up in
        // error. So the scheduler chooses for a stopped instance, and after Nova has refused a request or found no
        // room.
        Unwanted::default()
    };

    let Some(host) = choose_target(turn, incident, id, unwanted, host_instances) else {
        let will_nova_drop_unfit_soon = !bad.unfit.is_empty() && !bad.has_long_unfit_target;
        return if will_nova_drop_unfit_soon {
            Destination::NotYet
        } else {
            Destination::Any
        };
    };
    // Once Nova has found no room, do not guess again: wait until Placement shows which hosts are full.
    let has_lacked_room = instance.errors > 0;
    if has_lacked_room && poll_for_room(turn, server, host_instances) == Room::Unknown {
        return Destination::RoomUnknown;
    }
    Destination::Named(host)
}

/// The hosts that Nova might choose for an instance, but should not.
#[derive(Default)]
struct BadTargets<'a> {
    /// Those that are unfit, are expected to go down, or have failed to take the instance before.
    avoided: Vec<&'a String>,
    /// Those that cannot run the instance; see [`time_unfit`].
    unfit: Vec<&'a String>,
    /// Whether one has been unfit for `DOWN_WITHIN`. Nova would have dropped a dead host by then, so this one has only
    /// lost its storage, and Nova will keep offering it.
    has_long_unfit_target: bool,
}

fn find_bad_targets<'a>(
    turn: &Turn<'_>,
    id: &str,
    host_instances: HostInstances<'a>,
) -> BadTargets<'a> {
    let failed_targets = host_instances.failed_destinations(id);
    let mut bad = BadTargets::default();
    for target in host_instances.candidates().all() {
        let unfit_for = time_unfit(turn, target, id, host_instances);
        let host = turn.facts.hosts.get(&target.agent);
        // A host has an `excuse` if it is in maintenance, or has announced a reboot or power-off.
        let is_going_down = host.is_some_and(|host| host.excuse.is_some());
        let has_failed_before = failed_targets.contains(&&target.host);
        if unfit_for.is_some() || is_going_down || has_failed_before {
            bad.avoided.push(&target.host);
        }
        if let Some(age) = unfit_for {
            bad.unfit.push(&target.host);
            bad.has_long_unfit_target |= age >= DOWN_WITHIN;
        }
    }
    bad
}

/// Chooses where a drain moves an instance, or returns None to let the scheduler choose. The first attempt avoids the
/// same hosts as an evacuation, and those that are degraded. A repeat does not, since the named host may be full.
pub(crate) fn choose_migration_target(
    turn: &Turn<'_>,
    incident: &Incident,
    id: &str,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    let instance = incident.instances.get(id)?;
    let mut avoided = Vec::new();
    if instance.failures == 0 && instance.refusals == 0 {
        avoided = find_bad_targets(turn, id, host_instances).avoided;
        let degraded = host_instances.candidates().all().filter(|target| {
            let other = turn.other_incidents.get(&target.agent);
            other.is_some_and(|other| other.drain.is_some())
        });
        avoided.extend(degraded.map(|target| &target.host));
    }
    let unwanted = Unwanted {
        avoided: &avoided,
        excluded: &[],
    };
    choose_target(turn, incident, id, unwanted, host_instances)
}

/// The hosts from which [`choose_target`] should keep an instance.
#[derive(Clone, Copy, Default)]
struct Unwanted<'a> {
    /// To keep the instance from these, another host is named if a healthy one exists in the same zone.
    avoided: &'a [&'a String],
    /// To keep the instance from these, the best host is named in any case.
    excluded: &'a [&'a String],
}

/// Returns the host to name in the request, or None to let the scheduler choose. The scheduler still validates a named
/// host.
///
/// A host also has to be named if only some targets have the guest's storage.
fn choose_target(
    turn: &Turn<'_>,
    incident: &Incident,
    id: &str,
    unwanted: Unwanted<'_>,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    let Unwanted { avoided, excluded } = unwanted;
    let guest = host_instances.guest_to_move(id)?;
    let candidates = host_instances.candidates();
    let only_some_have_storage = candidates.some_lack_storage(guest);
    let must_name = only_some_have_storage || !excluded.is_empty();
    if !must_name && avoided.is_empty() {
        return None;
    }

    let zone = turn.service().and_then(|service| service.zone.as_ref());
    let full = full_targets(turn, id, host_instances);
    let drawbacks = |target: &Target| {
        let host = turn.facts.hosts.get(&target.agent);
        let is_target = |name: &Option<String>| name.as_ref() == Some(&target.host);
        let attempts = host_instances
            .evacuations_of(id)
            .filter(|migration| is_target(&migration.destination));
        let arrivals = incident
            .instances
            .values()
            .filter(|instance| is_target(&instance.target));
        Drawbacks {
            is_excluded: excluded.contains(&&target.host),
            is_full: full.contains(&target.host),
            is_unhealthy: !host.is_some_and(|host| host.is_compute && host.is_healthy()),
            attempts: attempts.count(),
            is_in_other_zone: target.zone.as_ref() != zone,
            is_avoided: avoided.contains(&&target.host),
            is_in_other_cluster: host.is_some_and(|host| host.cluster != incident.cluster),
            arrivals: arrivals.count(),
        }
    };
    let best = if only_some_have_storage {
        candidates
            .where_storage_is(GuestStorage::Present, guest)
            .min_by_key(|target| drawbacks(target))?
    } else {
        candidates.all().min_by_key(|target| drawbacks(target))?
    };
    if must_name || drawbacks(best).is_good_alternative() {
        Some(best.host.clone())
    } else {
        None
    }
}

/// What speaks against a target. The derived order compares the fields from top to bottom, and the minimum is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Drawbacks {
    is_excluded: bool,
    is_full: bool,
    is_unhealthy: bool,
    /// How many evacuations of this instance went to the target.
    attempts: usize,
    is_in_other_zone: bool,
    is_avoided: bool,
    is_in_other_cluster: bool,
    /// How many of the incident's instances have the target already.
    arrivals: usize,
}

impl Drawbacks {
    /// Whether the target is good enough to be named only to avoid another host.
    fn is_good_alternative(&self) -> bool {
        !self.is_unhealthy && !self.is_in_other_zone && !self.is_avoided
    }
}
