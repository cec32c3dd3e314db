//! Reads and repairs an instance's port bindings in Neutron.

use std::time::Instant;

use ha_decider_core::{Failure, FailureKind, Port};
use ha_openstack::client::Call;
use reqwest::Method;
use serde_json::{Value, json};

use super::compute::{Nova, checked_uuid};
use super::failure::request_failure;
use super::leftovers::delete;
use super::peer::PeerError;
use super::records::{items, text};

/// The values of `binding:vif_type` of a port that no host can plug.
const FAILED_BINDINGS: [&str; 2] = ["unbound", "binding_failed"];

impl Nova {
    /// Lists an instance's ports. Call this only for an instance that is known to have ports, because an empty listing
    /// is taken to mean that Neutron hides them.
    pub(super) async fn ports(
        &self,
        instance: &str,
        deadline: Instant,
    ) -> Result<Vec<Port>, PeerError> {
        let query = [("device_id", checked_uuid(instance)?)];
        let call = Call::get(&["ports"], &query);
        let listing = self.neutron.read(&call, deadline).await?;
        let ports: Option<Vec<Port>> = items(&listing, "ports")?.iter().map(parse_port).collect();
        // Neutron does not refuse a listing, but omits the ports and fields that the user may not see.
        match ports {
            Some(ports) if !ports.is_empty() => Ok(ports),
            _ => Err(PeerError::hidden(
                "Neutron does not show their bindings".to_owned(),
            )),
        }
    }

    /// Binds the instance's ports to `host`. Passthrough ports, whose VNIC type is not `normal`, are left alone.
    ///
    /// A migration binds the ports to its target before Nova shows the new host. To avoid undoing that, the instance is
    /// read after the ports, and nothing is changed unless it is still on `host` and has no task.
    pub(crate) async fn bind_ports(&self, instance: &str, host: &str) -> Result<(), Failure> {
        let deadline = self.client.deadline();
        let ports = self.ports(instance, deadline).await;
        let ports = ports.map_err(PeerError::into_failure)?;
        let server = self.server(instance, deadline).await?;
        let is_at_rest = server.is_some_and(|server| {
            server.host.as_deref() == Some(host) && server.task_state.is_none()
        });
        if !is_at_rest {
            return Err(Failure {
                kind: FailureKind::NotSent,
                message: "the instance has moved, or has a task".to_owned(),
            });
        }
        let change = json!({"port": {"binding:host_id": host}});
        for port in ports {
            if port.is_passthrough || port.is_bound_to(host) {
                continue;
            }
            let path = ["ports", checked_uuid(&port.id)?];
            let call = Call::with_body(Method::PUT, &path, &change);
            let result = self.neutron.change(&call, deadline).await;
            result.map_err(request_failure)?;
        }
        Ok(())
    }

    /// Deletes the bindings that a live migration has prepared on its target. Neutron requires the role `service`.
    pub(super) async fn remove_inactive_bindings(
        &self,
        instance: &str,
        deadline: Instant,
    ) -> Result<(), PeerError> {
        if !self.client.has_service_role(deadline).await? {
            return Ok(());
        }
        let path = ["servers", instance, "os-interface"];
        let interfaces = self.client.call(&Call::get(&path, &[]), deadline).await?;
        let interfaces = items(&interfaces, "interfaceAttachments")?.iter();
        for port in interfaces.filter_map(|interface| text(interface, "port_id")) {
            let path = ["ports", checked_uuid(port)?, "bindings"];
            let bindings = self.neutron.read(&Call::get(&path, &[]), deadline).await?;
            for binding in items(&bindings, "bindings")? {
                if text(binding, "status") == Some("INACTIVE")
                    && let Some(host) = text(binding, "host")
                {
                    let path = ["ports", port, "bindings", host];
                    delete(&self.neutron, Call::get(&path, &[]), deadline).await?;
                }
            }
        }
        Ok(())
    }
}

/// Converts Neutron's record of a port. Returns None if Neutron hides the binding.
fn parse_port(record: &Value) -> Option<Port> {
    let is_bound = !FAILED_BINDINGS.contains(&text(record, "binding:vif_type")?);
    let host = match text(record, "binding:host_id") {
        Some(host) if is_bound && !host.is_empty() => Some(host.to_owned()),
        _ => None,
    };
    Some(Port {
        id: text(record, "id")?.to_owned(),
        host,
        is_passthrough: text(record, "binding:vnic_type").is_some_and(|kind| kind != "normal"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_whose_binding_has_failed_belongs_to_no_host() {
        for (vif_type, expected) in [
            ("ovs", Some("n2")),
            ("binding_failed", None),
            ("unbound", None),
        ] {
            let record = json!({"id": "1", "binding:host_id": "n2", "binding:vif_type": vif_type});
            assert_eq!(parse_port(&record).unwrap().host.as_deref(), expected);
        }
    }

    #[test]
    fn a_hidden_binding_is_not_taken_for_an_unbound_port() {
        assert_eq!(
            parse_port(&json!({"id": "1", "binding:vnic_type": "normal"})),
            None
        );
    }
}
