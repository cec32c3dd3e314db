//! Quarantines messages that cannot be stored. Each message is recorded once, with the reason for its rejection.

use ha_model::Received;

use super::report::StoreReport;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::quarantine::bisect::BatchPart;
use crate::plan::quarantine::quarantine_row::quarantine_row;
use crate::plan::rows::RowRefusal;
use crate::session::{DbSession, OnConflict, SqlTable, table, values};

/// The maximum number of quarantined messages. This many suffice, because they exist for an operator to inspect and a
/// faulty sender keeps sending similar ones. Beyond the limit, the oldest are deleted and counted.
const QUARANTINE_ROWS_MAX: i64 = 1000;

/// Messages that cannot be stored, deduplicated by digest.
const QUARANTINE: SqlTable = table(
    "ha_quarantine",
    "failed to quarantine rejected messages",
    OnConflict::Ignore,
);

impl Transaction {
    /// Quarantines the rejected messages of a batch part. The indexes in `refused` are relative to the part.
    pub(crate) async fn quarantine(
        &mut self,
        batch: &[&Received],
        part: &BatchPart,
        refused: &[(usize, RowRefusal)],
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        let mut rows = Vec::new();
        for (index, reason) in refused {
            if let Some(received) = batch.get(part.range.start + index)
                && *reason != RowRefusal::AboutProvenHost
            {
                let detail = part.rejection.as_deref().unwrap_or(reason.words());
                let mut row = quarantine_row(received, *reason, detail);
                row.push(("quarantined_at", self.now.into()));
                rows.push(row);
            }
        }
        if rows.is_empty() && self.cache.is_quarantine_counted {
            return Ok(());
        }
        let mut size = count_quarantined(&mut self.session).await?;
        if !rows.is_empty() {
            self.session.put(&QUARANTINE, rows).await?;
            // Count again, because engines differ in whether an existing row counts as affected.
            let before = size;
            size = count_quarantined(&mut self.session).await?;
            report.quarantined += size.saturating_sub(before);
            let dropped = self.trim_quarantine().await?;
            report.quarantine_dropped += dropped;
            size = size.saturating_sub(dropped);
        }
        report.quarantine_size = Some(size);
        self.cache.is_quarantine_counted = true;
        Ok(())
    }

    /// Deletes the oldest messages beyond [`QUARANTINE_ROWS_MAX`], and returns how many were deleted.
    async fn trim_quarantine(&mut self) -> Result<u64, StoreError> {
        let operation = "failed to delete the oldest quarantined messages";
        let text = "SELECT id FROM ha_quarantine ORDER BY id DESC LIMIT 1 OFFSET ?";
        let excess: Vec<i64> = self
            .session
            .fetch_all(operation, text, values![QUARANTINE_ROWS_MAX])
            .await?;
        let Some(newest) = excess.first() else {
            return Ok(0);
        };
        let text = "DELETE FROM ha_quarantine WHERE id <= ?";
        let trimmed = self.session.run(operation, text, values![*newest]).await?;
        Ok(trimmed.changed)
    }
}

async fn count_quarantined(session: &mut DbSession) -> Result<u64, StoreError> {
    let text = "SELECT count(*) FROM ha_quarantine";
    let count: i64 = session
        .fetch_one("failed to count quarantined messages", text, vec![])
        .await?;
    Ok(count.unsigned_abs())
}
