//! Counts the hosts by their storage verdict, which shows cheaply whether an earlier snapshot still holds.

use crate::database::{Database, with_reader};
use crate::error::StoreError;
use crate::session::DbSession;

/// The number of hosts for each cluster, verdict and reason, and the number of hosts in maintenance.
#[derive(Debug, PartialEq, Eq)]
pub struct StorageTally {
    /// The cluster, the verdict, the reason for an unknown verdict, and the number of hosts.
    groups: Vec<(Option<String>, String, Option<String>, i64)>,
    in_maintenance: i64,
}

impl StorageTally {
    pub fn hosts(&self) -> u32 {
        let hosts: i64 = self.groups.iter().map(|(.., hosts)| hosts).sum();
        u32::try_from(hosts).unwrap_or(u32::MAX)
    }
}

impl Database {
    pub async fn storage_tally(&self) -> Result<StorageTally, StoreError> {
        with_reader!(self, |session| read(session))
    }
}

async fn read(session: &mut DbSession) -> Result<StorageTally, StoreError> {
    let operation = "failed to count the hosts";
    let groups = "SELECT cluster, verdict, reason, count(*) FROM ha_present \
         WHERE meter = 'storage_connectivity' GROUP BY 1, 2, 3 ORDER BY 1, 2, 3";
    let in_maintenance = "SELECT count(*) FROM ha_maintenance, ha_clock WHERE expires_at > now";
    Ok(StorageTally {
        groups: session.fetch_all(operation, groups, vec![]).await?,
        in_maintenance: session.fetch_one(operation, in_maintenance, vec![]).await?,
    })
}
