//! Logs to standard error, with a priority prefix when it is connected to the journal.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use nix::sys::stat::fstat;

use super::record::{Form, Record};
use super::stream::Stream;

/// Writes log records to a duplicate of the stderr descriptor. The standard library's stderr handle is avoided because
/// it has a lock: one blocked write would block every other thread that prints.
pub(super) struct Stderr {
    /// The duplicate of the descriptor, or `None` if it could not be duplicated.
    file: Option<File>,
    form: Form,
    is_journal: bool,
    stream: Stream,
}

impl Stderr {
    /// Duplicates the current stderr descriptor.
    pub(super) fn new(form: Form) -> Self {
        let stderr = io::stderr();
        let file = stderr.as_fd().try_clone_to_owned().ok().map(File::from);
        Stderr {
            is_journal: file.as_ref().is_some_and(is_journal),
            file,
            form,
            stream: Stream::default(),
        }
    }

    pub(super) fn write(&mut self, record: &Record) -> io::Result<()> {
        let file = self.file.as_mut().ok_or(io::ErrorKind::NotFound)?;
        self.stream.write(file, || {
            if !self.is_journal {
                return record.line(self.form);
            }
            let line = match self.form {
                // The journal records the time and level itself.
                Form::Text => record.text(),
                Form::Json => record.line(Form::Json),
            };
            format!("<{}>{line}", record.severity())
        })
    }
}

/// Whether `file` is connected to the journal. Compares its device and inode with `JOURNAL_STREAM`, because an
/// intermediate shell may have redirected stderr.
fn is_journal(file: &File) -> bool {
    let Ok(journal_stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    fstat(file).is_ok_and(|stat| journal_stream == format!("{}:{}", stat.st_dev, stat.st_ino))
}
