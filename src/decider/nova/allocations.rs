//! Corrects what an unfinished evacuation or migration has claimed in Placement.
//!
//! Placement tracks capacity. A resource provider, such as a compute node or one of its GPUs, offers resources, and an
//! allocation is an instance's claim on one provider.
//!
//! For an evacuation, the scheduler adds the target host to the instance's allocations. The target removes that claim
//! if its rebuild fails, but not if it dies or never receives the request. The next evacuation keeps the stale claim,
//! so the capacity would stay in use for as long as the instance exists. A migration that is rolled back after an
//! evacuation does the opposite, and removes the claim on the instance's new host. A resize that is lost before its
//! destination has begun leaves the instance's claim there, and its own on the instance's host.

use std::collections::BTreeMap;

use ha_decider_core::{Failure, Outcome};
use ha_openstack::Error;
use ha_openstack::client::{Call, Client};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::compute::{Nova, checked_uuid};
use super::consumer::Consumer;
use super::direct::CallError;
use super::failure::request_failure;
use super::placement;
use super::records::{items, parse, string_field};

/// The first microversion that shows an instance's NUMA topology.
const TOPOLOGY_MICROVERSION: &str = "compute 2.78";

/// An instance's allocations, as Placement returns and accepts them.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
struct InstanceAllocations {
    /// The allocations by provider UUID.
    allocations: BTreeMap<String, Allocation>,
    consumer_generation: Option<u64>,
    project_id: Option<String>,
    user_id: Option<String>,
}

#[derive(Clone, PartialEq, Deserialize, Serialize)]
struct Allocation {
    resources: BTreeMap<String, u64>,
}

impl Nova {
    /// Removes the instance's allocations on every compute node but its own, and on the providers below those nodes.
    pub(super) async fn remove_foreign_allocations(&self, instance: &str) -> Result<(), CallError> {
        let placement = placement::client(&self.client);
        let mut claims = read_allocations(&placement, instance).await?;
        // A stale claim exists only if there is a node besides the instance's own.
        if claims.compute_node_uuids().len() < 2 {
            return Ok(());
        }
        let Some(consumer) = self.read_consumer(instance).await? else {
            return Ok(());
        };
        remove_other_nodes(&placement, &mut claims, consumer.node_name()?).await?;
        // Without a claim on its own node, the update would leave the instance with no node at all.
        if claims.compute_node_uuids().is_empty() {
            return Ok(());
        }
        write_allocations(&placement, instance, &claims).await
    }

    /// Leaves the instance with a claim on its own node and no other. If the decider may not or cannot do that, the
    /// outcome names the command that does.
    pub(crate) async fn repair_allocation(&self, instance: &str) -> Result<Outcome, Failure> {
        let instance = checked_uuid(instance)?;
        match self.claim_own_node(instance).await {
            Ok(outcome) => Ok(outcome),
            Err(CallError::Denied(failure)) => Ok(Outcome::Skipped(format!(
                "the allocation of {instance} may be wrong ({failure}); run `nova-manage placement heal_allocations --instance {instance} --force`"
            ))),
            Err(CallError::Failed(failure)) => Err(failure),
        }
    }

    async fn claim_own_node(&self, instance: &str) -> Result<Outcome, CallError> {
        // Placement is read first. It then rejects the update if a move begins after the instance was found idle.
        let placement = placement::client(&self.client);
        let found = read_allocations(&placement, instance).await?;
        // These are over if the instance is found idle afterwards.
        let resizes = self.unclaimed_resize_uuids(instance).await;
        let resizes = resizes.map_err(CallError::Failed)?;
        let consumer = self.read_consumer(instance).await?;
        let Some(consumer) = consumer.filter(Consumer::is_settled) else {
            return Ok(Outcome::Done);
        };
        let node_name = consumer.node_name()?;
        let mut claims = found.clone();
        remove_other_nodes(&placement, &mut claims, node_name).await?;
        if claims.compute_node_uuids().is_empty() {
            if let Some(need) = self.unhealable_need(instance, &consumer).await? {
                return Ok(Outcome::Skipped(format!(
                    "{instance} has no allocation on {node_name}, and needs {need}; give it one with `openstack resource provider allocation set`"
                )));
            }
            let project = &consumer.tenant_id;
            if consumer.has_ports() && self.has_guaranteed_port(instance, project).await? {
                let why = "a port has guaranteed bandwidth or packet rate";
                return Err(CallError::hidden(why.to_owned()));
            }
            let node_uuid = find_provider(&placement, node_name).await?;
            claims.add(node_uuid, &consumer)?;
        }
        // The node may have no room for both claims.
        for resize in &resizes {
            let resize = checked_uuid(resize).map_err(CallError::Failed)?;
            remove_all_allocations(&placement, resize).await?;
        }
        if claims != found {
            write_allocations(&placement, instance, &claims).await?;
        }
        Ok(Outcome::Done)
    }

