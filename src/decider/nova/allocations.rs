//! Frees the capacity that an unfinished evacuation has claimed in Placement.
//!
//! Placement tracks capacity. A resource provider, such as a compute node or one of its GPUs, offers resources, and an
//! allocation is an instance's claim on one provider.
//!
//! For an evacuation, the scheduler adds the target host to the instance's allocations. The target removes that claim
//! if its rebuild fails, but not if it dies or never receives the request. The next evacuation keeps the stale claim,
//! so the capacity would stay in use for as long as the instance exists.

use std::collections::BTreeMap;
use std::time::Instant;

use ha_openstack::client::{Call, Client};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::compute::Nova;
use super::direct::CallError;
use super::records::{items, parse, string_field};

/// The microversion of Rocky, the first release that refuses to overwrite a concurrent change of the allocations.
const MICROVERSION: &str = "placement 1.28";

/// An instance's allocations, as Placement returns and accepts them.
#[derive(Deserialize, Serialize)]
struct InstanceAllocations {
    /// The allocations by provider UUID.
    allocations: BTreeMap<String, Allocation>,
    consumer_generation: Option<u64>,
    project_id: Option<String>,
    user_id: Option<String>,
}

#[derive(Deserialize, Serialize)]
struct Allocation {
    resources: BTreeMap<String, u64>,
}

impl Nova {
    /// Removes the instance's allocations on every compute node but its own, and on the providers below those nodes.
    pub(super) async fn remove_foreign_allocations(
        &self,
        instance: &str,
        deadline: Instant,
    ) -> Result<(), CallError> {
        let placement = self
            .client
            .for_service("placement", "")
            .with_microversion(MICROVERSION);
        let path = ["allocations", instance];
        let response = placement.call(&Call::get(&path, &[]), deadline).await?;
        let mut claims: InstanceAllocations = parse("allocation", &response)?;
        let node_uuids = claims.compute_node_uuids();
        // A stale claim exists only if there is a node besides the instance's own.
        if node_uuids.len() < 2 {
            return Ok(());
        }

        let own_node_name = self.read_node_name(instance, deadline).await?;
        let mut has_claim_on_own_node = false;
        for node_uuid in node_uuids {
            let providers = list_provider_tree(&placement, &node_uuid, deadline).await?;
            let is_own_node = providers
                .iter()
                .any(|provider| string_field(provider, "name") == Some(own_node_name.as_str()));
            if is_own_node {
                has_claim_on_own_node = true;
            } else {
                claims.remove_allocations_on(&providers);
            }
        }
        // Without a claim on its own node, the update would leave the instance with no node at all.
        if !has_claim_on_own_node {
            return Ok(());
        }

        let body = json!(claims);
        let call = Call::with_body(Method::PUT, &path, &body);
        placement.call(&call, deadline).await?;
        Ok(())
    }

    /// The name of the instance's compute node, which is also that of its provider.
    async fn read_node_name(&self, instance: &str, deadline: Instant) -> Result<String, CallError> {
        let path = ["servers", instance];
        let response = self.client.call(&Call::get(&path, &[]), deadline).await?;
        let node = response.pointer("/server/OS-EXT-SRV-ATTR:hypervisor_hostname");
        let node = node.and_then(Value::as_str).map(str::to_owned);
        node.ok_or_else(|| CallError::hidden("Nova does not show the instance's node".to_owned()))
    }
}

/// Lists a compute node's own provider and the providers below it, such as its GPUs.
async fn list_provider_tree(
    placement: &Client,
    node_uuid: &str,
    deadline: Instant,
) -> Result<Vec<Value>, CallError> {
    let query = [("in_tree", node_uuid)];
    let call = Call::get(&["resource_providers"], &query);
    let listing = placement.call(&call, deadline).await?;
    Ok(items(&listing, "resource_providers")?.clone())
}

impl InstanceAllocations {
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
