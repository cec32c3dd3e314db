//! Removes what an interrupted live migration leaves in Cinder and Neutron.
//!
//! During a live migration, each volume is attached to both hosts, and each port is bound to both. Only nova-compute on
//! the two hosts ends that. If one of them dies, Cinder refuses the attachment for an evacuation, and Neutron does not
//! activate the port. Neutron accepts the removal only from the role `service`; Cinder also accepts an administrator's
//! password login.

use std::time::Instant;

use ha_decider_core::{Access, Failure, FailureKind, Outcome};
use ha_openstack::Error;
use ha_openstack::client::{Call, Client};
use reqwest::Method;
use serde_json::Value;

use super::compute::{Nova, checked};
use super::failure::{is_not_found, request_failure};
use super::records::items;

/// The microversion of Xena, the first release that names the attachment that Nova uses.
const ATTACHMENT_ID_MICROVERSION: &str = "compute 2.89";

/// The first microversion of Cinder's attachment API.
const ATTACHMENTS_MICROVERSION: &str = "volume 3.27";

impl Nova {
    /// Deletes the instance's volume attachments that Nova does not use, and its inactive port bindings. The instance
    /// must not be migrating. A refusal is expected without the role `service`, and is then no failure.
    pub(crate) async fn remove_leftovers(&self, instance: &str) -> Result<Outcome, Failure> {
        let (instance, deadline) = (checked(instance)?, self.client.deadline());
        let (volumes, ports) = tokio::join!(
            self.remove_attachments(instance, deadline),
            self.remove_bindings(instance, deadline)
        );
        match volumes.and(ports) {
            Err(failure)
                if failure.kind == FailureKind::Refused
                    && !self
                        .client
                        .has_service_role(deadline)
                        .await
                        .map_err(request_failure)? =>
            {
                Ok(Outcome::Skipped(format!(
                    "the clean-up of {instance} is skipped, since the credential lacks the role service"
                )))
            }
            result => result.map(|()| Outcome::Done),
        }
    }

    /// Checks what [`Nova::remove_leftovers`] needs. Nova comes first, so that no operator grants the role in vain.
    pub(super) async fn test_cleanup(
        &self,
        instance: &str,
        deadline: Instant,
    ) -> Result<Access, Error> {
        self.used_attachments(instance, deadline).await?;
        let cause = "its credential lacks the role service, which `compute-ha setup ADMIN_FILE --service-role` grants";
        Ok(if self.client.has_service_role(deadline).await? {
            Access::Granted
        } else {
            Access::Denied(cause.to_owned())
        })
    }

    async fn used_attachments(&self, instance: &str, deadline: Instant) -> Result<Value, Error> {
        let path = ["servers", instance, "os-volume_attachments"];
        let call = Call::get(&path, &[]).at(ATTACHMENT_ID_MICROVERSION);
        self.client.call(&call, deadline).await
    }

    async fn remove_attachments(&self, instance: &str, deadline: Instant) -> Result<(), Failure> {
        let used = self
            .used_attachments(instance, deadline)
            .await
            .map_err(request_failure)?;
        let cinder = self
            .cinder(deadline)
            .await
            .map_err(request_failure)?
            .acting_as_service();
        for used in items(&used, "volumeAttachments")? {
            let ids = text(used, "volumeId").zip(text(used, "attachment_id"));
            let Some((volume, current)) = ids else {
                continue;
            };
            let path = ["volumes", checked(volume)?];
            let shown = cinder
                .call(&Call::get(&path, &[]), deadline)
                .await
                .map_err(request_failure)?;
            let all = items(shown.get("volume").unwrap_or(&Value::Null), "attachments")?;
            for id in unused_attachments(all, instance, current) {
                let path = ["attachments", checked(id)?];
                let call = deletion(&path).at(ATTACHMENTS_MICROVERSION);
                delete(&cinder, &call, deadline).await?;
            }
        }
        Ok(())
    }

    async fn remove_bindings(&self, instance: &str, deadline: Instant) -> Result<(), Failure> {
        let path = ["servers", instance, "os-interface"];
        let ports = self
            .client
            .call(&Call::get(&path, &[]), deadline)
            .await
            .map_err(request_failure)?;
        let neutron = self.client.for_service("network", "v2.0");
        let neutron = neutron.acting_as_service();
        let ports = items(&ports, "interfaceAttachments")?.iter();
        for port in ports.filter_map(|it| text(it, "port_id")) {
            let path = ["ports", checked(port)?, "bindings"];
            let bindings = neutron
                .call(&Call::get(&path, &[]), deadline)
                .await
                .map_err(request_failure)?;
            for binding in items(&bindings, "bindings")? {
                if let (Some("INACTIVE"), Some(host)) =
                    (text(binding, "status"), text(binding, "host"))
                {
                    let path = ["ports", port, "bindings", host];
                    delete(&neutron, &deletion(&path), deadline).await?;
                }
            }
        }
        Ok(())
    }
}

/// The IDs of a volume's attachments to the instance, except the one that Nova uses. Other instances may share the
/// volume. If Cinder lacks the attachment that Nova named, an evacuation has replaced it since, and none is returned.
fn unused_attachments<'a>(all: &'a [Value], instance: &str, current: &str) -> Vec<&'a str> {
    let own = all
        .iter()
        .filter(|it| text(it, "server_id") == Some(instance));
    let ids = own.filter_map(|it| text(it, "attachment_id"));
    let is_listed = ids.clone().any(|id| id == current);
    ids.filter(|id| is_listed && *id != current).collect()
}

fn text<'a>(record: &'a Value, key: &str) -> Option<&'a str> {
    record.get(key)?.as_str()
}

fn deletion<'a>(path: &'a [&'a str]) -> Call<'a> {
    Call {
        method: Method::DELETE,
        ..Call::get(path, &[])
    }
}

async fn delete(client: &Client, call: &Call<'_>, deadline: Instant) -> Result<(), Failure> {
    match client.call(call, deadline).await {
        Err(error) if !is_not_found(&error) => Err(request_failure(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn attachments_that_are_in_use_are_kept() {
        let all = [("web", "source"), ("web", "target"), ("db", "shared")]
            .map(|(server, id)| json!({"server_id": server, "attachment_id": id}));
        assert_eq!(unused_attachments(&all, "web", "target"), ["source"]);
    }

    #[test]
    fn nothing_is_removed_once_the_attachment_in_use_has_been_replaced() {
        let all = [json!({"server_id": "web", "attachment_id": "evacuated"})];
        assert_eq!(unused_attachments(&all, "web", "source"), [""; 0]);
    }
}
