//! Finds the hosts on which a guest may be down.

use std::collections::BTreeMap;

use ha_db::database::{Database, with_reader};
use ha_db::error::StoreError;
use ha_db::session::{DbSession, values};
use ha_decider_core::{CRASH_AGE_MAX, GuestState};
use ha_model::UtcTime;
use sqlx::AssertSqlSafe;

use super::guests::{GUESTS, GuestRow};

/// Selects when each host last reported a guest as paused (3), shutoff (5) or crashed (6), or listed fewer guests than before.
const RECENT_LOSSES: &str = "SELECT observer, max(since) FROM ha_change WHERE since >= ? \
     AND ((meter = 'instance.state' AND volume IN (3, 5, 6)) OR (meter = 'instance.round' AND volume < before_volume)) \
     GROUP BY observer";

/// Narrows [`GUESTS`] down to those that may have crashed, hang or have I/O errors, so that few rows have to be parsed.
const MAY_BE_FAULTY: &str = "(metadata LIKE '%io_error%' OR metadata LIKE '%ioerror%' \
     OR metadata LIKE '%crashed%' OR metadata LIKE '%panicked%' OR metadata LIKE '%hung%')";

/// Returns the time of each host's latest trouble with a guest, as [`ha_decider_core::Action::ListGuestTrouble`] defines
/// it.
pub async fn guest_trouble(database: &Database) -> Result<BTreeMap<String, UtcTime>, StoreError> {
    with_reader!(database, |session| read_trouble(session))
}

async fn read_trouble(session: &mut DbSession) -> Result<BTreeMap<String, UtcTime>, StoreError> {
    let operation = "failed to search for guests that are down";
    let now = UtcTime::from_unix_micros(session.now().await?);
    let oldest_loss = now.before(CRASH_AGE_MAX.as_secs_f64()).unix_micros();
    let losses: Vec<(String, i64)> = session
        .fetch_all(operation, RECENT_LOSSES, values![oldest_loss])
        .await?;
    let mut trouble: BTreeMap<String, UtcTime> = losses
        .into_iter()
        .map(|(host, since)| (host, UtcTime::from_unix_micros(since)))
        .collect();

    let text = format!("{GUESTS} AND {MAY_BE_FAULTY}");
    let guests: Vec<GuestRow> = session
        .fetch_all(operation, AssertSqlSafe(text), vec![])
        .await?;
    for GuestRow(guest) in guests {
        let at = if guest.is_current && (guest.state == GuestState::IoError || guest.is_hung) {
            now
        } else if guest.has_crashed {
            guest.since
        } else {
            continue;
        };
        let latest = trouble.entry(guest.host).or_insert(at);
        *latest = at.max(*latest);
    }
    Ok(trouble)
}
