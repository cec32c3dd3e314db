//! A bounded on-disk queue of undelivered readings, one per publisher.
//!
//! [`Spool`] is the publisher's side and never blocks on the disk. All disk I/O happens in [`worker`], without holding
//! the shared lock.
//!
//! While the disk fails or hangs, a bounded number of rounds is kept in memory and sent from there. On overflow, the
//! oldest round that is not being written is dropped.

pub mod disk;
pub mod events;
mod format1;
pub mod record;
pub mod store;
mod version;
pub mod worker;

#[doc(hidden)]
#[deprecated(note = "renamed to `events`")]
pub mod news {
    pub use super::events::{SpoolEvent as Spooling, *};
}

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use self::events::{SpoolEvent, SpoolLoss, SpoolView};
use self::record::Position;
use self::store::Stats;
use super::notifier::undelivered::{Backlog, Undelivered};
use super::queue::Batch;
use crate::clock;

/// The most readings that are written and synced at once, unless one round has more. The rest is written right after.
const GROUP_READINGS_MAX: usize = 4096;

/// The most rounds that are read back before they are asked for.
pub const READY_MAX: usize = 64;

/// How long the worker may be busy before the disk counts as hung: then what waits is sent from memory.
pub const HANG_LIMIT: Duration = Duration::from_secs(2);

/// Hears what is worth telling.
pub type Tell = Box<dyn Fn(SpoolEvent) + Send + Sync>;

/// One publisher's spool.
pub struct Spool {
    state: Mutex<State>,
    changed: Condvar,
    /// How many rounds may be in memory alone.
    rounds_max: usize,
    tell: Tell,
}

#[derive(Default)]
struct State {
    /// Rounds that are in memory alone, oldest first.
    waiting: VecDeque<Batch>,
    /// How many of them, from the oldest on, the worker is writing.
    writing: usize,
    /// Rounds that were read back and not yet asked for, oldest first.
    ready: VecDeque<(Position, Batch)>,
    /// Rounds that the publisher was given and that aren't sent yet, in that order.
    given: VecDeque<Given>,
    /// The number of the last of them; the first one has 1.
    last_given: u64,
    /// Everything on the disk before this position was sent, and the worker doesn't know it yet.
    sent: Option<Position>,
    stats: Stats,
    /// When the worker last looked at the disk, and how old the oldest record was then.
    oldest: Option<(Instant, Duration)>,
    /// Whether the disk worked when the worker last used it.
    works: bool,
    /// Since when the worker has been busy.
    busy_since: Option<Instant>,
    /// Whether it was told that the disk can't be used.
    failure_is_told: bool,
    is_closed: bool,
}

/// A round that was given to the publisher.
struct Given {
    number: u64,
    /// Where it ends on the disk; None if it is in memory alone.
    end: Option<Position>,
    batch: Batch,
}

/// What the worker is to do.
struct Task {
    /// Write these.
    group: Vec<Batch>,
    /// Everything before this position was sent.
    sent: Option<Position>,
    /// Read so many rounds back.
    wanted: usize,
    /// Whether writing may be tried: after a failure only when it is due.
    may_write: bool,
    /// Nothing more will come.
    is_closed: bool,
}

impl Spool {
    /// One that is empty until its worker has looked at the disk, with so many rounds in memory at most.
    pub fn new(rounds_max: usize, tell: Tell) -> Self {
        Spool {
            state: Mutex::default(),
            changed: Condvar::new(),
            rounds_max,
            tell,
        }
    }

    /// What it looks like now. It works once its worker has looked at the disk.
    pub fn view(&self, now: Instant) -> SpoolView {
        let state = self.state.lock();
        let age = |(then, age)| age + now.saturating_duration_since(then);
        SpoolView {
            bytes: state.stats.bytes,
            readings: state.stats.readings,
            oldest: state.oldest.filter(|_| state.stats.records > 0).map(age),
            waiting: state.in_memory(),
            works: state.is_usable(now),
        }
    }

    /// What to do next, once there is something, or when it is `due`, at which all is tried again. `has_unread` says
    /// whether there is more on the disk.
    fn next_task(&self, due: Instant, has_unread: bool) -> Task {
        let mut state = self.state.lock();
        loop {
            let now = clock::now();
            let left = due.saturating_duration_since(now);
            let is_due = left.is_zero() || state.is_closed;
            let is_written = (is_due || state.works) && !state.waiting.is_empty();
            let is_wanted = has_unread && state.ready.len() <= READY_MAX / 2;
            if is_due || is_written || is_wanted || state.forgettable().is_some() {
                return state.begin(is_due, now);
            }
            self.changed.wait_for(&mut state, left);
        }
    }

    /// Whether the disk can be used, or why not. It is told when that changes.
    fn report(&self, failure: Option<String>) {
        let mut state = self.state.lock();
        state.works = failure.is_none();
        let is_news = state.failure_is_told != failure.is_some();
        state.failure_is_told = failure.is_some();
        drop(state);
        if is_news {
            (self.tell)(failure.map_or(SpoolEvent::Works, SpoolEvent::Failed));
        }
    }

