//! The spool's I/O thread: writes undelivered readings, reads them back for sending, and retries after disk errors.

use std::io;
use std::time::{Duration, Instant};

use super::events::{SpoolEvent, SpoolLoss};
use super::record::{Position, Record};
use super::store::{Folder, Losses, Store, Stored};
use super::{Spool, Task};
use crate::clock;
use crate::model::UtcTime;
use crate::publisher::queue::Batch;

/// How long after a failure the disk is tried again, at first.
const PAUSE_FIRST: Duration = Duration::from_millis(250);
/// The longest pause between two tries.
const PAUSE_LIMIT: Duration = Duration::from_secs(5);

/// How often what is too old is looked for.
const EXPIRE_PERIOD: Duration = Duration::from_secs(30);

/// Serves a spool until it is closed and what waits is written, or can't be. It takes so many bytes of the disk at most.
pub fn work<F: Folder>(spool: &Spool, bytes_max: u64, open: impl Fn() -> io::Result<F>) {
    let mut worker = Worker {
        spool,
        bytes_max,
        open,
        store: None,
        read: Position::default(),
        sent: Position::default(),
        began: (clock::utc(), clock::now()),
    };
    let mut pause = PAUSE_FIRST;
    // The first look is at once.
    let mut due = clock::now();
    loop {
        let has_unread = worker.store.as_ref().is_some_and(Store::has_unread);
        let task = spool.next_task(due, has_unread);
        let result = worker.attempt(&task);
        spool.state.lock().rest();
        match result {
            // Who may write nothing doesn't know whether the disk takes anything again.
            Ok(()) if !task.may_write => {}
            Ok(()) => {
                spool.report(None);
                pause = PAUSE_FIRST;
                due = clock::now() + EXPIRE_PERIOD;
            }
            Err(error) => {
                worker.doubt(&error);
                spool.report(Some(error.to_string()));
                due = clock::now() + pause;
                pause = (pause * 2).min(PAUSE_LIMIT);
            }
        }
        let mut state = spool.state.lock();
        let has_work = !state.waiting.is_empty() || state.forgettable().is_some();
        if task.is_closed && !(state.works && has_work) {
            let waiting = std::mem::take(&mut state.waiting);
            drop(state);
            let lost = waiting.iter().map(|batch| batch.len()).sum();
            return worker.tell_lost(SpoolLoss::Disk, lost);
        }
    }
}

struct Worker<'a, F, O> {
    spool: &'a Spool,
    bytes_max: u64,
    open: O,
    /// None until the disk works.
    store: Option<Store<F>>,
    /// Everything before this position was read in this life, also where the disk is opened anew.
    read: Position,
    /// Everything before this position was sent.
    sent: Position,
    /// The time by which records age: the wall clock as it stood at the start, and from then on a clock that nobody
    /// sets. So a step of the wall clock makes nothing old.
    began: (UtcTime, Instant),
}

impl<F: Folder, O: Fn() -> io::Result<F>> Worker<'_, F, O> {
    fn attempt(&mut self, task: &Task) -> io::Result<()> {
        self.sent = self.sent.max(task.sent.unwrap_or_default());
        let now = self.now();
        let mut store = match self.store.take() {
            Some(store) => store,
            None => {
                let mut store = Store::open((self.open)()?, self.bytes_max)?;
                store.resume(self.read);
                store
            }
        };
        store.expire(now);
        // What is on the disk is read and done with although the disk is full.
        let sent = store.sent(self.sent);
        let written = self.write(&mut store, &task.group, now);
        let read = store.read(task.wanted, now);
        let Losses {
            full,
            too_old,
            damaged,
        } = store.losses();
        self.tell_lost(SpoolLoss::Full, full);
        self.tell_lost(SpoolLoss::TooOld, too_old);
        self.tell_lost(SpoolLoss::Damaged, damaged);
        let stats = store.stats();
        self.store = Some(store);

        let state = &mut *self.spool.state.lock();
        if written.is_ok() {
            state.waiting.drain(..state.writing);
            state.writing = 0;
        }
        let age = stats.oldest.map_or(0.0, |oldest| now.seconds_since(oldest));
        state.oldest = Some((clock::now(), Duration::from_secs_f64(age.max(0.0))));
        state.stats = stats;
        for Stored { readings, end } in read? {
            self.read = end;
            state.ready.push_back((end, readings.into()));
        }
        written.and(sent)
    }

    /// Writes a group, and syncs it once where it fits one segment.
    fn write(&self, store: &mut Store<F>, group: &[Batch], now: UtcTime) -> io::Result<()> {
        let (mut records, mut too_large) = (Vec::new(), 0);
        for batch in group {
            let (of_batch, left_out) = Record::of(batch);
            records.extend(of_batch);
            too_large += left_out;
        }
        let mut left = records.as_slice();
        while !left.is_empty() {
            let taken = store.append(left, now)?;
            left = left.get(taken..).unwrap_or_default();
        }
        let written: usize = records.iter().map(|record| record.readings).sum();
        if written > 0 {
            (self.spool.tell)(SpoolEvent::Written(written));
        }
        self.tell_lost(SpoolLoss::TooLarge, too_large);
        for batch in group {
            (self.spool.tell)(SpoolEvent::Accepted(batch.clone()));
        }
        Ok(())
    }

    /// A disk that is full or read-only is what it was; any other one is looked at anew.
    fn doubt(&mut self, error: &io::Error) {
        let is_as_before = matches!(
            error.kind(),
            io::ErrorKind::StorageFull
                | io::ErrorKind::QuotaExceeded
                | io::ErrorKind::ReadOnlyFilesystem
        );
        if !is_as_before {
            self.store = None;
        }
    }

    fn tell_lost(&self, reason: SpoolLoss, readings: usize) {
        if readings > 0 {
            (self.spool.tell)(SpoolEvent::Lost(reason, readings));
        }
    }

    fn now(&self) -> UtcTime {
        let (wall, since) = self.began;
        let passed = clock::now().saturating_duration_since(since).as_micros();
        let passed = i64::try_from(passed).unwrap_or(i64::MAX);
        UtcTime::from_unix_micros(wall.unix_micros().saturating_add(passed))
    }
}
