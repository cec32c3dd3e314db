//! Writes queued readings to the database in batches.
//!
//! A reading is stored both as history and as current state. Failover depends on the current state, so when the writer
//! falls behind, it updates the current state first and writes the history later.
//!
//! Most readings never pass through the queue. Most frames repeat the one before, and the database's quiet route keeps
//! these in memory. The writer records their arrival by advancing the watermarks.
//!
//! The collector also sends numbered heartbeats to itself through the queue (see `heartbeat`). A heartbeat is complete
//! once the work that carries it is stored.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_app::Stop;
use ha_db::error::is_conflict;
use ha_db::{Database, HeldBack, IdentityConflict, RowRefusal, StoreError, StoreReport};
use ha_model::{Received, Shared, Standing, meters};
use ha_support::backoff::Backoff;
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use ha_support::metrics::metrics;
use ha_wire::RepeatedFrame;

use super::health::CollectorHealth;
use super::heartbeat::Heartbeat;
use crate::receiver::frontier::{Frontier, Position};
use crate::receiver::intake::{DROPPED, Outlet, Work};
use crate::receiver::latest_state::newest_of;
use crate::receiver::receipt::Receipt;
use crate::receiver::write_queue::{Batch, Limits, STATE_AFTER, States, portions};

/// The initial pause after a failed write. It doubles up to `RETRY_LONGEST`.
const RETRY_FIRST: Duration = Duration::from_millis(40);
const RETRY_LONGEST: Duration = Duration::from_secs(1);
/// Two collectors that write the same rows conflict now and then, and a retry normally succeeds. A conflict therefore
/// counts as an error only after this many failed attempts.
const ROUTINE_CONFLICTS: u32 = 4;
/// The maximum pause between retries during shutdown.
const RETRY_LONGEST_AT_END: Duration = Duration::from_millis(100);
/// Time after the start of shutdown from which failed writes are no longer retried. A retry could wait for a database
/// lock beyond [`ha_app::DRAIN_LIMIT`], and the process would then exit without logging the lost readings.
const GIVE_UP_AFTER: Duration = Duration::from_secs(2);

/// The longest time between two advances of the watermarks. They normally advance with each collector heartbeat, every
/// 0.75 s, so this limit matters only if no heartbeat arrives.
const ADVANCE_AFTER: Duration = Duration::from_millis(1100);

/// Maximum number of undecoded frames that are decoded and stored in one transaction. The quiet route hands back the
/// frames that a watermark cannot account for, and these are stored as ordinary readings.
const FRAMES_PER_BATCH: usize = 512;

metrics! {
    /// Metrics of database writes.
    METRICS:
    BATCH_SIZE = Histogram::new("ceilometer_ha_batch_size", &[], "Readings per database batch")
        .buckets(&[1.0, 2.0, 5.0, 10.0, 50.0, 100.0, 500.0, 1000.0]);
    LAG = Histogram::new("ceilometer_ha_store_lag_seconds", &[],
        "Time from receiving a batch's first message to committing the batch")
        .buckets(&[0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0, 30.0]);
    DURATION = Histogram::new("ceilometer_ha_store_duration_seconds", &[],
        "Duration of batch writes, including failed ones")
        .buckets(&[0.001, 0.005, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0, 30.0]);
    COMMIT_AGE = Age::new("ceilometer_ha_commit_age_seconds", &[],
        "Time since the last committed batch, or since startup");
    ERRORS = Counter::new("ceilometer_ha_store_errors_total", &[],
        "Batch writes that failed and were retried");
    READINGS = Counter::new("ceilometer_ha_readings_total", &["result"],
        "Readings by result: stored, duplicate or refused. Under overload, readings left to another collector count \
         as duplicate. Stored readings also count as late if they enter only history, or as thinned if they update \
         only the current state (see history_interval)")
        .last_label_is(|| vec!["stored", "duplicate", "late", "thinned", "refused"]);
    HELD_BACK = Counter::new("ceilometer_ha_readings_history_only_total", &["reason"],
        "Readings stored as history without updating current state, by reason: backlog (delayed in a queue), ancient (timestamp too old), future (timestamp ahead), retired (agent run ended by an operator)")
        .last_label_is(|| HeldBack::ALL.map(HeldBack::as_str).into());
    REFUSED = Counter::new("ceilometer_ha_readings_refused_total", &["reason"],
        "Readings refused as invalid for storage, by reason")
        .last_label_is(|| RowRefusal::ALL.iter().map(|refusal| refusal.as_str()).collect());
    MOVED = Counter::new("ceilometer_ha_states_moved_total", &[],
        "Updates of the current state of a meter and resource");
    MOVED_AHEAD = Counter::new("ceilometer_ha_states_moved_ahead_total", &[],
        "Current-state updates written ahead of a history backlog");
    GAPS_CLOSED = Counter::new("ceilometer_ha_gaps_closed_total", &[],
        "Gaps in an agent's sequence numbers dropped at the tracking limit; late readings in them count as duplicates");
    QUARANTINED = Gauge::new("ceilometer_ha_quarantined_messages", &[],
        "Invalid messages in the database's quarantine table (at most 1,000), as of the last batch that changed it");
    QUARANTINE_DROPPED = Counter::new("ceilometer_ha_quarantine_dropped_total", &[],
        "Invalid messages discarded because the quarantine was full or could not store them");
}

