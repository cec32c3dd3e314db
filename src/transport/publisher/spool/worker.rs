//! The spool's I/O thread: writes undelivered readings, reads them back for sending, and retries after disk errors.
//!
//! The thread takes one task after another from the [`Spool`], and applies it to the [`Store`] on disk. A task deletes
//! the records that were sent, writes new rounds, and reads records ahead for the publisher.

use std::io;
use std::time::{Duration, Instant};

use ha_model::UtcTime;
use ha_support::backoff::Backoff;
use ha_support::clock;

use super::events::{SpoolEvent, SpoolLoss};
use super::record::{Position, Record};
use super::store::{Folder, Losses, Stats, Store, Stored};
use super::{MeasuredAge, Spool, Task};
use crate::publisher::queue::Batch;

/// The initial pause before retrying after a disk error.
const PAUSE_FIRST: Duration = Duration::from_millis(250);
/// The maximum pause between retries.
const PAUSE_LIMIT: Duration = Duration::from_secs(5);

/// How often to check for expired records.
const EXPIRE_PERIOD: Duration = Duration::from_secs(30);

/// Runs a spool's disk I/O. Returns once the spool is closed and its pending rounds have been written, or writing them
/// has failed. Uses at most `bytes_max` bytes of disk space.
pub fn work<F: Folder>(spool: &Spool, bytes_max: u64, open: impl Fn() -> io::Result<F>) {
    let mut worker = Worker {
        spool,
        bytes_max,
        open,
        store: None,
        read_until: Position::default(),
        sent_until: Position::default(),
        started_utc: clock::utc(),
        started: clock::now(),
        backoff: Backoff::new(PAUSE_FIRST, PAUSE_LIMIT),
        // The first task is due immediately, and opens the store.
        next_task_due: clock::now(),
    };
    loop {
        let has_unread = worker.store.as_ref().is_some_and(Store::has_unread);
        let task = spool.next_task(worker.next_task_due, has_unread);
        let result = worker.run_task(&task);
        spool.state.lock().finish_task();
        match result {
            Ok(()) if task.may_write => worker.handle_success(),
            // After a disk error, tasks only read and delete until the retry is due. The success of such a task does
            // not show that writing works again, so the disk still counts as failed.
            Ok(()) => {}
            Err(error) => worker.handle_failure(&error),
        }
        let mut state = spool.state.lock();
        if task.is_closed && !state.has_work_after_closing() {
            // Any round that is still in memory could not be written, and is lost.
            let unwritten = std::mem::take(&mut state.to_write);
            drop(state);
            let lost = unwritten.iter().map(|batch| batch.len()).sum();
            worker.report_lost(SpoolLoss::Disk, lost);
            return;
        }
    }
}

/// The state of the spool's I/O thread.
struct Worker<'a, F, O> {
    spool: &'a Spool,
    bytes_max: u64,
    /// Opens the spool directory. It is called again after a disk error has closed the store.
    open: O,
    /// `None` until the store has been opened successfully.
    store: Option<Store<F>>,
    /// This run has read all records before this position. The position is kept here so that it survives reopening the
    /// store.
    read_until: Position,
    /// Everything before this position was sent.
    sent_until: Position,
    /// The wall-clock and monotonic times at startup. Record ages are computed from these times, so that a jump of the
    /// wall clock does not expire any record.
    started_utc: UtcTime,
    started: Instant,
    /// The pauses after disk errors.
    backoff: Backoff,
    /// When to run a task even if the publisher has no work: to retry after an error, or to drop expired records.
    next_task_due: Instant,
}

