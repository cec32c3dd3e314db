//! Finds the guests that have recently crashed.

use serde::Deserialize;

use crate::db::database::{Database, with_reader};
use crate::db::error::StoreError;
use crate::db::queries::name_lists::fetch_for_names;
use crate::db::session::{DbSession, values};
use crate::failover::core::{CRASH_AGE_MAX, Crash};
use crate::model::UtcTime;

/// The hosts on which a guest went from an active state (1 to 4) to shutoff (5) or crashed (6).
const HOSTS: &str = "SELECT DISTINCT observer FROM ha_change \
     WHERE since >= ? AND meter = 'instance.state' AND volume IN (5, 6) AND before_volume IN (1, 2, 3, 4)";

const GUESTS: &str = "SELECT resource, observer, since, metadata FROM ha_present \
     WHERE meter = 'instance.state' AND place <> 'gone' AND reason IS NULL AND value IN (5, 6) AND observer IN (*)";

/// The state reasons that libvirt reports when a QEMU process dies and when a guest kernel panics.
const CRASH_REASONS: [&str; 2] = ["crashed", "panicked"];

#[derive(Deserialize)]
struct Metadata {
    reason: String,
}

impl Database {
    /// The guests that crashed within [`CRASH_AGE_MAX`] and are still down.
    #[doc(hidden)]
    pub async fn crashes(&self) -> Result<Vec<Crash>, StoreError> {
        with_reader!(self, |session| read(session))
    }
}

async fn read(session: &mut DbSession) -> Result<Vec<Crash>, StoreError> {
    let operation = "failed to list crashed guests";
    let now = UtcTime::from_unix_micros(session.now().await?);
    let oldest = now.before(CRASH_AGE_MAX.as_secs_f64()).unix_micros();
    let hosts: Vec<String> = session.fetch_all(operation, HOSTS, values![oldest]).await?;
    let rows: Vec<(String, String, i64, String)> =
        fetch_for_names(session, operation, GUESTS, &hosts).await?;
    let crashes = rows
        .into_iter()
        .filter_map(|(instance, host, since, metadata)| {
            let Metadata { reason } = serde_json::from_str(&metadata).ok()?;
            (since >= oldest && CRASH_REASONS.contains(&reason.as_str())).then(|| Crash {
                instance: instance.to_ascii_lowercase(),
                host,
                at: UtcTime::from_unix_micros(since),
            })
        });
    Ok(crashes.collect())
}
