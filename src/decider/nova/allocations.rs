//! Frees the capacity that an unfinished evacuation has claimed in Placement.
//!
//! For an evacuation, the scheduler adds the target host to the instance's allocations. The target removes that claim
//! if its rebuild fails, but not if it dies or never receives the request. The next evacuation keeps the stale claim,
//! so the capacity would stay in use for as long as the instance exists.

use std::collections::BTreeMap;
use std::time::Instant;

use ha_openstack::client::Call;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::compute::Nova;
use super::peer::PeerError;
use super::records::{items, parse, text};

/// The microversion of Rocky, the first release that refuses to overwrite a concurrent change of the allocations.
const MICROVERSION: &str = "placement 1.28";

/// An instance's allocations, as Placement returns and accepts them.
#[derive(Deserialize, Serialize)]
struct Consumer {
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
    ) -> Result<(), PeerError> {
        let placement = self.client.for_service("placement", "");
        let placement = placement.with_microversion(MICROVERSION);
        let path = ["allocations", instance];
        let shown = placement.call(&Call::get(&path, &[]), deadline).await?;
        let mut consumer: Consumer = parse("allocation", &shown)?;
        let nodes = consumer.compute_nodes();
        if nodes.len() < 2 {
            return Ok(());
        }

        let own_node = self.node_of(instance, deadline).await?;
        let mut has_own_node = false;
        for node in nodes {
            // A node's tree consists of the node itself and of the providers below it, such as its GPUs.
            let query = [("in_tree", node.as_str())];
            let call = Call::get(&["resource_providers"], &query);
            let tree = placement.call(&call, deadline).await?;
            let providers = items(&tree, "resource_providers")?;
            let is_own = |provider: &Value| text(provider, "name") == Some(&own_node);
            if providers.iter().any(is_own) {
                has_own_node = true;
            } else {
                consumer.remove_allocations_on(providers);
            }
        }
        // If the instance's own node was not among them, the update would remove its allocations on every node.
        if has_own_node {
            let body = json!(consumer);
            let call = Call::with_body(Method::PUT, &path, &body);
            placement.call(&call, deadline).await?;
        }
        Ok(())
    }

    /// The name of the instance's compute node, which is also that of its provider.
    async fn node_of(&self, instance: &str, deadline: Instant) -> Result<String, PeerError> {
        let path = ["servers", instance];
        let shown = self.client.call(&Call::get(&path, &[]), deadline).await?;
        let node = shown.pointer("/server/OS-EXT-SRV-ATTR:hypervisor_hostname");
        let node = node.and_then(Value::as_str).map(str::to_owned);
        node.ok_or_else(|| PeerError::hidden("Nova does not show the instance's node".to_owned()))
    }
}

impl Consumer {
    fn remove_allocations_on(&mut self, providers: &[Value]) {
        for provider in providers {
            if let Some(uuid) = text(provider, "uuid") {
                self.allocations.remove(uuid);
            }
        }
    }

    /// The providers of the instance's memory. Shared storage and devices provide none.
    fn compute_nodes(&self) -> Vec<String> {
        self.allocations
            .iter()
            .filter(|(_, allocation)| allocation.resources.contains_key("MEMORY_MB"))
            .map(|(provider, _)| provider.clone())
            .collect()
    }
}
