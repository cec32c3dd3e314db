//! The write transaction, and the steps by which it stores a batch of messages.
//!
//! [`Transaction::store`] validates the messages, separates the duplicates, computes the changes, and writes them.
//!
//! Most readings never get here. The quiet route keeps repeated frames in memory, and a registration records that they
//! keep arriving. A state's row is then out of date, so some steps first consult the registrations; see
//! [`crate::plan::quiet`].

use std::collections::HashSet;
use std::sync::Arc;

use ha_model::{Received, UtcTime, Value, meters};
use parking_lot::Mutex;

use super::cache::WriterCache;
use super::report::StoreReport;
use crate::error::StoreError;
use crate::plan::batch::{self, Deduplicated, HistorySelection, Windows, distinct};
use crate::plan::history::downsampling::Downsampling;
use crate::plan::history::first_samples::FirstSampleAllowance;
use crate::plan::liveness::listening::{Receptions, is_broker};
use crate::plan::quarantine::bisect::BatchPart;
use crate::plan::quiet::{QuietFrames, RegisteredHosts};
use crate::plan::rows::{self, HeldBack, Row, RowRefusal};
use crate::session::{DbSession, Engine, values};

/// A write transaction that excludes other collectors' writes.
pub(crate) struct Transaction {
    /// The session that holds the transaction.
    pub(crate) session: DbSession,
    /// The session's SQL dialect.
    pub(crate) engine: Engine,
    /// Whether unchanged datagrams stay in memory instead of being stored.
    pub(super) uses_quiet_route: bool,
    /// The database's clock in Unix microseconds, read after the write lock was acquired.
    pub(crate) now: i64,
    /// How far the database's clock is ahead of this machine's, in microseconds.
    pub(crate) clock_lead: i64,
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
    pub(super) is_overloaded: bool,
    /// Whether many readings in this transaction had waited for seconds while another collector was writing. If that
    /// keeps happening, later transactions have `is_overloaded` set.
    pub(super) has_backlog: bool,
    /// The collector's record of arrivals on each path.
    pub(crate) receptions: Arc<Mutex<Receptions>>,
    /// The unchanged frames that the collector keeps in memory.
    pub(super) quiet_frames: Arc<Mutex<QuietFrames>>,
    /// The downsampling period for history.
    pub(crate) downsampling: Downsampling,
    /// Limits how many new states may write their first history sample, which is expensive.
    pub(crate) first_samples: FirstSampleAllowance,
}

/// The valid rows of a batch, with what the database already held about them.
struct CheckedRows<'a> {
    /// The rows, separated into new ones and duplicates.
    deduplicated: Deduplicated<'a>,
    /// The sequence numbers that are stored for each run of an agent, with those of the new rows added.
    windows: Windows<'a>,
    /// The registrations of the rows' hosts.
    registered: RegisteredHosts,
    /// The indexes of the new rows that may only update their states, because their history is already decided.
    state_only: HashSet<usize>,
}

impl Transaction {
    /// Clears the cache, and at the commit those of all other collectors.
    pub(crate) fn invalidate_caches(&mut self) {
        self.cache.forget();
        self.invalidates_caches = true;
    }

    /// Stores one part of a batch, and adds the outcome to the report. The part is the whole batch, unless the database
    /// has rejected that and it is being bisected.
    pub(crate) async fn store(
        &mut self,
        batch: &[&Received],
        part: &BatchPart,
        report: &mut StoreReport,
    ) -> Result<(), StoreError> {
        // The messages that cannot be stored, by their index in the part.
        let mut refused = Vec::new();
        let mut rows = self.valid_rows(batch, part, &mut refused);
        self.refuse_plain_for_authenticated(&mut rows, &mut refused)
            .await?;

        let CheckedRows {
            deduplicated,
            mut windows,
            registered,
            state_only,
        } = self.separate_duplicates(rows, report).await?;
        refused.extend_from_slice(&deduplicated.refused);
        count_held_back(&deduplicated.new, report);

        // Apply the repeats that only registrations have recorded, and compute the new states from the result.
        self.catch_up_states(&deduplicated, &registered).await?;
        let changes = self.plan_state_changes(&deduplicated, report).await?;

        // Write history, current state and the deduplication records.
        let mut samples = self.select_samples(
            &deduplicated.new,
            &changes.history,
            &registered,
            &mut windows,
        );
        samples.retain(|row| !state_only.contains(&row.index));
        report.is_downsampled = !self.downsampling.keeps_every_reading();
        report.thinned += deduplicated.new.len() - samples.len();
        self.put_history(&samples).await?;
        self.put_current_state(&deduplicated, changes, &windows, report)
            .await?;
        self.correct_postdated(&deduplicated).await?;
        self.put_windows_of_new_rows(&deduplicated, windows).await?;

        self.quarantine(batch, part, &refused, report).await?;
        for (index_in_part, reason) in refused {
            let index_in_batch = part.range.start + index_in_part;
            report.refused.push((index_in_batch, reason));
        }
        Ok(())
    }

