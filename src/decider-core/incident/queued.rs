//! Tells whether a fenced host's queue may hold a request for an instance that has left.
//!
//! nova-compute executes such a request when it returns, and some launch the guest or delete its disks before any check.
//! Any request for such an instance since the host was last seen counts as queued. That lasts until the decider or an
//! operator has made a [late purge](crate::fence::queues), or someone has returned the host to service.

use std::collections::BTreeMap;

use ha_model::{Argument, Name};

use crate::fence::queues;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Departure, Incident, Instance, Phase, Queued, ROUTINE_INTERVAL, backoff, short_list,
};

/// Maximum number of instances in one search, which must end within `api_timeout`. The others follow in later ones.
const SEARCHED_MAX: usize = 16;

impl Incident {
    /// Describes why the host's queue is taken to hold a request for an instance that has left, if it is.
    pub(crate) fn describe_queued_requests(&self) -> Option<String> {
        let mut requests = Vec::new();
        for (id, departure) in &self.departures {
            if let Queued::Request(action) = &departure.queued {
                let name = self.instances.get(id).map_or(id, |instance| &instance.name);
                requests.push(format!("{action} of {}", Name(name)));
            }
        }
        if requests.is_empty() {
            return None;
        }
        Some(format!(
            "its queue may still hold the {}",
            short_list(&requests)
        ))
    }

    /// Describes what has yet to show that the queue holds no such request, if anything.
    pub(crate) fn describe_unknown_queue(&self) -> Option<&'static str> {
        self.has_unread_history()
            .then_some("Nova has not listed the actions of its evacuated instances")
    }

    /// Whether the queue is known to hold no request for an instance that has left.
    pub(crate) fn is_queue_harmless(&self) -> bool {
        self.describe_unknown_queue().is_none() && self.describe_queued_requests().is_none()
    }

    fn has_unread_history(&self) -> bool {
        self.departures
            .values()
            .any(|departure| departure.queued == Queued::Unknown)
    }
}

/// Updates the incident's departures from the latest purge, search and survey.
pub(crate) fn track_departures(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.fenced_at.is_none() {
        return;
    }
    queues::apply_result(turn, incident);
    apply_search(turn, incident);
    if let Some(host_instances) = turn.host_instances() {
        note_departures(incident, host_instances);
        clear_queue_if_host_is_back(turn, incident, host_instances);
    }
}

/// Stores what the latest search has found for each departure.
fn apply_search(turn: &Turn<'_>, incident: &mut Incident) {
    let Some(search) = turn.memory.reads.queued() else {
        return;
    };
    let Ok(results) = &search.result else {
        return;
    };
    for (id, searched) in results {
        let Some(departure) = incident.departures.get_mut(id) else {
            continue;
        };
        let is_same_evacuation = departure.migration == searched.migration;
        // `Nothing` is final: the action history does not show a purge.
        if is_same_evacuation && departure.queued != Queued::Nothing {
            departure.queued.clone_from(&searched.queued);
        }
    }
}

/// Marks the queue as empty once the host's nova-compute has cleaned up its evacuations and is up. It has then
/// restarted, and so has taken every request. This also clears the departures of an incident that was restored from a
/// backup.
fn clear_queue_if_host_is_back(
    turn: &Turn<'_>,
    incident: &mut Incident,
    host_instances: HostInstances<'_>,
) {
    let is_back =
        host_instances.is_cleaned_up() && turn.fresh_service().is_some_and(|service| service.is_up);
    // Without a departure, neither condition shows a restart.
    if is_back && !incident.departures.is_empty() {
        incident.clear_queue();
    }
}

/// Records the instances that were evacuated during this incident, or that nova-compute has yet to clean up.
fn note_departures(incident: &mut Incident, host_instances: HostInstances<'_>) {
    for migration in host_instances.evacuations() {
        let is_of_this_incident = incident
            .migration_floor
            .is_some_and(|floor| migration.id > floor);
        let awaits_clean_up = migration.status == "done";
        if !is_of_this_incident && !awaits_clean_up {
            continue;
        }
        let is_still_on_host = host_instances.resident(&migration.instance).is_some();
        if is_still_on_host {
            incident.departures.remove(&migration.instance);
            continue;
        }
        let recorded = incident.departures.get(&migration.instance);
        let is_new_evacuation = recorded.is_none_or(|recorded| recorded.migration < migration.id);
        if is_new_evacuation {
            let departure = Departure {
                migration: migration.id,
                requested_at: migration.created_at,
                queued: Queued::Unknown,
            };
            incident
                .departures
                .insert(migration.instance.clone(), departure);
        }
    }
}

