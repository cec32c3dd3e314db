//! Lists the whole cloud for the coverage report, which shows whether each instance could be evacuated.
//!
//! It uses bulk listings, and makes per-instance requests only for instances with an open (unfinished) migration.

use std::collections::BTreeSet;

use ha_decider_core::coverage::{Cloud, Workload};
use ha_decider_core::{Failure, Migration};
use ha_openstack::client::Call;
use ha_openstack::error::Error;
use serde::Deserialize;
use serde_json::Value;

use super::compute::Nova;
use super::failure::request_failure;
use super::placement;
use super::records::{self, RecordError, ServerFields};
use super::volumes::Statuses;

/// The page size for listing instances, which is Nova's default maximum.
const PAGE_SIZE: &str = "1000";

/// The page size after a page was too large or too slow.
const FALLBACK_PAGE_SIZE: &str = "100";

/// Maximum number of pages of instances. A longer listing fails.
const PAGES_MAX: usize = 2000;

/// Maximum number of instances whose migration history is read because they have an open migration. Instances beyond
/// this limit are assumed to be migrating.
const HISTORIES_MAX: usize = 100;

/// The statuses of an open migration. Each status is queried separately, because Nova filters by only one status at a
/// time and the unfiltered history would be long.
const OPEN_STATUSES: [&str; 10] = [
    "accepted",
    "queued",
    "preparing",
    "running",
    "pre-migrating",
    "migrating",
    "post-migrating",
    "finished",
    "confirming",
    "reverting",
];

/// One page of instances. A typed struct skips the many unneeded fields, which is several times faster than building a
/// `Value`.
#[derive(Deserialize)]
struct Page {
    servers: Vec<ServerFields>,
    #[serde(default)]
    servers_links: Value,
}

impl Nova {
    /// Lists all services, instances and open migrations, and the free capacity. The timeout applies to each request
    /// separately.
    ///
    /// It uses a separate Keystone session, so that it cannot interfere with a failover. If Placement fails, the call
    /// still succeeds and the capacity is unknown.
    pub async fn cloud(&self) -> Result<Cloud, Failure> {
        let nova = self.detached();
        let services = nova.services().await?;

        // Marks are the `evacuable` metadata of aggregates and images, which selects the instances to evacuate.
        let marks = nova
            .marks
            .refresh(&nova.client, nova.client.deadline())
            .await;
        let mut workloads = nova.list_workloads().await?;
        for workload in &mut workloads {
            marks.add_to_server(&mut workload.server);
        }
        let unread_marks = marks
            .failures
            .iter()
            .map(|(source, failure)| (*source, failure.message.clone()))
            .collect();

        let catalog = nova
            .client
            .service_types(nova.client.deadline())
            .await
            .map_err(request_failure)?;
        let migrations = nova.open_migrations().await?;
        let free = placement::read_free_resources(&nova.client).await;
        let has_volumes = workloads
            .iter()
            .any(|workload| !workload.server.volumes.is_empty());
        let stuck_volumes = if has_volumes {
            nova.stuck_volumes().await
        } else {
            Ok(Statuses::new())
        };
        Ok(Cloud {
            stuck_volumes: stuck_volumes.map_err(|error| error.into_failure().message),
            services,
            unread_marks,
            catalog,
            workloads,
            migrations,
            free: free.map_err(|failure| failure.message),
        })
    }

    /// Lists all instances of the cloud page by page. If a page may have been too large, it continues with smaller
    /// pages.
    async fn list_workloads(&self) -> Result<Vec<Workload>, Failure> {
        let mut limit = PAGE_SIZE;
        let mut all = Vec::new();
        let mut marker: Option<String> = None;
        for _ in 0..PAGES_MAX {
            let mut query = vec![("all_tenants", "1"), ("limit", limit)];
            if let Some(marker) = &marker {
                query.push(("marker", marker));
            }
            let call = Call::get(&["servers", "detail"], &query);
            let page = match self.client.call_raw(&call, self.listing_deadline()).await {
                Ok(body) => parse_page(&body)?,
                Err(error) if limit != FALLBACK_PAGE_SIZE && may_be_too_large(&error) => {
                    // Request the same page again, with fewer instances.
                    limit = FALLBACK_PAGE_SIZE;
                    continue;
                }
                Err(error) => return Err(request_failure(error)),
            };
            for fields in page.servers {
                all.push(convert_workload(fields)?);
            }
            marker = records::next_marker_in_links(&page.servers_links)?;
            if marker.is_none() {
                return Ok(all);
            }
        }
        let why = format!("servers exceed {PAGES_MAX} pages");
        Err(RecordError::Malformed("listing", why).into())
    }

    /// Lists the open migrations, and the other migrations of up to [`HISTORIES_MAX`] of their instances.
    ///
    /// Nova sometimes leaves a record open after its migration has ended. The instance's other migrations help the
    /// report to recognize such a record.
    async fn open_migrations(&self) -> Result<Vec<Migration>, Failure> {
        let mut all = Vec::new();
        for status in OPEN_STATUSES {
            let deadline = self.listing_deadline();
            all.extend(self.list_migrations(("status", status), deadline).await?);
        }
        let instances: BTreeSet<String> = all.iter().map(|row| row.instance.clone()).collect();
        for instance in instances.iter().take(HISTORIES_MAX) {
            // The history includes the instance's open migrations, so it replaces them.
            let history = self
                .list_migrations(("instance_uuid", instance), self.listing_deadline())
                .await?;
            all.retain(|row| row.instance != *instance);
            all.extend(history);
        }
        Ok(all)
    }
}

/// Whether a smaller page might succeed. A load balancer reports its own timeout as a 5xx.
fn may_be_too_large(error: &Error) -> bool {
    matches!(error, Error::NoResponse { .. })
        || error
            .status()
            .is_some_and(|status| status.is_server_error())
}

fn parse_page(body: &[u8]) -> Result<Page, RecordError> {
    serde_json::from_slice(body)
        .map_err(|error| RecordError::Malformed("page", format!("{:.200}", error.to_string())))
}

fn convert_workload(fields: ServerFields) -> Result<Workload, RecordError> {
    let flavor = &fields.flavor;
    Ok(Workload {
        is_bare_metal: flavor.is_bare_metal(),
        has_launched: fields.launched_at.is_some(),
        server: fields.into_server()?,
    })
}
