//! Finds the requests that Nova has sent to a host, and that the host has not executed.
//!
//! Nova's API records an action before it queues the request. nova-compute adds an event to the action when it takes
//! the request. A host takes its requests in order, so only the newest harmful one has to be examined.
//!
//! This matters when a failed host returns after its instances were evacuated. If its message queue still holds a
//! request such as `start`, the host could launch a second copy of a guest that now runs elsewhere.

use std::collections::BTreeMap;
use std::time::Instant;

use ha_decider_core::{Departure, Failure, FailureKind, Queued};
use ha_model::UtcTime;
use serde_json::Value;

use super::compute::{Nova, checked_uuid, concurrently};
use super::failure::request_failure;
use super::records::{self, ComputeEvent, InstanceAction};

/// The actions for which nova-compute launches the guest, or deletes or disconnects a disk, before it checks the
/// instance's state. `docs/reference/decider.md` explains each, and why the others are harmless.
const HARMFUL: [&str; 12] = [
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

/// The actions that move an instance to another host while it is shut down. Their last step runs on the destination
/// host, which binds the instance's ports to itself before it checks the instance's task state. That step is therefore
/// harmful too if it runs late.
const RESIZES: [&str; 2] = ["resize", "migrate"];

/// Maximum number of resizes that are read for one instance, newest first. The search continues with an older resize
/// only if the newer one never finished its step on the source host. Resizes beyond this limit are ignored.
const RESIZES_MAX: usize = 5;

/// The action that stops an instance. If the old host executes it after the evacuation, Nova marks the instance as
/// stopped, and the new host then stops the guest.
const STOP: &str = "stop";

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

impl Nova {
    /// Returns what the queue of `host` may hold for each of these instances.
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
        let mut actions = match self.actions(checked_uuid(instance)?, deadline).await {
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
        actions.retain(|action| !is_after(action.started_at, left_at));
        let history = History {
            nova: self,
            host,
            instance,
            left_at,
            actions,
            deadline,
        };
        let Some(name) = history.queued_action().await? else {
            return Ok(Queued::Nothing);
        };
        // Nova still lists the actions of a deleted instance.
        if self.is_deleted(instance, deadline).await? {
            Ok(Queued::Nothing)
        } else if name == STOP {
            Ok(Queued::Stop)
        } else {
            Ok(Queued::Request(name.to_owned()))
        }
    }

    async fn is_deleted(&self, instance: &str, deadline: Instant) -> Result<bool, Failure> {
        Ok(self.server(instance, deadline).await?.is_none())
    }
}

impl History<'_> {
    /// Returns the name of an action that could do harm and may still be queued or executing. A stop is returned only
    /// if there is no other such action.
    async fn queued_action(&self) -> Result<Option<&str>, Failure> {
        if let Some(name) = self.newest_pending_action(&HARMFUL).await? {
            return Ok(Some(name));
        }
        if let Some(name) = self.unfinished_resize().await? {
            return Ok(Some(name));
        }
        self.newest_pending_action(&[STOP]).await
    }

    /// Returns the actions with one of these names and their positions, newest first.
    fn candidates(&self, names: &[&str]) -> impl Iterator<Item = (usize, &InstanceAction)> {
        // A failed action was either executed or never queued.
        let actions = self.actions.iter().enumerate();
        actions.filter(|(_, action)| names.contains(&action.name.as_str()) && !action.has_failed)
    }

    /// Returns the name of the newest action with one of these names, if its request may still be queued or executing.
    async fn newest_pending_action(&self, names: &[&str]) -> Result<Option<&str>, Failure> {
        let Some((position, action)) = self.candidates(names).next() else {
            return Ok(None);
        };
        let events = self.read_events(action).await?;
        let is_pending = self.is_pending(position, &events).await?;
        Ok(is_pending.then_some(action.name.as_str()))
    }

    /// Returns the name of a resize or cold migration that its source has handed over to the host, if the request to
    /// finish it may still be queued or executing.
    async fn unfinished_resize(&self) -> Result<Option<&str>, Failure> {
        let resizes: Vec<_> = self.candidates(&RESIZES).take(RESIZES_MAX).collect();
        for (position, action) in resizes {
            let Some(details) = self.read_details(action).await? else {
                return Ok(None);
            };
            let on_source = events_named(&details, "compute_resize_instance")?;
            let is_handed_over = on_source.iter().any(|event| event.is_finished);
            if !is_handed_over {
                continue;
            }
            // The step `compute_prep_resize` runs on the destination, so its host shows whether the resize was headed
            // here. Nova's policy may hide that host's name, in which case it is assumed to be this host.
            let prepared = events_named(&details, "compute_prep_resize")?;
            let may_be_here =
                |event: &ComputeEvent| event.host.is_none() || self.ran_on_this_host(event);
            if !prepared.iter().any(may_be_here) {
                return Ok(None);
            }
            let finishing = events_named(&details, "compute_finish_resize")?;
            let is_pending = self.is_pending(position, &finishing).await?;
            return Ok(is_pending.then_some(action.name.as_str()));
        }
        Ok(None)
    }

    /// Whether a request of the action at `position` may still be queued or executing, given the request's events.
    async fn is_pending(&self, position: usize, events: &[ComputeEvent]) -> Result<bool, Failure> {
        if !events.is_empty() {
            // The host has taken the request from its queue, so the only question is whether it is still executing it.
            // A step that began before the evacuation was ended when the host was fenced. An unfinished step that began
            // later may be launching the guest right now.
            let is_executing = |event: &ComputeEvent| {
                !event.is_finished && is_after(event.started_at, self.left_at)
            };
            return Ok(events.iter().any(is_executing));
        }
        // Without events, the request is either still queued or was lost long ago. The host takes requests in order, so
        // this one is no longer queued if the host has begun a later action. The list is newest first, so the later
        // actions are those before `position`.
        let later_actions = self.actions.iter().take(position);
        for action in later_actions.take(LATER_ACTIONS_MAX) {
            let events = self.read_events(action).await?;
            if events.iter().any(|event| self.ran_on_this_host(event)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn ran_on_this_host(&self, event: &ComputeEvent) -> bool {
        let host = event.host.as_ref();
        host.is_some_and(|host| host.eq_ignore_ascii_case(self.host))
    }

    /// Returns the steps that nova-compute has begun for an action.
    async fn read_events(&self, action: &InstanceAction) -> Result<Vec<ComputeEvent>, Failure> {
        if let Some(details) = self.read_details(action).await? {
            return Ok(records::compute_events(&details)?);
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

    /// Returns an action's details, or None if the policy allows only the list, as that of release 0.3 does.
    async fn read_details(&self, action: &InstanceAction) -> Result<Option<Value>, Failure> {
        let details = self
            .nova
            .action_details(self.instance, &action.request, self.deadline);
        match details.await.map_err(request_failure) {
            Ok(details) => Ok(Some(details)),
            Err(failure) if failure.kind == FailureKind::Refused => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

/// Returns the events of one step among the details of an action.
fn events_named(details: &Value, name: &str) -> Result<Vec<ComputeEvent>, Failure> {
    let mut details = details.clone();
    if let Some(Value::Array(events)) = details.pointer_mut("/instanceAction/events") {
        events.retain(|event| event.get("event").and_then(Value::as_str) == Some(name));
    }
    Ok(records::compute_events(&details)?)
}

/// Whether `time` is more than the clock slack after the departure. False if the departure's time is unknown.
fn is_after(time: UtcTime, departure: Option<UtcTime>) -> bool {
    departure.is_some_and(|at| time.seconds_since(at) > CLOCK_SLACK_SECONDS)
}
