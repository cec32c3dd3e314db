//! The bounded queue of one log destination. When it is full, new lines are dropped and replaced by their count.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::record::Record;
use crate::clock;
use crate::metrics::metrics;

/// Lines that may wait for a slow disk or a full pipe, some megabytes of them; beyond it lines are
/// lost rather than a probe late.
pub(super) const LINES_MAX: usize = 16_384;

metrics! {
    /// What each destination of the log has.
    METRICS:
    LOST = Counter::new("ceilometer_ha_log_lines_lost_total", &["destination"],
        "Log lines dropped because the destination was too slow or unavailable");
}

/// What is to be written next.
#[derive(Debug, PartialEq)]
pub(super) enum Entry {
    /// This line.
    Line(Arc<Record>),
    /// That so many lines are missing here.
    Lost(u64),
}

/// A queue with one reader.
#[derive(Debug, Default)]
pub(super) struct Queue {
    inner: Mutex<Inner>,
    changed: Condvar,
    destination: &'static str,
}

#[derive(Debug, Default)]
struct Inner {
    entries: VecDeque<Entry>,
    is_writing: bool,
    is_failing: bool,
}

impl Queue {
    /// An empty one for the destination of this name.
    pub(super) fn new(destination: &'static str) -> Self {
        LOST.add(&[destination], 0_u32);
        Queue {
            destination,
            ..Queue::default()
        }
    }

    /// Puts a line in, or counts it as lost; never waits.
    pub(super) fn push(&self, record: Arc<Record>) {
        let mut inner = self.inner.lock();
        if inner.entries.len() < LINES_MAX {
            inner.entries.push_back(Entry::Line(record));
            self.changed.notify_all();
            return;
        }
        match inner.entries.back_mut() {
            Some(Entry::Lost(lines)) => *lines += 1,
            _ => inner.entries.push_back(Entry::Lost(1)),
        }
        drop(inner);
        LOST.inc(&[self.destination]);
    }

    /// Waits for something to write, until then at most. What it gave out before is written.
    pub(super) fn next(&self, until: Instant) -> Option<Entry> {
        let mut inner = self.inner.lock();
        if std::mem::take(&mut inner.is_writing) {
            inner.is_failing = false;
        }
        self.changed.notify_all();
        self.wait_while(&mut inner, until, |inner| inner.entries.is_empty());
        let entry = inner.entries.pop_front();
        inner.is_writing = entry.is_some();
        entry
    }

    /// The destination can't be written to; true if that is news.
    pub(super) fn fails(&self) -> bool {
        self.changed.notify_all();
        !std::mem::replace(&mut self.inner.lock().is_failing, true)
    }

    /// Waits until everything is written or nothing can be, but not longer than this.
    pub(super) fn flush(&self, deadline: Instant) {
        self.wait_while(&mut self.inner.lock(), deadline, |inner| {
            !inner.is_failing && (inner.is_writing || !inner.entries.is_empty())
        });
    }

    fn wait_while(
        &self,
        inner: &mut MutexGuard<'_, Inner>,
        until: Instant,
        is_so: impl Fn(&mut Inner) -> bool,
    ) {
        let left = until.saturating_duration_since(clock::now());
        self.changed.wait_while_for(inner, is_so, left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::UtcTime;
    use std::time::Duration;

    #[test]
    fn what_is_lost_is_counted_and_said_where_it_is_missing() {
        let queue = Queue::new("test");
        let line = Arc::new(Record::lost(0, UtcTime::from_unix_micros(0)));
        for _ in 0..LINES_MAX + 5 {
            queue.push(Arc::clone(&line));
        }
        assert_eq!(LOST.one(&["test"]).get(), 5.0);
        let next = || queue.next(clock::now());
        assert_eq!(next(), Some(Entry::Line(Arc::clone(&line))));
        assert_eq!(next(), Some(Entry::Line(Arc::clone(&line))));
        queue.push(Arc::clone(&line));
        let rest: Vec<Entry> = std::iter::from_fn(next).collect();
        assert_eq!(rest.len(), LINES_MAX - 2 + 2);
        assert_eq!(rest[LINES_MAX - 2], Entry::Lost(5));
        assert_eq!(rest[LINES_MAX - 1], Entry::Line(line));
    }

    #[test]
    fn nobody_waits_longer_than_agreed_for_a_reader_that_hangs() {
        let queue = Queue::default();
        queue.push(Arc::new(Record::lost(0, UtcTime::from_unix_micros(0))));
        let soon = clock::now() + Duration::from_millis(20);
        queue.flush(soon);
        assert!(clock::now() >= soon);
        // And not at all for one that can't write.
        assert!(queue.fails() && !queue.fails(), "it is said once");
        let late = clock::now() + Duration::from_secs(60);
        queue.flush(late);
        assert!(clock::now() < late);
    }
}
