//! The start guard, which clears every evacuation, start, reboot and clean-up. It keeps a disk from having two writers.

use ha_model::{UtcTime, is_same_host};

use crate::survey::copies::CLOCK_SKEW_MAX;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Excuse, Guest, GuestState, Incident, Migration, Server, between};

/// Returns why a guest of this instance may run or may be about to start somewhere, if that cannot be ruled out.
/// `down_since` is a time by which the guest was down on the turn's host, or cut off from its storage.
pub(crate) fn objection(
    turn: &Turn<'_>,
    incident: Option<&Incident>,
    server: &Server,
    host_instances: HostInstances<'_>,
    down_since: UtcTime,
) -> Option<String> {
    let instance = incident.and_then(|it| it.instances.get(&server.id));
    let given_up = instance.map_or(0, |it| it.given_up);
    let is_blocklisted = incident.is_some_and(Incident::is_storage_fenced);
    let home = host_instances.guest_at_home(server);
    // An instance leaves only a fenced host, so that host's outdated report shows no copy.
    let left_behind = host_instances.own_guest(&server.id).filter(|it| {
        !host_instances.is_here(server) && it.is_current && it.is_active() && !is_blocklisted
    });
    let mut copies = host_instances
        .copies(&server.id)
        .filter(|it| Some(*it) != home);
    if let Some(copy) = copies.next().or(left_behind) {
        return Some(describe(copy));
    }
    // A host that is only blocklisted can still complete a migration, unless the destination has dropped the incoming
    // guest. That guest exists from when a live migration is running.
    let is_cut_short = |row: &Migration| {
        let has_begun = row.is_live() && row.status == "running" && !turn.case.host.responds();
        (!is_blocklisted || has_begun) && host_instances.is_cut_short(row, server, down_since)
    };
    unfinished_work(server, host_instances, given_up, is_cut_short).or_else(|| {
        let (_, host) = host_instances
            .strays(server, given_up)
            .find(|(row, host)| {
                !host_instances.is_destination_clear(row, down_since)
                    && may_run_guests(turn, host, host_instances)
                    && (has_agent(turn, host) || !is_rolled_back(server, home, row))
            })?;
        Some(format!(
            "{host}, to which its migration failed, has not listed its guests"
        ))
    })
}

/// Whether Nova and the source agree that the guest has stayed after a failed migration. That has to do if the
/// destination has no agent, and so never lists its guests.
fn is_rolled_back(server: &Server, home: Option<&Guest>, row: &Migration) -> bool {
    let Some(guest) = home else {
        return false;
    };
    let runs = server.vm_state == "active" && guest.state == GuestState::Running;
    let run_since = row.updated_at.zip(guest.ran_until);
    let has_run_since =
        run_since.is_some_and(|(ended_at, until)| between(ended_at, until) > CLOCK_SKEW_MAX);
    runs || (has_run_since && server.vm_state != "error")
}

/// Like [`objection`] for an instance of a fenced host.
pub(crate) fn objection_after_fence(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    let since = incident
        .fence
        .as_ref()
        .map_or(incident.phase_since, |it| it.at);
    objection(turn, Some(incident), server, host_instances, since)
}

/// Returns what forbids moving an instance whose host is running.
pub(crate) fn blocker(
    server: &Server,
    host_instances: HostInstances<'_>,
    ended_at: Option<UtcTime>,
) -> Option<String> {
    let copy = host_instances.copies(&server.id).next().map(describe);
    let is_cut_short = |row: &Migration| {
        row.is_live() && ended_at.is_some_and(|at| host_instances.is_cut_short(row, server, at))
    };
    copy.or_else(|| unfinished_work(server, host_instances, 0, is_cut_short))
}

fn describe(copy: &Guest) -> String {
    let verb = if copy.is_current {
        "reports"
    } else {
        "last reported"
    };
    format!("{} {verb} it as {}", copy.host, copy.state)
}

/// Returns what Nova is doing to the instance. Evacuations with an ID up to `given_up` are ignored.
fn unfinished_work(
    server: &Server,
    host_instances: HostInstances<'_>,
    given_up: u64,
    is_cut_short: impl Fn(&Migration) -> bool,
) -> Option<String> {
    let is_given_up = |row: &Migration| row.is_evacuation() && row.id <= given_up;

    let open = || host_instances.open_migrations(server);
    if let Some(row) = open().find(|row| !is_given_up(row) && !is_cut_short(row)) {
        return Some(format!("migration {} is {}", row.id, row.status));
    }
    // Nova does not clear the task state of an evacuation that it has left open.
    let is_busy = server.is_rebuilding() && !open().any(is_given_up) || server.is_deleting();
    let task = server.task_state.as_ref().filter(|_| is_busy)?;
    Some(format!("its task state is {task}"))
}

/// Whether a host may run guests. It does not if Nova no longer lists it, or it has shut down without any. A service
/// that is forced down counts only if the host has no agent, or was fenced and has stayed silent.
fn may_run_guests(turn: &Turn<'_>, nova_host: &str, host_instances: HostInstances<'_>) -> bool {
    let mut services = turn.services.by_host.iter();
    let Some((name, history)) = services.find(|(_, it)| is_same_host(&it.service.host, nova_host))
    else {
        // The services of a cell that is down are missing too.
        return has_agent(turn, nova_host);
    };
    let host = turn.facts.hosts.get(name);
    if host.is_some_and(|host| host.excuse == Some(Excuse::Poweroff) && !host.responds()) {
        return false;
    }
    let record = host_instances.fences.records.get(name);
    let was_fenced = record.is_some_and(|it| !it.fences.is_empty());
    let is_gone = host.is_none_or(|host| was_fenced && host.is_silent());
    !(history.service.is_forced_down && is_gone)
}

fn has_agent(turn: &Turn<'_>, nova_host: &str) -> bool {
    turn.facts
        .hosts
        .keys()
        .any(|it| is_same_host(it, nova_host))
}
