//! Repeats an evacuation that Nova has lost, in a way that cannot launch the guest twice.
//!
//! The decider cannot tell a lost request from a slow one, so it assumes that the old request may still run. It relies
//! on one step in Nova: each request sets the instance's task to `rebuilding`, and a target must change that task
//! before it launches the guest. Only one of several competing requests can make that change.
//!
//! - The decider first resets the instance's state, which clears the task, and then repeats the request. An old request
//!   that no host has begun then competes with the new one, and only one of them launches the guest.
//! - An old request that a host has begun may already have changed the task. The new request then names the same host,
//!   where libvirt runs only one domain for each instance.
//! - The loser of the competition sets the task to `rebuilding` again, which would let a third request launch a second
//!   guest. So only one request is ever given up.
//!
//! [`reset_stuck_evacuations`] does the reset, and [`allowed_repeat`] then says where the new request may go.
//! `docs/development/evacuations.md` derives these rules from Nova's source.

use std::collections::BTreeSet;

use ha_model::{UtcTime, is_same_host};

use super::instances::{Change, LOST_AFTER};
use super::{connections, instances};
use crate::survey::disks;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Action, Case, Entry, Guest, Incident, Instance, InstanceState as State, Server};

/// Where the next request may send an instance.
pub(crate) enum Repeat {
    Anywhere,
    OnlyTo(String),
    /// Nova has not shown yet what has become of the lost request.
    NotYet,
    /// Only an operator can rule out a second writer.
    Blocked(String),
}

/// Gives up the evacuations that have made no progress for `LOST_AFTER`, by resetting their instances in Nova. A later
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
        let is_overdue = stalled_for >= LOST_AFTER;
        // The ports are read early, so that the first notification already has the cause.
        let leftover_binding = if instance.state == State::Moving && stalled_for >= LOST_AFTER / 2 {
            connections::leftover_binding(turn, server, host_instances)
        } else {
            None
        };
        if instance.state == State::Moving && is_overdue {
            if let Some(why) =
                reason_to_wait(&turn.case, incident.id, server, instance, host_instances)
            {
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
    let mut hosts = hosts_that_may_launch(turn, server, instance, host_instances).into_iter();
    match (hosts.next(), hosts.next()) {
        (None, _) => Repeat::Anywhere,
        (Some(host), None) => repeat_to_same_host(host, server, host_instances),
        (Some(first), Some(second)) => Repeat::Blocked(format!(
            "{first} and {second} may both still be rebuilding it"
        )),
    }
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
            // A fence since the rebuild began has ended it.
            if !host_instances.was_fenced_since(host, *began_at) {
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
    hosts.retain(|host| !host_instances.is_fenced_off(host));
    hosts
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
        if instance.state != State::Moving || !has_target_begun(id, host_instances) {
            continue;
        }
        // If `progressed_at` is not set yet, this is the first survey in which the target has begun the evacuation.
        let progressed_at = *instance.progressed_at.get_or_insert(turn.timer.now);
        // An evacuation that counts as lost stays so. Otherwise its escalation would end while its guest is down.
        if turn.timer.observed_for(progressed_at) < LOST_AFTER {
            instance.progressed_at = instance.progressed_at.max(last_arrival);
        }
    }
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
    case: &Case,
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
    let is_rebuilt_from_image = disks::obstacle(server, host_instances.own_guest(id)).is_some();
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
    } else if is_rebuilt_from_image && has_target_begun(id, host_instances) {
        Some("its target may still be downloading its image".to_owned())
    } else if case.nova.targets == 0 {
        Some("no other host is up and enabled".to_owned())
    } else {
        None
    }
}

/// Returns an active domain of the instance on any other host.
fn active_copy<'a>(server: &'a Server, host_instances: HostInstances<'a>) -> Option<&'a Guest> {
    host_instances.copies(&server.id).next()
}

/// Tells an operator how to remove a domain that a target has created, and that Nova will not remove.
pub(super) fn describe_leftover_domain(guest: &Guest) -> String {
    let id = &guest.instance;
    format!(
        "{} has a {} domain of it; unless nova-compute there is still working on it, delete its Open vSwitch ports and run `virsh destroy {id}; virsh undefine --nvram {id}` there",
        guest.host, guest.state
    )
}

/// Whether a target has begun an evacuation of the instance, and has not ended it.
fn has_target_begun(id: &str, host_instances: HostInstances<'_>) -> bool {
    host_instances
        .evacuations_of(id)
        .any(|migration| migration.is_claimed())
}

/// Whether the host that Nova calls `nova_host` has an agent, and is not known to be alive.
fn is_silent(turn: &Turn<'_>, nova_host: &str) -> bool {
    let mut hosts = turn.facts.hosts.iter();
    hosts.any(|(name, host)| !host.is_alive() && is_same_host(name, nova_host))
}
