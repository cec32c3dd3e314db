//! Logs to a file. It is reopened for each line, so log rotation can move, delete or truncate it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::record::{Form, Record};
use super::stream::Stream;

/// The log file's mode: writable by the owner and readable by the group.
const MODE: u32 = 0o640;

/// A log file, identified by its path.
pub(super) struct LogFile {
    path: PathBuf,
    form: Form,
    stream: Stream,
}

impl LogFile {
    pub(super) fn new(path: &Path, form: Form) -> Self {
        LogFile {
            path: path.to_owned(),
            form,
            stream: Stream::default(),
        }
    }

    pub(super) fn write(&mut self, record: &Record) -> io::Result<()> {
        let mut file = open(&self.path)?;
        self.stream.write(&mut file, || record.line(self.form))
    }
}

/// Opens a file for appending, creating it and its directory if necessary.
pub(super) fn open(path: &Path) -> io::Result<File> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(MODE)
        .open(path)
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;

    fn lines(path: &Path) -> usize {
        fs::read_to_string(path).unwrap_or_default().lines().count()
    }

    #[test]
    fn logging_continues_after_rename_truncation_or_deletion() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a/log");
        let moved = directory.path().join("log.1");
        let mut log = LogFile::new(&path, Form::Text);
        let record = Record::lost(1, UtcTime::from_unix_micros(0));
        log.write(&record).unwrap();
        fs::rename(&path, &moved).unwrap();
        log.write(&record).unwrap();
        assert_eq!((lines(&moved), lines(&path)), (1, 1));
        File::create(&path).unwrap();
        log.write(&record).unwrap();
        assert!(
            !fs::read(&path).unwrap().contains(&0),
            "the line is appended at the truncated end"
        );
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
        log.write(&record).unwrap();
        assert_eq!(lines(&path), 1);
    }
}
