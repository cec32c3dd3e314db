//! Reads and writes the records by which duplicates are recognised.
//!
//! A *window* is the deduplication record of one epoch: a row of `ha_seen` with the sequence numbers that are already
//! stored. A transaction loads the windows of its batch, adds the new numbers in memory, and writes back the windows
//! that have changed.
//!
//! A plain sample has no sequence number, so its message ID is recorded in `ha_seen_message`.

use std::collections::HashSet;

use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::batch::{Deduplicated, EpochKey, EpochWindow, Windows, distinct};
use crate::plan::rows::Row;
use crate::plan::seq_set::SeqSet;
use crate::session::{OnConflict, SqlColumn, SqlTable, SqlValue, table, values};

/// The maximum number of epochs with deduplication records per reporter. Each agent start adds one, so an agent that
/// crashes every ten seconds reaches the limit in ten minutes. Readings of older epochs are then rejected, because
/// duplicates could not be detected.
const MAX_EPOCHS: i64 = 64;

/// How long the message IDs of plain Ceilometer senders are kept. This is long enough to detect a duplicate from a
/// broker that was down overnight. A duplicate that arrives later is stored again, as in Ceilometer.
pub(crate) const MESSAGE_HORIZON_MICROS: i64 = 24 * 3600 * 1_000_000;

/// The `retired_seq` of a fully retired epoch. An operator's `forget` or `reset-identity` retires an epoch's readings
/// up to `retired_seq`, so that they no longer update current state. This value covers all of them.
pub(crate) const RETIRED: i64 = i64::MAX;

/// The stored sequence numbers of each reporter and epoch.
const SEEN: SqlTable = table(
    "ha_seen",
    "failed to store sequence numbers for deduplication",
    OnConflict::Replace,
);

/// The message IDs of plain Ceilometer senders.
const SEEN_MESSAGES: SqlTable = table(
    "ha_seen_message",
    "failed to store message IDs for deduplication",
    OnConflict::Update(&["message_id"]),
);

