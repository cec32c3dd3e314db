//! Repeats an evacuation that Nova has lost, in a way that cannot launch the guest twice.
//!
//! The decider cannot tell a lost request from a slow one, so it assumes that the old request may still run:
//!
//! - A target launches the guest only after it has changed the instance's task from `rebuilding`, which only one
//!   request can do. A request sets that task again, so first the instance's state is reset. An old request that no host
//!   has begun can then only compete with the new one.
//! - One that a host has begun may be past that point. The new request then names the same host, where libvirt runs one
//!   domain for each instance.
//! - A request that loses sets the task again, which would admit a third. So only one request is ever given up.
//!
//! `docs/development/evacuations.md` shows this from Nova's source.

use std::collections::BTreeSet;

use ha_model::{UtcTime, is_same_host};

use super::instances;
use super::instances::LOST_AFTER;
use crate::survey::disks;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Action, Case, Incident, Instance, InstanceState as State, Server};

/// Where the next request may send an instance.
pub(crate) enum Repeat {
    Anywhere,
    OnlyTo(String),
    /// Nova has not shown yet what has become of the lost request.
    NotYet,
    /// Only an operator can rule out a second writer.
    Blocked(String),
}

/// Ends the evacuations that make no progress. They then count as failed, and are retried like any other.
pub(crate) fn end_stuck(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    note_progress(turn, incident, host_instances);
    for (id, instance) in &mut incident.instances {
        let Some(server) = host_instances.resident(id) else {
            continue;
        };
        let is_overdue = turn.timer.held(instance.last_progress()) >= LOST_AFTER;
        if instance.state == State::Moving && is_overdue {
            if let Some(why) = reason_to_wait(&turn.case, server, instance, host_instances) {
                instances::apply_change(turn, id, instance, Some((State::Moving, why)));
            } else if server.is_rebuilding() {
                reset_state(turn, server, instance);
            }
        } else if instance.state == State::Planned && instance.was_reset && server.is_rebuilding() {
            // The task is `rebuilding` again after the reset. Either a request that lost the race for the launch has
            // set it, or the old request is still at work.
            let open_rebuilds = server.open_rebuilds.as_ref();
            let has_ended = open_rebuilds.is_some_and(|open| open.is_empty());
            let has_domain = leftover_domain(server, host_instances, None).is_some();
            if (has_ended || is_overdue) && !has_domain {
                reset_state(turn, server, instance);
            }
        }
    }
}