    /// Describes a resource of the instance that `heal_allocations` cannot claim either. That command refuses vGPUs and
    /// accelerators, and ignores the image.
    async fn unhealable_need(
        &self,
        instance: &str,
        consumer: &Consumer,
    ) -> Result<Option<&'static str>, CallError> {
        if consumer.has_unhealable_device() {
            return Ok(Some("a vGPU or an accelerator"));
        }
        if !consumer.has_cpu_policy() && self.has_pinned_cpus(instance).await? {
            return Ok(Some("the dedicated CPUs that its image requests"));
        }
        Ok(None)
    }

    /// Reads the instance's topology, since its image may be gone or be a volume's. A credential that may not see the
    /// topology goes by the flavor, as `heal_allocations` would.
    async fn has_pinned_cpus(&self, instance: &str) -> Result<bool, CallError> {
        let path = ["servers", instance, "topology"];
        let call = Call::get(&path, &[]).at(TOPOLOGY_MICROVERSION);
        let topology = match self.client.call(&call).await.map_err(CallError::from) {
            Err(CallError::Denied(_)) => return Ok(false),
            result => result?,
        };
        let mut pinnings = items(&topology, "nodes")?
            .iter()
            .filter_map(|node| node["cpu_pinning"].as_object());
        Ok(pinnings.any(|pinning| !pinning.is_empty()))
    }

    /// Returns None if the instance has been deleted.
    async fn read_consumer(&self, instance: &str) -> Result<Option<Consumer>, CallError> {
        match self.read_server_record(instance).await? {
            Some(record) => Ok(Some(parse("server", &record)?)),
            None => Ok(None),
        }
    }
}

async fn read_allocations(
    placement: &Client,
    instance: &str,
) -> Result<InstanceAllocations, CallError> {
    let path = ["allocations", instance];
    let response = placement.call(&Call::get(&path, &[])).await?;
    Ok(parse("allocation", &response)?)
}

async fn write_allocations(
    placement: &Client,
    instance: &str,
    claims: &InstanceAllocations,
) -> Result<(), CallError> {
    let path = ["allocations", instance];
    let body = json!(claims);
    let call = Call::with_body(Method::PUT, &path, &body);
    placement.call(&call).await.map_err(write_error)?;
    Ok(())
}

async fn remove_all_allocations(placement: &Client, consumer: &str) -> Result<(), CallError> {
    let mut claims = read_allocations(placement, consumer).await?;
    if claims.allocations.is_empty() {
        return Ok(());
    }
    claims.allocations.clear();
    write_allocations(placement, consumer, &claims).await
}

/// Placement answers 409 both to a concurrent change and to a claim that does not fit. Only the first is worth a retry.
fn write_error(error: Error) -> CallError {
    let code = match &error {
        Error::Status { body, .. } => body.pointer("/errors/0/code"),
        _ => None,
    };
    if code.is_some_and(|code| code == "placement.concurrent_update") {
        return CallError::Failed(request_failure(error));
    }
    error.into()
}

/// Drops from `claims` every compute node but the named one, and the providers below those nodes.
async fn remove_other_nodes(
    placement: &Client,
    claims: &mut InstanceAllocations,
    own_node_name: &str,
) -> Result<(), CallError> {
    for node_uuid in claims.compute_node_uuids() {
        let providers = list_provider_tree(placement, &node_uuid).await?;
        let is_own_node = providers
            .iter()
            .any(|provider| string_field(provider, "name") == Some(own_node_name));
        if !is_own_node {
            claims.remove_allocations_on(&providers);
        }
    }
    Ok(())
}

/// Returns the UUID of the provider with this name.
async fn find_provider(placement: &Client, name: &str) -> Result<String, CallError> {
    let query = [("name", name)];
    let call = Call::get(&["resource_providers"], &query);
    let listing = placement.call(&call).await?;
    let provider = items(&listing, "resource_providers")?.first();
    let uuid = provider.and_then(|provider| string_field(provider, "uuid"));
    uuid.map(str::to_owned)
        .ok_or_else(|| CallError::hidden(format!("Placement has no provider {name}")))
}

/// Lists a compute node's own provider and the providers below it, such as its GPUs.
async fn list_provider_tree(placement: &Client, node_uuid: &str) -> Result<Vec<Value>, CallError> {
    let query = [("in_tree", node_uuid)];
    let call = Call::get(&["resource_providers"], &query);
    let listing = placement.call(&call).await?;
    Ok(items(&listing, "resource_providers")?.clone())
}

impl InstanceAllocations {
    /// Claims the instance's resources on a node. A class that it already has, such as shared storage, is left out.
    fn add(&mut self, node_uuid: String, consumer: &Consumer) -> Result<(), CallError> {
        let mut resources = consumer.resources()?;
        for allocation in self.allocations.values() {
            resources.retain(|class, _| !allocation.resources.contains_key(class));
        }
        self.allocations.insert(node_uuid, Allocation { resources });
        self.project_id = Some(consumer.tenant_id.clone());
        self.user_id = Some(consumer.user_id.clone());
        Ok(())
    }

    fn remove_allocations_on(&mut self, providers: &[Value]) {
        for provider in providers {
            if let Some(uuid) = string_field(provider, "uuid") {
                self.allocations.remove(uuid);
            }
        }
    }

    /// The providers that are compute nodes. Only those provide memory, unlike shared storage and devices.
    fn compute_node_uuids(&self) -> Vec<String> {
        self.allocations
            .iter()
            .filter(|(_, allocation)| allocation.resources.contains_key("MEMORY_MB"))
            .map(|(provider, _)| provider.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use ha_openstack::StatusCode;

    use super::*;

    fn conflict(code: &str) -> CallError {
        write_error(Error::Status {
            url: "http://placement/allocations/1".to_owned(),
            status: StatusCode::CONFLICT,
            body: json!({"errors": [{"status": 409, "code": code}]}),
        })
    }

    #[test]
    fn a_concurrent_change_is_retried_but_a_full_node_is_not() {
        let concurrent_change = conflict("placement.concurrent_update");
        assert!(matches!(concurrent_change, CallError::Failed(_)));
        let full_node = conflict("placement.undefined_code");
        assert!(matches!(full_node, CallError::Denied(_)));
    }
}