    /// Converts the part's messages to rows, and adds the invalid ones to `refused`.
    fn valid_rows<'a>(
        &self,
        batch: &[&'a Received],
        part: &BatchPart,
        refused: &mut Vec<(usize, RowRefusal)>,
    ) -> Vec<Row<'a>> {
        if part.rejection.is_none()
            && let Some(messages) = batch.get(part.range.clone())
        {
            let mut rows = rows::rows_of(messages, refused);
            // MySQL cannot store NaN or infinity.
            if self.engine == Engine::Mysql {
                rows::retain_finite(&mut rows, refused);
            }
            rows
        } else {
            // Bisection has narrowed the part to the one message that the database rejects.
            let only_message = 0;
            refused.push((only_message, RowRefusal::DatabaseRefused));
            Vec::new()
        }
    }

    /// Separates the new rows from those that are already stored, and counts both in the report. This collector becomes
    /// the owner of the hosts whose rows it will store, and the message IDs of new plain samples are written.
    async fn separate_duplicates<'a>(
        &mut self,
        mut rows: Vec<Row<'a>>,
        report: &mut StoreReport,
    ) -> Result<CheckedRows<'a>, StoreError> {
        report.duplicates += self.drop_copies_of_kept_readings(&mut rows);
        self.set_arrival_times(&mut rows);
        let mut registered = self.read_registrations_and_backdate(&mut rows).await?;
        let left_to_other_collectors = self.claim_hosts_or_drop_copies(&mut rows).await?;
        report.duplicates += left_to_other_collectors;

        let mut windows = self.load_windows_for_rows(&rows).await?;
        let mut new_message_ids = self.record_message_ids(&rows).await?;
        let mut deduplicated = batch::deduplicate(rows, &mut windows, &mut new_message_ids);
        self.read_observers_registrations(&deduplicated, &mut registered)
            .await?;
        self.reclassify_late_copies(&mut deduplicated, &registered)
            .await?;
        report.closed_gaps += batch::close_gaps(&mut windows);
        report.stored += deduplicated.new.len();
        report.duplicates += deduplicated.duplicates.len();
        // The quiet route hands back readings of RabbitMQ's live queue. Their history may be stored, but not their state.
        let is_from_live_queue = |row: &mut Row<'_>| {
            row.live().is_some() && row.received.path.as_deref().is_some_and(is_broker)
        };
        let mut state_only = HashSet::new();
        if self.uses_quiet_route {
            for row in deduplicated.duplicates.extract_if(.., is_from_live_queue) {
                state_only.insert(row.index);
                deduplicated.new.push(row);
            }
            self.drop_instance_copies(&mut deduplicated).await?;
        }
        Ok(CheckedRows {
            deduplicated,
            windows,
            registered,
            state_only,
        })
    }

    /// Removes the duplicates among the readings about instances, and records only their arrival. Adding their paths
    /// would rewrite the row of every instance.
    async fn drop_instance_copies(
        &mut self,
        deduplicated: &mut Deduplicated<'_>,
    ) -> Result<(), StoreError> {
        let is_copy = |row: &mut Row<'_>| {
            row.live().is_some() && meters::properties(&row.received.meter.name).is_uncached
        };
        let copies: Vec<Row<'_>> = deduplicated.duplicates.extract_if(.., is_copy).collect();
        let arrivals = copies
            .iter()
            .filter_map(|row| Some((row.received.path.as_deref()?, row.reading?)));
        self.record_arrivals(arrivals.collect()).await
    }

    /// Removes the rows of RabbitMQ's history queue that the quiet route accounts for, and returns their number.
    fn drop_copies_of_kept_readings(&self, rows: &mut Vec<Row<'_>>) -> usize {
        let is_copy = |row: &mut Row<'_>| {
            row.held_back == Some(HeldBack::Backlog)
                && row
                    .reading
                    .is_some_and(|reading| self.quiet_frames.lock().has_kept_from_broker(&reading))
        };
        rows.extract_if(.., is_copy).count()
    }

    /// Returns the new rows that become history samples. If a row replaces a datagram in memory as the sample of its
    /// period, that datagram is marked as stored in `windows`.
    fn select_samples<'r, 'a>(
        &self,
        new: &'r [Row<'a>],
        selected: &HistorySelection,
        registered: &RegisteredHosts,
        windows: &mut Windows<'a>,
    ) -> Vec<&'r Row<'a>> {
        let mut samples: Vec<&Row<'a>> = new
            .iter()
            .filter(|row| self.is_sample(row, selected))
            .collect();
        self.drop_redundant_samples(&mut samples, registered, windows);
        samples
    }

    /// Whether a new row is stored in history. For live and backlog readings, that was decided while their states were
    /// updated, and `selected` has the result.
    fn is_sample(&self, row: &Row<'_>, selected: &HistorySelection) -> bool {
        // Plain Ceilometer samples are not downsampled.
        let Some(reading) = &row.reading else {
            return true;
        };
        match row.held_back {
            None | Some(HeldBack::Backlog) => selected.rows.contains(&row.index),
            // Such a reading must not affect its state's downsampling, so decide by timestamp alone.
            Some(HeldBack::Ancient | HeldBack::Future | HeldBack::Retired) => self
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
        let mut rows = rows::state_rows_of(readings);
        if self.engine == Engine::Mysql {
            let mut ignored_refusals = Vec::new();
            rows::retain_finite(&mut rows, &mut ignored_refusals);
        }
        self.set_arrival_times(&mut rows);
        let mut registered = self.read_registrations_and_backdate(&mut rows).await?;
        self.claim_hosts_or_drop_copies(&mut rows).await?;
        let mut windows = self.load_windows_for_rows(&rows).await?;
        // Only plain samples are deduplicated by message ID, and there are none here.
        let mut no_message_ids = HashSet::new();
        let mut deduplicated = batch::deduplicate(rows, &mut windows, &mut no_message_ids);
        // Treat duplicates as new: a reading that is already in history may not have updated its state yet.
        deduplicated.new.append(&mut deduplicated.duplicates);
        self.read_observers_registrations(&deduplicated, &mut registered)
            .await?;
        self.reclassify_late_copies(&mut deduplicated, &registered)
            .await?;

        let mut report = StoreReport::default();
        self.downsampling = self.downsampling.without_periods();
        self.catch_up_states(&deduplicated, &registered).await?;
        let changes = self.plan_state_changes(&deduplicated, &mut report).await?;
        self.put_current_state(&deduplicated, changes, &windows, &mut report)
            .await?;
        self.correct_postdated(&deduplicated).await?;
        Ok(report.moved)
    }

    /// Sets each reading's arrival time by the database's clock, capped at the current time.
    fn set_arrival_times(&self, rows: &mut [Row<'_>]) {
        for row in rows {
            if let Some(reading) = &mut row.reading {
                reading.received_at =
                    received_at(row.received.arrived_at, self.clock_lead, self.now);
            }
        }
    }

    /// Rejects plain Ceilometer samples about hosts that have authenticated. Plain samples are trusted only as history
    /// for hosts without an agent. Ceilometer signs the concatenated fields, so anyone can move text from one field to
    /// the next without invalidating the signature.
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
}

/// Adds the readings that must not update current state to the report, by reason.
fn count_held_back(rows: &[Row<'_>], report: &mut StoreReport) {
    for row in rows.iter().filter(|row| row.reading.is_some()) {
        // The report has one counter for each reason, in the order of `HeldBack::ALL`.
        for (reason, count) in HeldBack::ALL.iter().zip(&mut report.held_back) {
            if row.held_back == Some(*reason) {
                *count += 1;
            }
        }
    }
}

/// Converts a local arrival time to the database's clock, which is `clock_lead` microseconds ahead of this machine's.
/// The result is capped at `now`.
fn received_at(arrived_at: Option<UtcTime>, clock_lead: i64, now: i64) -> i64 {
    match arrived_at {
        Some(local) => local.unix_micros().saturating_add(clock_lead).min(now),
        None => now,
    }
}

/// The metadata keys that name a sample's host.
const HOST_KEYS: [&str; 3] = ["node", "host", "instance_host"];

/// The separators after the host in a resource ID. MySQL's collation treats the full-width slash as a slash.
const SLASHES: [char; 2] = ['/', '\u{ff0f}'];

/// The names that may identify a sample's host: its resource ID, that ID's prefix, and the host keys in its metadata.
fn candidate_host_names(received: &Received) -> impl Iterator<Item = &str> {
    let resource = received.resource_id.as_str();
    let prefix = resource.split_once(SLASHES).map(|(prefix, _)| prefix);
    let metadata = received.metadata.as_map().unwrap_or_default();
    let named = metadata
        .iter()
        .filter(|(key, _)| HOST_KEYS.contains(&key.as_str()))
        .filter_map(|(_, value)| Value::as_str(value));
    [resource].into_iter().chain(prefix).chain(named)
}
