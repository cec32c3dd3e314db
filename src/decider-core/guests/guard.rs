//! The start guard, which must allow every evacuation, start, reboot and clean-up. It keeps a disk from having two
//! writers.
//!
//! For example, a live migration of `web` from `n1` to `n2` fails, and then `n1` dies. The guest may have reached `n2`,
//! so the guard objects to its evacuation until `n2` has listed its guests without it.
//!
//! A *survey* (`HostInstances`) is one reading of Nova's records of the host's instances (`Server`), and of the guests
//! that the agents see in libvirt (`Guest`). To *fence* a host is to power it off or to *blocklist* it in Ceph. A
//! blocklisted host may keep running.

use ha_model::{UtcTime, is_same_host};

use crate::survey::copies::CLOCK_SKEW_MAX;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Excuse, Guest, GuestState, Incident, Migration, Server, between};

/// A migration ID below all real ones, for an instance of which no evacuation was abandoned.
const NONE_GIVEN_UP: u64 = 0;

/// Returns why a guest of this instance may run or may be about to start somewhere, if that cannot be ruled out.
/// `down_since` is a time by which the guest was down on the turn's host, or cut off from its storage.
pub(crate) fn objection(
    turn: &Turn<'_>,
    incident: Option<&Incident>,
    server: &Server,
    host_instances: HostInstances<'_>,
    down_since: UtcTime,
) -> Option<String> {
    let instance = incident.and_then(|incident| incident.instances.get(&server.id));
    // The evacuations with a migration ID up to this were abandoned by the decider.
    let given_up = instance.map_or(NONE_GIVEN_UP, |instance| instance.given_up);
    let is_blocklisted = incident.is_some_and(Incident::is_storage_fenced);

    // 1. Another host last reported the guest as active.
    if let Some(copy) = active_copy(server, host_instances, is_blocklisted) {
        return Some(describe_copy(copy));
    }

    // 2. The instance has an open migration, or is rebuilding or being deleted.
    let is_cut_short = |migration: &Migration| {
        // Nova never closes a migration whose source has died, so such a record must not block the instance forever.
        // But a source that is only blocklisted in Ceph may be alive, and may still complete it. The record is then
        // ignored only for a live migration that is already `running`: the destination has an incoming guest from that
        // point on, so a list without that guest shows that it was dropped.
        let is_running_from_silent_host =
            migration.is_live() && migration.status == "running" && !turn.case.host.responds();
        let source_cannot_complete_it = !is_blocklisted || is_running_from_silent_host;
        source_cannot_complete_it && host_instances.is_cut_short(migration, server, down_since)
    };
    if let Some(why) = unfinished_work(server, host_instances, given_up, is_cut_short) {
        return Some(why);
    }

    // 3. A live migration or an evacuation has failed, and its destination may have a copy.
    for (migration, destination) in host_instances.possible_stray_moves(server, given_up) {
        let is_ruled_out = host_instances.is_destination_clear(migration, down_since)
            || cannot_run_guests(turn, destination, host_instances)
            || (!has_agent(turn, destination) && is_rolled_back(server, migration, host_instances));
        if !is_ruled_out {
            return Some(format!(
                "{destination}, to which its migration failed, has not listed its guests"
            ));
        }
    }
    None
}

/// Returns a report of the guest as active on a host other than the one on which Nova has the instance.
/// `is_blocklisted` is about the turn's host.
fn active_copy<'a>(
    server: &'a Server,
    host_instances: HostInstances<'a>,
    is_blocklisted: bool,
) -> Option<&'a Guest> {
    let at_home = host_instances.guest_on_nova_host(server);
    if let Some(copy) = host_instances
        .copies(&server.id)
        .find(|copy| Some(*copy) != at_home)
    {
        return Some(copy);
    }
    // What remains is a copy on the turn's own host. That is no second copy if Nova has the instance here, and it
    // cannot write if the host is blocklisted.
    if host_instances.is_here(server) || is_blocklisted {
        return None;
    }
    // The host was fenced before the instance left it, which ended the guest that an outdated report still shows. So
    // only a current report counts.
    host_instances
        .own_guest(&server.id)
        .filter(|guest| guest.is_current && guest.is_active())
}

