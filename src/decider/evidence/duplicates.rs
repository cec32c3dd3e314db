//! Finds the guests that several agents currently report as running.

use ha_db::database::{Database, with_reader};
use ha_db::error::StoreError;
use ha_db::queries::name_lists::NAMES_MAX;
use ha_db::session::{DbSession, values};
use ha_decider_core::{Duplicates, find_duplicates};
use ha_model::UtcTime;

use super::guests::{GUESTS, fetch_guests};

/// How many seconds back a partial search looks for guests that have started. This spans several searches, because a
/// change can be committed seconds after the time that it records.
const STARTED_SECONDS: f64 = 10.0;

/// Selects the guests that have become running (1) or blocked (2). It uses an index.
const STARTED: &str = "SELECT DISTINCT resource_id FROM ha_change \
     WHERE since >= ? AND meter = 'instance.state' AND volume IN (1, 2)";

/// Selects the guests that several agents last reported as running or blocked, however long ago. The query reads every
/// guest's row.
const REPEATED: &str = "SELECT resource_id FROM ha_state WHERE meter = 'instance.state' AND volume IN (1, 2) \
     GROUP BY resource_id HAVING count(*) > 1";

/// Finds the guests that run on several hosts. If `known` is None, all instances are searched. Otherwise, the search is
/// partial and cheaper: it covers only the `known` instances and those whose guest has just started.
pub async fn duplicates(
    database: &Database,
    known: Option<&[String]>,
) -> Result<Duplicates, StoreError> {
    with_reader!(database, |session| read_duplicates(session, known))
}

async fn read_duplicates(
    session: &mut DbSession,
    known: Option<&[String]>,
) -> Result<Duplicates, StoreError> {
    let operation = "failed to search for guests that run on two hosts";
    let mut candidates: Vec<String> = match known {
        None => session.fetch_all(operation, REPEATED, vec![]).await?,
        Some(_) => {
            let now = UtcTime::from_unix_micros(session.now().await?);
            let oldest = now.before(STARTED_SECONDS).unix_micros();
            session
                .fetch_all(operation, STARTED, values![oldest])
                .await?
        }
    };
    if known.is_some() && candidates.len() > NAMES_MAX {
        // The query below scans all guests once for every `NAMES_MAX` candidates. With more candidates than that, it is
        // cheaper to narrow them down with one scan first.
        candidates = session.fetch_all(operation, REPEATED, vec![]).await?;
    }
    candidates.extend_from_slice(known.unwrap_or_default());
    let text = format!("{GUESTS} AND resource IN (*)");
    let guests = fetch_guests(session, operation, &text, &candidates).await?;
    Ok(find_duplicates(&guests))
}
