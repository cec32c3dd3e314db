//! Runs one service or path probe on request, in its own thread, so that it can block without delaying a ping round.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use ha_support::clock;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::verdict::Outcome;

const STACK_BYTES: usize = 256 * 1024;

/// The state of a probe.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    /// The result of the latest completed attempt.
    pub(super) last: Option<Outcome>,
    /// When the latest attempt began.
    pub(super) started: Option<Instant>,
    /// Start time of the latest attempt that reached the server. Cleared when a later attempt fails to reach the
    /// server.
    pub(super) contact: Option<Instant>,
    /// The running attempt has had no response to its connection request for an unusually long time.
    pub(super) is_stalled: bool,
    /// Whether an attempt is running.
    is_running: bool,
    /// When the next attempt starts; `None` if none is scheduled.
    due: Option<Instant>,
    /// Whether the [`Worker`] was dropped, so that the thread must exit.
    is_closed: bool,
}

/// The state that a worker shares with its thread.
#[derive(Debug, Default)]
pub(super) struct Attempt {
    progress: Mutex<Progress>,
    changed: Condvar,
}

impl Attempt {
    /// Records whether the running attempt reached the server.
    pub(super) fn reached(&self, is_reached: bool) {
        let mut progress = self.progress.lock();
        if is_reached {
            progress.contact = progress.started;
            progress.is_stalled = false;
        } else {
            progress.contact = None;
        }
    }

    /// Records that the connection request is still unanswered.
    pub(super) fn stalled(&self) {
        let mut progress = self.progress.lock();
        progress.contact = None;
        progress.is_stalled = true;
        self.changed.notify_all();
    }

    /// The body of the worker's thread: runs `probe` whenever an attempt is due, until the worker is dropped.
    fn serve(&self, mut probe: impl FnMut(&Attempt) -> Outcome) {
        let mut progress = self.progress.lock();
        while !progress.is_closed {
            let now = clock::now();
            match progress.due {
                None => self.changed.wait(&mut progress),
                Some(due) if now < due => {
                    self.changed.wait_until(&mut progress, due);
                }
                Some(_) => {
                    progress.due = None;
                    progress.started = Some(now);
                    progress.is_running = true;
                    // The probe may block, and it takes the lock itself to record its progress.
                    let outcome = MutexGuard::unlocked(&mut progress, || probe(self));
                    progress.last = Some(outcome);
                    progress.is_running = false;
                    progress.is_stalled = false;
                    self.changed.notify_all();
                }
            }
        }
    }
}

/// Handle of a probe's thread. When the handle is dropped, the thread finishes its current attempt and exits.
#[derive(Debug)]
pub(super) struct Worker(Arc<Attempt>);

impl Worker {
    pub(super) fn start(
        probe: impl FnMut(&Attempt) -> Outcome + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Attempt::default());
        let worker = Worker(Arc::clone(&shared));
        let thread = std::thread::Builder::new().name("storage probe".into());
        thread
            .stack_size(STACK_BYTES)
            .spawn(move || shared.serve(probe))?;
        Ok(worker)
    }

    /// Sets the start time of the next attempt, or cancels it with `None`. If an attempt is running, the next attempt
    /// starts after it ends.
    pub(super) fn schedule(&self, due: Option<Instant>) {
        self.0.progress.lock().due = due;
        if due.is_some() {
            self.0.changed.notify_all();
        }
    }

    /// Waits until no attempt is running or scheduled. Returns earlier at `deadline` or when `is_needed` returns false.
    pub(super) fn wait(&self, deadline: Instant, is_needed: impl Fn(&Progress) -> bool) {
        let must_wait = |progress: &mut Progress| {
            let is_busy = progress.is_running || progress.due.is_some();
            is_busy && is_needed(progress)
        };
        let mut progress = self.0.progress.lock();
        self.0
            .changed
            .wait_while_until(&mut progress, must_wait, deadline);
    }

    pub(super) fn progress(&self) -> Progress {
        self.0.progress.lock().clone()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.progress.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}