/// Whether Nova and the source agree that the guest has stayed on the source after a failed migration. This is the only
/// evidence available if the destination has no agent, and so never lists its guests.
fn is_rolled_back(
    server: &Server,
    migration: &Migration,
    host_instances: HostInstances<'_>,
) -> bool {
    let Some(guest) = host_instances.guest_on_nova_host(server) else {
        return false;
    };
    let runs_on_source = server.vm_state == "active" && guest.state == GuestState::Running;
    let has_run_since_migration = match (migration.updated_at, guest.ran_until) {
        (Some(ended_at), Some(ran_until)) => between(ended_at, ran_until) > CLOCK_SKEW_MAX,
        _ => false,
    };
    runs_on_source || (has_run_since_migration && server.vm_state != "error")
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
        .map_or(incident.phase_since, |fence| fence.at);
    objection(turn, Some(incident), server, host_instances, since)
}

/// Returns what forbids moving an instance whose host is running. `ended_at` is a time by which its earlier live
/// migrations are taken to have ended. With None, an open live migration blocks the move like any other.
pub(crate) fn blocker(
    server: &Server,
    host_instances: HostInstances<'_>,
    ended_at: Option<UtcTime>,
) -> Option<String> {
    if let Some(copy) = host_instances.copies(&server.id).next() {
        return Some(describe_copy(copy));
    }
    let is_cut_short = |migration: &Migration| {
        migration.is_live()
            && ended_at.is_some_and(|at| host_instances.is_cut_short(migration, server, at))
    };
    unfinished_work(server, host_instances, NONE_GIVEN_UP, is_cut_short)
}

fn describe_copy(copy: &Guest) -> String {
    let verb = if copy.is_current {
        "reports"
    } else {
        "last reported"
    };
    format!("{} {verb} it as {}", copy.host, copy.state)
}

/// Describes an operation of Nova that may still start or change the guest: an open migration, a rebuild or a deletion.
///
/// Two kinds of open migration are ignored: evacuations with an ID up to `given_up`, which the decider has abandoned,
/// and those for which `is_cut_short` says that they can no longer start a guest.
fn unfinished_work(
    server: &Server,
    host_instances: HostInstances<'_>,
    given_up: u64,
    is_cut_short: impl Fn(&Migration) -> bool,
) -> Option<String> {
    let is_given_up = |migration: &Migration| migration.is_evacuation() && migration.id <= given_up;

    let open_migrations = || host_instances.open_migrations(server);
    if let Some(migration) =
        open_migrations().find(|migration| !is_given_up(migration) && !is_cut_short(migration))
    {
        return Some(format!(
            "migration {} is {}",
            migration.id, migration.status
        ));
    }
    // An abandoned evacuation that is still open may have left the task at `rebuilding`, which Nova never clears. The
    // task then does not show that Nova is at work.
    let is_rebuilding = server.is_rebuilding() && !open_migrations().any(is_given_up);
    if is_rebuilding || server.is_deleting() {
        return Some(format!("its task state is {}", server.task()));
    }
    None
}

/// Whether the destination of a failed migration certainly runs no guest at all. That is so in three cases: neither
/// Nova nor an agent knows it; it has announced a power-off without guests and does not respond; or its service is
/// forced down, and it either has no agent or was fenced and is silent.
fn cannot_run_guests(turn: &Turn<'_>, nova_host: &str, host_instances: HostInstances<'_>) -> bool {
    let mut services = turn.services.by_host.iter();
    let Some((name, history)) =
        services.find(|(_, history)| is_same_host(&history.service.host, nova_host))
    else {
        // Nova lists no service for the host. Either the host was removed, or its cell is down. If it still has an
        // agent, assume that it exists.
        return !has_agent(turn, nova_host);
    };
    let host = turn.facts.hosts.get(name);
    if host.is_some_and(|host| host.excuse == Some(Excuse::Poweroff) && !host.responds()) {
        return true;
    }
    let record = host_instances.fences.records.get(name);
    let was_fenced = record.is_some_and(|record| !record.fences.is_empty());
    let is_gone = host.is_none_or(|host| was_fenced && host.is_silent());
    history.service.is_forced_down && is_gone
}

fn has_agent(turn: &Turn<'_>, nova_host: &str) -> bool {
    turn.facts
        .hosts
        .keys()
        .any(|agent| is_same_host(agent, nova_host))
}
