//! Reads and repairs an instance's port bindings in Neutron.
//!
//! A binding connects a port to one host. A live migration adds an inactive binding for its target host, and names
//! that host in the profile of the active one.

use ha_decider_core::{ConnectionQuery, Failure, FailureKind, Port};
use ha_openstack::Error;
use ha_openstack::client::Call;
use reqwest::Method;
use serde_json::{Value, json};

use super::compute::{Nova, checked_uuid};
use super::direct::CallError;
use super::failure::request_failure;
use super::records::{items, string_field};

/// The values of `binding:vif_type` of a port that no host can plug.
const UNBOUND_VIF_TYPES: [&str; 2] = ["unbound", "binding_failed"];

/// The key of `binding:profile` under which Nova names the target of a live migration.
const MIGRATING_TO: &str = "migrating_to";

/// A port's `binding:profile`.
type Profile = serde_json::Map<String, Value>;

impl Nova {
    /// Lists an instance's ports. Call this only for an instance that is known to have ports, because an empty listing
    /// is taken to mean that Neutron hides them.
    pub(super) async fn list_ports(&self, query: &ConnectionQuery) -> Result<Vec<Port>, CallError> {
        let instance = &query.instance;
        let (listed, server) = tokio::join!(
            self.list_ports_with_records(instance, &query.project),
            self.read_server(checked_uuid(instance)?)
        );
        let listed = listed?;
        let host = server?.and_then(|server| server.host).unwrap_or_default();
        let mut ports = Vec::new();
        for (mut port, _) in listed {
            if port.is_down || !port.is_bound_to(&host) || query.has_unfinished_live_migration {
                let mut hosts = self.list_visible_bindings(&port.id).await?;
                // A binding on the instance's own host matters most, since it makes binding the port there fail.
                hosts.sort_by_key(|other| other.eq_ignore_ascii_case(&host));
                port.inactive_binding = hosts.pop();
            }
            ports.push(port);
        }
        Ok(ports)
    }

    /// Whether one of an instance's ports has guaranteed bandwidth or a guaranteed packet rate. Like
    /// [`Nova::list_ports`], this is only for an instance that has ports.
    pub(super) async fn has_guaranteed_port(
        &self,
        instance: &str,
        project: &str,
    ) -> Result<bool, CallError> {
        let ports = self.list_ports_with_records(instance, project).await?;
        Ok(ports.iter().any(|(_, record)| has_guarantee(record)))
    }

    /// Like [`Nova::list_inactive_bindings`], but returns no hosts if the decider may not list the bindings.
    async fn list_visible_bindings(&self, port: &str) -> Result<Vec<String>, CallError> {
        match self.list_inactive_bindings(port).await {
            Err(CallError::Denied(_)) => Ok(Vec::new()),
            result => result,
        }
    }

    async fn list_ports_with_records(
        &self,
        instance: &str,
        project: &str,
    ) -> Result<Vec<(Port, Value)>, CallError> {
        // Any user can put the instance's ID on a port of another project. Nova ignores such a port too.
        let query = [
            ("device_id", checked_uuid(instance)?),
            ("project_id", project),
        ];
        let call = Call::get(&["ports"], &query);
        let listing = self.neutron.read(&call).await?;
        let records = items(&listing, "ports")?;

        // Neutron does not refuse a listing, but omits the ports and fields that the user may not see.
        let ports: Vec<(Port, Value)> = records
            .iter()
            .filter_map(|record| Some((parse_port(record)?, record.clone())))
            .collect();
        let has_hidden_fields = ports.len() < records.len();
        if records.is_empty() || has_hidden_fields {
            return Err(CallError::hidden(
                "Neutron does not show their bindings".to_owned(),
            ));
        }
        Ok(ports)
    }

