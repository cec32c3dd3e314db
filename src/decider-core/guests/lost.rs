//! Repeats an evacuation that Nova has lost, in a way that cannot launch the guest twice.
//!
//! The decider cannot tell a lost request from a slow one, so it assumes that the old request may still run. Only
//! libvirt keeps two requests from both launching the guest, since it runs one domain for each instance on a host.
//!
//! - The decider first resets the instance's state, which clears the task. A request that has not begun to attach the
//!   volumes then fails, for as long as no repeat sets the task again.
//! - The repeat names the host of the old request, unless that request has ended or its host is cut off.
//! - If Nova does not show that host, nothing is repeated without an approval. The instance's own host is switched on
//!   for it instead.
//! - Only one request is ever given up.
//!
//! [`reset_stuck_evacuations`] does the reset, and [`allowed_repeat`] then says where the new request may go.
//! `docs/development/evacuations.md` derives these rules from Nova's source.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::{UtcTime, is_same_host};

use super::instances::{Change, LOST_AFTER, describe_leftover_domain};
use super::{connections, instances, placement, starting};
use crate::survey::copies::CLOCK_SKEW_MAX;
use crate::survey::disks;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{
    Action, Entry, Guest, Host, Incident, Instance, InstanceState as State, Migration, Rebuild,
    Server, VmState, between,
};

/// Where the next request may send an instance.
pub(crate) enum Repeat {
    Anywhere,
    OnlyTo(String),
    /// Nova has not shown yet what has become of the lost request.
    NotYet,
    /// The lost request may still reach any host. The guest can safely start on its own.
    Nowhere,
    /// Only an operator can rule out a second writer.
    Blocked(String),
}

/// Gives up the evacuations that have made no progress for too long, by resetting their instances in Nova. A later
/// survey then shows them as failed, and they are retried like any other.
pub(crate) fn reset_stuck_evacuations(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    note_progress(turn, incident, host_instances);
    for (id, instance) in &mut incident.instances {
        let Some(server) = host_instances.resident(id) else {
            continue;
        };
        let stalled_for = turn.timer.observed_for(instance.last_progress());
        let is_overdue = stalled_for >= instance.stall_limit();
        // The ports are read early, so that the first notification already has the cause.
        let leftover_binding = if instance.state == State::Moving && stalled_for >= LOST_AFTER / 2 {
            connections::leftover_binding(turn, server, host_instances)
        } else {
            None
        };
        if instance.state == State::Moving && is_overdue {
            if let Some(why) = reason_to_wait(turn, incident.id, server, instance, host_instances) {
                let change = Change::with_detail(State::Moving, leftover_binding.unwrap_or(why));
                instances::apply_change(turn, id, instance, Some(change));
            } else if server.is_rebuilding() {
                reset_state(turn, server, instance);
            }
        } else if instance.state == State::Planned && instance.was_reset && server.is_rebuilding() {
            // The task is `rebuilding` again after the reset, which blocks the retry. Either a request that lost the
            // race for the launch has set it while failing, or the old request is still at work.
            let open_rebuilds = server.open_rebuilds.as_ref();
            let have_rebuilds_ended = open_rebuilds.is_some_and(|open| open.is_empty());
            let has_active_copy = active_copy(server, host_instances).is_some();
            if (have_rebuilds_ended || is_overdue) && !has_active_copy {
                reset_state(turn, server, instance);
            }
        } else if instance.state == State::Planned && is_overdue {
            let should_run = incident.ledger.get(id).is_some_and(Entry::should_run);
            if should_run && has_stale_rebuild(server, host_instances) {
                reset_state(turn, server, instance);
            }
        }
    }
}

/// Clears the task that a request has left by failing after it was given up. The instance's host is back or on its way,
/// and that task would keep the guest from starting there.
pub(crate) fn reset_late_failures(turn: &mut Turn<'_>, incident: &mut Incident) {
    let Some(host_instances) = turn.fresh_host_instances() else {
        return;
    };
    for (id, instance) in &mut incident.instances {
        let Some(server) = host_instances.resident(id) else {
            continue;
        };
        let have_rebuilds_ended = server
            .open_rebuilds
            .as_ref()
            .is_some_and(BTreeMap::is_empty);
        // An owner's rebuild has the same task, but shows as the instance's last request.
        let is_left_by_evacuation = have_rebuilds_ended && server.last_request.is_none();
        if instance.was_reset && is_left_by_evacuation && has_stale_rebuild(server, host_instances)
        {
            reset_state(turn, server, instance);
        }
    }
}

