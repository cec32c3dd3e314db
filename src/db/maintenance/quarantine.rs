//! Lists, shows and purges quarantined messages.

use ha_model::{Quarantined, QuarantinedMessage, UtcTime};

use crate::error::StoreError;
use crate::session::{DbSession, FromRow, SqlRow, values};
use crate::write::transaction::Transaction;

impl FromRow for Quarantined {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(Quarantined {
            id: row.read()?,
            at: UtcTime::from_unix_micros(row.read()?),
            age_seconds: row.read()?,
            reason: row.read()?,
            detail: row.read()?,
            reporter: row.read()?,
            meter: row.read()?,
            resource_id: row.read()?,
            message_id: row.read()?,
        })
    }
}

/// Lists the quarantined messages, newest first.
pub(crate) async fn list(session: &mut DbSession) -> Result<Vec<Quarantined>, StoreError> {
    let text = "SELECT id, quarantined_at, (now - quarantined_at) / 1e6, reason, detail, observer, meter, \
         resource_id, message_id FROM ha_quarantine CROSS JOIN ha_clock ORDER BY id DESC";
    session
        .fetch_all("failed to list quarantined messages", text, vec![])
        .await
}

/// Reads one quarantined message with its content; None if the ID is unknown.
pub(crate) async fn show(
    session: &mut DbSession,
    id: i64,
) -> Result<Option<QuarantinedMessage>, StoreError> {
    let about = list(session).await?.into_iter().find(|row| row.id == id);
    let text = "SELECT message FROM ha_quarantine WHERE id = ?";
    let found: Vec<String> = session
        .fetch_all("failed to read the quarantined message", text, values![id])
        .await?;
    if let Some(about) = about
        && let Some(message) = found.into_iter().next()
    {
        Ok(Some(QuarantinedMessage { about, message }))
    } else {
        Ok(None)
    }
}

impl Transaction {
    /// Deletes the given quarantined messages, or all of them. Returns the IDs that were deleted.
    pub(crate) async fn purge_quarantine(
        &mut self,
        ids: Option<&[i64]>,
    ) -> Result<Vec<i64>, StoreError> {
        let operation = "failed to delete quarantined messages";
        let text = "SELECT id FROM ha_quarantine ORDER BY id";
        let mut purged: Vec<i64> = self.session.fetch_all(operation, text, vec![]).await?;
        if let Some(ids) = ids {
            purged.retain(|id| ids.contains(id));
        }
        let text = "DELETE FROM ha_quarantine WHERE id IN (*)";
        self.session.run_for(operation, text, &purged).await?;
        self.cache.is_quarantine_counted = false;
        Ok(purged)
    }
}
