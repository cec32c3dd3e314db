//! Finds the requests that Nova has sent to a host, and that the host has not executed.
//!
//! This matters when a failed host returns after its instances were evacuated. If its message queue still holds a
//! request such as `start`, the host could launch a second copy of a guest that now runs elsewhere.
//!
//! The queue's contents are inferred from each instance's action history. Nova's API records an *action* before it
//! queues the request. When nova-compute takes the request, it adds an *event* to the action for each step. A host
//! takes its requests in order, so only the newest harmful one has to be examined.

use std::collections::BTreeMap;
use std::time::Instant;

use ha_decider_core::{Departure, Failure, FailureKind, Queued};
use ha_model::UtcTime;
use serde_json::Value;

use super::compute::{Nova, checked_uuid, concurrently};
use super::failure::request_failure;
use super::records::{self, ComputeEvent, InstanceAction};

/// The actions for which nova-compute launches the guest, or deletes or disconnects a disk, before it checks the
/// instance's state. `docs/development/decider.md` explains each, and why the others are harmless.
const HARMFUL_ACTIONS: [&str; 12] = [
    "start",
    "restore",
    "resume",
    "rescue",
    "unrescue",
    "unshelve",
    "revertResize",
    "delete",
    "shelve",
    "shelveOffload",
    "attach_volume",
    "detach_volume",
];

/// The actions that move an instance to another host while it is shut down. They run in steps on two hosts, and two of
/// those steps are harmful if they run late.
const RESIZE_ACTIONS: [&str; 2] = ["resize", "migrate"];

/// Maximum number of resizes that are read for one instance, newest first. Older ones are ignored.
const RESIZES_MAX: usize = 5;

/// The action that stops an instance. If the old host executes it after the evacuation, Nova marks the instance as
/// stopped, and the new host then stops the guest.
const STOP_ACTION: &str = "stop";

/// The tolerance when an action's time is compared with a migration's. Nova stores only whole seconds, and different
/// controllers may have recorded the two times.
const CLOCK_SLACK_SECONDS: f64 = 1.0;

/// Maximum number of later actions that are read to see whether the host has moved past a request. If none of them
/// shows that, the request counts as queued.
const LATER_ACTIONS_MAX: usize = 10;

/// One instance's actions from before it left a host.
struct History<'a> {
    nova: &'a Nova,
    host: &'a str,
    instance: &'a str,
    /// When the instance's move away from the host was requested, if that is known.
    left_at: Option<UtcTime>,
    /// Newest first.
    actions: Vec<InstanceAction>,
    deadline: Instant,
}

/// An action whose request may still be in the host's queue.
struct Candidate<'a> {
    action: &'a InstanceAction,
    /// The instance's actions that began after it, newest first.
    later_actions: &'a [InstanceAction],
}

impl Nova {
    /// Returns what the queue of `host` may hold for each instance that was evacuated from it, by instance ID.
    pub async fn find_queued(
        &self,
        host: &str,
        departures: &BTreeMap<String, Departure>,
    ) -> Result<BTreeMap<String, Queued>, Failure> {
        let deadline = self.client.deadline();
        let mut searches = Vec::new();
        for (id, departure) in departures {
            searches.push(async move {
                let queued = self.queued_for(host, id, departure, deadline).await?;
                Ok((id.clone(), queued))
            });
        }
        Ok(concurrently(searches).await?.into_iter().collect())
    }

