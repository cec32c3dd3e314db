//! The lease that lets one collector at a time export samples to Gnocchi.
//!
//! The `sample` table is the queue; `ha_gnocchi` records the lease holder and the last exported ID.

use crate::error::StoreError;
use crate::session::{DbSession, values};
use crate::write::transaction::Transaction;

/// How long the export lease lasts before another collector may take it over. One export batch takes a few seconds.
const LEASE_MICROS: i64 = 120 * 1_000_000;

impl Transaction {
    /// Acquires or renews the export lease for this collector. If the collector already held the lease, `sent` is
    /// recorded as the last exported sample ID. Returns the last exported ID, or None if another collector holds the
    /// lease. When the lease is acquired for the first time, the export starts after the existing samples.
    pub(crate) async fn claim_gnocchi(
        &mut self,
        sent: Option<i64>,
    ) -> Result<Option<i64>, StoreError> {
        let operation = "failed to acquire the Gnocchi export lease";
        let text = "SELECT sent_id, collector, claimed_at FROM ha_gnocchi";
        let leases: Vec<(i64, String, i64)> =
            self.session.fetch_all(operation, text, vec![]).await?;
        let Some((stored_sent_id, collector, claimed_at)) = leases.into_iter().next() else {
            let (_, last) = sample_range(&mut self.session).await?;
            let text =
                "INSERT INTO ha_gnocchi (id, sent_id, collector, claimed_at) VALUES (1,?,?,?)";
            let values = values![last, &self.collector, self.now];
            self.session.run(operation, text, values).await?;
            return Ok(Some(last));
        };
        let is_holder = collector == self.collector;
        if !is_holder && self.now - claimed_at < LEASE_MICROS {
            return Ok(None);
        }
        // A collector that takes the lease over continues where the previous holder stopped.
        let sent = if is_holder {
            sent.unwrap_or(stored_sent_id)
        } else {
            stored_sent_id
        };
        let text = "UPDATE ha_gnocchi SET sent_id = ?, collector = ?, claimed_at = ?";
        let values = values![sent, &self.collector, self.now];
        self.session.run(operation, text, values).await?;
        Ok(Some(sent))
    }
}

/// Reads the lowest and highest sample ID; 0 if there are no samples.
pub(crate) async fn sample_range(session: &mut DbSession) -> Result<(i64, i64), StoreError> {
    let text = "SELECT coalesce(min(id), 0), coalesce(max(id), 0) FROM sample";
    session
        .fetch_one("failed to read the sample ID range", text, values![])
        .await
}
