//! Lists the whole cloud for the audit, and for the coverage report, which shows whether each instance could be evacuated.
//!
//! It uses bulk listings, and makes per-instance requests only for instances with an open (unfinished) migration.

use std::collections::BTreeSet;
use std::time::Duration;

use ha_decider_core::coverage::Cloud;
use ha_decider_core::{Failure, Migration, Server};

use super::compute::Nova;
use super::failure::request_failure;
use super::listing::Listing;
use super::placement;
use super::records::ServerFields;
use super::volumes::Statuses;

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

impl Nova {
    /// Lists all services, instances and open migrations, and the free capacity.
    ///
    /// It uses a separate Keystone session, so that it cannot interfere with a failover. If Placement fails, the call
    /// still succeeds and the capacity is unknown.
    pub async fn cloud(&self) -> Result<Cloud, Failure> {
        let nova = self.detached();
        let servers = nova.all_servers().await?;
        nova.cloud_with(servers).await
    }

    /// Like [`Self::cloud`], with instances that have just been listed, and in this client's session.
    pub(crate) async fn cloud_with(&self, mut servers: Vec<Server>) -> Result<Cloud, Failure> {
        let services = self.services().await?;

        // Marks are the `evacuable` metadata of aggregates and images, which selects the instances to evacuate.
        let marks = self.marks.refresh(&self.client, Duration::MAX).await;
        for server in &mut servers {
            marks.add_to_server(server);
        }
        let unread_marks = marks
            .failures
            .iter()
            .map(|(source, failure)| (*source, failure.message.clone()))
            .collect();

        let catalog = self.client.service_types().await.map_err(request_failure)?;
        let migrations = self.open_migrations().await?;
        let free = placement::read_free_resources(&self.client).await;
        let has_volumes = servers.iter().any(|server| !server.volumes.is_empty());
        let stuck_volumes = if has_volumes {
            self.stuck_volumes().await
        } else {
            Ok(Statuses::new())
        };
        Ok(Cloud {
            stuck_volumes: stuck_volumes.map_err(|failure| failure.message),
            services,
            unread_marks,
            catalog,
            servers,
            migrations,
            free: free.map_err(|failure| failure.message),
        })
    }

    pub(crate) async fn all_servers(&self) -> Result<Vec<Server>, Failure> {
        let listing = Listing {
            extra_time: self.hung_cell_allowance(),
            ..Listing::new(&["servers", "detail"], "servers")
        };
        let query = [("all_tenants", "1")];
        listing
            .read(&self.client, &query, ServerFields::into_server)
            .await
    }

    /// Lists the open migrations, and the other migrations of up to [`HISTORIES_MAX`] of their instances.
    ///
    /// Nova sometimes leaves a record open after its migration has ended. The instance's other migrations help the
    /// report to recognize such a record.
    async fn open_migrations(&self) -> Result<Vec<Migration>, Failure> {
        let mut all = Vec::new();
        for status in OPEN_STATUSES {
            all.extend(self.list_migrations(("status", status)).await?);
        }
        let instances: BTreeSet<String> = all.iter().map(|row| row.instance.clone()).collect();
        for instance in instances.iter().take(HISTORIES_MAX) {
            // The history includes the instance's open migrations, so it replaces them.
            let history = self.list_migrations(("instance_uuid", instance)).await?;
            all.retain(|row| row.instance != *instance);
            all.extend(history);
        }
        Ok(all)
    }
}
