//! Stores frames that repeat their predecessor.
//!
//! This is a fast path with the same result as [`Transaction::store`]. A frame that does more than refresh its host's
//! cached states is passed to that method instead. A second thread computes the rows while the database writes the
//! earlier ones.

use std::mem::take;
use std::sync::Arc;

use foldhash::HashSet;
use tokio::sync::mpsc;

use super::repeat_planner::{Chunk, RepeatPlanner};
use super::report::{StoreReport, StoredRepeats};
use super::state::{KEY_USES, OBSERVERS, PATHS, SHARED_ROUNDS, STATES};
use super::transaction::{SEEN, Transaction};
use crate::db::error::StoreError;
use crate::db::plan::batch::distinct;
use crate::db::plan::bisect::BatchParts;
use crate::db::plan::downsampling::Downsampling;
use crate::db::plan::ownership::Repeats;
use crate::db::plan::rows;
use crate::db::schema::layout::Layout;
use crate::db::session::intact;
use crate::model::Received;
use crate::transport::wire::RepeatedFrame;

/// How many chunks, of about 1 MB each, the planner may be ahead of the database.
const CHUNKS_AHEAD: usize = 8;

impl Transaction {
    /// Stores the frames that are not left to other collectors.
    pub(super) async fn store_repeats(
        &mut self,
        repeats: &Repeats,
    ) -> Result<StoredRepeats, StoreError> {
        let mut remaining = self.leave_to_owners(repeats).await?;
        let registered = self
            .take_registered(repeats, &mut remaining.to_store)
            .await?;
        let frames = Arc::clone(&repeats.frames);
        let (mut report, mut decoded) = self.refresh(frames, remaining.to_store).await?;
        decoded.extend(registered);
        let batch = Vec::from_iter(&decoded);
        if let Some(whole) = BatchParts::of(batch.len()).take() {
            self.store(&batch, &whole, &mut report).await?;
        }
        report.duplicates += remaining.duplicates;
        report.thins = self.downsampling != Downsampling::default();
        Ok(StoredRepeats {
            report,
            decoded,
            waiting: remaining.waiting,
        })
    }

    /// Removes the frames of hosts with open registrations, which only [`Self::store`] closes, and decodes them.
    async fn take_registered(
        &mut self,
        repeats: &Repeats,
        indexes: &mut Vec<usize>,
    ) -> Result<Vec<Received>, StoreError> {
        if self.layout != Layout::Quiet {
            return Ok(Vec::new());
        }
        let frame = |index: usize| repeats.frames.get(index);
        let hosts = distinct(
            indexes
                .iter()
                .filter_map(|it| Some(frame(*it)?.observer.as_str())),
        );
        let hosts = HashSet::from_iter(self.registered_hosts(&hosts).await?);
        let taken = indexes.extract_if(.., |it| {
            frame(*it).is_some_and(|it| hosts.contains(&it.observer))
        });
        Ok(taken
            .filter_map(frame)
            .flat_map(RepeatedFrame::readings)
            .collect())
    }

    /// Of the frames at these indexes, stores those that only refresh their states. Returns the decoded readings of the
    /// others.
    async fn refresh(
        &mut self,
        frames: Arc<[RepeatedFrame]>,
        indexes: Vec<usize>,
    ) -> Result<(StoreReport, Vec<Received>), StoreError> {
        // After an error the cache is not put back. A failed transaction discards it anyway.
        let planner = RepeatPlanner {
            cache: take(&mut self.cache),
            now: self.now,
            ahead: self.ahead,
            collector: self.collector.clone(),
            receptions: Arc::clone(&self.receptions),
            downsampling: self.downsampling,
            first_samples: self.first_samples,
            report: StoreReport::default(),
            samples: Vec::new(),
            others: Vec::new(),
        };
        let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
        let planning = tokio::task::spawn_blocking(move || {
            let frames = indexes.iter().filter_map(|index| frames.get(*index));
            planner.plan(frames.collect(), |chunk| sender.blocking_send(chunk).ok())
        });
        while let Some(chunk) = chunks.recv().await {
            self.put_chunk(chunk).await?;
        }
        let planner = planning.await.ok().flatten().ok_or(());
        let planner = intact("ha_state", "a cached frame layout", planner)?;
        (self.cache, self.first_samples) = (planner.cache, planner.first_samples);
        let samples = rows::rows_of(&Vec::from_iter(&planner.samples), &mut Vec::new());
        self.put_history(&Vec::from_iter(&samples)).await?;
        Ok((planner.report, planner.others))
    }

    async fn put_chunk(&mut self, chunk: Chunk) -> Result<(), StoreError> {
        self.session.put(&SHARED_ROUNDS, chunk.rounds).await?;
        self.session
            .put(&self.layout.table(&STATES), chunk.states)
            .await?;
        self.session
            .put(&self.layout.table(&OBSERVERS), chunk.observers)
            .await?;
        self.session
            .put(&self.layout.table(&PATHS), chunk.paths)
            .await?;
        self.session.put(&SEEN, chunk.seen).await?;
        self.session.put(&KEY_USES, chunk.key_uses).await
    }
}
