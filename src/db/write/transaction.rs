//! The write transaction. [`Transaction::store`] lists the steps that store a batch.
//!
//! An *observer* is a host whose agent reports readings. Each start of the agent begins an *epoch*, in which its
//! readings have increasing sequence numbers. A *window* is the deduplication record of one epoch: the sequence numbers
//! that are already stored. A *plain* sample comes from a Ceilometer sender instead of an agent, and is deduplicated by
//! its message ID. For registrations, which stand in for unchanged readings, see [`crate::plan::quiet`].

use std::collections::HashSet;
use std::sync::Arc;

use ha_model::{Received, UtcTime, Value};
use parking_lot::Mutex;

use super::cache::WriterCache;
use super::report::StoreReport;
use crate::error::StoreError;
use crate::plan::batch::{
    self, Deduplicated, EpochKey, EpochWindow, HistoryPart, Windows, distinct,
};
use crate::plan::history::downsampling::Downsampling;
use crate::plan::history::first_samples::FirstSamples;
use crate::plan::liveness::listening::Receptions;
use crate::plan::quarantine::bisect::BatchPart;
use crate::plan::quiet::QuietFrames;
use crate::plan::rows::{self, HeldBack, Row, RowRefusal};
use crate::plan::seq_set::SeqSet;
use crate::schema::layout::Layout;
use crate::session::{DbSession, Engine, OnConflict, SqlColumn, SqlTable, SqlValue, table, values};

/// The maximum number of epochs with deduplication records per observer. Each agent start adds one, so an agent that
/// crashes every ten seconds reaches the limit in ten minutes. Readings of older epochs are then rejected, because
/// duplicates could not be detected.
const MAX_EPOCHS: i64 = 64;

/// How long the message IDs of plain Ceilometer senders are kept. This is long enough to detect a duplicate from a
/// broker that was down overnight. A duplicate that arrives later is stored again, as in Ceilometer.
pub(crate) const MESSAGE_HORIZON_MICROS: i64 = 24 * 3600 * 1_000_000;

/// The `retired_seq` of a fully retired epoch. An operator's `forget` or `reset-identity` retires an epoch's readings
/// up to `retired_seq`, so that they no longer update current state. This value covers all of them.
pub(crate) const RETIRED: i64 = i64::MAX;

/// The stored sequence numbers of each observer and epoch.
pub(super) const SEEN: SqlTable = table(
    "ha_seen",
    "failed to store sequence numbers for deduplication",
    OnConflict::Update(&["observer", "epoch"]),
);

/// The message IDs of plain Ceilometer senders.
const SEEN_MESSAGES: SqlTable = table(
    "ha_seen_message",
    "failed to store message IDs for deduplication",
    OnConflict::Update(&["message_id"]),
);

/// A write transaction that excludes other collectors' writes.
pub(crate) struct Transaction {
    /// The session that holds the transaction.
    pub(crate) session: DbSession,
    /// The session's SQL dialect.
    pub(crate) engine: Engine,
    /// The names of the tables.
    pub(crate) layout: Layout,
    /// Whether the quiet route is in use: unchanged frames stay in memory, and only a shared watermark row records
    /// their arrival. This needs the quiet table layout, and history that is downsampled.
    pub(super) is_quiet: bool,
    /// The database's clock, read after the lock was acquired.
    pub(crate) now: i64,
    /// How far the database's clock is ahead of this machine's, in microseconds.
    pub(crate) ahead: i64,
    /// The writer's cache, which this transaction reads and updates.
    pub(crate) cache: WriterCache,
    /// The name of the collector that received the readings; empty if the writer is not a collector.
    pub(crate) collector: String,
    /// Whether the commit must clear the caches of all other collectors. That is needed after changing rows that they
    /// may have cached, without first becoming the owner of the hosts concerned.
    pub(super) invalidates_caches: bool,
    /// Whether another collector has written since this one's last transaction.
    pub(super) other_collector_has_written: bool,
    /// Whether several collectors have been overloading the database for some time. This collector then discards its
    /// copies of datagrams from hosts that another collector is still storing; see [`crate::plan::ownership`].
    pub(super) is_contended: bool,
    /// Whether many readings in this transaction had waited for seconds while another collector was writing. If that
    /// keeps happening, later transactions have `is_contended` set.
    pub(super) is_backlogged: bool,
    /// The collector's record of arrivals on each path.
    pub(crate) receptions: Arc<Mutex<Receptions>>,
    /// The unchanged frames that the collector keeps in memory.
    pub(super) quiet_frames: Arc<Mutex<QuietFrames>>,
    /// The downsampling period for history.
    pub(crate) downsampling: Downsampling,
    /// The allowance for the first history samples of states.
    pub(crate) first_samples: FirstSamples,
}

