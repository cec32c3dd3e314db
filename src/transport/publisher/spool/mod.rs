//! A bounded on-disk queue of undelivered readings, one per publisher.
//!
//! [`Spool`] is the publisher's side and never blocks on the disk. All disk I/O happens in [`worker`], without holding
//! the shared lock.
//!
//! While the disk fails or hangs, a bounded number of rounds is kept in memory and sent from there. On overflow, the
//! oldest round that is not being written is dropped.
//!
//! Normally, an undelivered round moves through these stages: it waits in memory (`to_write`), the worker writes it to
//! disk as a record and later reads it back (`read_ahead`), the publisher takes it (`in_flight`), and after the
//! broker's confirmation the worker deletes the record.

pub mod disk;
pub mod events;
mod format1;
pub mod record;
pub mod store;
mod version;
pub mod worker;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_support::clock;
use parking_lot::{Condvar, Mutex, MutexGuard};

use self::events::{SpoolEvent, SpoolLoss, SpoolView};
use self::record::Position;
use self::store::Stats;
use super::amqp::backlog::{Backlog, Undelivered};
use super::queue::Batch;

/// Maximum number of readings written and synced at once, unless a single round has more. The rest follow immediately.
const GROUP_READINGS_MAX: usize = 4096;

/// Maximum number of rounds read ahead from disk.
pub const READY_MAX: usize = 64;

/// How long one worker task may take before the disk counts as hung. Pending rounds are then sent from memory.
pub const HANG_LIMIT: Duration = Duration::from_secs(2);

/// A callback that logs and counts spool events.
pub type Tell = Box<dyn Fn(SpoolEvent) + Send + Sync>;

/// One publisher's spool.
pub struct Spool {
    state: Mutex<State>,
    /// Wakes the worker when `state` changes.
    changed: Condvar,
    /// Maximum number of rounds held only in memory.
    rounds_max: usize,
    on_event: Tell,
}

/// The state that the publisher and the worker share.
#[derive(Default)]
struct State {
    /// Rounds that are only in memory, oldest first.
    to_write: VecDeque<Batch>,
    /// How many of the oldest rounds in `to_write` the worker is writing.
    being_written: usize,
    /// Rounds read ahead from disk that the publisher has not requested yet, oldest first. Each comes with the end
    /// position of its record.
    read_ahead: VecDeque<(Position, Batch)>,
    /// Rounds handed to the publisher and not yet confirmed as sent, in order.
    in_flight: VecDeque<InFlight>,
    /// The number assigned to the last round in `in_flight`. Numbering starts at 1.
    last_round_number: u64,
    /// All records before this position have been sent. The worker resets this field to `None` when it takes the value.
    sent_until: Option<Position>,
    /// The size and contents of the store on disk.
    stats: Stats,
    /// The age of the oldest record when the worker last accessed the disk.
    oldest_record: Option<MeasuredAge>,
    /// Whether the disk worked when the worker last used it.
    is_disk_working: bool,
    /// When the worker began its current task.
    busy_since: Option<Instant>,
    /// Whether the current disk failure has been reported, so that each failure and each recovery is reported only
    /// once.
    failure_is_reported: bool,
    is_closed: bool,
}

/// An age, and the time at which it was measured.
#[derive(Clone, Copy)]
struct MeasuredAge {
    age: Duration,
    measured_at: Instant,
}

/// A round that was handed to the publisher.
struct InFlight {
    /// The round number, which the publisher passes to [`Backlog::sent`].
    number: u64,
    /// The record's end position on disk, or `None` if the round is only in memory.
    end: Option<Position>,
    batch: Batch,
}

impl InFlight {
    fn is_only_in_memory(&self) -> bool {
        self.end.is_none()
    }
}

/// One unit of work for the I/O thread.
struct Task {
    /// Copies of the oldest rounds in `State::to_write`.
    rounds_to_write: Vec<Batch>,
    /// All records before this position have been sent and may be deleted.
    sent_until: Option<Position>,
    /// The number of rounds to read ahead.
    rounds_to_read: usize,
    /// Whether to attempt writing. After a failure, this is true only when a retry is due.
    may_write: bool,
    /// Whether the spool is closed.
    is_closed: bool,
}

impl Spool {
    /// Creates a spool that holds at most `rounds_max` rounds in memory. It is empty until its worker has read the
    /// disk.
    pub fn new(rounds_max: usize, on_event: Tell) -> Self {
        Spool {
            state: Mutex::default(),
            changed: Condvar::new(),
            rounds_max,
            on_event,
        }
    }