    /// Binds the instance's ports to `host`, and removes the marks and bindings of an interrupted live migration.
    /// Also updates a port that is already bound. Passthrough ports and those with a guarantee are left alone.
    ///
    /// A migration binds the ports to its target before Nova shows the new host. To avoid undoing that, the instance is
    /// read again after the ports, and nothing is changed unless it is still on `host` and has no task.
    pub(crate) async fn bind_ports(&self, instance: &str, host: &str) -> Result<(), Failure> {
        let server = self.read_server(instance).await?;
        let project = server.ok_or_else(not_idle)?.project;
        let ports = self.list_ports_with_records(instance, &project).await;
        let ports = ports.map_err(CallError::into_failure)?;
        let mut bindings = Vec::new();
        for (port, _) in &ports {
            let hosts = self.list_visible_bindings(&port.id).await;
            for other_host in hosts.map_err(CallError::into_failure)? {
                bindings.push((port.id.as_str(), other_host));
            }
        }
        let server = self.read_server(instance).await?;
        let is_idle_on_host = server.is_some_and(|server| {
            server.host.as_deref() == Some(host) && server.task_state.is_none()
        });
        if !is_idle_on_host {
            return Err(not_idle());
        }

        let has_service_role = self.client.has_service_role().await;
        if bindings.is_empty() || !has_service_role.map_err(request_failure)? {
            return self.update_ports(&ports, host).await;
        }
        // The bindings go first, because only an update of the port makes the host's agent look at it again.
        for (port, other_host) in &bindings {
            let result = self.delete_binding(port, other_host).await;
            result.map_err(request_failure)?;
        }
        // The request has now taken effect in part, whatever the update's failure says.
        let result = self.update_ports(&ports, host).await;
        result.map_err(|failure| Failure {
            kind: FailureKind::Unknown,
            ..failure
        })
    }

    async fn update_ports(&self, ports: &[(Port, Value)], host: &str) -> Result<(), Failure> {
        for (port, record) in ports {
            let Some(change) = binding_change(port, profile_of(record), host) else {
                continue;
            };
            let path = ["ports", checked_uuid(&port.id)?];
            let call = Call::with_body(Method::PUT, &path, &change);
            let result = self.neutron.change(&call).await;
            result.map_err(request_failure)?;
        }
        Ok(())
    }

    /// Deletes the bindings that a live migration has prepared on its target. Does nothing if the decider lacks the
    /// role `service`, which Neutron requires for this.
    pub(super) async fn remove_inactive_bindings(&self, instance: &str) -> Result<(), CallError> {
        if !self.client.has_service_role().await? {
            return Ok(());
        }
        let path = ["servers", instance, "os-interface"];
        let interfaces = self.client.call(&Call::get(&path, &[])).await?;
        for interface in items(&interfaces, "interfaceAttachments")? {
            let Some(port) = string_field(interface, "port_id") else {
                continue;
            };
            for host in self.list_inactive_bindings(port).await? {
                self.delete_binding(port, &host).await?;
            }
        }
        Ok(())
    }

    async fn delete_binding(&self, port: &str, host: &str) -> Result<(), Error> {
        let path = ["ports", port, "bindings", host];
        let microversion = None;
        self.neutron.delete(&path, microversion).await
    }

    /// Returns the hosts to which the port has an inactive binding.
    async fn list_inactive_bindings(&self, port: &str) -> Result<Vec<String>, CallError> {
        let path = ["ports", checked_uuid(port)?, "bindings"];
        let listing = self.neutron.read(&Call::get(&path, &[])).await?;
        let bindings = items(&listing, "bindings")?.iter();
        Ok(bindings
            .filter(|binding| string_field(binding, "status") == Some("INACTIVE"))
            .filter_map(|binding| string_field(binding, "host").map(str::to_owned))
            .collect())
    }
}

fn not_idle() -> Failure {
    Failure {
        kind: FailureKind::NotSent,
        message: "the instance has moved, or has a task".to_owned(),
    }
}

