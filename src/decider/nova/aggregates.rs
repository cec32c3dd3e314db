//! Lists Nova's host aggregates.

use std::collections::BTreeMap;

use ha_decider_core::{Failure, FailureKind};
use ha_openstack::client::Call;
use serde::Deserialize;

use super::compute::Nova;
use super::failure::request_failure;
use super::records;

/// A named group of hosts.
#[derive(Debug, Deserialize)]
pub struct Aggregate {
    pub name: String,
    pub hosts: Vec<String>,
    pub metadata: BTreeMap<String, String>,
}

impl Nova {
    pub async fn aggregates(&self) -> Result<Vec<Aggregate>, Failure> {
        let call = Call::get(&["os-aggregates"], &[]);
        let page = self.client.call(&call).await.map_err(request_failure)?;
        let read = |item| {
            Aggregate::deserialize(item).map_err(|error| Failure {
                kind: FailureKind::Unknown,
                message: format!("invalid aggregate: {error}"),
            })
        };
        records::items(&page, "aggregates")?
            .iter()
            .map(read)
            .collect()
    }
}