/// Returns where the next evacuation request may send an instance, given that an earlier request may still be running.
pub(crate) fn allowed_repeat(
    turn: &Turn<'_>,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Repeat {
    // Find the hosts on which the old request may still launch the guest.
    let mut busy_hosts: BTreeSet<&String> = instance.unanswered_target.iter().collect();
    if instance.was_reset {
        // The open rebuilds are conclusive only once the reset has cleared the task.
        let Some(rebuilds) = &server.open_rebuilds else {
            return Repeat::NotYet;
        };
        if server.is_rebuilding() {
            return Repeat::NotYet;
        }
        for (host, began_at) in rebuilds {
            if !host_instances.was_fenced_since(host, *began_at) {
                busy_hosts.insert(host);
            }
        }
        // The old request may have ended there just now, and have left a guest that no agent reports.
        let silent_targets = host_instances
            .unfinished_moves(&server.id)
            .filter(|row| row.is_evacuation() && !row.is_unclaimed())
            .filter_map(|row| row.destination.as_ref())
            .filter(|host| is_silent(turn, host));
        busy_hosts.extend(silent_targets);
    }
    busy_hosts.retain(|host| !host_instances.is_fenced_off(host));

    let mut hosts = busy_hosts.into_iter();
    match (hosts.next(), hosts.next()) {
        (None, _) => Repeat::Anywhere,
        (Some(first), Some(second)) => Repeat::Blocked(format!(
            "{first} and {second} may both still be rebuilding it"
        )),
        (Some(host), None) => {
            let mut targets = host_instances.candidates().all();
            if let Some(why) = leftover_domain(server, host_instances, Some(host)) {
                Repeat::Blocked(why)
            } else if targets.any(|target| target.host.eq_ignore_ascii_case(host)) {
                Repeat::OnlyTo(host.clone())
            } else {
                Repeat::Blocked(format!(
                    "{host} may still be rebuilding it, and is not up and enabled"
                ))
            }
        }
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
    instance.was_reset |= turn.ensure(action, &what);
}

/// Records when a target has begun an evacuation, or has finished another. One that works through a backlog has lost
/// nothing.
fn note_progress(turn: &Turn<'_>, incident: &mut Incident, host_instances: HostInstances<'_>) {
    let now = turn.timer.now;
    let incidents = turn.other_incidents.values().chain([&*incident]);
    let instances = incidents.flat_map(|incident| incident.instances.values());
    let has_just_moved = |instance: &&Instance| {
        instance.state == State::Moved && turn.timer.is_within(instance.since, LOST_AFTER)
    };
    let arrivals: Vec<(String, UtcTime)> = instances
        .filter(has_just_moved)
        .filter_map(|instance| Some((instance.destination.clone()?, instance.since)))
        .collect();
    for (id, instance) in &mut incident.instances {
        if instance.state != State::Moving || !is_claimed(id, host_instances) {
            continue;
        }
        let at_its_target = arrivals
            .iter()
            .filter(|(host, _)| Some(host) == instance.target.as_ref());
        let latest_arrival = at_its_target.map(|(_, at)| *at).max();
        // The first survey that shows the claim counts as progress too.
        let progressed_at = instance.progressed_at.unwrap_or(now);
        instance.progressed_at = latest_arrival.max(Some(progressed_at));
    }
}

/// Returns why a reset could spoil an evacuation that is only slow, or could not be followed by a safe repeat.
fn reason_to_wait(
    case: &Case,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    let id = &server.id;
    let mut open = host_instances
        .evacuations_of(id)
        .filter(|row| row.is_open());
    let unrecognised = open.find(|row| !row.is_unclaimed() && !row.is_claimed());
    let is_rebuilt_from_image = disks::obstacle(server, host_instances.own_guest(id)).is_some();
    if let Some(row) = unrecognised {
        Some(format!("migration {} is {}", row.id, row.status))
    } else if let Some(why) = leftover_domain(server, host_instances, None) {
        Some(why)
    } else if instance.is_repeat {
        Some("two requests may be waiting in Nova, and a third needs an approval".to_owned())
    } else if is_rebuilt_from_image && is_claimed(id, host_instances) {
        Some("its target may still be downloading its image".to_owned())
    } else if case.nova.targets == 0 {
        Some("no other host is up and enabled".to_owned())
    } else {
        None
    }
}

/// Describes a domain that a target has created, and that Nova will not remove: an active one on any host, or any on
/// `target`. Nova refuses to rebuild an instance beside its domain.
fn leftover_domain(
    server: &Server,
    host_instances: HostInstances<'_>,
    target: Option<&String>,
) -> Option<String> {
    let id = &server.id;
    let mut guests = host_instances.guests.iter();
    let on_target = guests.find(|guest| {
        guest.instance == *id && target.is_some_and(|host| is_same_host(host, &guest.host))
    });
    let guest = host_instances.copies(id).next().or(on_target)?;
    Some(format!(
        "{} has a {} domain of it; unless nova-compute there is still working on it, delete its Open vSwitch ports and run `virsh destroy {id}; virsh undefine --nvram {id}` there",
        guest.host, guest.state
    ))
}

/// Whether a target has begun an evacuation of the instance, and has not ended it.
fn is_claimed(id: &str, host_instances: HostInstances<'_>) -> bool {
    host_instances
        .evacuations_of(id)
        .any(|row| row.is_claimed())
}

fn is_silent(turn: &Turn<'_>, nova_host: &str) -> bool {
    let mut hosts = turn.facts.hosts.iter();
    hosts.any(|(name, host)| !host.is_alive() && is_same_host(name, nova_host))
}
