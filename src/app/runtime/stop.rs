//! The shutdown flag that all threads share, and sleep functions that return early on shutdown.
//!
//! A thread that should also wake for another event sleeps in [`Stop::wait_until_or`] with a wake flag of its own.
//! [`Stop::ring`] sets that flag and ends the sleep, without requesting shutdown.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use ha_support::clock;
use parking_lot::{Condvar, Mutex};

/// A shutdown flag, shared by all threads that must stop together.
#[derive(Debug, Clone, Default)]
pub struct Stop {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Whether shutdown was requested.
    is_stopping: Arc<AtomicBool>,
    /// When shutdown was first requested.
    since: OnceLock<Instant>,
    /// Guards no data. It is held while a flag is set or checked, so that no wake-up is missed.
    lock: Mutex<()>,
    changed: Condvar,
}

/// Why a sleep ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Woken {
    /// Shutdown was requested.
    Stop,
    /// The deadline passed.
    Due,
    /// Another thread called [`Stop::ring`].
    Rung,
}

impl Stop {
    /// Requests shutdown and wakes all sleeping threads.
    pub fn stop(&self) {
        // Hold the lock, so that no thread misses the wake-up between checking the flag and starting to wait.
        let _guard = self.inner.lock.lock();
        self.inner.since.get_or_init(clock::now);
        self.inner.is_stopping.store(true, Ordering::SeqCst);
        self.inner.changed.notify_all();
    }

    /// Whether shutdown was requested.
    pub fn is_set(&self) -> bool {
        self.inner.is_stopping.load(Ordering::SeqCst)
    }

    /// Returns the time at which shutdown was first requested.
    pub fn since(&self) -> Option<Instant> {
        self.inner.since.get().copied()
    }

    /// Returns the raw flag, for loops that poll it.
    pub fn flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.inner.is_stopping)
    }

    /// Sleeps until `when`. Returns true as soon as shutdown is requested.
    pub fn wait_until(&self, when: Instant) -> bool {
        let unused_wake_flag = AtomicBool::new(false);
        self.wait_until_or(when, &unused_wake_flag) == Woken::Stop
    }

    /// Sets `wake_flag` and wakes any thread that waits on it in [`Stop::wait_until_or`].
    pub fn ring(&self, wake_flag: &AtomicBool) {
        let _guard = self.inner.lock.lock();
        wake_flag.store(true, Ordering::SeqCst);
        self.inner.changed.notify_all();
    }

    /// Sleeps until the deadline `when` passes, shutdown is requested, or `wake_flag` is set. The flag is cleared when
    /// it ends the sleep. If several apply, shutdown has the highest priority, then the deadline, then the flag.
    pub fn wait_until_or(&self, when: Instant, wake_flag: &AtomicBool) -> Woken {
        let mut guard = self.inner.lock.lock();
        loop {
            if self.is_set() {
                return Woken::Stop;
            }
            let left = when.saturating_duration_since(clock::now());
            if left.is_zero() {
                return Woken::Due;
            }
            if wake_flag.swap(false, Ordering::SeqCst) {
                return Woken::Rung;
            }
            self.inner.changed.wait_for(&mut guard, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn wake_up_is_remembered_until_the_next_wait_and_delivered_once() {
        let stop = Stop::default();
        let wake_flag = Arc::new(AtomicBool::new(false));
        stop.ring(&wake_flag);
        assert_eq!(
            stop.wait_until_or(clock::now() + HOUR, &wake_flag),
            Woken::Rung
        );
        assert_eq!(stop.wait_until_or(clock::now(), &wake_flag), Woken::Due);
        let other = stop.clone();
        let flag = Arc::clone(&wake_flag);
        let ringer = std::thread::spawn(move || other.ring(&flag));
        assert_eq!(
            stop.wait_until_or(clock::now() + HOUR, &wake_flag),
            Woken::Rung
        );
        ringer.join().unwrap();
    }

    #[test]
    fn shutdown_and_deadline_take_priority_over_a_wake_up() {
        let stop = Stop::default();
        let wake_flag = AtomicBool::new(true);
        assert_eq!(stop.wait_until_or(clock::now(), &wake_flag), Woken::Due);
        stop.stop();
        assert_eq!(
            stop.wait_until_or(clock::now() + HOUR, &wake_flag),
            Woken::Stop
        );
    }
}
