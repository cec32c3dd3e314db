//! Writes log lines to a byte stream, resuming after partial writes.

use std::io::{self, Write};

/// Holds the unwritten remainder of a partially written line.
#[derive(Debug, Default)]
pub(super) struct Stream {
    rest: Vec<u8>,
}

impl Stream {
    /// Writes a line. After an error, the next call resumes where this one stopped, so the caller must retry with the
    /// same line.
    pub(super) fn write(
        &mut self,
        to: &mut impl Write,
        line: impl FnOnce() -> String,
    ) -> io::Result<()> {
        if self.rest.is_empty() {
            self.rest = line().into_bytes();
            self.rest.push(b'\n');
        }
        while !self.rest.is_empty() {
            match to.write(&self.rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.rest.drain(..written.min(self.rest.len()));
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
