//! Adds the outages of the incidents that were stored before outages were recorded.

use ha_decider_core::outages::Outage;
use serde::{Deserialize, Serialize};

use crate::journal::{Journal, JournalError};

/// The kind and name of the published document that holds the [`Progress`].
const KIND: &str = "outages";
const NAME: &str = "derivation";

/// The number of incidents that one call reads.
const BATCH_INCIDENTS: u32 = 500;

#[derive(Serialize, Deserialize)]
struct Progress {
    /// The incidents up to this ID are done.
    after: u64,
    /// The newest incident when a leader first recorded outages. Later ones need no derivation.
    through: u64,
}

/// Derives the outages of the next batch of old incidents, and returns whether none is left. `last_incident` is the
/// newest one from before this term.
pub(super) async fn advance(
    journal: &Journal,
    token: u64,
    last_incident: u64,
) -> Result<bool, JournalError> {
    let mut progress = match journal.published_one(KIND, NAME).await? {
        Some((_, Progress { after, through })) if after >= through => return Ok(true),
        Some((_, progress)) => progress,
        None => Progress {
            after: 0,
            through: last_incident,
        },
    };
    let mut incidents = journal
        .incidents_after(progress.after, BATCH_INCIDENTS)
        .await?;
    incidents.retain(|incident| incident.id <= progress.through);
    let ids: Vec<u64> = incidents.iter().map(|incident| incident.id).collect();

    // An interrupted call may have stored some, and an open incident may have recorded its own.
    let stored = journal.outages_of_incidents(&ids).await?;
    let mut outages: Vec<Outage> = incidents
        .iter()
        .flat_map(Outage::of_stored_incident)
        .collect();
    outages.retain(|new| {
        let is_same = |old: &Outage| old.incident == new.incident && old.instance == new.instance;
        !stored.iter().any(is_same)
    });
    journal.store_outages(token, &outages).await?;

    progress.after = ids.last().copied().unwrap_or(progress.through);
    let is_done = progress.after >= progress.through;
    journal
        .publish(token, KIND, &[(NAME.to_owned(), progress)], &[])
        .await?;
    Ok(is_done)
}