/// Stores the readings from the intake queue.
pub(super) struct BatchWriter {
    pub(super) database: Arc<Database>,
    pub(super) health: Arc<CollectorHealth>,
    pub(super) limits: Shared<Limits>,
    pub(super) heartbeat: Heartbeat,
    pub(super) stop: Stop,
}

/// The error of a write that kept failing during shutdown, and is no longer retried.
struct Abandoned;

/// What the writer remembers from one unit of work to the next.
struct LoopState {
    /// The pauses after failed state updates.
    state_backoff: Backoff,
    /// Whether the database omits some readings from history, according to its report on the last batch.
    is_downsampled: bool,
    /// When the watermarks must advance, even if no work requires it.
    watermarks_due_at: Instant,
}

impl BatchWriter {
    /// Runs until the queue is closed and drained, or until a write is abandoned during shutdown.
    pub(super) async fn run(self, queue: Outlet) {
        QUARANTINED.set(&[], 0_u32);
        if self.run_until_closed(&queue).await.is_err() {
            let in_queue = queue.count_without_broker_copy();
            let in_quiet_route = self.database.kept_readings();
            record_shutdown_loss(in_queue + in_quiet_route);
        }
        self.database.close().await;
    }

    /// Stores work from the queue until the queue is closed and empty.
    async fn run_until_closed(&self, queue: &Outlet) -> Result<(), Abandoned> {
        let mut state = LoopState {
            state_backoff: Backoff::new(RETRY_FIRST, RETRY_LONGEST),
            is_downsampled: false,
            watermarks_due_at: clock::now() + ADVANCE_AFTER,
        };
        loop {
            let is_downsampled = state.is_downsampled;
            let next = queue.next(|| self.current_limits(is_downsampled));
            let waited = tokio::time::timeout_at(state.watermarks_due_at.into(), next).await;
            match waited {
                Ok(Some(work)) => self.handle_work(work, queue, &mut state).await?,
                // The queue is closed and empty.
                Ok(None) => break,
                // There is no work, but the watermarks are due.
                Err(_) => {
                    let frames = self.advance_watermarks(queue).await?;
                    state.watermarks_due_at = clock::now() + ADVANCE_AFTER;
                    self.store_readings(None, frames, queue, &mut state).await?;
                }
            }
        }

        // No more frames will arrive, so account for those that the quiet route still keeps.
        self.database.quiet_route().close();
        let frames = self.advance_watermarks(queue).await?;
        if !frames.is_empty() {
            self.commit_in_host_order(None, frames, queue).await?;
        }
        Ok(())
    }