impl Transaction {
    /// Clears the cache, and at the commit those of all other collectors.
    pub(crate) fn invalidate_caches(&mut self) {
        self.cache.forget();
        self.invalidates_caches = true;
    }

    /// Stores one part of a batch, and adds the outcome to the report.
    pub(crate) async fn store(
        &mut self,
        batch: &[&Received],
        part: &BatchPart,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        // The indexes are relative to the part.
        let mut refused = Vec::new();
        let mut rows = if part.rejection.is_none()
            && let Some(messages) = batch.get(part.range.clone())
        {
            rows::rows_of(messages, &mut refused)
        } else {
            // Bisection has narrowed the part to the one message that the database rejects.
            refused.push((0, RowRefusal::DatabaseRefused));
            Vec::new()
        };
        if self.engine == Engine::Mysql {
            rows::retain_finite(&mut rows, &mut refused);
        }
        self.refuse_plain_for_authenticated(&mut rows, &mut refused)
            .await?;
        self.set_arrival_times(&mut rows);
        let registered = self.read_registered(&mut rows).await?;

        // Drop the rows that the collector that owns their host has already stored, and take over the remaining hosts.
        // Then separate new rows from duplicates.
        report.duplicates += self.claim(&mut rows).await?;
        let mut windows = self.load_windows_for_rows(&rows).await?;
        let mut fresh = self.record_message_ids(&rows).await?;
        let mut sorted = batch::deduplicate(rows, &mut windows, &mut fresh);
        self.find_late_copies(&mut sorted, &registered).await?;
        refused.extend_from_slice(&sorted.refused);
        report.closed_gaps += batch::close_gaps(&mut windows);
        report.stored += sorted.new.len();
        report.duplicates += sorted.duplicates.len();
        if self.is_quiet {
            self.drop_instance_copies(&mut sorted).await?;
        }
        count_held_back(&sorted.new, report);

        // Decide what the new rows change, and which of them become history samples. `supersede` first brings the
        // cached states up to date with the repeats that were only kept in memory. `thins` reports that history is
        // downsampled.
        report.thins = self.downsampling != Downsampling::default();
        let advanced = self.supersede(&sorted, &registered).await?;
        let deduplicated = true;
        let changes = self
            .state_changes(&sorted, advanced, deduplicated, report)
            .await?;
        let mut history: Vec<&Row<'_>> = sorted
            .new
            .iter()
            .filter(|row| self.is_sample(row, &changes.history))
            .collect();
        self.drop_redundant_samples(&mut history, &registered, &mut windows);
        report.thinned += sorted.new.len() - history.len();
        self.put_history(&history).await?;
        self.put_current_state(&sorted, changes, &windows, report)
            .await?;
        self.correct_postdated(&sorted).await?;
        self.put_windows(&sorted, windows).await?;
        self.quarantine(batch, part, &refused, report).await?;
        let in_batch = refused
            .into_iter()
            .map(|(index, reason)| (part.range.start + index, reason));
        report.refused.extend(in_batch);
        Ok(())
    }

    /// Whether a new row is stored in history. For live and backlog readings, that was decided while their states were
    /// updated, and `selected` has the result.
    fn is_sample(&self, row: &Row<'_>, selected: &HistoryPart) -> bool {
        // Plain Ceilometer samples are not downsampled.
        let Some(reading) = &row.reading else {
            return true;
        };
        match row.held_back {
            None | Some(HeldBack::Backlog) => selected.rows.contains(&row.index),
            // This reading must not affect its state's downsampling, so decide by timestamp alone.
            Some(_) => self
                .downsampling
                .selects_by_time(&row.received.meter.name, reading),
        }
    }