    /// Returns a snapshot of the spool. `works` is false until the worker has opened the disk.
    pub fn view(&self, now: Instant) -> SpoolView {
        let state = self.state.lock();
        let oldest = match state.oldest_record {
            Some(MeasuredAge { age, measured_at }) if state.stats.records > 0 => {
                Some(age + now.saturating_duration_since(measured_at))
            }
            _ => None,
        };
        SpoolView {
            bytes: state.stats.bytes,
            readings: state.stats.readings,
            oldest,
            waiting: state.rounds_only_in_memory(),
            works: state.is_disk_usable(now),
        }
    }

    /// Blocks until there is work or until `due`, the time at which failed operations are retried. `has_unread`
    /// indicates that the disk has more records to read.
    fn next_task(&self, due: Instant, has_unread: bool) -> Task {
        let mut state = self.state.lock();
        loop {
            let now = clock::now();
            let time_left = due.saturating_duration_since(now);
            // At shutdown, a failed disk gets one last attempt without waiting.
            let is_retry_due = time_left.is_zero() || state.is_closed;
            // After a failure, writing waits until the retry is due.
            let can_write = state.is_disk_working && !state.to_write.is_empty();
            // Refill the read-ahead buffer only once it is half empty.
            let can_read_ahead = has_unread && state.read_ahead.len() <= READY_MAX / 2;
            let has_work = can_write || can_read_ahead || state.deletable_until().is_some();
            if is_retry_due || has_work {
                return state.begin_task(is_retry_due, now);
            }
            self.changed.wait_for(&mut state, time_left);
        }
    }

    /// Records that the disk works, and reports the recovery if a failure had been reported.
    fn record_disk_working(&self) {
        let mut state = self.state.lock();
        state.is_disk_working = true;
        let has_recovered = state.failure_is_reported;
        state.failure_is_reported = false;
        drop(state);
        if has_recovered {
            (self.on_event)(SpoolEvent::Works);
        }
    }

    /// Records a disk error, and reports it if it is the first of an outage.
    fn record_disk_failure(&self, why: String) {
        let mut state = self.state.lock();
        state.is_disk_working = false;
        let is_new_failure = !state.failure_is_reported;
        state.failure_is_reported = true;
        drop(state);
        if is_new_failure {
            (self.on_event)(SpoolEvent::Failed(why));
        }
    }

    /// Releases the lock and wakes the worker. Also reports a hung disk, once, because a worker that is stuck in disk
    /// I/O cannot do so itself.
    fn wake_worker_and_report_hang(&self, mut state: MutexGuard<'_, State>, now: Instant) {
        let is_new_hang = state.is_hung(now) && !state.failure_is_reported;
        if is_new_hang {
            state.failure_is_reported = true;
        }
        drop(state);
        self.changed.notify_all();
        if is_new_hang {
            let why = format!("disk I/O has been blocked for {} s", HANG_LIMIT.as_secs());
            (self.on_event)(SpoolEvent::Failed(why));
        }
    }
}

/// The persistent backlog of a `notifier://` publisher. Rounds are kept until they are sent or expire, regardless of
/// the number of attempts. The spool reports its own losses, with their reasons.
impl Backlog for Arc<Spool> {
    fn put(&mut self, round: Undelivered, now: Instant) -> usize {
        let mut state = self.state.lock();
        state.to_write.push_back(round.batch);
        let mut dropped = 0;
        if state.rounds_only_in_memory() > self.rounds_max
            && let Some(oldest) = state.remove_oldest_not_being_written()
        {
            dropped = oldest.len();
        }
        self.wake_worker_and_report_hang(state, now);
        if dropped > 0 {
            (self.on_event)(SpoolEvent::Lost(SpoolLoss::Disk, dropped));
        }
        dropped
    }

    fn peek(&mut self, most: usize, now: Instant) -> Vec<(u64, Undelivered)> {
        let mut state = self.state.lock();
        // Rounds that were handed out but not yet sent are returned again, so fetch only the difference.
        while state.in_flight.len() < most
            && let Some(round) = state.take_next_round(now)
        {
            state.in_flight.push_back(round);
        }
        let rounds = state
            .in_flight
            .iter()
            .take(most)
            .map(|round| {
                let batch = round.batch.clone();
                // The spool has no retry limit, so it does not count attempts.
                (round.number, Undelivered { batch, tries: 0 })
            })
            .collect();
        // Wake the worker, because the read-ahead buffer has room again.
        self.wake_worker_and_report_hang(state, now);
        rounds
    }

    /// Forgets the rounds up to `number`, and asks the worker to delete their records.
    fn sent(&mut self, number: u64) {
        let state = &mut *self.state.lock();
        let count = state
            .in_flight
            .partition_point(|round| round.number <= number);
        for round in state.in_flight.drain(..count) {
            // A round that was sent from memory has no record to delete.
            if round.is_only_in_memory() {
                continue;
            }
            state.sent_until = state.sent_until.max(round.end);
            // Update the statistics now, so that `len` is right before the worker has deleted the record.
            state.stats.records = state.stats.records.saturating_sub(1);
            state.stats.readings = state.stats.readings.saturating_sub(round.batch.len());
        }
        self.changed.notify_all();
    }

