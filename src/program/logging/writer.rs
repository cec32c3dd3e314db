//! The thread that writes queued records to one log destination.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::queue::{Entry, Queue};
use super::record::Record;
use crate::clock;

/// The pause before a line that could not be written is tried again.
const RETRY: Duration = Duration::from_millis(250);
/// How long the thread waits for a line before it waits again.
const WAIT_PERIOD: Duration = Duration::from_secs(3600);

/// Starts the thread of a destination, which ends with the process. `write` may block: only this thread waits for it. An
/// error means that the same record is to be tried again later.
pub(super) fn start(
    name: &'static str,
    mut write: impl FnMut(&Record) -> io::Result<()> + Send + 'static,
    queue: Arc<Queue>,
) -> io::Result<()> {
    let serve = move || {
        loop {
            let record = match queue.next(clock::now() + WAIT_PERIOD) {
                Some(Entry::Line(record)) => record,
                Some(Entry::Lost(lines)) => Arc::new(Record::lost(lines, clock::utc())),
                None => continue,
            };
            while let Err(error) = write(&record) {
                // For the other destinations, and for this one when it works again.
                if queue.fails() {
                    tracing::error!(destination = name, %error, "failed to write to log destination; queueing lines");
                }
                std::thread::park_timeout(RETRY);
            }
        }
    };
    let thread = std::thread::Builder::new().name(format!("log {name}"));
    thread.spawn(serve).map(drop)
}
