//! Spawns named threads and waits for them with a timeout.

use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::time::Duration;

use crate::clock;
use crate::program::DaemonError;

/// Does something that may hang for ever, as a disk or a resolver can, and waits no longer than this. If it
/// hangs, the thread of this name does, and nobody else.
pub(crate) fn within<T: Send + 'static>(
    name: &str,
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    begin(name, work)?.recv_timeout(limit).map_err(|_| {
        let why = format!("timed out after {limit:?}");
        io::Error::new(io::ErrorKind::TimedOut, why)
    })
}

/// Begins something in a thread of this name. What comes of it can be waited for, and needn't be.
pub(crate) fn begin<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Receiver<T>> {
    let (sender, done) = channel();
    let thread = std::thread::Builder::new().name(name.to_owned());
    // Nobody waits any more for what is late.
    thread.spawn(move || drop(sender.send(work())))?;
    Ok(done)
}

/// Threads that end when they are told to stop: the name of each, and what hears of its end.
#[derive(Debug, Default)]
pub(crate) struct Workers(Vec<(String, Receiver<()>)>);

impl Workers {
    /// Starts a thread.
    pub(crate) fn spawn(
        &mut self,
        name: String,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<(), DaemonError> {
        // Threads come and go with reloads; those that have ended are forgotten.
        let runs = |end: &Receiver<()>| end.try_recv() == Err(TryRecvError::Empty);
        self.0.retain(|(_, end)| runs(end));
        let end = begin(&name, work)
            .map_err(|error| DaemonError::failed(format!("starting thread {name}"), error))?;
        self.0.push((name, end));
        Ok(())
    }

    /// Waits for all of them, at most for `limit`; returns the names of those still busy.
    pub(crate) fn join(self, limit: Duration) -> Vec<String> {
        let deadline = clock::now() + limit;
        let is_busy = |(_, end): &(String, Receiver<()>)| {
            let left = deadline.saturating_duration_since(clock::now());
            end.recv_timeout(left) == Err(RecvTimeoutError::Timeout)
        };
        let busy = self.0.into_iter().filter(is_busy);
        busy.map(|(name, _)| name).collect()
    }
}
