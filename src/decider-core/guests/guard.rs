//! The start guard, which must allow every evacuation, start, reboot and clean-up. It keeps a disk from having two
//! writers.
//!
//! For example, a live migration of `web` from `n1` to `n2` fails, and then `n1` dies. The guest may have reached `n2`,
//! so the guard objects to its evacuation until `n2` has listed its guests without it.
//!
//! A blocklisted host may keep running.

use ha_model::{UtcTime, is_same_host};

use crate::data::timer::after;
use crate::survey::copies::CLOCK_SKEW_MAX;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{
    Excuse, Guest, GuestState, Incident, InstanceState, Migration, Server, VmState, between,
};

/// A migration ID below all real ones, for an instance of which no evacuation was abandoned.
const NONE_ABANDONED: u64 = 0;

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
    // The decider abandons an evacuation when it plans a retry. This is the migration ID of the last such evacuation.
    let last_abandoned = instance.map_or(NONE_ABANDONED, |instance| instance.given_up);
    let is_blocklisted = incident.is_some_and(Incident::is_storage_fenced);

    // 1. Another host last reported the guest as active.
    if let Some(copy) = active_copy(server, host_instances, is_blocklisted) {
        return Some(describe_copy(copy));
    }

    // 2. The instance has an open migration, or is rebuilding or being deleted. Nova never closes a migration whose
    // source has died. Such a record is ignored once neither its source nor its destination can start the guest.
    let is_cut_short = |migration: &Migration| {
        is_source_ruled_out(turn, migration, is_blocklisted)
            && host_instances.is_cut_short(migration, server, down_since)
    };
    if let Some(why) = unfinished_work(server, host_instances, last_abandoned, is_cut_short) {
        return Some(why);
    }

    // 3. A live migration or an evacuation has failed, and its destination may have a copy.
    unlisted_destination(turn, server, host_instances, last_abandoned, down_since)
}

/// Returns why an instance of a fenced host may have a copy on another host. After the host's boot, its owner could
/// start a second one.
pub(crate) fn objection_to_boot(
    turn: &Turn<'_>,
    incident: &Incident,
    server: &Server,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    if let Some(copy) = host_instances.copies(&server.id).next() {
        return Some(describe_copy(copy));
    }
    let mut ended_by = incident.fenced_at.unwrap_or(incident.phase_since);
    let mut last_abandoned = NONE_ABANDONED;
    match incident.instances.get(&server.id) {
        // A request that was given up may have launched the guest and failed at any time since.
        Some(instance) if instance.has_lost_request() => {
            let failures = host_instances
                .possible_stray_moves(server, NONE_ABANDONED)
                .filter_map(|(migration, _)| migration.updated_at);
            ended_by = failures.map(latest_by_our_clock).fold(ended_by, Ord::max);
        }
        // Any other is abandoned only once its target has listed its guests.
        Some(instance) => {
            last_abandoned = instance.given_up;
            if instance.state == InstanceState::Failed {
                ended_by = instance.since;
            }
        }
        None => {}
    }
    unlisted_destination(turn, server, host_instances, last_abandoned, ended_by)
}

/// Returns the latest time by the database's clock for which a timestamp of Nova may stand.
fn latest_by_our_clock(at: UtcTime) -> UtcTime {
    after(at, CLOCK_SKEW_MAX)
}

/// Describes the destination of a failed move that has not listed its guests since `down_since`, and may run some.
fn unlisted_destination(
    turn: &Turn<'_>,
    server: &Server,
    host_instances: HostInstances<'_>,
    last_abandoned: u64,
    down_since: UtcTime,
) -> Option<String> {
    for (migration, destination) in host_instances.possible_stray_moves(server, last_abandoned) {
        if host_instances.is_destination_clear(migration, down_since)
            || cannot_run_guests(turn, destination, host_instances)
        {
            continue;
        }
        // A destination without an agent never lists its guests, so the evidence has to come from the source.
        if !has_agent(turn, destination) && has_stayed_on_source(server, migration, host_instances)
        {
            continue;
        }
        return Some(format!(
            "{destination}, to which its migration failed, has not listed its guests"
        ));
    }
    None
}

/// Whether the turn's host, on which the guest is down or cut off from its storage, can no longer complete an open
/// migration.
fn is_source_ruled_out(turn: &Turn<'_>, migration: &Migration, is_blocklisted: bool) -> bool {
    if !is_blocklisted {
        return true;
    }
    // A host that is only blocklisted in Ceph may be alive, and may still complete a migration. The exception is a live
    // migration that is already `running`: the destination has an incoming guest from that point on, so a list without
    // that guest shows that it was dropped. The same goes for a resize that has reached this host, since the blocklist
    // keeps it from starting the guest.
    let is_running_live = migration.is_live() && migration.status == "running";
    let has_reached_host = migration.is_resize() && migration.status == "post-migrating";
    (is_running_live || has_reached_host) && !turn.case.host.responds()
}

