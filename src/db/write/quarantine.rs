//! Quarantines messages that cannot be stored. Each message is recorded once, with the reason for its rejection.

use ha_model::Received;

use super::report::StoreReport;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::quarantine::bisect::BatchPart;
use crate::plan::quarantine::quarantine_row::quarantine_row;
use crate::plan::rows::RowRefusal;
use crate::session::{DbSession, OnConflict, SqlColumn, SqlTable, table, values};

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
    /// Quarantines the rejected messages of a batch part, and reports the size of the quarantine if it may have
    /// changed. The indexes in `refused` are relative to the part.
    pub(crate) async fn quarantine(
        &mut self,
        batch: &[&Received],
        part: &BatchPart,
        refused: &[(usize, RowRefusal)],
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        let rows = self.quarantine_rows(batch, part, refused);
        if !rows.is_empty() {
            self.put_quarantined(rows, report).await?;
        } else if !self.cache.is_quarantine_counted {
            // This is the first batch, or another process may have changed the table since it was counted.
            report.quarantine_size = Some(count_quarantined(&mut self.session).await?);
        }
        self.cache.is_quarantine_counted = true;
        Ok(())
    }

    /// Builds the rows of `ha_quarantine` for the rejected messages.
    fn quarantine_rows(
        &self,
        batch: &[&Received],
        part: &BatchPart,
        refused: &[(usize, RowRefusal)],
    ) -> Vec<Vec<SqlColumn>> {
        let mut rows = Vec::new();
        for &(index_in_part, reason) in refused {
            // An unauthenticated sample about a host with an authenticated agent is not stored anywhere.
            if reason == RowRefusal::AboutProvenHost {
                continue;
            }
            let Some(received) = batch.get(part.range.start + index_in_part) else {
                continue;
            };
            let database_error = part.rejection.as_deref();
            let detail = database_error.unwrap_or(reason.words());
            let mut row = quarantine_row(received, reason, detail);
            row.push(("quarantined_at", self.now.into()));
            rows.push(row);
        }
        rows
    }

    /// Inserts the rows, enforces the size limit, and reports the resulting counts.
    async fn put_quarantined(
        &mut self,
        rows: Vec<Vec<SqlColumn>>,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        // Count before and after, because engines differ in whether an existing row counts as affected.
        let size_before = count_quarantined(&mut self.session).await?;
        self.session.put(&QUARANTINE, rows).await?;
        let size_after = count_quarantined(&mut self.session).await?;
        report.quarantined += size_after.saturating_sub(size_before);

        let dropped = self.trim_quarantine().await?;
        report.quarantine_dropped += dropped;
        report.quarantine_size = Some(size_after.saturating_sub(dropped));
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
        let Some(newest_to_delete) = excess.first() else {
            return Ok(0);
        };
        let text = "DELETE FROM ha_quarantine WHERE id <= ?";
        let trimmed = self
            .session
            .run(operation, text, values![*newest_to_delete])
            .await?;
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
