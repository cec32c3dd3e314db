//! Finds the guests that have recently crashed.

use std::collections::BTreeSet;

use ha_db::database::{Database, with_reader};
use ha_db::error::StoreError;
use ha_db::queries::name_lists::fetch_for_names;
use ha_db::session::{DbSession, values};
use ha_decider_core::{CRASH_AGE_MAX, Crash};
use ha_model::UtcTime;
use serde::Deserialize;

use super::guests::CRASH_REASONS;

/// The guests that went from an active state (1 to 4) to shutoff (5) or crashed (6). The current state's `since` does not
/// show that, because it restarts after a gap in the readings.
const STOPS: &str = "SELECT DISTINCT observer, resource_id FROM ha_change \
     WHERE since >= ? AND meter = 'instance.state' AND volume IN (5, 6) AND before_volume IN (1, 2, 3, 4)";

/// Selects the guests of some hosts that are currently shutoff (5) or crashed (6).
const GUESTS: &str = "SELECT resource, observer, since, metadata FROM ha_present \
     WHERE meter = 'instance.state' AND place <> 'gone' AND reason IS NULL AND value IN (5, 6) AND observer IN (*)";

#[derive(Deserialize)]
struct Metadata {
    reason: String,
}

/// The guests that crashed within [`CRASH_AGE_MAX`] and are still down.
pub async fn crashes(database: &Database) -> Result<Vec<Crash>, StoreError> {
    with_reader!(database, |session| read_crashes(session))
}

async fn read_crashes(session: &mut DbSession) -> Result<Vec<Crash>, StoreError> {
    let operation = "failed to list crashed guests";
    let now = UtcTime::from_unix_micros(session.now().await?);
    let oldest = now.before(CRASH_AGE_MAX.as_secs_f64()).unix_micros();
    let stop_rows: Vec<(String, String)> =
        session.fetch_all(operation, STOPS, values![oldest]).await?;
    let stops: BTreeSet<(String, String)> = stop_rows.into_iter().collect();
    // The set is ordered by host, so equal names are adjacent.
    let mut hosts: Vec<String> = stops.iter().map(|(host, _)| host.clone()).collect();
    hosts.dedup();
    let rows: Vec<(String, String, i64, String)> =
        fetch_for_names(session, operation, GUESTS, &hosts).await?;
    let mut crashes = Vec::new();
    for (instance, host, since, metadata) in rows {
        let Ok(Metadata { reason }) = serde_json::from_str(&metadata) else {
            continue;
        };
        let has_just_stopped = stops.contains(&(host.clone(), instance.clone())) && since >= oldest;
        if has_just_stopped && CRASH_REASONS.contains(&reason.as_str()) {
            crashes.push(Crash {
                instance: instance.to_ascii_lowercase(),
                host,
                at: UtcTime::from_unix_micros(since),
            });
        }
    }
    Ok(crashes)
}
