//! Finds the hosts that Masakari manages: those in its enabled failover segments.
//!
//! Masakari ignores the failures of a disabled segment's hosts, and refuses to disable a segment while it recovers one of
//! them. So a host that is not listed here has no evacuation by Masakari under way.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ha_decider_core::{Failure, MasakariClaim, Service};
use ha_model::{HostNames, Resolved};
use ha_openstack::{Call, CatalogError, Client, Error};
use ha_support::clock;
use serde::Deserialize;
use tokio::sync::Mutex;

use super::failure::request_failure;
use super::records;

/// Masakari's type in Keystone's catalog.
pub const SERVICE_TYPE: &str = "instance-ha";

/// The microversion of Wallaby, the first release whose segments can be disabled.
const MICROVERSION: &str = "instance-ha 1.2";

/// How long the result of an attempt is reused. Nova's services are listed far more often during a failover.
const REUSE: Duration = Duration::from_secs(5);

/// How long an attempt may delay a listing of Nova's services.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The name of each managed host's segment, by the host's name in Nova.
type ManagedHosts = BTreeMap<String, String>;

/// What has been read from Masakari so far.
#[derive(Default)]
pub(super) struct MasakariCache(Mutex<Reading>);

#[derive(Default)]
struct Reading {
    /// The latest answer. It stands while Masakari's API is down, since no segment can be enabled meanwhile.
    hosts: Option<ManagedHosts>,
    error: String,
    ended_at: Option<Instant>,
}

/// A segment or a host.
#[derive(Deserialize)]
struct Item {
    id: u64,
    uuid: String,
    name: String,
    enabled: Option<bool>,
}

impl MasakariCache {
    /// Reads the segments again, unless that has just been tried.
    pub(super) async fn refresh(&self, client: &Client) {
        let mut reading = self.0.lock().await;
        if reading.ended_at.is_some_and(|at| clock::now() - at < REUSE) {
            return;
        }
        match tokio::time::timeout(TIMEOUT, read_managed_hosts(client)).await {
            Ok(Ok(hosts)) => reading.hosts = Some(hosts),
            Ok(Err(failure)) => reading.error = failure.message,
            Err(_) => "its API answers too slowly".clone_into(&mut reading.error),
        }
        reading.ended_at = Some(clock::now());
    }

    /// Marks the services whose hosts Masakari manages, or all of them if it has never answered.
    pub(super) async fn mark(&self, services: &mut [Service]) {
        let reading = self.0.lock().await;
        let Some(hosts) = &reading.hosts else {
            for service in services {
                service.masakari = Some(MasakariClaim::Unread(reading.error.clone()));
            }
            return;
        };
        let names: HostNames<'_> = hosts.keys().map(String::as_str).collect();
        for service in services {
            let host = match names.resolve(&service.host) {
                Resolved::Host(host) => Some(host),
                Resolved::Ambiguous(candidates) => candidates.first().copied(),
                Resolved::Unknown => None,
            };
            let segment = host.and_then(|host| hosts.get(host));
            service.masakari = segment.cloned().map(MasakariClaim::Segment);
        }
    }
}

async fn read_managed_hosts(client: &Client) -> Result<ManagedHosts, Failure> {
    let mut managed = ManagedHosts::new();
    // A Masakari without an endpoint in this region manages none of its hosts.
    if let Err(Error::Catalog(CatalogError::NoService(..) | CatalogError::NoMatch(..))) =
        client.project().await
    {
        return Ok(managed);
    }
    for segment in list(client, &["segments"], "segments").await? {
        if segment.enabled == Some(false) {
            continue;
        }
        for host in list(client, &["segments", &segment.uuid, "hosts"], "hosts").await? {
            managed.insert(host.name, segment.name.clone());
        }
    }
    Ok(managed)
}

/// Reads a whole collection. Masakari's pages have no link to the next one, so this asks until a page is empty.
async fn list(client: &Client, path: &[&str], key: &'static str) -> Result<Vec<Item>, Failure> {
    let mut all: Vec<Item> = Vec::new();
    loop {
        let marker = all.last().map(|item| item.id.to_string());
        let query: Vec<_> = marker.iter().map(|id| ("marker", id.as_str())).collect();
        let call = Call::get(path, &query).at(MICROVERSION);
        let page = client.call(&call).await.map_err(request_failure)?;
        let items = records::items(&page, key)?;
        if items.is_empty() {
            return Ok(all);
        }
        for item in items {
            all.push(records::parse(key, item)?);
        }
    }
}
