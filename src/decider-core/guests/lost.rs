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
//! [`reset_stuck_evacuations`] does the reset, and [`allowed_repeat`] then says where the new request may go.
//! `docs/development/evacuations.md` derives these rules from Nova's source.

use std::collections::BTreeSet;

use ha_model::{UtcTime, is_same_host};

use super::instances;
use super::instances::{Change, LOST_AFTER};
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
        let is_overdue = turn.timer.observed_for(instance.last_progress()) >= LOST_AFTER;
        if instance.state == State::Moving && is_overdue {
            if let Some(why) = reason_to_wait(&turn.case, server, instance, host_instances) {
                let change = Change::with_detail(State::Moving, why);
                instances::apply_change(turn, id, instance, Some(change));
            } else if server.is_rebuilding() {
                reset_state(turn, server, instance);
            }
        } else if instance.state == State::Planned && instance.was_reset && server.is_rebuilding() {
            // The task is `rebuilding` again after the reset, which blocks the retry. Either a request that lost the
            // race for the launch has set it while failing, or the old request is still at work.
            if may_reset_again(server, is_overdue, host_instances) {
                reset_state(turn, server, instance);
            }
        }
    }
}

/// Whether no host is rebuilding the instance or the wait for that is overdue, and no target has created a domain.
fn may_reset_again(server: &Server, is_overdue: bool, host_instances: HostInstances<'_>) -> bool {
    let open_rebuilds = server.open_rebuilds.as_ref();
    let has_no_open_rebuild = open_rebuilds.is_some_and(|open| open.is_empty());
    let has_domain = leftover_domain(server, host_instances, None).is_some();
    (has_no_open_rebuild || is_overdue) && !has_domain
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
        // `open_rebuilds` names the hosts that have begun a rebuild and not ended it. While the task is still
        // `rebuilding`, another host could go on to launch the guest just after that reading. So the list is conclusive
        // only once the reset has cleared the task.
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
        // A target whose agent is silent counts too. The old request may have ended there just now, and have left a
        // guest that no agent reports.
        let silent_targets = host_instances
            .unfinished_moves(&server.id)
            .filter(|migration| migration.is_evacuation() && !migration.is_unclaimed())
            .filter_map(|migration| migration.destination.as_ref())
            .filter(|host| is_silent(turn, host));
        busy_hosts.extend(silent_targets);
    }
    busy_hosts.retain(|host| !host_instances.is_fenced_off(host));

    // libvirt runs one domain per instance on a host, so a repeat is safe if it goes to the only host that may still
    // launch the guest. With two such hosts, no target is safe.
    let mut hosts = busy_hosts.into_iter();
    match (hosts.next(), hosts.next()) {
        (None, _) => Repeat::Anywhere,
        (Some(first), Some(second)) => Repeat::Blocked(format!(
            "{first} and {second} may both still be rebuilding it"
        )),
        (Some(host), None) => repeat_to_busy_host(host, server, host_instances),
    }
}

/// Limits the repeat to the one host that may still launch the guest, unless that host cannot take it.
fn repeat_to_busy_host(
    host: &String,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Repeat {
    if let Some(why) = leftover_domain(server, host_instances, Some(host)) {
        return Repeat::Blocked(why);
    }
    let mut targets = host_instances.candidates().all();
    let is_up_and_enabled = targets.any(|target| target.host.eq_ignore_ascii_case(host));
    if is_up_and_enabled {
        Repeat::OnlyTo(host.clone())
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
/// Two things count as progress: that the target has begun this evacuation, and that it has finished any other. A
/// target that is working through a backlog is slow, but has not lost the request, so its instances must not be reset.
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
        // If `progressed_at` is not set yet, this is the first survey in which the target has begun the evacuation.
        let progressed_at = instance.progressed_at.unwrap_or(now);
        instance.progressed_at = latest_arrival.max(Some(progressed_at));
    }
}

/// Returns why an overdue evacuation must not be reset yet. Either it may only be slow, and the reset would make it
/// fail, or no safe repeat could follow the reset.
fn reason_to_wait(
    case: &Case,
    server: &Server,
    instance: &Instance,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    let id = &server.id;
    let mut open = host_instances
        .evacuations_of(id)
        .filter(|migration| migration.is_open());
    let in_unknown_status =
        open.find(|migration| !migration.is_unclaimed() && !migration.is_claimed());
    let is_rebuilt_from_image = disks::obstacle(server, host_instances.own_guest(id)).is_some();
    if let Some(migration) = in_unknown_status {
        Some(format!(
            "migration {} is {}",
            migration.id, migration.status
        ))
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
        .any(|migration| migration.is_claimed())
}

/// Whether the host that Nova calls `nova_host` has an agent, and is not known to be alive.
fn is_silent(turn: &Turn<'_>, nova_host: &str) -> bool {
    let mut hosts = turn.facts.hosts.iter();
    hosts.any(|(name, host)| !host.is_alive() && is_same_host(name, nova_host))
}
