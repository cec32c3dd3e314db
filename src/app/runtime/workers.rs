//! Spawns named threads and waits for them with a timeout.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::time::Duration;

use ha_support::clock;

use crate::DaemonError;

/// Runs `work` in a named thread and waits at most `limit` for the result. Use it for operations that can hang forever,
/// such as disk or resolver calls, so that a hang blocks only the spawned thread.
pub fn within<T: Send + 'static>(
    name: &str,
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    begin(name, work)?.recv_timeout(limit).map_err(|_| {
        let why = format!("timed out after {limit:?}");
        io::Error::new(io::ErrorKind::TimedOut, why)
    })
}

/// Runs `work` in a named thread. Returns a receiver for the result, which the caller may ignore.
pub fn begin<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Receiver<T>> {
    let (sender, receiver) = channel();
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(move || {
        let result = work();
        // The send fails if the caller has stopped waiting, which is harmless.
        let _ = sender.send(result);
    })?;
    Ok(receiver)
}

/// A set of threads that can be waited for together. The owner must ask them to stop by other means.
#[derive(Debug, Default)]
pub struct Workers {
    threads: Vec<Worker>,
}

#[derive(Debug)]
struct Worker {
    name: String,
    /// Is empty while the thread runs. When the thread ends, it receives one message and is then disconnected.
    exit_signal: Receiver<()>,
}

impl Worker {
    fn is_running(&self) -> bool {
        self.exit_signal.try_recv() == Err(TryRecvError::Empty)
    }
}

impl Workers {
    /// Starts a thread.
    pub fn spawn(
        &mut self,
        name: String,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<(), DaemonError> {
        // Reloads start and stop threads, so remove those that have exited.
        self.threads.retain(Worker::is_running);
        let exit_signal = begin(&name, work)
            .map_err(|error| DaemonError::failed(format!("starting thread {name}"), error))?;
        self.threads.push(Worker { name, exit_signal });
        Ok(())
    }

    /// Waits at most `limit` for all threads, and returns the names of those still running.
    pub fn join(self, limit: Duration) -> Vec<String> {
        let deadline = clock::now() + limit;
        let mut still_running = Vec::new();
        for Worker { name, exit_signal } in self.threads {
            let left = deadline.saturating_duration_since(clock::now());
            if exit_signal.recv_timeout(left) == Err(RecvTimeoutError::Timeout) {
                still_running.push(name);
            }
        }
        still_running
    }
}