    /// Stores one unit of work, after anything that must be stored before it.
    async fn handle_work(
        &self,
        work: Work,
        queue: &Outlet,
        state: &mut LoopState,
    ) -> Result<(), Abandoned> {
        // The frames that the watermarks could not account for. They are stored together with this work.
        let mut frames = Vec::new();
        if needs_watermarks_first(&work) || clock::now() >= state.watermarks_due_at {
            let Ok(unaccounted) = self.advance_watermarks(queue).await else {
                record_shutdown_loss(count_lost_if_abandoned(&work));
                return Err(Abandoned);
            };
            frames = unaccounted;
            state.watermarks_due_at = clock::now() + ADVANCE_AFTER;
        }

        match work {
            Work::Batch(batch) => self.store_readings(Some(batch), frames, queue, state).await,
            Work::States(update) => self.handle_state_update(update, frames, queue, state).await,
        }
    }

    /// Stores `frames` and any queued readings that must come first, and then the state update.
    async fn handle_state_update(
        &self,
        update: States,
        mut frames: Vec<RepeatedFrame>,
        queue: &Outlet,
        state: &mut LoopState,
    ) -> Result<(), Abandoned> {
        // A state update from RabbitMQ may be newer than readings of the same host that are still queued. A reading
        // that is stored after a newer one records no change of state, so the queued readings are stored first. This
        // is needed only with downsampling. Without it, the state update already includes the queued readings.
        let mut earlier = None;
        if state.is_downsampled
            && let Some((earlier_batch, earlier_frames)) = queue.take_overtaken_by(&update)
        {
            earlier = Some(earlier_batch);
            frames.extend(earlier_frames);
        }
        let stored = self.store_readings(earlier, frames, queue, state).await;
        if stored.is_err() {
            record_shutdown_loss(update.count_without_history());
            return Err(Abandoned);
        }
        self.store_or_requeue_states(update, queue, &mut state.state_backoff)
            .await;
        Ok(())
    }

    /// Stores a batch and undecoded frames, unless there are neither, and records the commit.
    async fn store_readings(
        &self,
        batch: Option<Batch>,
        frames: Vec<RepeatedFrame>,
        queue: &Outlet,
        state: &mut LoopState,
    ) -> Result<(), Abandoned> {
        if batch.is_none() && frames.is_empty() {
            return Ok(());
        }
        let report = self.commit_in_host_order(batch, frames, queue).await?;
        state.is_downsampled = report.is_downsampled;
        queue.record_commit(clock::now());
        Ok(())
    }

    /// Stores a batch together with undecoded frames, so that no reading is stored after a newer one of its host.
    /// Returns the report of the last transaction.
    async fn commit_in_host_order(
        &self,
        batch: Option<Batch>,
        mut frames: Vec<RepeatedFrame>,
        queue: &Outlet,
    ) -> Result<StoreReport, Abandoned> {
        let now = clock::now();
        let mut batch = batch.unwrap_or_else(|| Batch::empty(now));
        // Take the older readings of the same hosts out of the queue, so that this batch does not overtake them.
        queue.add_earlier_readings(&mut batch, &mut frames);
        frames.sort_by_key(Position::of_frame);
        // If there are too many frames for one transaction, store the oldest ones first, in chunks.
        while frames.len() > FRAMES_PER_BATCH {
            let chunk = take_oldest_chunk(&mut frames, &mut batch, now);
            if self.commit_batch(chunk).await.is_err() {
                let in_frames: usize = frames.iter().map(|frame| frame.measurements.len()).sum();
                record_shutdown_loss(in_frames + batch.count_without_receipt());
                return Err(Abandoned);
            }
        }
        // The batch's RabbitMQ receipts and its collector heartbeat go with the last transaction, because both confirm
        // that everything in the batch is stored.
        let last = Batch::of_frames(&frames, now).merged_with(batch);
        self.commit_batch(last).await
    }

    /// Advances the watermarks over the frames that the quiet route keeps in memory. Returns the frames that no
    /// watermark can account for, which the caller must store as ordinary readings.
    async fn advance_watermarks(&self, queue: &Outlet) -> Result<Vec<RepeatedFrame>, Abandoned> {
        if !self.database.keeps_frames() {
            return Ok(Vec::new());
        }
        let size = self.database.kept_readings();
        let advance = || self.database.advance_watermarks();
        // If this write is abandoned, `run` counts the kept readings as lost.
        let advanced = self.write_with_retries(size, clock::now(), advance).await?;
        let now = clock::now();
        queue.record_commit(now);
        self.record_frames(advanced.arrivals.iter().map(|arrival| &*arrival.frame), now);
        // Kept frames are not decoded, so there are no messages that the report's refusals could refer to.
        let no_messages: &[Received] = &[];
        record_report(&advanced.report, no_messages, &self.health, now);
        DROPPED.add(&["queue_full"], advanced.lost);
        Ok(advanced.returned)
    }

