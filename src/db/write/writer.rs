//! Owns the connection that writes to the database, and begins and ends its transactions.
//!
//! [`Writer::begin`] takes the write lock and lends the connection and the cache to a [`Transaction`].
//! [`Writer::commit_or_roll_back`] takes them back. The cache holds rows and IDs that earlier transactions have read or
//! written. Several collectors can share a database, so each transaction first finds out who else has written, and
//! drops what may be stale.
//!
//! An *overload* is a lasting backlog while several collectors write. Each host is then left to its owner; see
//! [`crate::plan::ownership`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_config::HistorySettings;
use ha_model::{Received, Shared};
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use parking_lot::Mutex;

use super::cache::WriterCache;
use super::quiet::WatermarkReport;
use super::report::StoreReport;
use super::transaction::Transaction;
use crate::connection::ManagedConnection;
use crate::error::{StoreError, is_data_error, is_foreign_key_error};
use crate::plan::history::downsampling::Downsampling;
use crate::plan::history::first_samples::FirstSampleAllowance;
use crate::plan::liveness::listening::Receptions;
use crate::plan::ownership::Overload;
use crate::plan::quarantine::bisect::{BatchPart, BatchParts};
use crate::plan::quiet::QuietFrames;
use crate::plan::rows::RowRefusal;
use crate::schema;
use crate::session::{Access, DbSession, DbTarget, Durability, Engine, OtherWriters};

/// During an overload, waiting longer than this for another collector's transaction counts as a sign that the overload
/// continues, even if this collector has no backlog at the moment.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(500);

/// Who started a database's history. This decides whether it is downsampled by default.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HistoryOrigin {
    /// `dbsync` created the tables.
    Created,
    /// The tables were taken over from Ceilometer or from release 0.1, and by default keep every reading.
    TakenOver,
}

/// The writer connection and its cache.
pub(crate) struct Writer {
    connection: ManagedConnection,
    cache: WriterCache,
    /// The name of the collector that received the readings; empty if the writer is not a collector.
    pub(crate) collector: String,
    /// The downsampling and retention settings.
    pub(crate) history: Shared<HistorySettings>,
    /// The option `[database] sparse_history`, with which some meters write fewer history samples.
    pub(crate) is_history_sparse: Shared<bool>,
    /// Who started the database's history; None until the first transaction has read it.
    history_origin: Option<HistoryOrigin>,
    /// The collector's record of arrivals on each path, which its heartbeats use to prove that a host is silent.
    receptions: Arc<Mutex<Receptions>>,
    /// The unchanged frames that the collector keeps in memory. The receiver's thread adds to them.
    quiet_frames: Arc<Mutex<QuietFrames>>,
    /// The idle time that the writer has saved up. In a large fleet, it limits how many new states may write their
    /// first history sample, which is expensive.
    first_samples: FirstSampleAllowance,
    /// When the last transaction began and ended.
    began_at: Instant,
    ended_at: Instant,
    /// Tracks whether the recent transactions have had a backlog for long enough to count as an overload.
    overload: Overload,
    /// Turns the quiet route off, for the reference against which tests compare it.
    #[cfg(test)]
    pub(super) stores_every_reading: bool,
}

impl Writer {
    /// Creates a writer that connects on first use.
    pub(crate) fn new(
        target: DbTarget,
        history: Shared<HistorySettings>,
        is_history_sparse: Shared<bool>,
        receptions: Arc<Mutex<Receptions>>,
        quiet_frames: Arc<Mutex<QuietFrames>>,
    ) -> Self {
        let now = clock::now();
        Writer {
            connection: ManagedConnection::new(target, Access::Write),
            cache: WriterCache::default(),
            collector: String::new(),
            history,
            is_history_sparse,
            history_origin: None,
            receptions,
            quiet_frames,
            // Start with the full allowance, as if the writer had never been busy and had been idle forever.
            first_samples: FirstSampleAllowance::default().after(Duration::ZERO, Duration::MAX),
            began_at: now,
            ended_at: now,
            overload: Overload::default(),
            #[cfg(test)]
            stores_every_reading: false,
        }
    }

