//! The quarantine: what can't be stored leaves the stream and is kept aside, once, with the reason.

use super::error::StoreError;
use super::parts::BatchPart;
use super::refused::quarantine_row;
use super::report::StoreReport;
use super::rows::RowRefusal;
use super::session::{DbSession, Existing, FromRow, SqlRow, SqlTable, table, values};
use super::transaction::Transaction;
use crate::model::{Quarantined, QuarantinedMessage, Received, UtcTime};

/// How many messages are kept aside. Someone is to look at them, and a sender gone wrong repeats
/// itself; when there are more the oldest go, and are counted.
const QUARANTINE_ROWS_MAX: i64 = 1000;

/// What can't be stored, once.
const QUARANTINE: SqlTable = table(
    "ha_quarantine",
    "putting messages into quarantine",
    Existing::Stays,
);

impl Transaction {
    /// Puts aside what was refused of a part of a batch, by index within that.
    pub(crate) async fn put_aside(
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
                let detail = part.condemned.as_deref().unwrap_or(reason.words());
                let mut row = quarantine_row(received, *reason, detail);
                row.push(("quarantined_at", self.now.into()));
                rows.push(row);
            }
        }
        if rows.is_empty() && self.memory.knows_quarantine {
            return Ok(());
        }
        let mut size = count(&mut self.session).await?;
        if !rows.is_empty() {
            self.session.put(&QUARANTINE, rows).await?;
            // Engines count a row that was there already as they please.
            let before = std::mem::replace(&mut size, count(&mut self.session).await?);
            report.quarantined += size.saturating_sub(before);
            let dropped = self.trim_quarantine().await?;
            report.quarantine_dropped += dropped;
            size = size.saturating_sub(dropped);
        }
        report.quarantine_size = Some(size);
        self.memory.knows_quarantine = true;
        Ok(())
    }

    async fn trim_quarantine(&mut self) -> Result<u64, StoreError> {
        let operation = "trimming the quarantine";
        let text = "SELECT id FROM ha_quarantine ORDER BY id DESC LIMIT 1 OFFSET ?";
        let ask = self
            .session
            .ask(operation, text, values![QUARANTINE_ROWS_MAX]);
        let excess: Vec<i64> = ask.await?;
        let Some(newest) = excess.first() else {
            return Ok(0);
        };
        let text = "DELETE FROM ha_quarantine WHERE id <= ?";
        let trimmed = self.session.run(operation, text, values![*newest]).await?;
        Ok(trimmed.changed)
    }

    /// Forgets these, or all of them; returns the ids that there were.
    pub(crate) async fn purge_quarantine(
        &mut self,
        ids: Option<&[i64]>,
    ) -> Result<Vec<i64>, StoreError> {
        let operation = "purging the quarantine";
        let text = "SELECT id FROM ha_quarantine ORDER BY id";
        let mut purged: Vec<i64> = self.session.ask(operation, text, vec![]).await?;
        purged.retain(|id| ids.is_none_or(|ids| ids.contains(id)));
        let text = "DELETE FROM ha_quarantine WHERE id IN (*)";
        self.session.run_for(operation, text, &purged).await?;
        self.memory.knows_quarantine = false;
        Ok(purged)
    }
}

async fn count(session: &mut DbSession) -> Result<u64, StoreError> {
    let text = "SELECT count(*) FROM ha_quarantine";
    let count: i64 = session
        .ask_one("counting the quarantine", text, vec![])
        .await?;
    Ok(count.unsigned_abs())
}

impl FromRow for Quarantined {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(Quarantined {
            id: row.read()?,
            at: UtcTime::from_unix_micros(row.read()?),
            age_seconds: row.read()?,
            reason: row.read()?,
            detail: row.read()?,
            observer: row.read()?,
            meter: row.read()?,
            resource_id: row.read()?,
            message_id: row.read()?,
        })
    }
}

/// Those that are kept aside, the newest first.
pub(crate) async fn list(session: &mut DbSession) -> Result<Vec<Quarantined>, StoreError> {
    let text = "SELECT id, quarantined_at, (now - quarantined_at) / 1e6, reason, detail, observer, meter, \
         resource_id, message_id FROM ha_quarantine CROSS JOIN ha_clock ORDER BY id DESC";
    session.ask("reading the quarantine", text, vec![]).await
}

/// One of them with its message; None if there is none of that id.
pub(crate) async fn show(
    session: &mut DbSession,
    id: i64,
) -> Result<Option<QuarantinedMessage>, StoreError> {
    let about = list(session).await?.into_iter().find(|row| row.id == id);
    let text = "SELECT message FROM ha_quarantine WHERE id = ?";
    let ask = session.ask("reading a quarantined message", text, values![id]);
    let found: Vec<String> = ask.await?;
    let message = about.zip(found.into_iter().next());
    Ok(message.map(|(about, message)| QuarantinedMessage { about, message }))
}
