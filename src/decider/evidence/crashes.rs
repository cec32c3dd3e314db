//! Finds the guests that have recently crashed.
//!
//! In the queries, `observer` is the host whose agent reported a guest, and `(*)` stands for a list of host names.
//! `ha_change` has a row for each change of state, from `before_volume` to `volume`. `ha_present` has the current state
//! as `value`, and its `reason` is NULL if that reading is valid.

use std::collections::BTreeSet;

use ha_db::database::{Database, with_reader};
use ha_db::error::StoreError;
use ha_db::queries::name_lists::fetch_for_names;
use ha_db::session::{DbSession, values};
use ha_decider_core::{CRASH_AGE_MAX, Crash};
use ha_model::UtcTime;

use super::guests::Metadata;

/// Selects the guests that have gone from an active state (1 to 4) to shutoff (5) or crashed (6) since a given time.
///
/// The `since` of the current state is not enough, because it also restarts after a gap in the readings. A guest that
/// crashed long ago would then seem to have just crashed.
const RECENT_STOPS: &str = "SELECT DISTINCT observer, resource_id FROM ha_change \
     WHERE since >= ? AND meter = 'instance.state' AND volume IN (5, 6) AND before_volume IN (1, 2, 3, 4)";

/// Selects the guests of some hosts that are currently shutoff (5) or crashed (6).
const STOPPED_GUESTS: &str = "SELECT resource, observer, since, metadata FROM ha_present \
     WHERE meter = 'instance.state' AND place <> 'gone' AND reason IS NULL AND value IN (5, 6) AND observer IN (*)";

/// The guests that crashed within [`CRASH_AGE_MAX`] and are still down.
pub async fn crashes(database: &Database) -> Result<Vec<Crash>, StoreError> {
    with_reader!(database, |session| read_crashes(session))
}

async fn read_crashes(session: &mut DbSession) -> Result<Vec<Crash>, StoreError> {
    let operation = "failed to list crashed guests";
    let now = UtcTime::from_unix_micros(session.now().await?);
    let oldest = now.before(CRASH_AGE_MAX.as_secs_f64()).unix_micros();
    let stop_rows: Vec<(String, String)> = session
        .fetch_all(operation, RECENT_STOPS, values![oldest])
        .await?;
    // Pairs of host and instance.
    let recent_stops: BTreeSet<(String, String)> = stop_rows.into_iter().collect();

    // The set is ordered by host, so equal names are adjacent.
    let mut hosts: Vec<String> = recent_stops.iter().map(|(host, _)| host.clone()).collect();
    hosts.dedup();
    let stopped_guests: Vec<(String, String, i64, String)> =
        fetch_for_names(session, operation, STOPPED_GUESTS, &hosts).await?;

    let mut crashes = Vec::new();
    for (instance, host, since, metadata) in stopped_guests {
        let has_recent_stop = recent_stops.contains(&(host.clone(), instance.clone()));
        if has_recent_stop && since >= oldest && has_crash_reason(&metadata) {
            crashes.push(Crash {
                instance: instance.to_ascii_lowercase(),
                host,
                at: UtcTime::from_unix_micros(since),
            });
        }
    }
    Ok(crashes)
}

/// Whether a stopped guest's JSON metadata names a crash as the reason. Unreadable metadata does not.
fn has_crash_reason(metadata: &str) -> bool {
    serde_json::from_str::<Metadata>(metadata).is_ok_and(|metadata| metadata.shows_crash())
}