/// Returns the next update that makes the port work on `host`. The mark is removed in an update of its own,
/// because current releases of Neutron let only the role `service` change a profile.
fn binding_change(port: &Port, mut profile: Profile, host: &str) -> Option<Value> {
    if port.is_passthrough {
        return None;
    }
    if port.is_bound_to(host) && port.other_target(host).is_some() {
        profile.remove(MIGRATING_TO);
        return Some(json!({"port": {"binding:profile": profile}}));
    }
    // For a port that is already bound, this only makes the host's agent look at it again. Its status does not show
    // whether that is needed, because a port that the agent has skipped can stay `ACTIVE`.
    Some(json!({"port": {"binding:host_id": host}}))
}

fn profile_of(record: &Value) -> Profile {
    let profile = record["binding:profile"].as_object();
    profile.cloned().unwrap_or_default()
}

/// Whether the port has guaranteed bandwidth or a guaranteed packet rate. Its profile then names the providers of one
/// host under `allocation`, and Neutron binds it to no other.
fn has_guarantee(record: &Value) -> bool {
    let request = &record["resource_request"];
    // In older releases, a request has one list of resources instead of groups.
    let resources = request.pointer("/request_groups/0/resources");
    let has_request = resources.or(request.get("resources")).is_some();
    has_request || record.pointer("/binding:profile/allocation").is_some()
}

/// Converts Neutron's record of a port. Returns None if Neutron hides the binding.
fn parse_port(record: &Value) -> Option<Port> {
    let vif_type = string_field(record, "binding:vif_type")?;
    let is_bound = !UNBOUND_VIF_TYPES.contains(&vif_type);
    let host = match string_field(record, "binding:host_id") {
        Some(host) if is_bound && !host.is_empty() => Some(host.to_owned()),
        _ => None,
    };
    let is_enabled = record["admin_state_up"] != false;
    let has_device = string_field(record, "binding:vnic_type").is_some_and(|kind| kind != "normal");
    Some(Port {
        id: string_field(record, "id")?.to_owned(),
        host,
        is_passthrough: has_device || has_guarantee(record),
        is_down: is_enabled && string_field(record, "status") == Some("DOWN"),
        migrating_to: string_field(&record["binding:profile"], MIGRATING_TO).map(str::to_owned),
        inactive_binding: None,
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
    fn only_the_mark_for_another_host_is_removed_from_a_profile() {
        let change = |target: &str| {
            let record = json!({
                "id": "1",
                "binding:host_id": "n1",
                "binding:vif_type": "ovs",
                "binding:profile": {"migrating_to": target, "os_vif_delegation": true},
            });
            binding_change(&parse_port(&record).unwrap(), profile_of(&record), "n1")
        };
        let unmarked = json!({"port": {"binding:profile": {"os_vif_delegation": true}}});
        assert_eq!(change("n2"), Some(unmarked));
        let same_host = json!({"port": {"binding:host_id": "n1"}});
        assert_eq!(change("n1"), Some(same_host));
    }

    #[test]
    fn a_port_is_down_only_if_it_is_enabled() {
        let is_down = |status: &str, is_enabled: bool| {
            let record = json!({
                "id": "1",
                "binding:vif_type": "ovs",
                "status": status,
                "admin_state_up": is_enabled,
            });
            parse_port(&record).unwrap().is_down
        };
        assert!(is_down("DOWN", true));
        assert!(!is_down("DOWN", false));
        assert!(!is_down("ACTIVE", true));
    }

    #[test]
    fn an_active_port_is_updated_too() {
        let record = json!({"id": "1", "binding:host_id": "n1", "binding:vif_type": "ovs", "status": "ACTIVE"});
        let port = parse_port(&record).unwrap();
        let same_host = json!({"port": {"binding:host_id": "n1"}});
        assert_eq!(binding_change(&port, Profile::new(), "n1"), Some(same_host));
    }

    #[test]
    fn a_hidden_binding_is_not_taken_for_an_unbound_port() {
        assert_eq!(
            parse_port(&json!({"id": "1", "binding:vnic_type": "normal"})),
            None
        );
    }
}
