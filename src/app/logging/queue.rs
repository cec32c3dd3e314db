//! The bounded queue of one log destination. When it is full, new lines are dropped and replaced by their count.
//!
//! Any thread may `push` a line. The destination's writer thread takes one entry at a time with `take_next`. It calls
//! `mark_failing` after each failed attempt to write the entry, and `mark_written` once it succeeds. At exit, `flush`
//! waits for that thread to catch up.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use ha_support::clock;
use ha_support::metrics::metrics;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::record::Record;

/// Maximum number of lines queued for a slow disk or a full pipe; this amounts to a few megabytes. Additional lines are
/// dropped, so that logging never delays a probe.
pub(super) const LINES_MAX: usize = 16_384;

metrics! {
    /// Metrics for each log destination.
    METRICS:
    LOST = Counter::new("ceilometer_ha_log_lines_lost_total", &["destination"],
        "Log lines dropped because the destination was too slow or unavailable");
}

/// An item in a log queue.
#[derive(Debug, PartialEq)]
pub(super) enum Entry {
    /// A record to write.
    Line(Arc<Record>),
    /// A marker that holds the number of lines dropped at this position.
    Lost(u64),
}

/// A log queue with a single consumer.
#[derive(Debug, Default)]
pub(super) struct Queue {
    inner: Mutex<Inner>,
    changed: Condvar,
    destination: &'static str,
}

#[derive(Debug, Default)]
struct Inner {
    entries: VecDeque<Entry>,
    writer: WriterState,
}

/// What the destination's writer thread is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum WriterState {
    #[default]
    Idle,
    /// It has taken an entry and has not finished writing it.
    Writing,
    /// It has failed to write its entry, and is retrying.
    Failing,
}

impl Queue {
    /// Creates an empty queue for the named destination.
    pub(super) fn new(destination: &'static str) -> Self {
        // Adding 0 creates the series, so that it is exported before the first loss.
        LOST.add(&[destination], 0_u32);
        Queue {
            destination,
            ..Queue::default()
        }
    }

    /// Queues a line, or counts it as lost if the queue is full. Never blocks.
    pub(super) fn push(&self, record: Arc<Record>) {
        let mut inner = self.inner.lock();
        if inner.entries.len() < LINES_MAX {
            inner.entries.push_back(Entry::Line(record));
            self.changed.notify_all();
            return;
        }
        // Consecutive losses share one marker, so the queue exceeds its limit by at most one entry.
        match inner.entries.back_mut() {
            Some(Entry::Lost(lines)) => *lines += 1,
            _ => inner.entries.push_back(Entry::Lost(1)),
        }
        drop(inner);
        LOST.inc(&[self.destination]);
    }

    /// Waits for the next entry and removes it from the queue. Returns `None` if there is none by `deadline`.
    pub(super) fn take_next(&self, deadline: Instant) -> Option<Entry> {
        let mut inner = self.inner.lock();
        self.wait_while(&mut inner, deadline, |inner| inner.entries.is_empty());
        let entry = inner.entries.pop_front();
        inner.writer = if entry.is_some() {
            WriterState::Writing
        } else {
            WriterState::Idle
        };
        entry
    }

    /// Records that the entry last taken has been written, and wakes any thread that waits in `flush`.
    pub(super) fn mark_written(&self) {
        self.inner.lock().writer = WriterState::Idle;
        self.changed.notify_all();
    }

    /// Records that the entry last taken could not be written. Returns true at its first failure.
    pub(super) fn mark_failing(&self) -> bool {
        self.changed.notify_all();
        let previous = std::mem::replace(&mut self.inner.lock().writer, WriterState::Failing);
        previous != WriterState::Failing
    }

    /// Waits until all lines are written, the destination fails, or `deadline` passes.
    pub(super) fn flush(&self, deadline: Instant) {
        self.wait_while(&mut self.inner.lock(), deadline, |inner| {
            match inner.writer {
                WriterState::Idle => !inner.entries.is_empty(),
                WriterState::Writing => true,
                WriterState::Failing => false,
            }
        });
    }

    fn wait_while(
        &self,
        inner: &mut MutexGuard<'_, Inner>,
        deadline: Instant,
        condition: impl Fn(&mut Inner) -> bool,
    ) {
        let left = deadline.saturating_duration_since(clock::now());
        self.changed.wait_while_for(inner, condition, left);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ha_model::UtcTime;

    use super::*;

    #[test]
    fn dropped_lines_are_counted_and_marked_at_their_position() {
        let queue = Queue::new("test");
        let line = Arc::new(Record::lost(0, UtcTime::from_unix_micros(0)));
        for _ in 0..LINES_MAX + 5 {
            queue.push(Arc::clone(&line));
        }
        assert_eq!(LOST.one(&["test"]).get(), 5.0);
        let next = || queue.take_next(clock::now());
        assert_eq!(next(), Some(Entry::Line(Arc::clone(&line))));
        assert_eq!(next(), Some(Entry::Line(Arc::clone(&line))));
        queue.push(Arc::clone(&line));
        let rest: Vec<Entry> = std::iter::from_fn(next).collect();
        assert_eq!(rest.len(), LINES_MAX - 2 + 2);
        assert_eq!(rest[LINES_MAX - 2], Entry::Lost(5));
        assert_eq!(rest[LINES_MAX - 1], Entry::Line(line));
    }

    #[test]
    fn flush_times_out_if_the_writer_hangs_and_returns_at_once_if_it_fails() {
        let queue = Queue::default();
        queue.push(Arc::new(Record::lost(0, UtcTime::from_unix_micros(0))));
        let soon = clock::now() + Duration::from_millis(20);
        queue.flush(soon);
        assert!(clock::now() >= soon);
        // A flush returns immediately if the destination is failing.
        assert!(
            queue.mark_failing() && !queue.mark_failing(),
            "only the first failure is reported"
        );
        let late = clock::now() + Duration::from_secs(60);
        queue.flush(late);
        assert!(clock::now() < late);
    }
}
