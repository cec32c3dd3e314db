//! Runs one service or path probe on request, in its own thread, so that it can block without delaying a ping round.
//!
//! The polling thread holds a [`Worker`], with which it schedules attempts and reads their [`Progress`]. An attempt is
//! one call of the probe function. It can take seconds, so it publishes early findings through [`SharedProgress`].

use std::io;
use std::sync::Arc;
use std::time::Instant;

use ha_support::clock;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::verdict::Outcome;

/// The stack size of a worker's thread.
const STACK_BYTES: usize = 256 * 1024;

/// The state of a probe.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    /// The result of the latest completed attempt.
    pub(super) last_outcome: Option<Outcome>,
    /// When the latest attempt began.
    pub(super) started_at: Option<Instant>,
    /// When the server was last known to be reachable over the network: the start of the attempt that reached it.
    /// Cleared when a later attempt stalls or fails to reach it.
    pub(super) reached_server_at: Option<Instant>,
    /// Whether the running attempt has had no response to its connection request for an unusually long time.
    pub(super) is_stalled: bool,
    /// Whether an attempt is running.
    is_running: bool,
    /// When the next attempt starts; `None` if none is scheduled.
    next_attempt_at: Option<Instant>,
    /// Set when the [`Worker`] is dropped.
    must_exit: bool,
}

/// Handle of a probe's thread. When the handle is dropped, the thread finishes its current attempt and exits.
#[derive(Debug)]
pub(super) struct Worker {
    shared: Arc<SharedProgress>,
}

impl Worker {
    /// Starts a thread that calls `probe` once for each scheduled attempt.
    pub(super) fn start(
        probe: impl FnMut(&SharedProgress) -> Outcome + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(SharedProgress::default());
        let worker = Worker {
            shared: Arc::clone(&shared),
        };
        std::thread::Builder::new()
            .name("storage probe".into())
            .stack_size(STACK_BYTES)
            .spawn(move || run_attempts(&shared, probe))?;
        Ok(worker)
    }

    /// Sets the start time of the next attempt. If an attempt is running then, the next one starts after it ends.
    pub(super) fn schedule(&self, at: Instant) {
        self.shared.progress.lock().next_attempt_at = Some(at);
        self.shared.changed.notify_all();
    }

    /// Cancels the scheduled attempt. A running attempt continues.
    pub(super) fn cancel_scheduled(&self) {
        self.shared.progress.lock().next_attempt_at = None;
    }

    /// Blocks until no attempt is running or scheduled, `can_stop_waiting` returns true, or `deadline` passes.
    pub(super) fn wait(&self, deadline: Instant, can_stop_waiting: impl Fn(&Progress) -> bool) {
        let must_wait = |progress: &mut Progress| {
            let is_busy = progress.is_running || progress.next_attempt_at.is_some();
            is_busy && !can_stop_waiting(progress)
        };
        let mut progress = self.shared.progress.lock();
        self.shared
            .changed
            .wait_while_until(&mut progress, must_wait, deadline);
    }

    /// Returns a copy of the current state.
    pub(super) fn progress(&self) -> Progress {
        self.shared.progress.lock().clone()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.shared.progress.lock().must_exit = true;
        self.shared.changed.notify_all();
    }
}

/// The body of a worker's thread: calls `probe` whenever an attempt is due, until the worker is dropped.
fn run_attempts(shared: &SharedProgress, mut probe: impl FnMut(&SharedProgress) -> Outcome) {
    let mut progress = shared.progress.lock();
    while !progress.must_exit {
        let now = clock::now();
        let Some(due) = progress.next_attempt_at else {
            shared.changed.wait(&mut progress);
            continue;
        };
        if now < due {
            shared.changed.wait_until(&mut progress, due);
            continue;
        }

        progress.next_attempt_at = None;
        progress.started_at = Some(now);
        progress.is_running = true;
        // The probe may block, and it takes the lock itself to record its progress.
        let outcome = MutexGuard::unlocked(&mut progress, || probe(shared));
        progress.last_outcome = Some(outcome);
        progress.is_running = false;
        progress.is_stalled = false;
        shared.changed.notify_all();
    }
}

/// The [`Progress`] that a [`Worker`] shares with its thread.
#[derive(Debug, Default)]
pub(super) struct SharedProgress {
    progress: Mutex<Progress>,
    /// Wakes the worker's thread, and callers of [`Worker::wait`].
    changed: Condvar,
}

impl SharedProgress {
    /// Records that the running attempt has reached the server over the network.
    pub(super) fn record_server_reached(&self) {
        let mut progress = self.progress.lock();
        progress.reached_server_at = progress.started_at;
        progress.is_stalled = false;
    }

    /// Records that the running attempt has not reached the server over the network.
    pub(super) fn record_server_not_reached(&self) {
        self.progress.lock().reached_server_at = None;
    }

    /// Records that the connection request is still unanswered.
    pub(super) fn record_stall(&self) {
        let mut progress = self.progress.lock();
        progress.reached_server_at = None;
        progress.is_stalled = true;
        // A polling round stops waiting for an attempt as soon as it stalls, so wake it now.
        self.changed.notify_all();
    }
}