    /// Opens the connection.
    pub(crate) async fn connect(&mut self) -> Result<(), StoreError> {
        self.connection.connect().await
    }

    /// Stores a batch in one transaction. If the engine rejects individual rows, the batch is bisected so that only
    /// those rows are lost.
    pub(crate) async fn store(&mut self, batch: &[&Received]) -> Result<StoreReport, StoreError> {
        let mut report = StoreReport::default();
        let mut parts = BatchParts::of(batch.len());
        while let Some(part) = parts.take() {
            let report_before = report.clone();
            let mut transaction = self.begin().await?;
            let stored = transaction.store(batch, &part, &mut report).await;
            match self.commit_or_roll_back(transaction, stored).await {
                Ok(()) => {}
                Err(error) if is_data_error(&error) => {
                    // The transaction was rolled back, so its counts are void.
                    report = report_before;
                    retry_or_give_up(part, &error, &mut parts, &mut report);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(report)
    }

    /// Records in the watermarks that the unchanged frames in memory have arrived. The report includes the frames that
    /// no watermark can stand for, which the caller must store in the usual way.
    pub(crate) async fn advance_watermarks(&mut self) -> Result<WatermarkReport, StoreError> {
        // The commit need not wait for the disk. No sender is told that these frames were stored, and the collector's
        // next heartbeat commits synchronously, which also puts this commit on disk.
        let transaction = self.begin_with(Durability::Deferred).await?;
        self.advance_watermarks_in(transaction).await
    }

    /// Advances the watermarks in this transaction and ends it. Advancing pauses the frames in memory, so this function
    /// resumes them afterwards, even after a failure.
    pub(super) async fn advance_watermarks_in(
        &mut self,
        mut transaction: Transaction,
    ) -> Result<WatermarkReport, StoreError> {
        // Unless the quiet route is in use, every frame is stored and there are no watermarks to advance.
        let result = if transaction.uses_quiet_route {
            transaction.advance_watermarks().await
        } else {
            Ok(WatermarkReport::default())
        };
        let result = self.commit_or_roll_back(transaction, result).await;

        let mut quiet_frames = self.quiet_frames.lock();
        if result.is_ok() {
            quiet_frames.on_commit();
        } else {
            quiet_frames.forget_registrations();
        }
        quiet_frames.resume();
        let mut report = result?;
        report.returned = quiet_frames.take_frames_to_store();
        Ok(report)
    }

    /// Begins a transaction and moves the cache into it.
    pub(crate) async fn begin(&mut self) -> Result<Transaction, StoreError> {
        self.begin_with(Durability::Synchronous).await
    }

    /// Like [`Self::begin`], with a choice of whether the commit waits for the disk.
    async fn begin_with(&mut self, durability: Durability) -> Result<Transaction, StoreError> {
        let previous_duration = self.ended_at.saturating_duration_since(self.began_at);
        self.began_at = clock::now();
        let idle_time = self.began_at.saturating_duration_since(self.ended_at);

        let (mut session, is_reused) = self.connection.take().await?;
        let start = match self
            .lock_database(&mut session, durability, is_reused)
            .await
        {
            Ok(start) => start,
            Err(error) => return self.connection.put_back(session, Err(error)).await,
        };
        let cache = self.take_cache(start.others, is_reused);
        let locked_at = clock::now();

        let downsampling = self.downsampling(start.history_origin);
        let uses_quiet_route = self.can_use_quiet_route(downsampling);
        self.quiet_frames
            .lock()
            .configure(uses_quiet_route.then_some(downsampling));
        self.update_overload(start.others, locked_at);
        Ok(Transaction {
            engine: session.engine(),
            session,
            uses_quiet_route,
            now: start.now,
            // Read the local clock after the database's, so that a pause in between makes readings older, never
            // fresher.
            clock_lead: start.now.saturating_sub(clock::utc().unix_micros()),
            cache,
            collector: self.collector.clone(),
            // Any other writer, such as an operator's command, changes hosts without first becoming their owner. The
            // collectors then cannot tell which of their cached rows are affected.
            invalidates_caches: !self.is_collector(),
            other_collector_has_written: start.others == OtherWriters::Collectors,
            is_overloaded: self.overload.is_sustained(locked_at),
            has_backlog: false,
            receptions: Arc::clone(&self.receptions),
            quiet_frames: Arc::clone(&self.quiet_frames),
            downsampling,
            first_samples: self.first_samples.after(previous_duration, idle_time),
        })
    }

    /// Begins a write transaction on the session, and remembers the origin of the database's history.
    async fn lock_database(
        &mut self,
        session: &mut DbSession,
        durability: Durability,
        is_reused: bool,
    ) -> Result<TransactionStart, StoreError> {
        // A new connection may lead to another database.
        let known_origin = if is_reused { self.history_origin } else { None };
        match begin_and_read_state(session, durability, known_origin).await {
            Ok(start) => {
                self.history_origin = Some(start.history_origin);
                Ok(start)
            }
            Err(error) => {
                // The failed call may have learned that another connection has written. SQLite would not report that
                // again to the next transaction, so assume that the cache is stale.
                if session.engine() == Engine::Sqlite {
                    self.cache.forget();
                }
                Err(error)
            }
        }
    }

    fn is_collector(&self) -> bool {
        !self.collector.is_empty()
    }

    /// The downsampling of history under the current settings.
    fn downsampling(&self, origin: HistoryOrigin) -> Downsampling {
        let is_taken_over = origin == HistoryOrigin::TakenOver;
        let interval = self.history.get().interval(is_taken_over);
        Downsampling::from(interval).sparse(*self.is_history_sparse.get())
    }

    /// Whether unchanged frames may stay in memory instead of being stored.
    fn can_use_quiet_route(&self, downsampling: Downsampling) -> bool {
        #[cfg(test)]
        if self.stores_every_reading {
            return false;
        }
        let history_omits_readings = !downsampling.keeps_every_reading();
        history_omits_readings && self.is_collector()
    }

    /// Takes the cache for a new transaction, without what may have become stale since the last one.
    fn take_cache(&mut self, others: OtherWriters, is_reused: bool) -> WriterCache {
        let mut cache = std::mem::take(&mut self.cache);
        if !is_reused {
            // A new connection may lead to another database.
            return WriterCache::default();
        }
        match others {
            OtherWriters::Nobody => {}
            // A collector becomes a host's owner before it changes the host's rows. The cached rows of the hosts that
            // this collector still owns are therefore valid, and only the owners must be read again.
            OtherWriters::Collectors => cache.invalidate_ownership(),
            OtherWriters::Unknown => cache.forget(),
        }
        cache.clear_if_full();
        cache
    }

    /// Prolongs or ends an overload, given who has written before the lock was acquired.
    fn update_overload(&mut self, others: OtherWriters, locked_at: Instant) {
        match others {
            OtherWriters::Nobody => {}
            OtherWriters::Collectors => {
                let has_waited_long = locked_at > self.began_at + LOCK_WAIT_MAX;
                if has_waited_long {
                    self.overload.note_lock_wait(locked_at);
                }
            }
            // The database may have been restored, so no owner can be trusted to store its hosts' frames.
            OtherWriters::Unknown => self.overload = Overload::default(),
        }
    }

    /// Records that a transaction had a backlog, and warns if the backlogs amount to an overload.
    fn note_backlog(&mut self, now: Instant) {
        self.overload.note_backlog(now);
        if self.overload.is_sustained(now) {
            warn_of_overload(now);
        }
    }

    /// Commits the transaction if `result` is Ok, and otherwise rolls it back. The cache is kept only after a
    /// successful commit.
    pub(crate) async fn commit_or_roll_back<T>(
        &mut self,
        mut transaction: Transaction,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let result = match result {
            Ok(value) => commit(&mut transaction).await.map(|()| value),
            Err(error) => Err(error),
        };
        self.first_samples = transaction.first_samples;
        self.ended_at = clock::now();
        if transaction.has_backlog {
            self.note_backlog(self.ended_at);
        }
        if result.is_ok() {
            self.cache = transaction.cache;
            self.cache.end_transaction();
        }
        // If `result` is an error, this rolls the transaction back or drops the connection.
        self.connection.put_back(transaction.session, result).await
    }

    /// Rolls back the transaction of a dry run.
    pub(crate) async fn roll_back<T>(
        &mut self,
        mut transaction: Transaction,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let undone = transaction
            .session
            .rollback("failed to roll back the dry run")
            .await;
        // The operation's own error takes precedence over that of the rollback.
        let result = result.and_then(|value| undone.map(|()| value));
        self.connection.put_back(transaction.session, result).await
    }

    /// Closes the connection.
    pub(crate) async fn close(&mut self) {
        self.connection.close().await;
    }
}

/// Queues a part whose data the database has rejected for another attempt: whole, split in half, or, if it is a single
/// message, for the quarantine. The message is given up only if the database has rejected its quarantine row too.
fn retry_or_give_up(
    part: BatchPart,
    error: &StoreError,
    parts: &mut BatchParts,
    report: &mut StoreReport,
) {
    let index = part.range.start;
    let message = Chain(error).to_string();
    let will_retry = parts.retry_refused(part, is_foreign_key_error(error), &message);
    if !will_retry {
        report.refused.push((index, RowRefusal::DatabaseRefused));
        report.quarantine_dropped += 1;
    }
}

/// Logs the overload at most once in ten seconds, with the number of warnings that were suppressed meanwhile.
fn warn_of_overload(now: Instant) {
    // The warning concerns no particular host, so one rate limit covers all of them.
    let no_subject = "";
    if let Some(suppressed) = now_and_then("overload", no_subject, now) {
        tracing::warn!(
            suppressed,
            "the database is overloaded; leaving each host to one collector, so a brief change may go unrecorded"
        );
    }
}

/// Commits. Unless all caches must be cleared, the write is marked as a collector's, which lets the other collectors
/// keep their caches.
async fn commit(transaction: &mut Transaction) -> Result<(), StoreError> {
    let session = &mut transaction.session;
    if !transaction.invalidates_caches {
        session.mark_as_collector(&transaction.collector);
    }
    session.commit("failed to commit the transaction").await
}

/// What is read at the start of a write transaction.
struct TransactionStart {
    /// Who has written since this connection's last transaction.
    others: OtherWriters,
    /// The database's clock after the lock was acquired.
    now: i64,
    history_origin: HistoryOrigin,
}

/// Begins a write transaction. The origin of the history is queried only if it is not known yet.
async fn begin_and_read_state(
    session: &mut DbSession,
    durability: Durability,
    known_origin: Option<HistoryOrigin>,
) -> Result<TransactionStart, StoreError> {
    session.set_durability(durability).await?;
    let others = session
        .begin_write("failed to start a write transaction")
        .await?;
    let history_origin = match known_origin {
        Some(origin) => origin,
        None => read_history_origin(session).await?,
    };
    Ok(TransactionStart {
        others,
        now: session.now().await?,
        history_origin,
    })
}

async fn read_history_origin(session: &mut DbSession) -> Result<HistoryOrigin, StoreError> {
    if schema::is_taken_over(session).await? {
        Ok(HistoryOrigin::TakenOver)
    } else {
        Ok(HistoryOrigin::Created)
    }
}