/// Whether the task `rebuilding` belongs to no evacuation. An owner's rebuild leaves that task if the instance's host
/// dies, and so does an old request that fails after the instance has moved. Nova never clears it while the host is
/// down, and it blocks the evacuation.
fn has_stale_rebuild(server: &Server, host_instances: HostInstances<'_>) -> bool {
    server.is_rebuilding()
        && host_instances.open_migrations(server).next().is_none()
        && active_copy(server, host_instances).is_none()
}

/// Returns where the next evacuation request may send an instance, given that an earlier request may still be running.
pub(crate) fn allowed_repeat(
    turn: &Turn<'_>,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Repeat {
    // `open_rebuilds` names the hosts that have begun a rebuild and not ended it. While the task is still `rebuilding`,
    // another host could go on to launch the guest just after that reading. So the list is conclusive only once the
    // reset has cleared the task.
    let are_rebuilds_known = server.open_rebuilds.is_some() && !server.is_rebuilding();
    if instance.was_reset && !are_rebuilds_known {
        return Repeat::NotYet;
    }

    // libvirt runs one domain per instance on a host, so a repeat is safe if it goes to the only host that may still
    // launch the guest. With two such hosts, no target is safe.
    let mut hosts = hosts_that_may_launch(turn, server, instance, host_instances);
    for target in targets_of_unbegun_requests(server, instance, host_instances) {
        let Some(host) = target else {
            return Repeat::Nowhere;
        };
        if !is_cut_off(host, server, host_instances) {
            hosts.insert(host);
        }
    }
    let mut hosts = hosts.into_iter();
    match (hosts.next(), hosts.next()) {
        (None, _) => Repeat::Anywhere,
        (Some(host), None) => repeat_to_same_host(host, server, host_instances),
        (Some(first), Some(second)) => Repeat::Blocked(format!(
            "{first} and {second} may both still be rebuilding it"
        )),
    }
}

/// Returns the target of each request that was given up before a host had begun it; None if the scheduler chooses. The
/// repeat would let such a request launch the guest.
fn targets_of_unbegun_requests<'a>(
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'a>,
) -> Vec<Option<&'a String>> {
    if !instance.was_reset {
        return Vec::new();
    }
    let has_begun_on = |host: &String| {
        let rebuilds = server.open_rebuilds.as_ref();
        rebuilds.is_some_and(|rebuilds| rebuilds.contains_key(host))
    };
    // A boot of the old host closes the record, and so hides whether the request was begun.
    let may_be_unbegun = |migration: &Migration| {
        let is_open_there = migration.destination.as_ref().is_some_and(has_begun_on);
        migration.is_unclaimed() || (migration.is_closed_by_source() && !is_open_there)
    };
    // A request that has taken over the record of a live migration leaves its own `accepted`.
    let has_taken_over = begun_rebuilds(&server.id, instance, host_instances)
        .iter()
        .any(|migration| migration.is_live());
    if has_taken_over && !instance.is_repeat {
        return Vec::new();
    }
    host_instances
        .unfinished_moves(&server.id)
        .filter(|migration| may_be_unbegun(migration))
        .map(|migration| migration.destination.as_ref())
        .collect()
}

/// Returns the hosts on which an earlier request may still launch the guest, or may just have launched it.
fn hosts_that_may_launch<'a>(
    turn: &Turn<'_>,
    server: &'a Server,
    instance: &'a Instance,
    host_instances: HostInstances<'a>,
) -> BTreeSet<&'a String> {
    let mut hosts: BTreeSet<&String> = instance.unanswered_target.iter().collect();
    if instance.was_reset
        && let Some(rebuilds) = &server.open_rebuilds
    {
        for (host, began_at) in rebuilds {
            if !has_rebuild_ended(turn, server, instance, host, *began_at, host_instances) {
                hosts.insert(host);
            }
        }
        // A target whose agent is silent counts too. The old request may have ended there just now, and have left a
        // guest that no agent reports.
        let silent_targets = host_instances
            .unfinished_moves(&server.id)
            .filter(|migration| migration.is_evacuation() && !migration.is_unclaimed())
            .filter_map(|migration| migration.destination.as_ref())
            .filter(|host| is_silent(turn, host));
        hosts.extend(silent_targets);
    }
    hosts.retain(|host| !is_cut_off(host, server, host_instances));
    hosts
}

/// Describes why a request that was given up may still launch the guest, if it may.
pub(crate) fn describe_late_launch(
    turn: &Turn<'_>,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    if !instance.was_reset {
        return None;
    }
    if server.vm_state == VmState::Error && server.open_rebuilds.is_none() {
        return Some("Nova has not shown what has become of its lost evacuation".to_owned());
    }
    let host = hosts_that_may_launch(turn, server, instance, host_instances).pop_first()?;
    Some(format!("{host} may still be rebuilding it"))
}

