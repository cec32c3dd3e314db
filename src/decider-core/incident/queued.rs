//! Keeps a fenced host from its disks while its message queue may hold a request for an instance that has left.
//!
//! nova-compute executes such a request when it returns, and some launch the guest before any check. The decider cannot
//! see the queue, but the instance's action history shows a request that no host has taken. That doubt ends when the
//! host has taken the request, an operator has deleted the queue, or someone has returned the host to service.
//!
//! A queued *stop* harms no disk, and so keeps no host off. But when the old host executes it, the guest ends up
//! stopped on its new host. The decider then starts the guest again, unless its owner's latest order was to stop it.
//!
//! A `Departure` records one evacuated instance, and what is known to be queued for it. A *search* reads the action
//! histories of such instances from Nova. An evacuation is *cleaned up* once the old host's nova-compute has destroyed
//! its copy of the guest.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::fence::storage_fence;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Departure, Goal, Incident, Instance, NeedCode, Phase, Queued, backoff, between,
    name_list, seconds,
};

/// Maximum number of instances in one search, which must end within `api_timeout`. The others follow in later ones.
const SEARCHED_MAX: usize = 16;

/// How often a queued request is searched again while its host does not respond.
const REVIEW_INTERVAL: Duration = seconds(30);

/// How long the search may fail before an operator is notified.
const UNKNOWN_MAX: Duration = seconds(120);

impl Incident {
    /// Describes the harmful requests that the host has not taken, if any.
    pub(crate) fn describe_queued_requests(&self) -> Option<String> {
        let mut requests = Vec::new();
        for (id, departure) in &self.departures {
            if let Queued::Request(action) = &departure.queued {
                let name = self.instances.get(id).map_or(id, |instance| &instance.name);
                requests.push(format!("{action} of {name}"));
            }
        }
        if requests.is_empty() {
            return None;
        }
        let requests: Vec<&str> = requests.iter().map(String::as_str).collect();
        Some(format!(
            "its queue may still hold the {}",
            name_list(&requests)
        ))
    }

    /// Whether an action history shows a harmful request that the host has not taken.
    pub(crate) fn has_queued_request(&self) -> bool {
        self.departures
            .values()
            .any(|departure| matches!(departure.queued, Queued::Request(_)))
    }

    /// The instances that have left, and that the host will mark as stopped when it returns.
    fn queued_stops(&self) -> impl Iterator<Item = &String> {
        self.departures
            .iter()
            .filter(|(_, departure)| departure.queued == Queued::Stop)
            .map(|(id, _)| id)
    }

    /// Whether the history of an instance that has left remains to be read.
    pub(crate) fn is_queue_unknown(&self) -> bool {
        self.departures
            .values()
            .any(|departure| departure.queued == Queued::Unknown)
    }

    /// Whether the history of every instance that has left has been read, and none shows a harmful request.
    pub(crate) fn is_queue_harmless(&self) -> bool {
        !self.is_queue_unknown() && !self.has_queued_request()
    }

    /// Records that the queue holds no request for the instances that have left so far.
    pub(crate) fn clear_queue(&mut self) {
        for departure in self.departures.values_mut() {
            departure.queued = Queued::Nothing;
        }
    }
}

/// Updates the incident's departures from the latest survey and the latest search.
pub(crate) fn track_departures(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.fenced_at.is_none() {
        return;
    }
    let previously_queued_stops: Vec<String> = incident.queued_stops().cloned().collect();
    apply_search(turn, incident);
    if let Some(host_instances) = turn.host_instances() {
        note_departures(incident, host_instances);
        clear_queue_if_host_is_back(turn, incident, host_instances);
    }
    restart_after_executed_stops(turn, incident, previously_queued_stops);
}