/// Purges the host's queues, and searches for the requests that they may hold.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &Incident) {
    if incident.fenced_at.is_none() || incident.closed.is_some() {
        return;
    }
    queues::purge(turn, incident);
    if incident.phase != Phase::Releasing {
        search_action_histories(turn, incident);
    }
}

/// Describes the requests that only an operator's purge can remove.
pub(crate) fn describe_unpurgeable_requests(
    turn: &Turn<'_>,
    incident: &Incident,
) -> Option<String> {
    if queues::is_late_purge_expected(turn, incident) {
        return None;
    }
    incident.describe_queued_requests()
}

/// Describes the requests that wait for a late purge, by the decider or by an operator.
pub(crate) fn describe_held_requests(turn: &Turn<'_>, incident: &Incident) -> Option<String> {
    if !awaits_late_purge(turn, incident) {
        return None;
    }
    let requests = incident.describe_queued_requests()?;
    let time = incident.late_purge_time()?.to_second_text();
    Some(format!("{requests}, until a purge after {time} UTC"))
}

/// Whether an operator could not make a late purge yet, or need not make one.
pub(crate) fn awaits_late_purge(turn: &Turn<'_>, incident: &Incident) -> bool {
    queues::is_late_purge_expected(turn, incident) || queues::is_too_early_to_purge(turn, incident)
}

/// Tells an operator when and how to purge the host's queues.
pub(crate) fn purge_advice(turn: &Turn<'_>, incident: &Incident) -> String {
    let host = turn
        .service()
        .map_or(&turn.case.name, |service| &service.host);
    let when = match incident.late_purge_time() {
        Some(time) if !incident.is_storage_fenced() => {
            format!("after {} UTC", time.to_second_text())
        }
        _ => "once it has been off for 5 min".to_owned(),
    };
    format!(
        "{when}, run `rabbitmqctl purge_queue {}` in Nova's virtual host on its broker, and the same for `{}` since Nova 2026.1",
        Argument(&format!("compute.{host}")),
        Argument(&format!("compute-alt.{host}"))
    )
}

/// Tells an operator how to purge the host's queues, and then to recover the host.
pub(crate) fn recovery_advice(turn: &Turn<'_>, incident: &Incident) -> String {
    format!(
        "{}, then `compute-ha recover {} --queue-purged`",
        purge_advice(turn, incident),
        incident.id
    )
}

/// Reads the action histories of the instances that have left, for as long as a request may be queued for them.
fn search_action_histories(turn: &mut Turn<'_>, incident: &Incident) {
    if must_yield_to_evacuations(turn, incident) {
        return;
    }
    let departures = departures_to_search(incident);
    let pace = if incident.has_unread_history() {
        Pace::Urgent(backoff(turn.timer.age(incident.changed_at())))
    } else {
        Pace::Urgent(ROUTINE_INTERVAL)
    };
    if !departures.is_empty() && turn.is_due(turn.memory.reads.queued(), pace) {
        let since = incident.last_seen_at.unwrap_or(incident.failed_at);
        turn.send_read(Action::FindQueued { since, departures }, pace);
    }
}

/// The search and the evacuations both use Nova's API, and the evacuations are more urgent. The search waits while one
/// is in progress or ready to be sent, unless the incident has not changed for `ROUTINE_INTERVAL`.
fn must_yield_to_evacuations(turn: &Turn<'_>, incident: &Incident) -> bool {
    let is_moving_or_ready =
        |instance: &Instance| instance.is_in_flight() || instance.is_planned_without_hold();
    incident.phase == Phase::Evacuating
        && incident.any_instance(is_moving_or_ready)
        && turn.timer.age(incident.changed_at()) < ROUTINE_INTERVAL
}

/// Selects the departures for the next search. Histories that have never been read come before all others.
fn departures_to_search(incident: &Incident) -> BTreeMap<String, Departure> {
    let are_all_histories_read = !incident.has_unread_history();
    let needs_search = |queued: &Queued| match queued {
        Queued::Unknown => true,
        Queued::Request(_) => are_all_histories_read,
        Queued::Nothing => false,
    };
    incident
        .departures
        .iter()
        .filter(|(_, departure)| needs_search(&departure.queued))
        .take(SEARCHED_MAX)
        .map(|(id, departure)| (id.clone(), departure.clone()))
        .collect()
}