/// Whether the host is off, or blocklisted for all of the instance's disks.
fn is_cut_off(host: &str, server: &Server, host_instances: HostInstances<'_>) -> bool {
    host_instances.is_fenced_off(host) || host_instances.is_blocklisted_for(host, &server.id)
}

/// Whether a fence or a reboot has ended the rebuild that a host began at this time.
fn has_rebuild_ended(
    turn: &Turn<'_>,
    server: &Server,
    instance: &Instance,
    host: &str,
    began_at: UtcTime,
    host_instances: HostInstances<'_>,
) -> bool {
    let has_rebooted = instance.rebuild.as_ref().is_some_and(|rebuild| {
        // A repeat begins minutes later, and may belong to the new boot.
        let is_this_rebuild =
            rebuild.host == host && between(rebuild.began_at, began_at) <= CLOCK_SKEW_MAX;
        let boot_id = agent_of(turn, host).and_then(|(_, agent)| agent.boot_id.as_ref());
        is_this_rebuild && boot_id.is_some_and(|boot_id| *boot_id != rebuild.boot_id)
    });
    has_rebooted
        || host_instances.was_fenced_since(host, began_at)
        || is_cut_off(host, server, host_instances)
}

/// Limits the repeat to the one host that may still launch the guest, unless that host cannot take it.
fn repeat_to_same_host(host: &str, server: &Server, host_instances: HostInstances<'_>) -> Repeat {
    // Nova refuses to rebuild an instance beside its domain, so even a stopped one on that host blocks the repeat.
    let domain_on_host = host_instances
        .guests
        .iter()
        .find(|guest| guest.instance == server.id && is_same_host(host, &guest.host));
    if let Some(domain) = active_copy(server, host_instances).or(domain_on_host) {
        return Repeat::Blocked(describe_leftover_domain(domain));
    }
    let mut targets = host_instances.candidates().all();
    let is_up_and_enabled = targets.any(|target| target.host.eq_ignore_ascii_case(host));
    if is_up_and_enabled {
        Repeat::OnlyTo(host.to_owned())
    } else {
        Repeat::Blocked(format!(
            "{host} may still be rebuilding it, and is not up and enabled"
        ))
    }
}

/// Clears the task of an instance whose evacuation is given up.
fn reset_state(turn: &mut Turn<'_>, server: &Server, instance: &mut Instance) {
    let action = Action::ResetState {
        instance: server.id.clone(),
    };
    let what = format!(
        "resetting {}, whose evacuation makes no progress",
        server.label()
    );
    let is_sent = turn.send_effect_with_retries(action, &what);
    if is_sent {
        instance.was_reset = true;
    }
}

/// Updates `progressed_at` of each evacuation that a target has begun.
///
/// Two things count as progress: that the target has begun this evacuation, and that any other has finished. A cloud
/// that is working through a backlog is slow, but has not lost the request, so its instances must not be reset. The
/// bottleneck may be shared, as storage is, so the other evacuation's target does not matter.
fn note_progress(turn: &Turn<'_>, incident: &mut Incident, host_instances: HostInstances<'_>) {
    let last_arrival = last_arrival(turn, incident);
    for (id, instance) in &mut incident.instances {
        if instance.state != State::Moving {
            continue;
        }
        let Some(begun) = begun_rebuilds(id, instance, host_instances).last().copied() else {
            continue;
        };
        if instance.rebuild.is_none() && !instance.is_repeat {
            instance.rebuild = identify_rebuild(turn, begun);
        }
        // If `progressed_at` is not set yet, this is the first survey in which the target has begun the evacuation.
        let progressed_at = *instance.progressed_at.get_or_insert(turn.timer.now);
        // An evacuation that counts as lost stays so. Otherwise its escalation would end while its guest is down.
        if turn.timer.observed_for(progressed_at) < LOST_AFTER {
            instance.progressed_at = instance.progressed_at.max(last_arrival);
        }
    }
}

/// Returns the rebuild with its target's boot. The last boot ID of a silent target may be older than the rebuild.
fn identify_rebuild(turn: &Turn<'_>, migration: &Migration) -> Option<Rebuild> {
    let host = migration.destination.as_ref()?;
    let (_, agent) = agent_of(turn, host).filter(|(_, agent)| agent.is_alive())?;
    Some(Rebuild {
        host: host.clone(),
        boot_id: agent.boot_id.clone()?,
        began_at: migration.updated_at?,
    })
}

