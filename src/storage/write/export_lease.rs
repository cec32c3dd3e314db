//! The lease that lets one collector at a time export samples to Gnocchi.
//!
//! The `sample` table is the queue; `ha_gnocchi` records the lease holder and the last exported ID.

use super::transaction::Transaction;
use crate::storage::error::StoreError;
use crate::storage::queries::export::sample_range;
use crate::storage::session::values;

/// How long a collector that sends is waited for until another one takes its place. A batch takes some seconds.
const CLAIM_MICROS: i64 = 120 * 1_000_000;

impl Transaction {
    /// Claims the sending for the collector of this database, and notes up to which sample Gnocchi has them if that is
    /// told. Returns up to which it has them; None if another collector sends. Whoever is the first begins with the
    /// samples that come from now on.
    pub(crate) async fn claim_gnocchi(
        &mut self,
        sent: Option<i64>,
    ) -> Result<Option<i64>, StoreError> {
        let operation = "failed to acquire the Gnocchi export lease";
        let text = "SELECT sent_id, collector, claimed_at FROM ha_gnocchi";
        let found: Vec<(i64, String, i64)> = self.session.ask(operation, text, vec![]).await?;
        let Some((before, collector, claimed_at)) = found.into_iter().next() else {
            let (_, last) = sample_range(&mut self.session).await?;
            let text =
                "INSERT INTO ha_gnocchi (id, sent_id, collector, claimed_at) VALUES (1,?,?,?)";
            let values = values![last, &self.collector, self.now];
            self.session.run(operation, text, values).await?;
            return Ok(Some(last));
        };
        let is_ours = collector == self.collector;
        if !is_ours && self.now - claimed_at < CLAIM_MICROS {
            return Ok(None);
        }
        let sent = sent.filter(|_| is_ours).unwrap_or(before);
        let text = "UPDATE ha_gnocchi SET sent_id = ?, collector = ?, claimed_at = ?";
        let values = values![sent, &self.collector, self.now];
        self.session.run(operation, text, values).await?;
        Ok(Some(sent))
    }
}
