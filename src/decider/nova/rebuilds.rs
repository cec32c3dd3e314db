//! Ends an evacuation that Nova has lost, and finds the hosts that may still be working on one.
//!
//! To evacuate an instance, Nova rebuilds it on a target host. Nova records each request as an instance action, and
//! each step that a host takes for it as an event of that action.

use std::collections::BTreeMap;

use ha_decider_core::{Failure, FailureKind};
use ha_model::UtcTime;
use serde_json::json;

use super::compute::{Nova, checked_uuid, may_be_truncated};
use super::records::{self, ComputeEvent, InstanceAction};

/// Maximum number of unfinished evacuations that are examined. With more, the result is unknown.
const UNFINISHED_MAX: usize = 8;

impl Nova {
    /// Ends a lost evacuation or a stale task by setting the instance to `error`. The evacuation may just have
    /// finished, or a new request may have begun, so the instance is read first.
    pub(crate) async fn reset_state(&self, instance: &str) -> Result<(), Failure> {
        if !self.has_task_to_reset(instance).await? {
            return Err(Failure {
                kind: FailureKind::NotSent,
                message: "the instance no longer has that task".to_owned(),
            });
        }
        self.post_action(instance, &json!({"os-resetState": {"state": "error"}}))
            .await
    }

    async fn has_task_to_reset(&self, instance: &str) -> Result<bool, Failure> {
        let Some(mut server) = self.read_server(checked_uuid(instance)?).await? else {
            return Ok(false);
        };
        if server.is_rebuilding() {
            return Ok(true);
        }
        self.add_action_history(&mut server).await?;
        Ok(server.has_stale_task())
    }

    /// Finds the hosts that may still be rebuilding the instance for an evacuation, each with the time at which it
    /// began. This becomes [`Server::open_rebuilds`](ha_decider_core::Server::open_rebuilds). Returns None if that
    /// cannot be determined. `actions` is the instance's action history, newest first.
    ///
    /// Nova's migration records cannot show this, because two evacuation requests may share one record. Each request
    /// does have its own instance action, and a target host adds an event to that action before it does anything else.
    pub(super) async fn open_rebuilds(
        &self,
        instance: &str,
        actions: &[InstanceAction],
    ) -> Option<BTreeMap<String, UtcTime>> {
        // An empty history may mean that the decider is not allowed to read it.
        if actions.is_empty() {
            return None;
        }
        let evacuations = actions
            .iter()
            .filter(|action| action.name == "evacuate" && !action.has_failed);
        let mut began_at_by_host = BTreeMap::new();
        for (examined_count, evacuation) in evacuations.enumerate() {
            if examined_count == UNFINISHED_MAX {
                return None;
            }
            let Some(events) = self.try_read_events(instance, evacuation).await else {
                // Any host may be working on an evacuation whose events cannot be read.
                return None;
            };
            // Only the evacuations since the last successful one count, and the remaining ones are older.
            let has_succeeded = !events.is_empty() && events.iter().all(|event| event.is_finished);
            if has_succeeded {
                return Some(began_at_by_host);
            }
            for event in events {
                let Some(host) = event.host else {
                    // Nova's policy hides which host is rebuilding the instance.
                    return None;
                };
                // If a host appears in several evacuations, keep the time of the newest, which came first.
                began_at_by_host.entry(host).or_insert(event.started_at);
            }
        }
        (!may_be_truncated(actions)).then_some(began_at_by_host)
    }

    /// Reads the steps that hosts have begun for an action. Returns None after any error.
    pub(super) async fn try_read_events(
        &self,
        instance: &str,
        action: &InstanceAction,
    ) -> Option<Vec<ComputeEvent>> {
        let details = self
            .read_action_details(instance, &action.request_id)
            .await
            .ok()?;
        records::parse_compute_events(&details).ok()
    }
}