    /// Records the reporters and clock offsets of frames.
    fn record_frames<'f>(&self, frames: impl Iterator<Item = &'f RepeatedFrame>, now: Instant) {
        let mut reporters = self.health.reporters();
        for frame in frames {
            if let Some((last, arrived_at)) = frame.measurements.last() {
                reporters.record_reading(&frame.reporter, last.observed_at, *arrived_at, now);
            }
        }
    }

    /// Returns the current batch limits. If history is downsampled, batches consist mostly of current-state
    /// updates. In that case, current state is not written separately ahead of the batches.
    fn current_limits(&self, is_downsampled: bool) -> Limits {
        let configured = *self.limits.get();
        if is_downsampled {
            Limits {
                timeout: configured.timeout.min(STATE_AFTER),
                states_first: false,
                ..configured
            }
        } else {
            configured
        }
    }

    /// Stores a batch, and settles its receipts only after the commit.
    async fn commit_batch(&self, batch: Batch) -> Result<StoreReport, Abandoned> {
        let size = batch.messages.len();
        let store = || self.database.store(&batch.messages);
        let Ok(report) = self.write_with_retries(size, batch.since, store).await else {
            record_shutdown_loss(batch.count_without_receipt());
            return Err(Abandoned);
        };
        let heartbeat = batch.heartbeat;
        let Batch {
            messages, receipts, ..
        } = batch;
        receipts.into_iter().for_each(Receipt::settle);
        self.heartbeat.mark_completed(heartbeat);
        let now = clock::now();
        record_reporters(&messages, &self.health, now);
        record_report(&report, &messages, &self.health, now);
        Ok(report)
    }

    /// Retries `store` until it succeeds, so that no readings are lost because of a full disk or a database lock.
    /// Gives up only when the shutdown timeout expires.
    ///
    /// The other arguments are for metrics and logs. `size` is the number of readings in the write, and `since` is when
    /// the first of them arrived.
    async fn write_with_retries<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        size: usize,
        since: Instant,
        store: impl Fn() -> F,
    ) -> Result<T, Abandoned> {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_LONGEST);
        loop {
            let started = clock::now();
            // The start and end are recorded so that the health checks notice a write that hangs.
            self.health.readiness().record_write_start(started);
            let result = store().await;
            self.health.readiness().record_write_end();
            let at = clock::now();
            DURATION.observe(&[], at.saturating_duration_since(started));
            match result {
                Ok(value) => {
                    BATCH_SIZE.observe(&[], size);
                    LAG.observe(&[], at.saturating_duration_since(since));
                    COMMIT_AGE.restart(&[], at);
                    record_success(&self.health, at);
                    return Ok(value);
                }
                Err(error) => self.record_failure(size, &error, &backoff, at),
            }
            if self.is_shutdown_timeout_over(at) {
                return Err(Abandoned);
            }
            self.back_off(&mut backoff).await;
        }
    }

    /// Stores the newest of these states ahead of the history backlog. If the write fails, the states are returned to
    /// the queue.
    async fn store_or_requeue_states(&self, states: States, queue: &Outlet, backoff: &mut Backoff) {
        let (newest, older) = newest_of(states.readings());
        if newest.is_empty() {
            self.heartbeat.mark_completed(states.heartbeat);
            return;
        }
        self.health.readiness().record_write_start(clock::now());
        let result = self.commit_states(&newest, &older, queue).await;
        self.health.readiness().record_write_end();
        let now = clock::now();
        match result {
            Ok(moved) => {
                backoff.worked();
                self.heartbeat.mark_completed(states.heartbeat);
                tracing::debug!(
                    readings = newest.len(),
                    moved,
                    "stored current state ahead of the history backlog"
                );
                MOVED.add(&[], moved);
                MOVED_AHEAD.add(&[], moved);
                record_success(&self.health, now);
            }
            Err(error) => {
                self.record_failure(newest.len(), &error, backoff, now);
                if self.is_shutdown_timeout_over(now) {
                    record_shutdown_loss(states.count_without_history());
                    return;
                }
                let without_room = queue.requeue_states(states);
                DROPPED.add(&["state_lost"], without_room);
                self.back_off(backoff).await;
            }
        }
    }

    /// Writes the `newest` readings as current state, in transactions of limited size. Returns the number of updated
    /// states.
    async fn commit_states(
        &self,
        newest: &[Arc<Received>],
        older: &[Arc<Received>],
        queue: &Outlet,
    ) -> Result<u64, StoreError> {
        let mut moved = 0;
        for portion in portions(newest) {
            // Only the newest reading becomes the current state. The older readings are passed too, because the
            // database needs them to work out how long the value has been unchanged.
            let readings = [portion, older].concat();
            moved += self.database.store_states(&readings).await?;
            queue.record_commit(clock::now());
        }
        Ok(moved)
    }

    /// Logs and counts a failed write, which will be retried.
    fn record_failure(&self, size: usize, error: &StoreError, backoff: &Backoff, now: Instant) {
        let why = Chain(error).to_string();
        let is_routine_conflict = is_conflict(error) && backoff.failures() < ROUTINE_CONFLICTS;
        if is_routine_conflict {
            // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
            if let Some(kept_back) = now_and_then("store_conflict", "", now) {
                tracing::info!(
                    size,
                    why,
                    kept_back,
                    "a batch conflicted with another writer; retrying"
                );
            }
            return;
        }
        ERRORS.inc(&[]);
        if let Some(kept_back) = now_and_then("store_failed", "", now) {
            tracing::error!(size, kept_back, "failed to store a batch: {why}; retrying");
        }
        self.health.readiness().record_write_failure(why, now);
    }

    fn is_shutdown_timeout_over(&self, now: Instant) -> bool {
        let since = self.stop.since();
        since.is_some_and(|since| now >= since + GIVE_UP_AFTER)
    }

    /// Sleeps before the next attempt, and only briefly during shutdown.
    async fn back_off(&self, backoff: &mut Backoff) {
        let pause = match self.stop.since() {
            Some(_) => backoff.pause().min(RETRY_LONGEST_AT_END),
            None => backoff.pause(),
        };
        tokio::time::sleep(pause).await;
    }
}

