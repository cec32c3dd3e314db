//! Finds the guests that a host has started after their instance was evacuated from it.
//!
//! For example, an administrator evacuates a dead host while an owner's start waits in its queue. No fence purges that
//! queue, so the host launches the guest when it returns. The instance's next start would add a second writer, so the
//! host is fenced like one that runs a second copy. A host that the decider has fenced is watched by its incident.

use crate::ledger;
use crate::survey::copies::CLOCK_SKEW_MAX;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{Guest, Incident, Phase, between};

/// Counts the host's stray guests in `Case::misplaced`, and surveys a host whose nova-compute has just returned.
pub(crate) fn track(turn: &mut Turn<'_>, incident: Option<&Incident>) {
    let is_fenced = incident
        .is_some_and(|incident| incident.fenced_at.is_some() && incident.phase < Phase::Releasing);
    let host = &turn.case.host;
    if is_fenced || !host.is_alive() || host.libvirt_host.is_some() {
        return;
    }
    if turn.memory.observed.has_service_just_returned(turn.timer) {
        ledger::poll_survey(turn, incident, Pace::ROUTINE);
    }
    let Some(host_instances) = turn.host_instances() else {
        return;
    };
    for guest in host_instances.own_guests() {
        // A duplicate is counted once it is confirmed.
        let is_duplicate = turn.memory.duplicates().contains_key(&guest.instance);
        if is_duplicate || !has_started_since_evacuation(guest, host_instances) {
            continue;
        }
        // A listing can be incomplete, so only a read by its ID shows that the instance is on another host.
        let is_looked_up = turn.memory.reads.looked_up_ids().contains(&guest.instance);
        let server = host_instances.server(&guest.instance);
        if server.is_some_and(|server| server.host.is_some() && !host_instances.is_here(server)) {
            turn.case.misplaced += 1;
            ledger::poll_survey(turn, incident, Pace::URGENT);
        } else if server.is_none() && !is_looked_up {
            ledger::poll_survey(turn, incident, Pace::URGENT);
        }
    }
}

/// Whether the guest runs, and has started after an evacuation that was its instance's last move from or to the host.
fn has_started_since_evacuation(guest: &Guest, host_instances: HostInstances<'_>) -> bool {
    let Some(migration) = host_instances.last_move_at_host(&guest.instance) else {
        return false;
    };
    let has_left = migration.is_evacuation()
        && migration.has_succeeded()
        && host_instances.is_host(migration.source.as_deref());
    let has_started_later = migration
        .created_at
        .is_some_and(|requested_at| between(requested_at, guest.since) > CLOCK_SKEW_MAX);
    guest.is_running() && has_left && has_started_later
}
