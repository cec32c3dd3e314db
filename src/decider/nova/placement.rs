//! Reads the free capacity of all compute nodes from Placement, in two requests.

use std::collections::BTreeMap;

use ha_decider_core::coverage::Resources;
use ha_decider_core::{Failure, FailureKind};
use ha_openstack::client::{Call, Client};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::failure::request_failure;

/// A microversion of Rocky, the first release whose provider summaries list all resource classes, and that refuses to
/// overwrite a concurrent change of the allocations.
const MICROVERSION: &str = "placement 1.28";

#[derive(Deserialize)]
struct Providers {
    resource_providers: Vec<Provider>,
}

#[derive(Deserialize)]
struct Provider {
    uuid: String,
    name: String,
}

#[derive(Deserialize)]
struct Candidates {
    /// The summaries by provider UUID.
    provider_summaries: BTreeMap<String, ProviderSummary>,
}

#[derive(Deserialize)]
struct ProviderSummary {
    resources: BTreeMap<String, Usage>,
}

/// The usage of one resource class. `capacity` already accounts for the allocation ratio and excludes the reserved
/// amount.
#[derive(Deserialize)]
struct Usage {
    capacity: u64,
    used: u64,
}

impl ProviderSummary {
    fn free_resources(&self) -> Resources {
        let shared_cpus = self.free_amount("VCPU");
        let dedicated_cpus = self.free_amount("PCPU");
        Resources {
            cpus: shared_cpus.saturating_add(dedicated_cpus),
            memory_mb: self.free_amount("MEMORY_MB"),
        }
    }

    fn free_amount(&self, resource_class: &str) -> u64 {
        match self.resources.get(resource_class) {
            Some(usage) => usage.capacity.saturating_sub(usage.used),
            None => 0,
        }
    }
}

/// A client for Placement with the credentials of Nova's client.
pub(super) fn client(nova: &Client) -> Client {
    nova.for_service("placement", "")
        .with_microversion(MICROVERSION)
}

/// The free resources by provider name.
pub(super) async fn read_free_resources(
    nova: &Client,
) -> Result<BTreeMap<String, Resources>, Failure> {
    let client = client(nova);
    let providers: Providers = get(&client, "resource_providers", &[]).await?;
    // Reading inventories and usages directly would take requests for each provider. This single query returns both for
    // all providers that have free memory.
    let query = [("resources", "MEMORY_MB:1")];
    let candidates: Candidates = get(&client, "allocation_candidates", &query).await?;

    let mut free_by_name = BTreeMap::new();
    for provider in providers.resource_providers {
        let free = match candidates.provider_summaries.get(&provider.uuid) {
            Some(summary) => summary.free_resources(),
            // The provider has no free memory, so it cannot take any instance.
            None => Resources {
                cpus: 0,
                memory_mb: 0,
            },
        };
        free_by_name.insert(provider.name, free);
    }
    Ok(free_by_name)
}

async fn get<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    query: &[(&str, &str)],
) -> Result<T, Failure> {
    let body = client
        .call(&Call::get(&[path], query))
        .await
        .map_err(request_failure)?;
    serde_json::from_value(body).map_err(|_| Failure {
        kind: FailureKind::Unknown,
        message: format!("unexpected response to Placement's {path}"),
    })
}