    async fn queued_for(
        &self,
        host: &str,
        instance: &str,
        departure: &Departure,
        deadline: Instant,
    ) -> Result<Queued, Failure> {
        let mut actions = match self.list_actions(checked_uuid(instance)?, deadline).await {
            Ok(actions) => actions,
            Err(failure) => {
                // A deleted instance has no disks left to harm, so its actions are not needed.
                if self.is_deleted(instance, deadline).await? {
                    return Ok(Queued::Nothing);
                }
                return Err(failure);
            }
        };
        // Ignore the actions that began after the instance had left this host.
        let left_at = departure.requested_at;
        actions.retain(|action| !is_after_departure(action.started_at, left_at));
        let history = History {
            nova: self,
            host,
            instance,
            left_at,
            actions,
            deadline,
        };
        let Some(name) = history.find_pending_action().await? else {
            return Ok(Queued::Nothing);
        };
        // Nova may also list the actions of a deleted instance, for which they are harmless.
        if self.is_deleted(instance, deadline).await? {
            Ok(Queued::Nothing)
        } else if name == STOP_ACTION {
            Ok(Queued::Stop)
        } else {
            Ok(Queued::Request(name.to_owned()))
        }
    }

    async fn is_deleted(&self, instance: &str, deadline: Instant) -> Result<bool, Failure> {
        Ok(self.read_server(instance, deadline).await?.is_none())
    }
}

