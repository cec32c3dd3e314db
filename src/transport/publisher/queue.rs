//! The bounded queue between the pollsters and one publisher.
//!
//! When the queue is full, the oldest round is dropped, because the newest state matters most.
//!
//! A consumer that is a thread blocks in one of the `pop` methods. An async consumer uses the `take` methods, which
//! never block, and awaits [`Queue::changed`] in between.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use ha_model::Reading;
use ha_support::clock;
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

/// Maximum number of rounds queued for one publisher. At four rounds per second this covers over four minutes, and it
/// needs a few megabytes at most. When the queue is full, the oldest rounds are dropped for this publisher and the loss
/// is counted.
pub const ROUNDS_MAX: usize = 1024;

/// The readings of one round.
pub type Batch = Arc<[Reading]>;

/// A queue with a single consumer, which may be a blocking thread or an async task.
#[derive(Debug, Default)]
pub struct Queue {
    inner: Mutex<Inner>,
    /// Wakes a blocking consumer.
    wake_thread: Condvar,
    /// Wakes an async consumer.
    wake_task: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    /// The rounds with their arrival times.
    batches: VecDeque<(Instant, Batch)>,
    closed: bool,
}

impl Queue {
    /// Appends a round without blocking. Returns the number of readings dropped to make room.
    pub fn push(&self, batch: Batch) -> usize {
        let mut inner = self.inner.lock();
        let mut dropped = 0;
        while inner.batches.len() >= ROUNDS_MAX {
            let oldest = inner.batches.pop_front();
            dropped += oldest.map_or(0, |(_, oldest)| oldest.len());
        }
        inner.batches.push_back((clock::now(), batch));
        self.wake_thread.notify_one();
        self.wake_task.notify_one();
        dropped
    }

    /// Waits for the next round; None once the queue is closed and empty.
    pub fn pop(&self) -> Option<Batch> {
        let mut inner = self.inner.lock();
        loop {
            if let Some((_, batch)) = inner.batches.pop_front() {
                return Some(batch);
            }
            if inner.closed {
                return None;
            }
            self.wake_thread.wait(&mut inner);
        }
    }

    /// Waits for the next round. Returns that round together with any rounds that arrive within `linger` after it,
    /// or `None` once the queue is closed and empty.
    pub fn pop_together(&self, linger: std::time::Duration) -> Option<Vec<Batch>> {
        let mut inner = self.inner.lock();
        self.wake_thread.wait_while(&mut inner, |inner| {
            inner.batches.is_empty() && !inner.closed
        });
        let (arrived_at, first) = inner.batches.pop_front()?;
        // The wait counts from the arrival of the first round, so a consumer that is behind adds no delay.
        let deadline = arrived_at + linger;
        self.wake_thread
            .wait_while_until(&mut inner, |inner| !inner.closed, deadline);
        let in_time = inner
            .batches
            .partition_point(|(arrived_at, _)| *arrived_at < deadline);
        let mut batches = Vec::with_capacity(1 + in_time);
        batches.push(first);
        batches.extend(inner.batches.drain(..in_time).map(|(_, batch)| batch));
        Some(batches)
    }

    /// Removes and returns the next round, if any, without blocking.
    pub fn take(&self) -> Option<Batch> {
        let next = self.inner.lock().batches.pop_front();
        next.map(|(_, batch)| batch)
    }

    /// Removes and returns the next round if it arrived before `than`.
    pub(crate) fn take_older(&self, than: Instant) -> Option<Batch> {
        let mut inner = self.inner.lock();
        let (arrived_at, _) = inner.batches.front()?;
        if *arrived_at >= than {
            return None;
        }
        inner.batches.pop_front().map(|(_, batch)| batch)
    }

    /// Waits until a round is pushed or the queue is closed. Returns immediately if either has happened since the last
    /// call.
    pub async fn changed(&self) {
        self.wake_task.notified().await;
    }

    /// Waits until the queue is closed.
    pub async fn closed(&self) {
        while !self.is_closed() {
            self.changed().await;
        }
    }

    /// Whether the queue is closed.
    pub fn is_closed(&self) -> bool {
        self.inner.lock().closed
    }

    /// The number of queued rounds.
    pub fn len(&self) -> usize {
        self.inner.lock().batches.len()
    }

    /// Whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Closes the queue. The consumer drains the remaining rounds and then stops.
    pub fn close(&self) {
        self.inner.lock().closed = true;
        self.wake_thread.notify_all();
        self.wake_task.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use ha_model::{Identity, Metadata, Sample, UtcTime, Volume, meters};

    use super::*;

    fn batch(seq: u64) -> Batch {
        let sample = Sample {
            meter: meters::HEARTBEAT,
            volume: Volume::Int(0),
            resource_id: "n".into(),
            user_id: None,
            project_id: None,
            timestamp: UtcTime::from_unix_micros(0),
            metadata: Metadata::new(),
        };
        let identity = Identity {
            reporter: "n".into(),
            epoch: 1,
            seq,
        };
        [Reading {
            identity,
            message_id: String::new(),
            sample,
        }]
        .into()
    }

    #[test]
    fn a_full_queue_drops_the_oldest_and_keeps_the_order() {
        let queue = Queue::default();
        let rounds = u64::try_from(ROUNDS_MAX).unwrap();
        let dropped: usize = (0..rounds + 3).map(|seq| queue.push(batch(seq))).sum();
        assert_eq!((dropped, queue.len()), (3, ROUNDS_MAX));
        queue.close();
        let seqs: Vec<u64> = std::iter::from_fn(|| queue.pop())
            .map(|batch| batch[0].identity.seq)
            .collect();
        assert_eq!(seqs, (3..rounds + 3).collect::<Vec<_>>());
    }
}
