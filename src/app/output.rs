//! Writes to stdout and stderr without panicking on a closed pipe or blocking forever on a stalled stderr.

use std::fmt;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ha_support::text::escaped;
use serde::Serialize;

use crate::DaemonError;
use crate::workers::within;

/// Timeout for a write to stderr, unless stderr is a terminal. After one timeout, all further writes are skipped.
const STDERR_LIMIT: Duration = Duration::from_secs(1);

const JSON_BUFFER_BYTES: usize = 1 << 16;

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

/// Like [`write`] for a JSON document, which is never held in memory as a whole.
pub fn write_json(value: &impl Serialize) -> Result<(), DaemonError> {
    let mut out = Escaping(BufWriter::with_capacity(
        JSON_BUFFER_BYTES,
        io::stdout().lock(),
    ));
    let written = serde_json::to_writer_pretty(&mut out, value)
        .map_err(io::Error::from)
        .and_then(|()| out.write_all(b"\n"))
        .and_then(|()| out.flush());
    match written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(DaemonError::failed("writing to stdout", error))
        }
        _ => Ok(()),
    }
}

/// Escapes the unprintable characters in JSON. The serializer never splits a character between two writes.
struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The serializer has escaped all of ASCII's control characters but DEL.
        if bytes.iter().all(|byte| *byte < 0x7f) {
            self.0.write_all(bytes)?;
        } else {
            let text = escaped(&String::from_utf8_lossy(bytes));
            self.0.write_all(text.as_bytes())?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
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
