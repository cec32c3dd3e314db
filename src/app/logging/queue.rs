//! The bounded queue of one log destination. When it is full, new lines are dropped and replaced by their count.
//!
//! Any thread may `push` a line. The destination's writer thread takes one entry at a time with `next`, and calls
//! `mark_failing` if it cannot write it. At exit, `flush` waits for that thread to catch up.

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
    /// Whether the writer has taken an entry and has not finished writing it.
    is_writing: bool,
    /// Whether the writer has failed to write its current entry, and is retrying.
    is_failing: bool,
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

    /// Waits for the next entry, or returns `None` at the deadline `until`. Each call also marks the previous entry as
    /// written.
    pub(super) fn next(&self, until: Instant) -> Option<Entry> {
        let mut inner = self.inner.lock();
        if inner.is_writing {
            // The writer retries an entry until it succeeds, so the destination works again.
            inner.is_writing = false;
            inner.is_failing = false;
        }
        // Wake any thread that waits in `flush`.
        self.changed.notify_all();
        self.wait_while(&mut inner, until, |inner| inner.entries.is_empty());
        let entry = inner.entries.pop_front();
        inner.is_writing = entry.is_some();
        entry
    }

    /// Marks the destination as failing. Returns true if it was not failing before.
    pub(super) fn mark_failing(&self) -> bool {
        self.changed.notify_all();
        let was_failing = std::mem::replace(&mut self.inner.lock().is_failing, true);
        !was_failing
    }

    /// Waits until all lines are written, the destination fails, or `deadline` passes.
    pub(super) fn flush(&self, deadline: Instant) {
        self.wait_while(&mut self.inner.lock(), deadline, |inner| {
            let has_unwritten_lines = inner.is_writing || !inner.entries.is_empty();
            has_unwritten_lines && !inner.is_failing
        });
    }

    fn wait_while(
        &self,
        inner: &mut MutexGuard<'_, Inner>,
        until: Instant,
        condition: impl Fn(&mut Inner) -> bool,
    ) {
        let left = until.saturating_duration_since(clock::now());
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