/// Returns a report of the guest as active on a host other than the one on which Nova has the instance.
/// `is_blocklisted` is about the turn's host.
fn active_copy<'a>(
    server: &'a Server,
    host_instances: HostInstances<'a>,
    is_blocklisted: bool,
) -> Option<&'a Guest> {
    // `copies` are the active guests on all hosts but the turn's. One of those hosts may be the instance's own by now.
    let rightful_guest = host_instances.guest_on_nova_host(server);
    if let Some(copy) = host_instances
        .copies(&server.id)
        .find(|copy| Some(*copy) != rightful_guest)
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

/// Whether Nova and the source agree that the guest has stayed on the source after a failed migration: it runs there
/// now, or it ran there after the migration had ended and is not in error.
fn has_stayed_on_source(
    server: &Server,
    migration: &Migration,
    host_instances: HostInstances<'_>,
) -> bool {
    let Some(guest) = host_instances.guest_on_nova_host(server) else {
        return false;
    };
    let runs_on_source = server.vm_state == VmState::Active && guest.state == GuestState::Running;
    let has_run_since_migration = match (migration.updated_at, guest.ran_until) {
        (Some(ended_at), Some(ran_until)) => between(ended_at, ran_until) > CLOCK_SKEW_MAX,
        _ => false,
    };
    runs_on_source || (has_run_since_migration && server.vm_state != VmState::Error)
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

/// Makes the first two checks of [`objection`] for an instance whose host is running, and which is to be moved.
/// `ended_at` is a time by which its earlier live migrations are taken to have ended. With None, an open live migration
/// blocks the move like any other.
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
    unfinished_work(server, host_instances, NONE_ABANDONED, is_cut_short)
}

pub(crate) fn describe_copy(copy: &Guest) -> String {
    let verb = if copy.is_current {
        "reports"
    } else {
        "last reported"
    };
    format!("{} {verb} it as {}", copy.host, copy.state)
}

/// Describes an operation of Nova that may still start or change the guest: an open migration, a rebuild or a deletion.
///
/// Two kinds of open migration are ignored: evacuations with an ID up to `last_abandoned`, and those for which
/// `is_cut_short` says that they can no longer start a guest.
fn unfinished_work(
    server: &Server,
    host_instances: HostInstances<'_>,
    last_abandoned: u64,
    is_cut_short: impl Fn(&Migration) -> bool,
) -> Option<String> {
    let is_abandoned =
        |migration: &Migration| migration.is_evacuation() && migration.id <= last_abandoned;

    let open_migrations = || host_instances.open_migrations(server);
    if let Some(migration) =
        open_migrations().find(|migration| !is_abandoned(migration) && !is_cut_short(migration))
    {
        return Some(format!(
            "migration {} is {}",
            migration.id, migration.status
        ));
    }
    // An abandoned evacuation that is still open may have left the task at `rebuilding`, which Nova never clears. The
    // task then does not show that Nova is at work.
    let is_rebuilding = server.is_rebuilding() && !open_migrations().any(is_abandoned);
    if is_rebuilding || server.is_deleting() {
        return Some(format!("its task state is {}", server.task_name()));
    }
    None
}

/// Whether the destination of a failed migration certainly runs no guest at all, because it was removed, has powered
/// itself off, or has been taken out of service.
fn cannot_run_guests(turn: &Turn<'_>, nova_host: &str, host_instances: HostInstances<'_>) -> bool {
    let mut services = turn.services.by_host.iter();
    let Some((name, history)) =
        services.find(|(_, history)| is_same_host(&history.service.host, nova_host))
    else {
        // Nova lists no service for the host. Either the host was removed, or its cell is down. If it still has an
        // agent, assume that it exists.
        return !has_agent(turn, nova_host);
    };
    let is_forced_down = history.service.is_forced_down;
    let Some(host) = turn.facts.hosts.get(name) else {
        // The host has no agent, so Nova's record is the only evidence.
        return is_forced_down;
    };
    // `Excuse::Poweroff` means that the agent has announced a power-off without guests.
    if host.excuse == Some(Excuse::Poweroff) && !host.responds() {
        return true;
    }
    let record = host_instances.fences.records.get(name);
    let was_fenced = record.is_some_and(|record| !record.fences.is_empty());
    is_forced_down && was_fenced && host.is_silent()
}

fn has_agent(turn: &Turn<'_>, nova_host: &str) -> bool {
    turn.facts
        .hosts
        .keys()
        .any(|agent| is_same_host(agent, nova_host))
}