impl Transaction {
    /// Loads the deduplication record of each reporter and epoch in the batch.
    pub(super) async fn load_windows_for_rows<'a>(
        &mut self,
        rows: &[Row<'a>],
    ) -> Result<Windows<'a>, StoreError> {
        let readings = rows.iter().filter_map(|row| row.reading);
        let keys = distinct(readings.map(|reading| (reading.reporter, reading.order.epoch)));
        self.load_windows(keys).await
    }

    /// Loads the deduplication records of these epochs, from the cache or else from `ha_seen`. A new epoch gets an
    /// empty record. An epoch whose record may have been deleted gets None, so that its readings are rejected.
    pub(super) async fn load_windows<'a>(
        &mut self,
        keys: Vec<EpochKey<'a>>,
    ) -> Result<Windows<'a>, StoreError> {
        let uncached = self.uncached_epochs(&keys);
        self.cache_stored_windows(&uncached).await?;
        // An epoch without a row is either new, or so old that its row was deleted.
        let without_row = self.uncached_epochs(&uncached);
        let forgotten = self.find_forgotten_epochs(&without_row).await?;
        let window = |key: EpochKey<'a>| {
            let window = match self.cache.window(key) {
                Some(window) => Some(window.clone()),
                None if forgotten.contains(&key) => None,
                None => Some(EpochWindow::default()),
            };
            (key, window)
        };
        Ok(keys.into_iter().map(window).collect())
    }

    /// Those of the epochs whose windows are not in the cache.
    fn uncached_epochs<'a>(&self, epochs: &[EpochKey<'a>]) -> Vec<EpochKey<'a>> {
        epochs
            .iter()
            .copied()
            .filter(|key| self.cache.window(*key).is_none())
            .collect()
    }

    /// Reads the rows of these epochs from `ha_seen` into the cache.
    async fn cache_stored_windows(&mut self, epochs: &[EpochKey<'_>]) -> Result<(), StoreError> {
        let key = |(reporter, epoch): &EpochKey<'_>| {
            vec![("observer", (*reporter).into()), ("epoch", (*epoch).into())]
        };
        let stored_windows: Vec<(&EpochKey<'_>, (Vec<u8>, i64))> = self
            .session
            .find(&SEEN, "runs, retired_seq", epochs, key)
            .await?;
        for ((reporter, epoch), (runs, retired_seq)) in stored_windows {
            let seen = decode_seen(reporter, *epoch, &runs);
            let window = EpochWindow { seen, retired_seq };
            self.cache.set_window((reporter, *epoch), window);
        }
        Ok(())
    }

    /// Returns those of the epochs that are so old that [`Self::trim_epochs`] may have deleted their rows.
    async fn find_forgotten_epochs<'a>(
        &mut self,
        without_row: &[EpochKey<'a>],
    ) -> Result<HashSet<EpochKey<'a>>, StoreError> {
        let operation = "failed to count agent epochs";
        let query = "count(*), min(epoch) FROM ha_seen WHERE observer = ? AND retired_seq < ?";
        let found: Vec<(&EpochKey<'a>, (i64, Option<i64>))> = self
            .session
            .fetch_each(operation, query, without_row, |(reporter, _)| {
                values![*reporter, RETIRED]
            })
            .await?;
        let mut forgotten = HashSet::new();
        for (&(reporter, epoch), (count, oldest)) in found {
            // Rows are deleted only at the limit, and oldest first.
            let is_at_limit = count >= MAX_EPOCHS;
            let is_older_than_all_rows = oldest.is_some_and(|oldest| epoch < oldest);
            if is_at_limit && is_older_than_all_rows {
                forgotten.insert((reporter, epoch));
            }
        }
        Ok(forgotten)
    }

    /// Stores the windows of the epochs that have new readings in the batch.
    pub(super) async fn put_windows_of_new_rows(
        &mut self,
        deduplicated: &Deduplicated<'_>,
        mut windows: Windows<'_>,
    ) -> Result<(), StoreError> {
        let new = deduplicated.new.iter().filter_map(|row| row.reading);
        let keys = distinct(new.map(|reading| (reading.reporter, reading.order.epoch)));
        let mut changed = Vec::with_capacity(keys.len());
        for key in keys {
            // An epoch whose record may have been deleted has None as its window.
            if let Some(window) = windows.remove(&key).flatten() {
                changed.push((key, window));
            }
        }
        self.put_changed_windows(changed).await
    }

    /// Stores and caches deduplication records, and deletes the oldest ones of reporters that have too many.
    pub(super) async fn put_changed_windows(
        &mut self,
        changed: Vec<(EpochKey<'_>, EpochWindow)>,
    ) -> Result<(), StoreError> {
        let rows = changed
            .iter()
            .map(|((host, epoch), window)| seen_row(host, *epoch, window, self.now));
        self.session.put(&SEEN, rows).await?;
        let mut with_new_epoch = Vec::new();
        for (key, window) in changed {
            if self.cache.window(key).is_none() {
                let (reporter, _) = key;
                with_new_epoch.push(reporter);
            }
            self.cache.set_window(key, window);
        }
        // Only a new epoch can take a reporter over the limit.
        let query = "count(*) FROM ha_seen WHERE observer = ? AND retired_seq < ?";
        let values = |reporter: &&str| values![*reporter, RETIRED];
        let over_limit = self
            .find_reporters_over_limit(query, MAX_EPOCHS, &with_new_epoch, values)
            .await?;
        for reporter in over_limit {
            self.trim_epochs(reporter).await?;
        }
        Ok(())
    }

    /// Returns the reporters that have more than `limit` rows in some table. `query` is a counting query without its
    /// leading `SELECT`, and `values` supplies its parameters for one reporter.
    pub(crate) async fn find_reporters_over_limit<'o>(
        &mut self,
        query: &str,
        limit: i64,
        reporters: &[&'o str],
        values: impl Fn(&&'o str) -> Vec<SqlValue>,
    ) -> Result<Vec<&'o str>, StoreError> {
        let operation = "failed to count rows per host";
        let found: Vec<(&&str, i64)> = self
            .session
            .fetch_each(operation, query, reporters, values)
            .await?;
        let over_limit = found.into_iter().filter(|(_, count)| *count > limit);
        Ok(over_limit.map(|(reporter, _)| *reporter).collect())
    }

    /// Deletes a reporter's oldest deduplication records beyond [`MAX_EPOCHS`]. Fully retired epochs are kept.
    async fn trim_epochs(&mut self, reporter: &str) -> Result<(), StoreError> {
        let operation = "failed to delete a host's oldest agent epochs";
        let text = "SELECT epoch FROM ha_seen WHERE observer = ? AND retired_seq < ? \
             ORDER BY epoch DESC LIMIT 1 OFFSET ?";
        let values = values![reporter, RETIRED, MAX_EPOCHS];
        let found: Vec<i64> = self.session.fetch_all(operation, text, values).await?;
        let Some(&newest_to_delete) = found.first() else {
            return Ok(());
        };
        let text = "DELETE FROM ha_seen WHERE observer = ? AND epoch <= ? AND retired_seq < ?";
        let values = values![reporter, newest_to_delete, RETIRED];
        self.session.run(operation, text, values).await?;
        let windows = &mut self.cache.reporter_mut(reporter).windows;
        windows.retain(|epoch, _| *epoch > newest_to_delete);
        Ok(())
    }

    /// Records the message IDs of plain Ceilometer senders, and returns those that are new.
    pub(super) async fn record_message_ids(
        &mut self,
        rows: &[Row<'_>],
    ) -> Result<HashSet<String>, StoreError> {
        let plain = rows.iter().filter(|row| row.reading.is_none());
        let ids = plain.map(|row| row.received.message_id.as_str());
        let ids = distinct(ids.filter(|id| !id.is_empty()));
        let duplicates = self.find_recent_message_ids(&ids).await?;
        let mut new_ids = HashSet::new();
        let mut new_rows: Vec<Vec<SqlColumn>> = Vec::new();
        for id in ids {
            if !duplicates.contains(id) {
                new_rows.push(vec![
                    ("message_id", id.into()),
                    ("seen_at", self.now.into()),
                ]);
                new_ids.insert(id.to_owned());
            }
        }
        self.session.put(&SEEN_MESSAGES, new_rows).await?;
        Ok(new_ids)
    }

    /// Returns those of the message IDs that were recorded within [`MESSAGE_HORIZON_MICROS`].
    async fn find_recent_message_ids<'i>(
        &mut self,
        ids: &[&'i str],
    ) -> Result<HashSet<&'i str>, StoreError> {
        let key = |id: &&str| vec![("message_id", (*id).into())];
        let stored_ids: Vec<(&&str, i64)> = self
            .session
            .find(&SEEN_MESSAGES, "seen_at", ids, key)
            .await?;
        let horizon = self.now - MESSAGE_HORIZON_MICROS;
        let recent = stored_ids.iter().filter(|(_, seen_at)| *seen_at >= horizon);
        Ok(recent.map(|(id, _)| **id).collect())
    }
}

/// A row of `ha_seen`. The column `runs` holds the sequence numbers, encoded as ranges.
fn seen_row(reporter: &str, epoch: i64, window: &EpochWindow, now: i64) -> Vec<SqlColumn> {
    vec![
        ("observer", reporter.into()),
        ("epoch", epoch.into()),
        ("runs", window.seen.encode().into()),
        ("seen_at", now.into()),
        ("retired_seq", window.retired_seq.into()),
    ]
}

/// Decodes an epoch's stored sequence numbers. A corrupt row counts as empty and is rewritten, so that a damaged backup
/// cannot block the storage of new readings.
pub(crate) fn decode_seen(reporter: &str, epoch: i64, runs: &[u8]) -> SeqSet {
    SeqSet::decode(runs).unwrap_or_else(|error| {
        tracing::warn!(
            observer = reporter,
            epoch,
            "resetting a row of ha_seen: {error} (possibly from a restore that altered binary data); duplicate samples may be stored"
        );
        SeqSet::default()
    })
}
