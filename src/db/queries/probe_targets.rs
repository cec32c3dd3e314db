//! Reads what the hosts report about themselves, and which hosts run a collector.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::database::{Database, with_reader};
use crate::error::StoreError;
use crate::session::DbSession;

/// The fields that are needed from the metadata of a host's `compute.host` state.
#[derive(Default, Deserialize)]
#[serde(default)]
struct HostMetadata {
    addresses: Vec<String>,
    system_uuid: Option<String>,
}

impl Database {
    /// The addresses that each host last reported, regardless of the age of that report.
    pub async fn reported_addresses(&self) -> Result<BTreeMap<String, Vec<String>>, StoreError> {
        let hosts = with_reader!(self, |session| read_host_metadata(session))?;
        Ok(hosts
            .into_iter()
            .map(|(host, metadata)| (host, metadata.addresses))
            .collect())
    }

    /// The system UUID that each host last reported.
    pub async fn system_uuids(&self) -> Result<BTreeMap<String, String>, StoreError> {
        let hosts = with_reader!(self, |session| read_host_metadata(session))?;
        Ok(hosts
            .into_iter()
            .filter_map(|(host, metadata)| Some((host, metadata.system_uuid?)))
            .collect())
    }

    /// Every host with the tags of its last heartbeat, including `cluster`.
    pub async fn host_tags(
        &self,
    ) -> Result<BTreeMap<String, BTreeMap<String, String>>, StoreError> {
        with_reader!(self, |session| read_host_tags(session))
    }

    /// The hosts that run a collector and whose agent has authenticated with a host key.
    pub async fn keyed_controllers(&self) -> Result<BTreeSet<String>, StoreError> {
        with_reader!(self, |session| keyed_controllers(session))
    }
}

async fn read_host_metadata(
    session: &mut DbSession,
) -> Result<Vec<(String, HostMetadata)>, StoreError> {
    // Starting from ha_reporter makes this one primary key lookup per host.
    let text = "SELECT agent.observer, state.metadata FROM ha_observer AS agent CROSS JOIN ha_state AS state \
         WHERE state.observer = agent.observer AND state.meter = 'compute.host' \
         AND state.resource_id = agent.observer";
    let rows: Vec<(String, String)> = session
        .fetch_all("failed to read the hosts' addresses", text, vec![])
        .await?;
    let hosts = rows.into_iter().map(|(host, metadata)| {
        // Unreadable metadata counts as empty, so that one host cannot fail the query for all.
        let metadata: HostMetadata = serde_json::from_str(&metadata).unwrap_or_default();
        (host, metadata)
    });
    Ok(hosts.collect())
}

async fn read_host_tags(
    session: &mut DbSession,
) -> Result<BTreeMap<String, BTreeMap<String, String>>, StoreError> {
    #[derive(Default, Deserialize)]
    struct Heartbeat {
        user_metadata: BTreeMap<String, String>,
    }

    let text = "SELECT agent.observer, state.cluster, state.metadata FROM ha_observer_stored AS agent \
         LEFT JOIN ha_state_stored AS state ON state.observer = agent.observer \
         AND state.meter = 'compute.heartbeat' AND state.resource_id = agent.observer";
    let rows: Vec<(String, Option<String>, Option<String>)> = session
        .fetch_all("failed to read the hosts' tags", text, vec![])
        .await?;
    let hosts = rows.into_iter().map(|(host, cluster, metadata)| {
        let heartbeat: Heartbeat =
            serde_json::from_str(&metadata.unwrap_or_default()).unwrap_or_default();
        let mut tags = heartbeat.user_metadata;
        tags.extend(cluster.map(|name| ("cluster".to_owned(), name)));
        (host, tags)
    });
    Ok(hosts.collect())
}

async fn keyed_controllers(session: &mut DbSession) -> Result<BTreeSet<String>, StoreError> {
    let operation = "failed to read the collectors' hosts";
    let text = "SELECT collector FROM ha_collector";
    let collectors: Vec<String> = session.fetch_all(operation, text, vec![]).await?;
    // Key 0 is derived from the shared secret, so it is not a host key.
    let text = "SELECT observer FROM ha_host_key WHERE number > 0";
    let hosts_with_key: Vec<String> = session.fetch_all(operation, text, vec![]).await?;
    // A collector's name is HOST or HOST:PORT.
    let collector_hosts: BTreeSet<&str> = collectors
        .iter()
        .filter_map(|name| name.split(':').next())
        .collect();
    Ok(hosts_with_key
        .into_iter()
        .filter(|host| collector_hosts.contains(host.as_str()))
        .collect())
}
