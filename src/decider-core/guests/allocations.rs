//! Repairs the allocations in Placement that a migration from a failed host has lost.
//!
//! During a migration or a resize, its record holds the instance's allocation on the source. When Nova gives up, it
//! returns that allocation to the instance, and so overwrites the one that an evacuation has made meanwhile. The
//! scheduler then overcommits the instance's host, and refuses to migrate the instance.
//!
//! A resize to the failed host that it has never claimed leaves the instance's allocation there.
//!
//! Nova can keep trying until the source is back, so the repair is the last step of an incident.

use std::collections::BTreeSet;

use ha_model::Name;

use crate::turn::Turn;
use crate::{Action, Incident, Server};

/// No guest waits for the repair, so an outage of Placement may keep the incident open for only a few minutes.
const ATTEMPTS_MAX: u32 = 5;

/// Repairs the allocation of each instance whose last migration from the host has not succeeded. Returns whether that is
/// over. The time of the migration does not matter, because Nova may end it before the decider notices a reboot.
pub(crate) fn repair(turn: &mut Turn<'_>, incident: &Incident) -> bool {
    let Some(host_instances) = turn.host_instances() else {
        return true;
    };
    let departures = host_instances.unfinished_departures();
    let mut ids: BTreeSet<&String> = departures.map(|migration| &migration.instance).collect();
    // A starting nova-compute also removes the allocation of an instance that has stayed despite an open evacuation.
    let has_stayed = |id: &&String| host_instances.resident(id).is_some();
    let completed = host_instances.evacuations().filter(|migration| {
        migration.has_succeeded() && incident.was_move_requested(&migration.instance)
    });
    ids.extend(
        completed
            .map(|migration| &migration.instance)
            .filter(has_stayed),
    );
    ids.extend(
        host_instances
            .with_lost_resize(incident)
            .map(|server| &server.id),
    );
    let mut is_over = true;
    for id in ids {
        let action = Action::RepairAllocation {
            instance: id.clone(),
        };
        // A drain that was cancelled can leave a migration that is still running.
        let server = host_instances.server(id);
        let resident = host_instances.resident(id);
        let is_still_moving = resident.is_some_and(|server| server.task_state.is_some());
        if is_still_moving || has_ended(turn, &action) {
            continue;
        }
        // The survey no longer lists an instance that was evacuated long ago.
        let label = match incident.instances.get(id) {
            Some(instance) => format!("{} ({id})", Name(&instance.name)),
            None => server.map_or(id.clone(), Server::label),
        };
        let what = format!("checking the allocation of {label} after its migration");
        turn.send_effect_with_retries(action, &what);
        is_over = false;
    }
    is_over
}

/// Whether a repair has succeeded, or has used up its attempts.
fn has_ended(turn: &Turn<'_>, action: &Action) -> bool {
    let is_last_attempt = turn.memory.attempts.count(action) >= ATTEMPTS_MAX;
    turn.finished_attempt(action)
        .is_some_and(|finished| finished.result.is_ok() || is_last_attempt)
}
