//! The thread that writes queued records to one log destination.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ha_support::clock;

use super::queue::{Entry, Queue};
use super::record::Record;

/// Delay before a failed write is retried.
const RETRY: Duration = Duration::from_millis(250);
/// Timeout of one wait on an empty queue, after which the thread simply waits again.
const WAIT_PERIOD: Duration = Duration::from_secs(3600);

/// Starts a destination's writer thread, which runs until the process exits. `write` may block, which delays only this
/// thread. After an error, the same record is retried.
pub(super) fn start(
    name: &'static str,
    mut write: impl FnMut(&Record) -> io::Result<()> + Send + 'static,
    queue: Arc<Queue>,
) -> io::Result<()> {
    let serve = move || {
        loop {
            let record = match queue.take_next(clock::now() + WAIT_PERIOD) {
                Some(Entry::Line(record)) => record,
                Some(Entry::Lost(lines)) => Arc::new(Record::lost(lines, clock::utc())),
                None => continue,
            };
            while let Err(error) = write(&record) {
                // Log only the first failure. The message goes to the other destinations, and also to the failed
                // destination once it recovers.
                if queue.mark_failing() {
                    tracing::error!(destination = name, %error, "failed to write to log destination; queueing lines");
                }
                std::thread::park_timeout(RETRY);
            }
            queue.mark_written();
        }
    };
    let thread = std::thread::Builder::new().name(format!("log {name}"));
    thread.spawn(serve)?;
    Ok(())
}