    /// Wakes the worker. If that has been busy for too long, it is told once.
    fn notice_hang(&self, mut state: MutexGuard<'_, State>, now: Instant) {
        let hangs = state.is_hung(now) && !state.failure_is_told;
        state.failure_is_told |= hangs;
        drop(state);
        self.changed.notify_all();
        if hangs {
            let why = format!("disk I/O has been blocked for {} s", HANG_LIMIT.as_secs());
            (self.tell)(SpoolEvent::Failed(why));
        }
    }
}

/// The place where a notifier:// publisher keeps what it couldn't deliver. Rounds are kept until they are sent or too old,
/// however often they were tried; what is lost is told by the spool itself, with the reason.
impl Backlog for Arc<Spool> {
    fn put(&mut self, round: Undelivered, now: Instant) -> usize {
        let mut state = self.state.lock();
        state.waiting.push_back(round.batch);
        let mut dropped = 0;
        if state.in_memory() > self.rounds_max {
            // What the worker is writing may be safe in a moment.
            let first = state.writing;
            dropped = state.waiting.remove(first).map_or(0, |batch| batch.len());
        }
        self.notice_hang(state, now);
        if dropped > 0 {
            (self.tell)(SpoolEvent::Lost(SpoolLoss::Disk, dropped));
        }
        dropped
    }

    fn peek(&mut self, most: usize, now: Instant) -> Vec<(u64, Undelivered)> {
        let mut state = self.state.lock();
        for _ in state.given.len()..most {
            let Some((end, batch)) = state.next_round(now) else {
                break;
            };
            state.last_given += 1;
            let number = state.last_given;
            state.given.push_back(Given { number, end, batch });
        }
        let found = state.given.iter().take(most).map(|given| {
            let batch = given.batch.clone();
            (given.number, Undelivered { batch, tries: 0 })
        });
        let found = found.collect();
        // There is room for more to be read.
        self.notice_hang(state, now);
        found
    }

    fn sent(&mut self, number: u64) {
        let state = &mut *self.state.lock();
        let count = state.given.partition_point(|given| given.number <= number);
        for given in state
            .given
            .drain(..count)
            .filter(|given| given.end.is_some())
        {
            state.sent = state.sent.max(given.end);
            let Stats {
                records, readings, ..
            } = &mut state.stats;
            *records = records.saturating_sub(1);
            *readings = readings.saturating_sub(given.batch.len());
        }
        self.changed.notify_all();
    }

    fn tried(&mut self) -> usize {
        0
    }

    fn len(&self) -> usize {
        let state = self.state.lock();
        state.stats.records + state.in_memory()
    }

    fn is_kept(&self) -> bool {
        true
    }

    /// The worker writes what waits, and tells of what it can't.
    fn close(&mut self) -> usize {
        let mut state = self.state.lock();
        // What was given and is in memory alone is older than what waits.
        let first = state.writing;
        for given in std::mem::take(&mut state.given).into_iter().rev() {
            if given.end.is_none() {
                state.waiting.insert(first, given.batch);
            }
        }
        state.is_closed = true;
        self.changed.notify_all();
        0
    }
}

impl State {
    fn in_memory(&self) -> usize {
        let given = self.given.iter().filter(|given| given.end.is_none());
        self.waiting.len() + given.count()
    }

    /// The next round to give, and where it ends on the disk: from memory only while the disk isn't used.
    fn next_round(&mut self, now: Instant) -> Option<(Option<Position>, Batch)> {
        if let Some((end, batch)) = self.ready.pop_front() {
            return Some((Some(end), batch));
        }
        if self.is_usable(now) {
            return None;
        }
        Some((None, self.waiting.remove(self.writing)?))
    }

    /// Up to where the disk may forget. A round in memory may be a copy of one that was sent in vain, so all of them
    /// must be safe before the disk forgets the original.
    fn forgettable(&self) -> Option<Position> {
        self.sent.filter(|_| self.in_memory() == 0)
    }

    fn begin(&mut self, is_due: bool, now: Instant) -> Task {
        let may_write = is_due || self.works;
        let mut group: Vec<Batch> = Vec::new();
        let mut readings = 0;
        for batch in self.waiting.iter().filter(|_| may_write) {
            readings += batch.len();
            if readings > GROUP_READINGS_MAX && !group.is_empty() {
                break;
            }
            group.push(batch.clone());
        }
        let sent = self.forgettable();
        if sent.is_some() {
            self.sent = None;
        }
        self.writing = group.len();
        self.busy_since = Some(now);
        Task {
            group,
            sent,
            wanted: READY_MAX.saturating_sub(self.ready.len()),
            may_write,
            is_closed: self.is_closed,
        }
    }

    /// The worker has done what it could.
    fn rest(&mut self) {
        self.writing = 0;
        self.busy_since = None;
    }

    fn is_hung(&self, now: Instant) -> bool {
        let since = self.busy_since;
        since.is_some_and(|since| now.saturating_duration_since(since) > HANG_LIMIT)
    }

    fn is_usable(&self, now: Instant) -> bool {
        self.works && !self.is_hung(now)
    }
}
