//! Owns the writer connection and its cache, and begins and ends transactions.
//!
//! A batch is one transaction unless the database rejects individual rows; then it is bisected.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::cache::WriterCache;
use super::report::StoreReport;
use super::transaction::Transaction;
use crate::clock;
use crate::config::HistorySettings;
use crate::log::Chain;
use crate::model::{Received, Shared};
use crate::storage::connection::ManagedConnection;
use crate::storage::error::{StoreError, is_about_a_missing_row, is_about_data};
use crate::storage::plan::bisect::BatchParts;
use crate::storage::plan::downsampling::Downsampling;
use crate::storage::plan::first_samples::FirstSamples;
use crate::storage::plan::listening::Receptions;
use crate::storage::plan::rows::RowRefusal;
use crate::storage::schema;
use crate::storage::session::{Access, DbSession, DbTarget, Durability};
use crate::wire::RepeatedFrame;

/// The connection, and what it remembers.
pub(crate) struct Writer {
    link: ManagedConnection,
    memory: WriterCache,
    /// The collector that heard what it stores; empty if none did.
    pub(crate) collector: String,
    /// How much history it writes.
    pub(crate) history: Shared<HistorySettings>,
    is_taken_over: Option<bool>,
    receptions: Arc<Mutex<Receptions>>,
    first_samples: FirstSamples,
    /// When the last transaction began and ended.
    began_at: Instant,
    ended_at: Instant,
}

impl Writer {
    /// Leaves connecting to the first batch.
    pub(crate) fn new(
        target: DbTarget,
        history: Shared<HistorySettings>,
        receptions: Arc<Mutex<Receptions>>,
    ) -> Self {
        let now = clock::now();
        Writer {
            link: ManagedConnection::new(target, Access::Write),
            memory: WriterCache::default(),
            collector: String::new(),
            history,
            is_taken_over: None,
            receptions,
            first_samples: FirstSamples::default().after(Duration::ZERO, Duration::MAX),
            began_at: now,
            ended_at: now,
        }
    }

    /// Connects.
    pub(crate) async fn connect(&mut self) -> Result<(), StoreError> {
        self.link.connect().await
    }

    /// Stores a batch in one transaction; in several where the engine refuses the data of single
    /// rows, so that each of these costs itself alone.
    pub(crate) async fn store(&mut self, batch: &[&Received]) -> Result<StoreReport, StoreError> {
        let mut report = StoreReport::default();
        let mut parts = BatchParts::of(batch.len());
        while let Some(part) = parts.take() {
            let before = report.clone();
            let mut transaction = self.begin().await?;
            let stored = transaction.store(batch, &part, &mut report).await;
            let Err(error) = self.end(transaction, stored).await else {
                continue;
            };
            if !is_about_data(&error) {
                return Err(error);
            }
            report = before;
            let (first, words) = (part.range.start, Chain(&error).to_string());
            if !parts.refused(part, is_about_a_missing_row(&error), &words) {
                report.refused.push((first, RowRefusal::DatabaseRefused));
                report.quarantine_dropped += 1;
            }
        }
        Ok(report)
    }

    /// Stores repeated frames in one transaction, or as an ordinary batch if the engine refuses some data.
    pub(crate) async fn store_repeats(
        &mut self,
        frames: &Arc<[RepeatedFrame]>,
    ) -> Result<(StoreReport, Vec<Received>), StoreError> {
        // No sender is told that these are stored, and the next collector heartbeat is synchronous.
        let mut transaction = self.begin_with(Durability::Deferred).await?;
        let stored = async {
            let (mut report, others) = transaction.store_repeats(Arc::clone(frames)).await?;
            let batch = Vec::from_iter(&others);
            if let Some(whole) = BatchParts::of(batch.len()).take() {
                transaction.store(&batch, &whole, &mut report).await?;
            }
            report.thins = transaction.thinning != Downsampling::default();
            Ok((report, others))
        };
        let stored = stored.await;
        match self.end(transaction, stored).await {
            Err(error) if is_about_data(&error) => {
                let all = Vec::from_iter(frames.iter().flat_map(RepeatedFrame::readings));
                Ok((self.store(&Vec::from_iter(&all)).await?, all))
            }
            result => result,
        }
    }

    /// Begins a transaction, which takes along what is remembered.
    pub(crate) async fn begin(&mut self) -> Result<Transaction, StoreError> {
        self.begin_with(Durability::Synchronous).await
    }

    async fn begin_with(&mut self, durability: Durability) -> Result<Transaction, StoreError> {
        let busy = self.ended_at.saturating_duration_since(self.began_at);
        self.began_at = clock::now();
        let idle = self.began_at.saturating_duration_since(self.ended_at);
        let (mut session, is_known) = self.link.take().await?;
        let known = self.is_taken_over.filter(|_| is_known);
        let (others_wrote, now, is_taken_over) = match begin(&mut session, durability, known).await
        {
            Ok(begun) => begun,
            Err(error) => {
                // It may have been about to say that others wrote.
                self.memory.forget();
                return self.link.put_back(session, Err(error)).await;
            }
        };
        self.is_taken_over = Some(is_taken_over);
        let mut memory = std::mem::take(&mut self.memory);
        if !is_known {
            memory = WriterCache::default();
        } else if others_wrote {
            memory.forget();
        }
        memory.make_room();
        Ok(Transaction {
            engine: session.engine(),
            session,
            now,
            // Looked at after it: whatever stops us in between makes readings older, never younger.
            ahead: now.saturating_sub(clock::utc().unix_micros()),
            memory,
            collector: self.collector.clone(),
            receptions: Arc::clone(&self.receptions),
            thinning: self.history.get().interval(is_taken_over).into(),
            first_samples: self.first_samples.after(busy, idle),
        })
    }

    /// Commits a transaction that came to this, or gives it up. Only now is it certain that what it learned is so:
    /// else nothing is remembered.
    pub(crate) async fn end<T>(
        &mut self,
        mut transaction: Transaction,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let result = match result {
            Ok(value) => {
                let committed = transaction
                    .session
                    .commit("failed to commit the transaction")
                    .await;
                committed.map(|()| value)
            }
            Err(error) => Err(error),
        };
        (self.first_samples, self.ended_at) = (transaction.first_samples, clock::now());
        if result.is_ok() {
            self.memory = transaction.memory;
        }
        self.link.put_back(transaction.session, result).await
    }

    /// Undoes a transaction that was only to show what it would come to.
    pub(crate) async fn undo<T>(
        &mut self,
        mut transaction: Transaction,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let undone = transaction
            .session
            .rollback("failed to roll back the dry run")
            .await;
        let result = result.and_then(|value| undone.map(|()| value));
        self.link.put_back(transaction.session, result).await
    }

    /// Closes the connection.
    pub(crate) async fn close(&mut self) {
        self.link.close().await;
    }
}

/// Whether others have written, the database's clock, taken once the lock is held, and whether the database was taken over
/// from Ceilometer, if that isn't known.
async fn begin(
    session: &mut DbSession,
    durability: Durability,
    is_taken_over: Option<bool>,
) -> Result<(bool, i64, bool), StoreError> {
    session.set_durability(durability).await?;
    let others_wrote = session
        .begin_write("failed to start a write transaction")
        .await?;
    let is_taken_over = match is_taken_over {
        Some(known) => known,
        None => schema::is_taken_over(session).await?,
    };
    Ok((others_wrote, session.now().await?, is_taken_over))
}