    /// Updates current state from these readings before their history is stored. Returns the number of states updated.
    ///
    /// No reading is marked as seen, so each can still be stored as history later. A reading whose history is already
    /// stored may have come from a backlog, so it still updates its state. Readings of a removed host are retired and
    /// update nothing.
    pub(crate) async fn store_states(
        &mut self,
        readings: &[Arc<Received>],
    ) -> Result<u64, StoreError> {
        let mut rows = rows::states_of(readings);
        if self.engine == Engine::Mysql {
            rows::retain_finite(&mut rows, &mut Vec::new());
        }
        self.set_arrival_times(&mut rows);
        let registered = self.read_registered(&mut rows).await?;
        self.claim(&mut rows).await?;
        let mut windows = self.load_windows_for_rows(&rows).await?;
        let mut sorted = batch::deduplicate(rows, &mut windows, &mut HashSet::new());
        // Treat duplicates as new: a reading that is already in history may not have updated its state yet.
        sorted.new.append(&mut sorted.duplicates);
        self.find_late_copies(&mut sorted, &registered).await?;
        let mut report = StoreReport::default();
        // Turn downsampling off. It would note a reading as the history sample of its period, but no history is written
        // here.
        self.downsampling = Downsampling::default();
        let advanced = self.supersede(&sorted, &registered).await?;
        // Do not treat an instance poll as a repeat of the stored one, because these readings may be only part of it.
        // The rest may already be stored, or may arrive later from a backlog.
        let deduplicated = false;
        let changes = self
            .state_changes(&sorted, advanced, deduplicated, &mut report)
            .await?;
        self.put_current_state(&sorted, changes, &windows, &mut report)
            .await?;
        self.correct_postdated(&sorted).await?;
        Ok(report.moved)
    }

    /// Sets each reading's arrival time by the database's clock, capped at the current time.
    fn set_arrival_times(&self, rows: &mut [Row<'_>]) {
        for row in rows {
            if let Some(reading) = &mut row.reading {
                reading.received_at = received_at(row.received.arrived_at, self.ahead, self.now);
            }
        }
    }

    /// Rejects plain Ceilometer samples about hosts that have authenticated. Plain samples are trusted only as history
    /// for hosts without an agent. The reason is that anyone can move the field boundaries of a signed message without
    /// invalidating its signature.
    ///
    /// The database compares the names, in a column with the collation of `resource.resource_id`. A sample is therefore
    /// rejected under every spelling that a history query would match to the host.
    async fn refuse_plain_for_authenticated(
        &mut self,
        rows: &mut Vec<Row<'_>>,
        refused: &mut Vec<(usize, RowRefusal)>,
    ) -> Result<(), StoreError> {
        let plain = rows.iter().filter(|row| row.reading.is_none());
        let names = distinct(plain.flat_map(|row| candidate_host_names(row.received)));
        let engine = self.engine;
        let operation = "failed to look up authenticated hosts";
        let query = "1 FROM ha_host_key WHERE observer = ?";
        let found: Vec<(&&str, i64)> = self
            .session
            .fetch_each(operation, query, &names, |name| values![engine.text(name)])
            .await?;
        let authenticated: HashSet<&str> = found.into_iter().map(|(name, _)| *name).collect();
        rows.retain(|row| {
            let is_plain = row.reading.is_none();
            let is_refused = is_plain
                && candidate_host_names(row.received).any(|name| authenticated.contains(name));
            if is_refused {
                refused.push((row.index, RowRefusal::AboutProvenHost));
            }
            !is_refused
        });
        Ok(())
    }

    /// Loads the deduplication record of each observer and epoch in the batch.
    async fn load_windows_for_rows<'a>(
        &mut self,
        rows: &[Row<'a>],
    ) -> Result<Windows<'a>, StoreError> {
        let readings = rows.iter().filter_map(|row| row.reading);
        let keys = distinct(readings.map(|reading| (reading.observer, reading.order.epoch)));
        self.load_windows(keys).await
    }

