//! Writes log lines to a byte stream, resuming after partial writes.

use std::io::{self, Write};

/// Holds the unwritten remainder of a partially written line.
#[derive(Debug, Default)]
pub(super) struct Stream {
    unwritten: Vec<u8>,
}

impl Stream {
    /// Writes the line that `format_line` returns. After an error, the caller must retry with the same line. The retry
    /// writes only the remainder and does not call `format_line`, so no part of the line appears twice.
    pub(super) fn write(
        &mut self,
        destination: &mut impl Write,
        format_line: impl FnOnce() -> String,
    ) -> io::Result<()> {
        if self.unwritten.is_empty() {
            self.unwritten = format_line().into_bytes();
            self.unwritten.push(b'\n');
        }
        while !self.unwritten.is_empty() {
            match destination.write(&self.unwritten) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.unwritten.drain(..written.min(self.unwritten.len()));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer that alternates between failing and accepting up to three bytes.
    #[derive(Default)]
    struct Full {
        written: Vec<u8>,
        is_full: bool,
    }

    impl Write for Full {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.is_full = !self.is_full;
            if self.is_full {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let written = bytes.len().min(3);
            self.written.extend_from_slice(&bytes[..written]);
            Ok(written)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn partially_written_lines_are_completed_on_retry() {
        let mut stream = Stream::default();
        let mut full = Full::default();
        for line in ["first line", "second"] {
            while stream.write(&mut full, || line.to_owned()).is_err() {}
        }
        assert_eq!(full.written, b"first line\nsecond\n");
    }
}