impl<F: Folder, O: Fn() -> io::Result<F>> Worker<'_, F, O> {
    /// Performs a task, opening the store first if necessary, and passes the results to the spool.
    fn run_task(&mut self, task: &Task) -> io::Result<()> {
        if let Some(sent_until) = task.sent_until {
            self.sent_until = self.sent_until.max(sent_until);
        }
        let now = self.steady_utc();
        let mut store = match self.store.take() {
            Some(store) => store,
            None => self.open_store()?,
        };
        store.expire(now);
        // Attempt all three steps, and return their errors only at the end. On a full disk writing fails, but reading
        // and deleting must go on, because only they free space.
        // `Store::sent` deletes the records before the given position.
        let delete_result = store.sent(self.sent_until);
        let write_result = self.write_rounds(&mut store, &task.rounds_to_write, now);
        let read_result = store.read(task.rounds_to_read, now);
        self.report_store_losses(store.losses());
        let stats = store.stats();
        self.store = Some(store);

        let state = &mut *self.spool.state.lock();
        // The rounds of this task are on disk now, so their copies in memory can go. After a failed write, they stay in
        // `to_write` for the next attempt.
        if write_result.is_ok() {
            state.to_write.drain(..state.being_written);
            state.being_written = 0;
        }
        state.oldest_record = Some(MeasuredAge {
            age: age_of_oldest_record(&stats, now),
            measured_at: clock::now(),
        });
        state.stats = stats;
        for Stored { readings, end } in read_result? {
            self.read_until = end;
            state.read_ahead.push_back((end, readings.into()));
        }
        write_result?;
        delete_result
    }

    /// Opens the store, and continues reading where this run left off.
    fn open_store(&self) -> io::Result<Store<F>> {
        let folder = (self.open)()?;
        let mut store = Store::open(folder, self.bytes_max)?;
        store.resume(self.read_until);
        Ok(store)
    }

    /// Writes rounds, with a single sync if they fit in one segment.
    fn write_rounds(&self, store: &mut Store<F>, rounds: &[Batch], now: UtcTime) -> io::Result<()> {
        let mut records = Vec::new();
        let mut too_large = 0;
        for batch in rounds {
            let (batch_records, left_out) = Record::of(batch);
            records.extend(batch_records);
            too_large += left_out;
        }
        let mut unwritten = records.as_slice();
        while !unwritten.is_empty() {
            let appended = store.append(unwritten, now)?;
            unwritten = unwritten.get(appended..).unwrap_or_default();
        }
        let written: usize = records.iter().map(|record| record.readings).sum();
        if written > 0 {
            (self.spool.on_event)(SpoolEvent::Written(written));
        }
        self.report_lost(SpoolLoss::TooLarge, too_large);
        for batch in rounds {
            (self.spool.on_event)(SpoolEvent::Accepted(batch.clone()));
        }
        Ok(())
    }

    /// Records that the disk works, and schedules the next check for expired records.
    fn handle_success(&mut self) {
        self.spool.record_disk_working();
        self.backoff.worked();
        self.next_task_due = clock::now() + EXPIRE_PERIOD;
    }

    /// Records a disk error, and schedules the retry.
    fn handle_failure(&mut self, error: &io::Error) {
        // A full or read-only disk leaves the files unchanged. After any other error, the next task reopens the store.
        let are_files_intact = matches!(
            error.kind(),
            io::ErrorKind::StorageFull
                | io::ErrorKind::QuotaExceeded
                | io::ErrorKind::ReadOnlyFilesystem
        );
        if !are_files_intact {
            self.store = None;
        }
        self.spool.record_disk_failure(error.to_string());
        self.next_task_due = clock::now() + self.backoff.pause();
    }

    fn report_store_losses(&self, losses: Losses) {
        let Losses {
            full,
            too_old,
            damaged,
        } = losses;
        self.report_lost(SpoolLoss::Full, full);
        self.report_lost(SpoolLoss::TooOld, too_old);
        self.report_lost(SpoolLoss::Damaged, damaged);
    }

    fn report_lost(&self, reason: SpoolLoss, readings: usize) {
        if readings > 0 {
            (self.spool.on_event)(SpoolEvent::Lost(reason, readings));
        }
    }

    /// Returns the wall-clock time at startup plus the monotonic time that has passed since.
    fn steady_utc(&self) -> UtcTime {
        let elapsed = clock::now().saturating_duration_since(self.started);
        let micros = i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX);
        UtcTime::from_unix_micros(self.started_utc.unix_micros().saturating_add(micros))
    }
}

/// Returns zero if there is no record, or if its write time is in the future.
fn age_of_oldest_record(stats: &Stats, now: UtcTime) -> Duration {
    match stats.oldest {
        Some(written_at) => Duration::from_secs_f64(now.seconds_since(written_at).max(0.0)),
        None => Duration::ZERO,
    }
}
