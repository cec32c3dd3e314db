//! Writes to stdout and stderr without panicking on a closed pipe or blocking forever on a stalled stderr.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::DaemonError;
use crate::workers::within;

/// Timeout for a write to stderr, unless stderr is a terminal. After one timeout, all further writes are skipped.
const STDERR_LIMIT: Duration = Duration::from_secs(1);

/// Set once a write to stderr has timed out.
static IS_STDERR_STALLED: AtomicBool = AtomicBool::new(false);

/// Writes text to stdout. If the reader has closed the pipe, as `head` does, the text is dropped, so that the command
/// still finishes its work and reports the result in its exit code.
pub fn write(text: &str) -> Result<(), DaemonError> {
    match stream(text) {
        Err(DaemonError::Unread) => Ok(()),
        result => result,
    }
}

/// Writes a part of a long or endless output. If the reader has closed the pipe, the error `Unread` ends the program
/// quietly with exit code 0, so this is only for commands that change nothing.
pub fn stream(text: &str) -> Result<(), DaemonError> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(DaemonError::Unread),
        Err(error) => Err(DaemonError::failed("writing to stdout", error)),
    }
}

/// Writes a line to stdout. Unlike `println!`, it does not panic on a closed pipe.
#[macro_export]
macro_rules! print_line {
    ($($text:tt)+) => {
        $crate::output::write(&(format!($($text)+) + "\n"))
    };
}
pub use print_line;

/// Shows a progress line on stderr if that is a terminal. Each call replaces the previous line, and an empty text
/// clears it.
pub fn progress(text: &str) {
    if io::stderr().is_terminal() {
        // `\r` returns to the start of the line, and `ESC [ K` erases the rest of it.
        // Errors are ignored, because progress is irrelevant once the terminal is closed.
        let _ = write!(io::stderr(), "\r\x1b[K{text}");
    }
}

/// Writes a line to stderr. Errors are ignored because there is nowhere to report them, and the write has a timeout so
/// that a stalled reader cannot stop monitoring.
pub fn print_to_stderr(text: fmt::Arguments<'_>) {
    let line = format!("{text}\n");
    if io::stderr().is_terminal() {
        let _ = io::stderr().write_all(line.as_bytes());
        return;
    }
    if IS_STDERR_STALLED.load(Ordering::Relaxed) {
        return;
    }
    // `within` writes in another thread, which is left behind if it blocks.
    let written = within("stderr", STDERR_LIMIT, move || {
        let _ = io::stderr().write_all(line.as_bytes());
    });
    if written.is_err() {
        IS_STDERR_STALLED.store(true, Ordering::Relaxed);
    }
}
