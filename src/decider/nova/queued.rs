//! Finds the requests that Nova may have queued for a host, in the action history of the instances that have left it.

use std::collections::BTreeMap;

use ha_decider_core::{Departure, Failure, Queued};
use ha_model::UtcTime;

use super::compute::{Nova, checked_uuid, concurrently, may_be_truncated};
use super::records::InstanceAction;

/// The tolerance when an action's time is compared with another of Nova's. Nova stores only whole seconds, and
/// different controllers may have recorded the two times.
const CLOCK_SLACK_SECONDS: f64 = 1.0;

/// The actions whose request reaches the host in a later step, which may come long after their start.
const STEPWISE_ACTIONS: [&str; 4] = ["live-migration", "migrate", "rebuild", "resize"];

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
        action.name != "evacuate" && !is_before(last_sent_at(action), since) && !is_after_departure
    });
    match newest {
        Some(action) => Queued::Request(action.name),
        None if may_lack_requests => Queued::Request("unknown".to_owned()),
        None => Queued::Nothing,
    }
}

/// The latest time at which the action may have sent a request.
fn last_sent_at(action: &InstanceAction) -> UtcTime {
    match action.updated_at {
        Some(at) if STEPWISE_ACTIONS.contains(&action.name.as_str()) => at.max(action.started_at),
        _ => action.started_at,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::records::parse_action;
    use super::*;

    #[test]
    fn a_move_that_began_before_the_failure_counts_if_a_step_has_followed() {
        let since = UtcTime::parse("2030-01-01T00:01:00").unwrap();
        let departure = Departure {
            migration: 1,
            requested_at: UtcTime::parse("2030-01-01T00:02:00").ok(),
            queued: Queued::Unknown,
        };
        for (name, updated_at, expected) in [
            ("resize", "00:01:10", Queued::Request("resize".to_owned())),
            ("resize", "00:00:40", Queued::Nothing),
            ("create", "00:01:10", Queued::Nothing),
        ] {
            let row = json!({
                "action": name,
                "start_time": "2030-01-01T00:00:00",
                "updated_at": format!("2030-01-01T{updated_at}"),
            });
            let actions = vec![parse_action(&row).unwrap()];
            assert_eq!(
                newest_request(actions, since, &departure),
                expected,
                "{row}"
            );
        }
    }
}