impl History<'_> {
    /// Returns the name of an action that could do harm and is pending, which means that it may still be queued or
    /// executing. A stop is the least harmful, so it is returned only if there is no other such action.
    async fn find_pending_action(&self) -> Result<Option<&str>, Failure> {
        if let Some(name) = self.newest_if_pending(&HARMFUL_ACTIONS).await? {
            return Ok(Some(name));
        }
        if let Some(name) = self.find_pending_resize().await? {
            return Ok(Some(name));
        }
        self.newest_if_pending(&[STOP_ACTION]).await
    }

    /// Returns the name of the newest action with one of these names, if that action is pending.
    async fn newest_if_pending(&self, names: &[&str]) -> Result<Option<&str>, Failure> {
        let candidates = self.candidates(names);
        let Some(newest) = candidates.first() else {
            return Ok(None);
        };
        let events = self.read_events(newest.action).await?;
        let is_pending = self.is_pending(newest, &events).await?;
        Ok(is_pending.then_some(newest.action.name.as_str()))
    }

    /// Returns the name of a resize or cold migration whose next step is pending on this host.
    ///
    /// A resize has three steps, each of which requests the next:
    ///
    /// 1. `compute_prep_resize` on the destination host.
    /// 2. `compute_resize_instance` on the source host. If it runs late, it puts the instance in error and moves its
    ///    allocation back to the source.
    /// 3. `compute_finish_resize` on the destination host. If it runs late, it binds the ports to that host.
    async fn find_pending_resize(&self) -> Result<Option<&str>, Failure> {
        let mut resizes = self.candidates(&RESIZE_ACTIONS);
        resizes.truncate(RESIZES_MAX);
        for resize in &resizes {
            let Some(details) = self.read_details(resize.action).await? else {
                // The steps are hidden from the decider, so no resize can be examined.
                return Ok(None);
            };
            let prepare_events = events_named(&details, "compute_prep_resize")?;
            if prepare_events.is_empty() {
                continue;
            }
            let source_events = events_named(&details, "compute_resize_instance")?;
            let has_source_finished = source_events.iter().any(|event| event.is_finished);
            if !has_source_finished {
                // If another host was the source, the instance has come here since, through a later action.
                if self.is_pending(resize, &source_events).await? {
                    return Ok(Some(&resize.action.name));
                }
                // The last step of this resize was never requested, but that of an older one may have been.
                continue;
            }
            if !self.may_be_destination(&prepare_events) {
                return Ok(None);
            }
            let finish_events = events_named(&details, "compute_finish_resize")?;
            let is_pending = self.is_pending(resize, &finish_events).await?;
            return Ok(is_pending.then_some(resize.action.name.as_str()));
        }
        Ok(None)
    }

    /// Whether this host has prepared a resize. If Nova's policy hides which host did, it is assumed to be this one.
    fn may_be_destination(&self, prepare_events: &[ComputeEvent]) -> bool {
        prepare_events
            .iter()
            .any(|event| event.host.is_none() || self.ran_on_this_host(event))
    }

    /// Returns the actions with one of these names, newest first.
    fn candidates(&self, names: &[&str]) -> Vec<Candidate<'_>> {
        let mut candidates = Vec::new();
        for (index, action) in self.actions.iter().enumerate() {
            // A failed action was either executed or never queued.
            if names.contains(&action.name.as_str()) && !action.has_failed {
                let (later_actions, _) = self.actions.split_at(index);
                candidates.push(Candidate {
                    action,
                    later_actions,
                });
            }
        }
        candidates
    }

    /// Whether a request may still be queued or executing. `events` are the steps that the host has begun for it.
    async fn is_pending(
        &self,
        candidate: &Candidate<'_>,
        events: &[ComputeEvent],
    ) -> Result<bool, Failure> {
        let was_taken_from_queue = !events.is_empty();
        if was_taken_from_queue {
            return Ok(events.iter().any(|event| self.may_be_executing(event)));
        }
        // The request is either still queued or was lost long ago. The host takes requests in order, so it was lost if
        // the host has begun a later one.
        let was_lost = self.has_host_begun_any(candidate.later_actions).await?;
        Ok(!was_lost)
    }

    /// Whether a step may be running right now. A step that began before the evacuation is not, because the host was
    /// fenced for the evacuation.
    fn may_be_executing(&self, event: &ComputeEvent) -> bool {
        !event.is_finished && is_after_departure(event.started_at, self.left_at)
    }

    async fn has_host_begun_any(&self, actions: &[InstanceAction]) -> Result<bool, Failure> {
        for action in actions.iter().take(LATER_ACTIONS_MAX) {
            let events = self.read_events(action).await?;
            if events.iter().any(|event| self.ran_on_this_host(event)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn ran_on_this_host(&self, event: &ComputeEvent) -> bool {
        let host = event.host.as_ref();
        host.is_some_and(|host| host.eq_ignore_ascii_case(self.host))
    }

    /// Returns the steps that nova-compute has begun for an action.
    async fn read_events(&self, action: &InstanceAction) -> Result<Vec<ComputeEvent>, Failure> {
        if let Some(details) = self.read_details(action).await? {
            return Ok(records::parse_compute_events(&details)?);
        }
        // The details are hidden, so use the action's row in the list. If the row was updated after the action began, a
        // step has been recorded. Its host is unknown, and it is treated as unfinished.
        match action.updated_at {
            Some(updated_at) if updated_at > action.started_at => Ok(vec![ComputeEvent {
                host: None,
                started_at: updated_at,
                is_finished: false,
            }]),
            _ => Ok(Vec::new()),
        }
    }

    /// Returns an action's details, or None if Nova's policy lets the decider only list the actions.
    async fn read_details(&self, action: &InstanceAction) -> Result<Option<Value>, Failure> {
        let details =
            self.nova
                .read_action_details(self.instance, &action.request_id, self.deadline);
        match details.await.map_err(request_failure) {
            Ok(details) => Ok(Some(details)),
            Err(failure) if failure.kind == FailureKind::Refused => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

/// Returns the events of one step among the details of an action.
fn events_named(details: &Value, name: &str) -> Result<Vec<ComputeEvent>, Failure> {
    // The parsed events have no name, so the other steps are dropped from a copy of the JSON first.
    let mut details = details.clone();
    if let Some(Value::Array(events)) = details.pointer_mut("/instanceAction/events") {
        events.retain(|event| event.get("event").and_then(Value::as_str) == Some(name));
    }
    Ok(records::parse_compute_events(&details)?)
}

/// Whether `time` is more than the clock slack after the departure. False if the departure's time is unknown.
fn is_after_departure(time: UtcTime, departure: Option<UtcTime>) -> bool {
    departure.is_some_and(|at| time.seconds_since(at) > CLOCK_SLACK_SECONDS)
}