    /// Always returns 0: the spool has no retry limit, so a failed attempt drops no readings.
    fn tried(&mut self) -> usize {
        0
    }

    fn len(&self) -> usize {
        let state = self.state.lock();
        state.stats.records + state.rounds_only_in_memory()
    }

    fn is_kept(&self) -> bool {
        true
    }

    /// Always returns 0: the worker writes the remaining rounds and reports any losses itself.
    fn close(&mut self) -> usize {
        let mut state = self.state.lock();
        // Rounds that were handed out from memory and never confirmed exist nowhere else, so queue them for writing.
        // They are older than the other waiting rounds, so they go to the front, behind only those that the worker is
        // writing now. Inserting them in reverse at one index keeps their order.
        let first_not_being_written = state.being_written;
        for round in std::mem::take(&mut state.in_flight).into_iter().rev() {
            if round.is_only_in_memory() {
                state.to_write.insert(first_not_being_written, round.batch);
            }
        }
        state.is_closed = true;
        self.changed.notify_all();
        0
    }
}

impl State {
    /// Returns the number of rounds that are not on disk.
    fn rounds_only_in_memory(&self) -> usize {
        let unwritten = self
            .in_flight
            .iter()
            .filter(|round| round.is_only_in_memory());
        self.to_write.len() + unwritten.count()
    }

    /// Removes the oldest round from `to_write`, skipping those that the worker is writing and that may be on disk in a
    /// moment.
    fn remove_oldest_not_being_written(&mut self) -> Option<Batch> {
        self.to_write.remove(self.being_written)
    }

    /// Removes the next round for the publisher, and gives it a number. A round that is not on disk yet is taken only
    /// while the disk is unusable.
    fn take_next_round(&mut self, now: Instant) -> Option<InFlight> {
        let (end, batch) = if let Some((end, batch)) = self.read_ahead.pop_front() {
            (Some(end), batch)
        } else if self.is_disk_usable(now) {
            // The worker will write the remaining rounds and read them back.
            return None;
        } else {
            (None, self.remove_oldest_not_being_written()?)
        };
        self.last_round_number += 1;
        Some(InFlight {
            number: self.last_round_number,
            end,
            batch,
        })
    }

    /// Returns the position up to which records may be deleted, or `None` if nothing may be deleted now.
    ///
    /// Nothing may be deleted while any round is only in memory. When the broker rejects a round from disk, the
    /// publisher marks its record as sent and appends the round to the backlog again. Until that copy has been written,
    /// the old record is the only one that would survive a crash.
    fn deletable_until(&self) -> Option<Position> {
        if self.sent_until.is_some() && self.rounds_only_in_memory() == 0 {
            self.sent_until
        } else {
            None
        }
    }

    /// Builds the worker's next task and marks it as started. `is_retry_due` allows writing even if the disk failed
    /// last time.
    fn begin_task(&mut self, is_retry_due: bool, now: Instant) -> Task {
        let may_write = is_retry_due || self.is_disk_working;
        let rounds_to_write = if may_write {
            self.next_rounds_to_write()
        } else {
            Vec::new()
        };
        let sent_until = self.deletable_until();
        if sent_until.is_some() {
            self.sent_until = None;
        }
        self.being_written = rounds_to_write.len();
        self.busy_since = Some(now);
        Task {
            rounds_to_write,
            sent_until,
            rounds_to_read: READY_MAX.saturating_sub(self.read_ahead.len()),
            may_write,
            is_closed: self.is_closed,
        }
    }

    /// Returns the oldest waiting rounds, up to [`GROUP_READINGS_MAX`] readings but at least one round.
    fn next_rounds_to_write(&self) -> Vec<Batch> {
        let mut group = Vec::new();
        let mut readings = 0;
        for batch in &self.to_write {
            readings += batch.len();
            if readings > GROUP_READINGS_MAX && !group.is_empty() {
                break;
            }
            group.push(batch.clone());
        }
        group
    }

    /// Whether the worker of a closed spool goes on: the disk works, and something remains to be written or deleted.
    fn has_work_after_closing(&self) -> bool {
        let has_work = !self.to_write.is_empty() || self.deletable_until().is_some();
        self.is_disk_working && has_work
    }

    /// Marks the worker's task as finished.
    fn finish_task(&mut self) {
        self.being_written = 0;
        self.busy_since = None;
    }

    /// Whether the worker's current task has taken longer than [`HANG_LIMIT`].
    fn is_hung(&self, now: Instant) -> bool {
        self.busy_since
            .is_some_and(|since| now.saturating_duration_since(since) > HANG_LIMIT)
    }

    fn is_disk_usable(&self, now: Instant) -> bool {
        self.is_disk_working && !self.is_hung(now)
    }
}
