//! Finds the resizes that no destination has claimed. Their records name no destination, so a host's migrations do
//! not include those that wait for it.

use ha_decider_core::{Failure, Inventory};
use ha_model::UtcTime;
use serde_json::Value;

use super::compute::Nova;
use super::listing::Listing;
use super::records::{parse_migration, string_field};

impl Nova {
    /// Adds the unclaimed resizes since this time that the inventory lacks, with their instances and action histories.
    pub(crate) async fn add_unclaimed_resizes(
        &self,
        inventory: &mut Inventory,
        since: UtcTime,
    ) -> Result<(), Failure> {
        for migration in self.list_migrations(("status", "pre-migrating")).await? {
            if migration.is_unclaimed_resize()
                && migration.created_at >= Some(since)
                && !inventory.migrations.contains(&migration)
                && let Some(mut server) = self.read_server(&migration.instance).await?
            {
                self.add_action_history(&mut server).await?;
                inventory.servers.retain(|listed| listed.id != server.id);
                inventory.servers.push(server);
                inventory.migrations.push(migration);
            }
        }
        Ok(())
    }

    /// Returns the UUIDs of the instance's unclaimed resizes, by which Placement knows them.
    pub(super) async fn unclaimed_resize_uuids(
        &self,
        instance: &str,
    ) -> Result<Vec<String>, Failure> {
        let convert = |item: Value| {
            let is_unclaimed = parse_migration(&item)?.is_unclaimed_resize();
            let uuid = string_field(&item, "uuid").map(str::to_owned);
            Ok(if is_unclaimed { uuid } else { None })
        };
        let listing = Listing::new(&["os-migrations"], "migrations");
        let filter = [("instance_uuid", instance)];
        let uuids = listing.read(&self.client, &filter, convert).await?;
        Ok(uuids.into_iter().flatten().collect())
    }
}