/// Removes the first [`FRAMES_PER_BATCH`] frames and decodes them into a batch of their own.
///
/// `rest` is stored after that batch. Any message in it that is older than one of these frames from the same host would
/// then come too late, so it is moved into the new batch too.
fn take_oldest_chunk(frames: &mut Vec<RepeatedFrame>, rest: &mut Batch, now: Instant) -> Batch {
    let oldest: Vec<RepeatedFrame> = frames.drain(..FRAMES_PER_BATCH).collect();
    let frontier = Frontier::of(&[], &oldest);
    let mut chunk = Batch::of_frames(&oldest, now);
    let earlier = rest
        .messages
        .extract_if(.., |message| frontier.overtakes_message(message));
    chunk.messages.extend(earlier);
    chunk
}

/// Records a successful write, and logs the recovery if writes were failing.
fn record_success(health: &CollectorHealth, now: Instant) {
    if let Some(since) = health.readiness().record_write_success() {
        let seconds = now.saturating_duration_since(since).as_secs();
        tracing::info!(seconds, "database writes recovered");
    }
}

/// Logs and counts messages lost at shutdown: they were not stored and have no copy in RabbitMQ.
fn record_shutdown_loss(messages: usize) {
    if messages > 0 {
        DROPPED.add(&["shutdown"], messages);
        tracing::error!(
            messages,
            "dropped messages that could not be stored before the shutdown timeout"
        );
    }
}