/// Returns when an evacuation of any incident last succeeded, unless all those guests have since been recovered.
fn last_arrival(turn: &Turn<'_>, incident: &Incident) -> Option<UtcTime> {
    let incidents = turn.other_incidents.values().chain([incident]);
    incidents
        .flat_map(|incident| incident.instances.values())
        .filter(|instance| instance.state == State::Moved)
        .map(|instance| instance.since)
        .max()
}

/// Returns why an overdue evacuation must not be reset yet. Either it may only be slow, and the reset would make it
/// fail, or no safe repeat could follow the reset.
fn reason_to_wait(
    turn: &Turn<'_>,
    incident_id: u64,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    let id = &server.id;
    let mut open = host_instances
        .evacuations_of(id)
        .filter(|migration| migration.is_open());
    // An open evacuation is normally `accepted` (unclaimed) or `pre-migrating` (claimed by a target).
    let in_unknown_status =
        open.find(|migration| !migration.is_unclaimed() && !migration.is_claimed());
    let is_rebuilt_from_image = disks::obstacle(server, host_instances.guest_to_move(id)).is_some();
    if let Some(migration) = in_unknown_status {
        Some(format!(
            "migration {} is {}",
            migration.id, migration.status
        ))
    } else if let Some(copy) = active_copy(server, host_instances) {
        Some(describe_leftover_domain(copy))
    } else if instance.is_repeat {
        Some(format!(
            "two requests may be waiting in Nova; once its services have stopped working on both, run `compute-ha approve {incident_id}`"
        ))
    } else if is_rebuilt_from_image && !begun_rebuilds(id, instance, host_instances).is_empty() {
        Some("its target may still be downloading its image".to_owned())
    } else {
        obstacle_to_repeat(turn, server, instance, host_instances)
    }
}

/// Returns why the request could not be repeated now. A reset would then only break a rebuild that may yet finish, and
/// that launches its guest regardless.
fn obstacle_to_repeat(
    turn: &Turn<'_>,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    for migration in begun_rebuilds(&server.id, instance, host_instances) {
        let Some(host) = &migration.destination else {
            continue;
        };
        let began_at = migration.updated_at.unwrap_or(turn.timer.now);
        if has_rebuild_ended(turn, server, instance, host, began_at, host_instances) {
            continue;
        }
        if let Repeat::Blocked(why) = repeat_to_same_host(host, server, host_instances) {
            return Some(why);
        }
        // A rebuild that has waited for the host's storage needs time to finish.
        if let Some((name, agent)) = agent_of(turn, host) {
            let has_just_recovered = starting::reachable_since(turn, name)
                .is_some_and(|since| turn.timer.age(since) < LOST_AFTER);
            if !agent.is_healthy() || has_just_recovered {
                return Some(format!(
                    "{host} may still be rebuilding it, and has had trouble"
                ));
            }
        }
    }
    let has_target =
        turn.case.nova.targets > 0 && placement::has_target(turn, &server.id, host_instances);
    (!has_target).then(|| "no other host is up and enabled".to_owned())
}

/// Returns an active domain of the instance on any other host.
fn active_copy<'a>(server: &'a Server, host_instances: HostInstances<'a>) -> Option<&'a Guest> {
    host_instances.copies(&server.id).next()
}

/// Returns the records of the evacuations that a target has begun, and has not ended. A live migration's record that
/// the request has taken over keeps its status, so it counts once it has a destination.
fn begun_rebuilds<'a>(
    id: &str,
    instance: &Instance,
    host_instances: HostInstances<'a>,
) -> Vec<&'a Migration> {
    let taken_over = host_instances.migrations_of(id).filter(|migration| {
        let is_reused = Some(migration.id) == instance.reused_migration;
        is_reused && migration.is_live() && migration.is_open() && migration.destination.is_some()
    });
    let claimed = host_instances
        .evacuations_of(id)
        .filter(|migration| migration.is_claimed());
    taken_over.chain(claimed).collect()
}

/// Whether the host that Nova calls `nova_host` has an agent, and is not known to be alive.
fn is_silent(turn: &Turn<'_>, nova_host: &str) -> bool {
    let mut hosts = turn.facts.hosts.iter();
    hosts.any(|(name, host)| !host.is_alive() && is_same_host(name, nova_host))
}

/// The name and evidence of the agent whose host Nova calls `nova_host`.
fn agent_of<'a>(turn: &Turn<'a>, nova_host: &str) -> Option<(&'a String, &'a Host)> {
    let (name, _) = turn.services.find(nova_host)?;
    turn.facts.hosts.get_key_value(name)
}