    /// Loads the deduplication records of these epochs, from the cache or else from `ha_seen`. A new epoch gets an
    /// empty record. An epoch whose record may have been deleted gets None, so that its readings are rejected.
    pub(super) async fn load_windows<'a>(
        &mut self,
        keys: Vec<EpochKey<'a>>,
    ) -> Result<Windows<'a>, StoreError> {
        let is_uncached = |key: &&EpochKey<'_>| self.cache.window(**key).is_none();
        let uncached: Vec<EpochKey<'_>> = keys.iter().filter(is_uncached).copied().collect();
        let key = |(observer, epoch): &EpochKey<'_>| {
            vec![("observer", (*observer).into()), ("epoch", (*epoch).into())]
        };
        let stored_windows: Vec<(&EpochKey<'_>, (Vec<u8>, i64))> = self
            .session
            .find(&SEEN, "runs, retired_seq", &uncached, key)
            .await?;
        for ((observer, epoch), (runs, retired_seq)) in stored_windows {
            let seen = decode_seen(observer, *epoch, &runs);
            let window = EpochWindow { seen, retired_seq };
            self.cache.set_window((observer, *epoch), window);
        }
        // An epoch without a row is either new, or so old that its row was deleted.
        let is_new = |key: &&EpochKey<'_>| self.cache.window(**key).is_none();
        let new: Vec<EpochKey<'_>> = uncached.iter().filter(is_new).copied().collect();
        let forgotten = self.find_forgotten_epochs(&new).await?;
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

    /// Returns the unknown epochs that are so old that their deduplication records may have been deleted.
    async fn find_forgotten_epochs<'a>(
        &mut self,
        new: &[EpochKey<'a>],
    ) -> Result<HashSet<EpochKey<'a>>, StoreError> {
        let operation = "failed to count agent epochs";
        let query = "count(*), min(epoch) FROM ha_seen WHERE observer = ? AND retired_seq < ?";
        let found: Vec<(&EpochKey<'a>, (i64, Option<i64>))> = self
            .session
            .fetch_each(operation, query, new, |(observer, _)| {
                values![*observer, RETIRED]
            })
            .await?;
        let mut forgotten = HashSet::new();
        for (&(observer, epoch), (count, oldest)) in found {
            // Records are deleted only at the limit, and oldest first.
            if count >= MAX_EPOCHS && oldest.is_some_and(|oldest| epoch < oldest) {
                forgotten.insert((observer, epoch));
            }
        }
        Ok(forgotten)
    }

    /// Stores the updated deduplication records.
    async fn put_windows(
        &mut self,
        sorted: &Deduplicated<'_>,
        mut windows: Windows<'_>,
    ) -> Result<(), StoreError> {
        let new = sorted.new.iter().filter_map(|row| row.reading);
        let keys = distinct(new.map(|reading| (reading.observer, reading.order.epoch)));
        let changed = keys
            .into_iter()
            .filter_map(|key| {
                let window = windows.remove(&key).flatten()?;
                Some((key, window))
            })
            .collect();
        self.put_changed_windows(changed).await
    }

    /// Stores and caches deduplication records, and deletes the oldest ones of observers that have too many.
    pub(super) async fn put_changed_windows(
        &mut self,
        changed: Vec<(EpochKey<'_>, EpochWindow)>,
    ) -> Result<(), StoreError> {
        let rows = changed
            .iter()
            .map(|((host, epoch), window)| seen_row(host, *epoch, &window.seen, self.now));
        self.session.put(&SEEN, rows).await?;
        let mut with_new_epoch = Vec::new();
        for (key, window) in changed {
            if self.cache.window(key).is_none() {
                let (observer, _) = key;
                with_new_epoch.push(observer);
            }
            self.cache.set_window(key, window);
        }
        let query = "count(*) FROM ha_seen WHERE observer = ? AND retired_seq < ?";
        let values = |observer: &&str| values![*observer, RETIRED];
        for observer in self
            .find_observers_over_limit(query, MAX_EPOCHS, &with_new_epoch, values)
            .await?
        {
            self.trim_epochs(observer).await?;
        }
        Ok(())
    }

    /// Returns the observers that have more than `limit` rows in some table. `query` is a counting query without its
    /// leading `SELECT`, and `values` supplies its parameters for one observer.
    pub(crate) async fn find_observers_over_limit<'o>(
        &mut self,
        query: &str,
        limit: i64,
        observers: &[&'o str],
        values: impl Fn(&&'o str) -> Vec<SqlValue>,
    ) -> Result<Vec<&'o str>, StoreError> {
        let operation = "failed to count rows per host";
        let found: Vec<(&&str, i64)> = self
            .session
            .fetch_each(operation, query, observers, values)
            .await?;
        let over_limit = found.into_iter().filter(|(_, count)| *count > limit);
        Ok(over_limit.map(|(observer, _)| *observer).collect())
    }

    /// Deletes an observer's oldest deduplication records beyond [`MAX_EPOCHS`]. Fully retired epochs are kept.
    async fn trim_epochs(&mut self, observer: &str) -> Result<(), StoreError> {
        let operation = "failed to delete a host's oldest agent epochs";
        let text = "SELECT epoch FROM ha_seen WHERE observer = ? AND retired_seq < ? \
             ORDER BY epoch DESC LIMIT 1 OFFSET ?";
        let values = values![observer, RETIRED, MAX_EPOCHS];
        let excess: Vec<i64> = self.session.fetch_all(operation, text, values).await?;
        for epoch in excess {
            let text = "DELETE FROM ha_seen WHERE observer = ? AND epoch <= ? AND retired_seq < ?";
            let values = values![observer, epoch, RETIRED];
            self.session.run(operation, text, values).await?;
            let windows = &mut self.cache.observer_mut(observer).windows;
            windows.retain(|cached_epoch, _| *cached_epoch > epoch);
        }
        Ok(())
    }

    /// Records the message IDs of plain Ceilometer senders, and returns those that are new.
    async fn record_message_ids(
        &mut self,
        rows: &[Row<'_>],
    ) -> Result<HashSet<String>, StoreError> {
        let plain = rows.iter().filter(|row| row.reading.is_none());
        let ids = plain.map(|row| row.received.message_id.as_str());
        let ids = distinct(ids.filter(|id| !id.is_empty()));
        let key = |id: &&str| vec![("message_id", (*id).into())];
        let stored_ids: Vec<(&&str, i64)> = self
            .session
            .find(&SEEN_MESSAGES, "seen_at", &ids, key)
            .await?;
        let horizon = self.now - MESSAGE_HORIZON_MICROS;
        let recent = stored_ids.iter().filter(|(_, seen_at)| *seen_at >= horizon);
        let seen_ids: HashSet<&str> = recent.map(|(id, _)| **id).collect();
        let fresh = ids.iter().filter(|id| !seen_ids.contains(*id));
        let row = |id: &&str| vec![("message_id", (*id).into()), ("seen_at", self.now.into())];
        let rows = fresh.clone().map(row);
        self.session.put(&SEEN_MESSAGES, rows).await?;
        Ok(fresh.map(|id| (*id).to_owned()).collect())
    }
}

/// Adds the readings that must not update current state to the report, by reason.
fn count_held_back(rows: &[Row<'_>], report: &mut StoreReport) {
    for row in rows.iter().filter(|row| row.reading.is_some()) {
        for (reason, count) in HeldBack::ALL.iter().zip(&mut report.held_back) {
            if row.held_back == Some(*reason) {
                *count += 1;
            }
        }
    }
}

/// Converts a local arrival time to the database's clock, which is `ahead` microseconds ahead of this machine's. The
/// result is capped at `now`.
pub(super) fn received_at(arrived_at: Option<UtcTime>, ahead: i64, now: i64) -> i64 {
    let at = arrived_at.map(|at| at.unix_micros().saturating_add(ahead));
    at.unwrap_or(now).min(now)
}

/// A row of `ha_seen`.
pub(super) fn seen_row(observer: &str, epoch: i64, seen: &SeqSet, now: i64) -> Vec<SqlColumn> {
    vec![
        ("observer", observer.into()),
        ("epoch", epoch.into()),
        ("runs", seen.encode().into()),
        ("seen_at", now.into()),
    ]
}

/// Decodes an epoch's stored sequence numbers. A corrupt row counts as empty and is rewritten, so that a damaged backup
/// cannot block the storage of new readings.
pub(crate) fn decode_seen(observer: &str, epoch: i64, runs: &[u8]) -> SeqSet {
    SeqSet::decode(runs).unwrap_or_else(|error| {
        tracing::warn!(
            observer,
            epoch,
            "resetting a row of ha_seen: {error} (possibly from a restore that altered binary data); duplicate samples may be stored"
        );
        SeqSet::default()
    })
}

/// The metadata keys that name a sample's host.
const HOST_KEYS: [&str; 3] = ["node", "host", "instance_host"];

/// The separators after the host in a resource ID. MySQL's collation treats the full-width slash as a slash.
const SLASHES: [char; 2] = ['/', '\u{ff0f}'];

/// The names that may identify a sample's host: its resource ID, that ID's prefix, and the host keys in its metadata.
fn candidate_host_names(received: &Received) -> impl Iterator<Item = &str> {
    let resource = received.resource_id.as_str();
    let owner = resource.split_once(SLASHES).map(|(owner, _)| owner);
    let metadata = received.metadata.as_map().unwrap_or_default();
    let named = metadata
        .iter()
        .filter(|(key, _)| HOST_KEYS.contains(&key.as_str()))
        .filter_map(|(_, value)| Value::as_str(value));
    [resource].into_iter().chain(owner).chain(named)
}