/// Records the reporters and clock offsets of stored readings. If a reading has no arrival time, the current time is
/// used.
fn record_reporters(messages: &[Arc<Received>], health: &CollectorHealth, now: Instant) {
    let wall = clock::utc();
    let mut reporters = health.reporters();
    for message in messages {
        if let Some(identity) = &message.identity
            && let Some(observed) = message.timestamp
            && message.evidence.standing == Standing::Live
        {
            let arrived_at = message.arrived_at.unwrap_or(wall);
            reporters.record_reading(&identity.reporter, observed, arrived_at, now);
        }
    }
}

/// The number of messages that are lost if this work is abandoned. Messages that RabbitMQ will redeliver are not
/// counted, nor are readings that are also still in the queue.
fn count_lost_if_abandoned(work: &Work) -> usize {
    match work {
        Work::Batch(batch) => batch.count_without_receipt(),
        Work::States(states) => states.count_without_history(),
    }
}

/// Whether the watermarks must advance before this work is stored. There are two such cases:
///
/// - The work carries a collector heartbeat. Completing it declares that everything received earlier is stored, which
///   includes the frames that the quiet route keeps in memory.
/// - The work has a reading in which a host announces its shutdown. If an earlier frame of that host were recorded
///   afterwards, the host would appear to be sending again.
fn needs_watermarks_first(work: &Work) -> bool {
    let is_shutdown = |message: &Arc<Received>| message.meter.name == meters::SHUTDOWN.name;
    match work {
        Work::Batch(batch) => batch.heartbeat.is_some() || batch.messages.iter().any(is_shutdown),
        Work::States(states) => states.heartbeat.is_some() || states.readings().any(is_shutdown),
    }
}

/// Updates the metrics from a batch's report, and logs conflicts and readings that were not stored.
fn record_report(
    report: &StoreReport,
    messages: &[impl Borrow<Received>],
    health: &CollectorHealth,
    now: Instant,
) {
    tracing::debug!(?report, "batch stored");
    // Each reading counts once, except that `late` and `thinned` readings also count as `stored`.
    READINGS.add(&["stored"], report.stored);
    READINGS.add(&["duplicate"], report.duplicates);
    READINGS.add(&["late"], report.late);
    READINGS.add(&["thinned"], report.thinned);
    for (reason, readings) in HeldBack::ALL.into_iter().zip(report.held_back) {
        HELD_BACK.add(&[reason.as_str()], readings);
    }
    MOVED.add(&[], report.moved);
    GAPS_CLOSED.add(&[], report.closed_gaps);
    if let Some(size) = report.quarantine_size {
        QUARANTINED.set(&[], size);
    }
    let dropped = report.quarantine_dropped;
    QUARANTINE_DROPPED.add(&[], dropped);
    if dropped > 0
        && let Some(kept_back) = now_and_then("quarantine_dropped", "", now)
    {
        tracing::warn!(
            dropped,
            kept_back,
            "the quarantine is full; dropped its oldest messages: see compute-ha quarantine list"
        );
    }
    log_conflicts(report, health, now);
    record_refusals(report, messages, now);
}

/// Logs each host name that two agents have begun to share.
fn log_conflicts(report: &StoreReport, health: &CollectorHealth, now: Instant) {
    for conflict in &report.conflicts {
        let IdentityConflict {
            reporter,
            epoch,
            rival_epoch,
        } = conflict;
        if health.reporters().record_conflict(reporter, now) {
            tracing::error!(
                observer = reporter,
                epoch,
                rival_epoch,
                "two agents use the same host name; the host's state is unknown until one is stopped or renamed"
            );
        }
    }
}

/// Logs and counts the readings that were refused as invalid for storage.
fn record_refusals(report: &StoreReport, messages: &[impl Borrow<Received>], now: Instant) {
    for (index, refusal) in &report.refused {
        let reason = refusal.as_str();
        READINGS.inc(&["refused"]);
        REFUSED.inc(&[reason]);
        if let Some(kept_back) = now_and_then(reason, "", now) {
            let message = messages.get(*index);
            let resource = message.map_or("", |message| message.borrow().resource_id.as_str());
            tracing::warn!(
                reason,
                kept_back,
                "reading not stored: {refusal} (resource {resource:?})"
            );
        }
    }
}
