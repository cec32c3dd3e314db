//! Writes to stdout and stderr without panicking on a closed pipe or blocking forever on a stalled stderr.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::program::DaemonError;
use crate::program::workers::within;

/// How long a complaint waits for whoever reads stderr, unless that is a terminal; then no further
/// one is tried.
const STDERR_LIMIT: Duration = Duration::from_secs(1);

/// Nobody reads stderr.
static IS_UNREAD: AtomicBool = AtomicBool::new(false);

/// Writes text to stdout.
pub(crate) fn write(text: &str) -> Result<(), DaemonError> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(DaemonError::Unread),
        other => other.map_err(|error| DaemonError::failed("writing to stdout", error)),
    }
}

/// Writes a line to stdout. `println!` would panic where nobody reads.
macro_rules! say {
    ($($text:tt)+) => {
        $crate::program::output::write(&(format!($($text)+) + "\n"))
    };
}
pub(crate) use say;

/// On a terminal, how far a long piece of work is: a line that the next one replaces. An empty one takes it away.
pub(crate) fn progress(text: &str) {
    if io::stderr().is_terminal() {
        // Whoever closed the terminal doesn't miss it.
        let _ = write!(io::stderr(), "\r\x1b[K{text}");
    }
}

/// Writes a line to stderr. When that fails there is no better place to say so, and when nobody reads
/// it, a node must be watched all the same.
pub(crate) fn complain(text: fmt::Arguments<'_>) {
    let line = format!("{text}\n");
    if io::stderr().is_terminal() {
        let _ = io::stderr().write_all(line.as_bytes());
        return;
    }
    if IS_UNREAD.load(Ordering::Relaxed) {
        return;
    }
    let written = within("stderr", STDERR_LIMIT, move || {
        let _ = io::stderr().write_all(line.as_bytes());
    });
    if written.is_err() {
        IS_UNREAD.store(true, Ordering::Relaxed);
    }
}
