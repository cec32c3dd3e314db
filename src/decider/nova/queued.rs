//! Finds the requests that Nova may have queued for a host, in the action history of the instances that have left it.

use std::collections::BTreeMap;

use ha_decider_core::{Departure, Failure, Queued};
use ha_model::UtcTime;

use super::compute::{Nova, checked_uuid, concurrently, may_be_truncated};
use super::records::InstanceAction;

/// The tolerance when an action's time is compared with another of Nova's. Nova stores only whole seconds, and
/// different controllers may have recorded the two times.
const CLOCK_SLACK_SECONDS: f64 = 1.0;

impl Nova {
    /// Returns each instance's newest request from `since` until its evacuation, by instance ID.
    pub async fn find_queued(
        &self,
        since: UtcTime,
        departures: &BTreeMap<String, Departure>,
    ) -> Result<BTreeMap<String, Queued>, Failure> {
        let mut searches = Vec::new();
        for (id, departure) in departures {
            searches.push(async move {
                let queued = self.queued_for(id, since, departure).await?;
                Ok((id.clone(), queued))
            });
        }
        Ok(concurrently(searches).await?.into_iter().collect())
    }

    async fn queued_for(
        &self,
        instance: &str,
        since: UtcTime,
        departure: &Departure,
    ) -> Result<Queued, Failure> {
        let actions = self.list_actions(checked_uuid(instance)?).await;
        let queued = actions.map(|actions| newest_request(actions, since, departure));
        if queued == Ok(Queued::Nothing) {
            return queued;
        }
        // A deleted instance has no disks left to harm, whether or not Nova still lists its actions.
        match self.read_server(instance).await? {
            Some(_) => queued,
            None => Ok(Queued::Nothing),
        }
    }
}

/// `actions` are newest first. An evacuation goes to its target, and so does every request after it.
fn newest_request(actions: Vec<InstanceAction>, since: UtcTime, departure: &Departure) -> Queued {
    let is_before =
        |first: UtcTime, second: UtcTime| second.seconds_since(first) > CLOCK_SLACK_SECONDS;
    let may_lack_requests = may_be_truncated(&actions)
        && actions
            .last()
            .is_some_and(|oldest| !is_before(oldest.started_at, since));
    let newest = actions.into_iter().find(|action| {
        let is_after_departure = departure
            .requested_at
            .is_some_and(|left_at| is_before(left_at, action.started_at));
        action.name != "evacuate" && !is_before(action.started_at, since) && !is_after_departure
    });
    match newest {
        Some(action) => Queued::Request(action.name),
        None if may_lack_requests => Queued::Request("unknown".to_owned()),
        None => Queued::Nothing,
    }
}
