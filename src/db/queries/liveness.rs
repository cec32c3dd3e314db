//! Reads the `ha_host` view: which hosts are silent, dead, shut down or in maintenance.

use ha_model::{LivenessRow, LivenessRows, Maintenance, UtcTime, named};

use crate::error::StoreError;
use crate::session::{DbSession, FromRow, SqlRow, intact};

/// Reads the hosts that are not up, or that ignore pings, announced a shutdown or are excused.
pub(super) async fn read(session: &mut DbSession) -> Result<LivenessRows, StoreError> {
    let text = "SELECT host, state, since, unusable, ignores_pings, announced, excuse, \
         maintenance_until, maintenance_reason, maintenance_by FROM ha_host \
         WHERE state <> 'up' OR ignores_pings = 1 OR announced IS NOT NULL OR excuse IS NOT NULL";
    let rows: Vec<HostRow> = session
        .fetch_all("failed to read host liveness", text, vec![])
        .await?;
    let by_host = rows
        .into_iter()
        .map(|HostRow(host, liveness)| (host, liveness));
    Ok(by_host.collect())
}

/// A host's name and its liveness.
struct HostRow(String, LivenessRow);

impl FromRow for HostRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let host: String = row.read()?;
        let liveness = LivenessRow {
            state: intact("ha_host", &host, named(&row.read::<String>()?).ok_or(()))?,
            since: row.read::<Option<i64>>()?.map(UtcTime::from_unix_micros),
            unusable: row.read()?,
            ignores_pings: row.read::<i64>()? != 0,
            shutdown: row.read::<Option<String>>()?.as_deref().and_then(named),
            is_excused: row.read::<Option<String>>()?.is_some(),
            maintenance: match row.read::<Option<i64>>()? {
                Some(until) => Some(Maintenance {
                    until: UtcTime::from_unix_micros(until),
                    reason: row.read()?,
                    set_by: row.read()?,
                }),
                None => None,
            },
        };
        Ok(HostRow(host, liveness))
    }
}
