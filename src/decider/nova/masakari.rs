//! Finds the hosts that Masakari manages: those in its enabled failover segments.
//!
//! Masakari ignores the failures of a disabled segment's hosts, and refuses to disable a segment while it recovers one of
//! them. So a host that is not listed here has no evacuation by Masakari under way.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::time::{Duration, Instant};
use std::{io, iter};

use futures_util::future::try_join_all;
use ha_decider_core::{Failure, MasakariClaim, Service};
use ha_model::{HostNames, Resolved};
use ha_openstack::{Call, CatalogError, Client, Error, StatusCode};
use ha_support::clock;
use serde::Deserialize;
use tokio::sync::Mutex;

use super::failure::request_failure;
use super::records::{self, RecordError};

/// Masakari's type in Keystone's catalog.
pub const SERVICE_TYPE: &str = "instance-ha";

/// The microversion of Wallaby, the first release whose segments can be disabled.
const MICROVERSION: &str = "instance-ha 1.2";

/// How long the result of an attempt is reused. Nova's services are listed far more often during a failover.
const REUSE: Duration = Duration::from_secs(5);

/// How long an attempt may delay a listing of Nova's services.
const TIMEOUT: Duration = Duration::from_secs(8);

/// How many segments' hosts are listed at the same time, so that many segments fit into the timeout.
const SEGMENTS_AT_ONCE: usize = 16;

/// The name of each managed host's segment, by the host's name in Nova.
type ManagedHosts = BTreeMap<String, String>;

/// What has been read from Masakari so far.
#[derive(Default)]
pub(super) struct MasakariCache(Mutex<Reading>);

#[derive(Default)]
struct Reading {
    /// The hosts of the latest answer.
    hosts: ManagedHosts,
    /// Whether no other host can be managed. An answer stands while Masakari's API is stopped, since no segment can be
    /// enabled meanwhile. After any other failure, such as a timeout, the API may be taking changes.
    is_complete: bool,
    error: String,
    ended_at: Option<Instant>,
}

/// Why an attempt has failed.
struct Unread {
    failure: Failure,
    /// Whether nothing listens at the API's address, or its load balancer has no backend.
    is_api_stopped: bool,
}

impl From<Error> for Unread {
    fn from(error: Error) -> Self {
        let is_api_stopped = match &error {
            Error::Status { status, .. } => *status == StatusCode::SERVICE_UNAVAILABLE,
            Error::Connect { .. } => iter::successors(error.source(), |cause| (*cause).source())
                .filter_map(|cause| cause.downcast_ref::<io::Error>())
                .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused),
            _ => false,
        };
        let failure = request_failure(error);
        Unread {
            failure,
            is_api_stopped,
        }
    }
}

impl From<RecordError> for Unread {
    fn from(error: RecordError) -> Self {
        Unread {
            failure: error.into(),
            is_api_stopped: false,
        }
    }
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
            Ok(Ok(hosts)) => {
                reading.hosts = hosts;
                reading.is_complete = true;
            }
            Ok(Err(unread)) => {
                reading.is_complete &= unread.is_api_stopped;
                reading.error = unread.failure.message;
            }
            Err(_) => {
                reading.is_complete = false;
                "its API answers too slowly".clone_into(&mut reading.error);
            }
        }
        reading.ended_at = Some(clock::now());
    }

    /// Marks the services whose hosts Masakari manages, or may manage.
    pub(super) async fn mark(&self, services: &mut [Service]) {
        let reading = self.0.lock().await;
        let hosts = &reading.hosts;
        let doubt = (!reading.is_complete).then(|| MasakariClaim::Unread(reading.error.clone()));
        let names: HostNames<'_> = hosts.keys().map(String::as_str).collect();
        for service in services {
            let host = match names.resolve(&service.host) {
                Resolved::Host(host) => Some(host),
                Resolved::Ambiguous(candidates) => candidates.first().copied(),
                Resolved::Unknown => None,
            };
            let segment = host.and_then(|host| hosts.get(host));
            service.masakari = segment
                .cloned()
                .map(MasakariClaim::Segment)
                .or_else(|| doubt.clone());
        }
    }
}

async fn read_managed_hosts(client: &Client) -> Result<ManagedHosts, Unread> {
    let mut managed = ManagedHosts::new();
    // A Masakari without an endpoint in this region manages none of its hosts.
    if let Err(Error::Catalog(CatalogError::NoService(..) | CatalogError::NoMatch(..))) =
        client.project().await
    {
        return Ok(managed);
    }
    let mut segments = list(client, &["segments"], "segments").await?;
    segments.retain(|segment| segment.enabled != Some(false));
    for batch in segments.chunks(SEGMENTS_AT_ONCE) {
        let lists = try_join_all(batch.iter().map(|segment| hosts_of(client, segment))).await?;
        for (segment, hosts) in batch.iter().zip(lists) {
            managed.extend(
                hosts
                    .into_iter()
                    .map(|host| (host.name, segment.name.clone())),
            );
        }
    }
    Ok(managed)
}

async fn hosts_of(client: &Client, segment: &Item) -> Result<Vec<Item>, Unread> {
    list(client, &["segments", &segment.uuid, "hosts"], "hosts").await
}

/// Reads a whole collection. Masakari's pages have no link to the next one, so this asks until a page is empty.
async fn list(client: &Client, path: &[&str], key: &'static str) -> Result<Vec<Item>, Unread> {
    let mut all: Vec<Item> = Vec::new();
    loop {
        let marker = all.last().map(|item| item.id.to_string());
        let query: Vec<_> = marker.iter().map(|id| ("marker", id.as_str())).collect();
        let call = Call::get(path, &query).at(MICROVERSION);
        let page = client.call(&call).await?;
        let items = records::items(&page, key)?;
        if items.is_empty() {
            return Ok(all);
        }
        for item in items {
            all.push(records::parse(key, item)?);
        }
    }
}