/// Gives the goal `start` to each of these instances whose stop is no longer queued, since the old host may have
/// executed it. The owner's latest order may still overrule that goal.
fn restart_after_executed_stops(turn: &mut Turn<'_>, incident: &mut Incident, ids: Vec<String>) {
    for id in ids {
        let departure = incident.departures.get(&id);
        if departure.is_some_and(|departure| departure.queued == Queued::Nothing) {
            let entry = incident.ledger.entry(id).or_default();
            entry.set(Goal::Start, turn.timer.now);
            // The guest runs until Nova's next power sync, so an earlier survey would show nothing to do.
            let last_request = turn.outbox.requests().last_id();
            turn.memory.reads.outdate_up_to(last_request);
        }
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
        // `Nothing` is final: an operator may have deleted the queue, which the action history does not show.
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
    if !is_back {
        return;
    }
    // nova-compute may have taken a stop and still be executing it. A stop therefore stays recorded until a later
    // search shows its end, or the host has passed its probation.
    let has_passed_probation = turn.has_passed_probation();
    for departure in incident.departures.values_mut() {
        if has_passed_probation || departure.queued != Queued::Stop {
            departure.queued = Queued::Nothing;
        }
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

/// Searches for queued requests. If there is one, blocklists the host and notifies an operator.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    if incident.fenced_at.is_none() || incident.closed.is_some() {
        return;
    }
    if incident.phase == Phase::Releasing {
        // The host is back, so all that remains is to see when it has executed a stop.
        if incident.queued_stops().next().is_some() {
            search_action_histories(turn, incident);
        }
        return;
    }
    search_action_histories(turn, incident);
    if let Some(requests) = incident.describe_queued_requests() {
        storage_fence::blocklist_while_off(turn, incident);
        warn_against_starting(turn, incident, &requests);
    } else if has_search_failed_too_long(turn, incident) {
        let problem = "Nova does not list the actions of its evacuated instances, so its queue may hold a request for one";
        warn_against_starting(turn, incident, problem);
    }
}

/// Whether an action history is still unread after `UNKNOWN_MAX`, and the latest search has failed.
fn has_search_failed_too_long(turn: &Turn<'_>, incident: &Incident) -> bool {
    let latest_search = turn.memory.reads.queued();
    let has_search_failed = latest_search.is_some_and(|search| search.result.is_err());
    let is_overdue = between(incident.changed_at(), turn.timer.now) >= UNKNOWN_MAX;
    incident.is_queue_unknown() && has_search_failed && is_overdue
}

fn warn_against_starting(turn: &mut Turn<'_>, incident: &Incident, problem: &str) {
    let message = format!(
        "do not start the host: {problem}; {}",
        recovery_advice(turn, incident)
    );
    turn.raise_need(NeedCode::QueuedRequest, message);
}

/// Tells an operator how to delete the host's queue. Purging it would miss the messages that the broker has delivered
/// to the dead host, and will deliver again.
pub(crate) fn deletion_advice(turn: &Turn<'_>) -> String {
    let host = turn
        .service()
        .map_or(&turn.case.name, |service| &service.host);
    format!(
        "run `rabbitmqctl delete_queue compute.{host}` in Nova's virtual host on its broker, and the same for `compute-alt.{host}` since Nova 2026.1"
    )
}

/// Tells an operator how to delete the host's queue, and then to recover the host.
pub(crate) fn recovery_advice(turn: &Turn<'_>, incident: &Incident) -> String {
    format!(
        "{}, then `compute-ha recover {} --queue-purged`",
        deletion_advice(turn),
        incident.id
    )
}

/// Reads the action histories of the instances that have left, for as long as a request may be queued for them.
fn search_action_histories(turn: &mut Turn<'_>, incident: &Incident) {
    if must_yield_to_evacuations(turn, incident) {
        return;
    }
    let Some(service) = turn.service() else {
        return;
    };
    let departures = departures_to_search(turn, incident);
    // A known request changes only when the host takes it, so it is searched less often while the host is down.
    let pace = if incident.is_queue_unknown() || turn.case.host.responds() {
        Pace::Urgent(backoff(turn.timer.age(incident.changed_at())))
    } else {
        Pace::Urgent(REVIEW_INTERVAL)
    };
    if !departures.is_empty() && turn.is_due(turn.memory.reads.queued(), pace) {
        let action = Action::FindQueued {
            nova_host: service.host.clone(),
            departures,
        };
        turn.send_read(action, pace);
    }
}

/// The search and the evacuations both use Nova's API, and the evacuations are more urgent. The search waits while one
/// is in progress or ready to be sent, unless the incident has not changed for `REVIEW_INTERVAL`.
fn must_yield_to_evacuations(turn: &Turn<'_>, incident: &Incident) -> bool {
    let is_moving_or_ready =
        |instance: &Instance| instance.is_in_flight() || instance.is_planned_without_hold();
    incident.phase == Phase::Evacuating
        && incident.any_instance(is_moving_or_ready)
        && turn.timer.age(incident.changed_at()) < REVIEW_INTERVAL
}

/// Selects the departures for the next search. Histories that have never been read come before all others.
fn departures_to_search(turn: &Turn<'_>, incident: &Incident) -> BTreeMap<String, Departure> {
    let are_all_histories_read = !incident.is_queue_unknown();
    let needs_search = |queued: &Queued| match queued {
        Queued::Unknown => true,
        Queued::Request(_) => are_all_histories_read,
        // Only a running host can have executed a stop.
        Queued::Stop => are_all_histories_read && turn.case.host.responds(),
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
