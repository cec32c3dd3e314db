//! Undoes what Nova and Cinder have recorded for a request that no host will execute.

use ha_decider_core::{Failure, FailureKind, LastRequest, VmState};
use ha_openstack::client::Call;
use reqwest::Method;
use serde_json::json;

use super::compute::{Nova, checked_uuid};
use super::failure::request_failure;
use super::records::InstanceAction;

impl Nova {
    /// Clears an instance's task, if `request` is still its last request and has come no further.
    ///
    /// Nova can only reset an instance to `active` or `error`, so one that was stopped is stopped again.
    pub async fn clear_task(&self, instance: &str, request: LastRequest) -> Result<(), Failure> {
        let mut server = self.read_server(checked_uuid(instance)?).await?;
        if let Some(server) = &mut server {
            self.add_action_history(server).await?;
        }
        let Some(server) = server.filter(|server| server.last_request == Some(request)) else {
            return Err(Failure {
                kind: FailureKind::NotSent,
                message: "the instance no longer has that task".to_owned(),
            });
        };
        // A resize that is lost may have left no domain, which only a hard reboot from `error` creates again.
        let state = if server.vm_state == VmState::Error || server.is_handed_over_by_resize() {
            "error"
        } else {
            "active"
        };
        self.post_action(instance, &json!({"os-resetState": {"state": state}}))
            .await?;
        if server.vm_state == VmState::Stopped && !server.is_starting() {
            self.stop(instance).await?;
        }
        Ok(())
    }

    /// Returns the instance's volumes that are `detaching` to `in-use`. Cinder ignores the request for any other.
    pub(crate) async fn roll_back_detach(&self, instance: &str) -> Result<(), Failure> {
        let Some(server) = self.read_server(checked_uuid(instance)?).await? else {
            return Ok(());
        };
        let cinder = self.cinder().await.map_err(request_failure)?;
        let body = json!({"os-roll_detaching": {}});
        for volume in &server.volumes {
            let path = ["volumes", checked_uuid(volume)?, "action"];
            let call = Call::with_body(Method::POST, &path, &body);
            cinder.change(&call).await.map_err(request_failure)?;
        }
        Ok(())
    }

    /// Reads how far an action has come. Returns None if its steps cannot be read.
    pub(super) async fn read_progress(
        &self,
        instance: &str,
        action: &InstanceAction,
    ) -> Option<LastRequest> {
        let events = self.try_read_events(instance, action).await?;
        Some(LastRequest {
            made_at: action.started_at,
            step_at: events.iter().map(|event| event.started_at).max(),
        })
    }
}
