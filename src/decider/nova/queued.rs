//! Finds the requests that Nova has sent to a host, and that the host has not executed.
//!
//! Nova's API records an action before it queues the request. nova-compute adds an event to the action when it takes
//! the request. A host takes its requests in order, so only the newest harmful one has to be examined.

use std::collections::BTreeMap;
use std::time::Instant;

use ha_decider_core::{Departure, Failure, FailureKind, Queued};
use ha_model::UtcTime;

use super::compute::{Nova, checked, concurrently};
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

/// A late stop marks the instance as stopped, and its new host then stops the guest.
const STOP: &str = "stop";

/// Nova stores whole seconds, and an action and a migration may be dated by different controllers.
const CLOCK_SLACK_SECONDS: f64 = 1.0;

/// Maximum number of later actions that are read to see whether the host has moved past a request. If none of them
/// shows that, the request counts as queued.
const LATER_ACTIONS_MAX: usize = 10;

/// One instance's actions from before it left a host.
struct History<'a> {
    nova: &'a Nova,
    host: &'a str,
    instance: &'a str,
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
        Ok(BTreeMap::from_iter(concurrently(searches).await?))
    }

    async fn queued_for(
        &self,
        host: &str,
        instance: &str,
        departure: &Departure,
        deadline: Instant,
    ) -> Result<Queued, Failure> {
        let mut actions = match self.actions(checked(instance)?, deadline).await {
            Ok(actions) => actions,
            // A deleted instance has no disks left to harm.
            Err(_) if self.server(instance, deadline).await?.is_none() => {
                return Ok(Queued::Nothing);
            }
            Err(failure) => return Err(failure),
        };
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
        if let Some(name) = history.untaken(&HARMFUL).await? {
            return Ok(Queued::Request(name.to_owned()));
        }
        if history.untaken(&[STOP]).await?.is_none() {
            return Ok(Queued::Nothing);
        }
        Ok(match self.server(instance, deadline).await? {
            None => Queued::Nothing,
            Some(server) if server.is_stopped_or_stopping() => Queued::IdleStop,
            Some(_) => Queued::Request(STOP.to_owned()),
        })
    }
}

impl History<'_> {
    /// Returns the name of the newest action with one of these names, if its request may still be queued or executing.
    async fn untaken(&self, names: &[&str]) -> Result<Option<&str>, Failure> {
        // A failed action was either executed or never queued.
        let is_candidate = |it: &InstanceAction| names.contains(&&*it.name) && !it.has_failed;
        let mut actions = self.actions.iter().enumerate();
        let Some((position, action)) = actions.find(|(_, it)| is_candidate(it)) else {
            return Ok(None);
        };
        let events = self.events(action).await?;
        if !events.is_empty() {
            // The fence has ended a step that began before the evacuation. A later one may be launching the guest now.
            let is_over =
                |it: &ComputeEvent| it.is_finished || !is_after(it.started_at, self.left_at);
            return Ok((!events.iter().all(is_over)).then_some(&*action.name));
        }
        // The request may have been lost long ago.
        let later = self.actions.iter().take(position);
        for later in later.take(LATER_ACTIONS_MAX) {
            let events = self.events(later).await?;
            let mut hosts = events.iter().flat_map(|it| &it.host);
            if hosts.any(|host| host.eq_ignore_ascii_case(self.host)) {
                return Ok(None);
            }
        }
        Ok(Some(&action.name))
    }

    async fn events(&self, action: &InstanceAction) -> Result<Vec<ComputeEvent>, Failure> {
        let details = self
            .nova
            .action_details(self.instance, &action.request, self.deadline);
        match details.await.map_err(request_failure) {
            Ok(details) => Ok(records::compute_events(&details)?),
            // The policy of release 0.3 allows only the list. It shows a step that has ended in a later second.
            Err(failure) if failure.kind == FailureKind::Refused => {
                let updated_at = action.updated_at.filter(|at| *at > action.started_at);
                Ok(Vec::from_iter(updated_at.map(|started_at| ComputeEvent {
                    host: None,
                    started_at,
                    is_finished: false,
                })))
            }
            Err(failure) => Err(failure),
        }
    }
}

fn is_after(time: UtcTime, departure: Option<UtcTime>) -> bool {
    departure.is_some_and(|at| time.seconds_since(at) > CLOCK_SLACK_SECONDS)
}
