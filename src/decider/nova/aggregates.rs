//! Lists Nova's host aggregates.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::compute::Nova;
use super::records;
use crate::failover::core::{Failure, FailureKind};
use crate::openstack::client::Call;

/// A named group of hosts.
#[derive(Debug, Deserialize)]
pub(crate) struct Aggregate {
    pub(crate) name: String,
    pub(crate) hosts: Vec<String>,
    pub(crate) metadata: BTreeMap<String, String>,
}

impl Nova {
    pub(crate) async fn aggregates(&self) -> Result<Vec<Aggregate>, Failure> {
        let call = Call::get(&["os-aggregates"], &[]);
        let page = self.client.call(&call, self.client.deadline()).await?;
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
