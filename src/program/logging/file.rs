//! Logs to a file. It is reopened for each line, so log rotation can move, delete or truncate it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::record::{Form, Record};
use super::stream::Stream;

/// For the owner, and for a group that may read logs.
const MODE: u32 = 0o640;

/// The file at a path.
pub(super) struct LogFile {
    path: PathBuf,
    form: Form,
    stream: Stream,
}

impl LogFile {
    /// That at this path.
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

/// What is at a path, or a new file. Lines go to its end.
pub(super) fn open(path: &Path) -> io::Result<File> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    let mut options = OpenOptions::new();
    let appending = options.create(true).append(true);
    appending.mode(MODE).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::UtcTime;

    fn lines(path: &Path) -> usize {
        fs::read_to_string(path).unwrap_or_default().lines().count()
    }

    #[test]
    fn a_file_that_is_moved_deleted_or_cut_is_followed() {
        let folder = tempfile::tempdir().unwrap();
        let (path, moved) = (folder.path().join("a/log"), folder.path().join("log.1"));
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
            "at the end of what is left"
        );
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
        log.write(&record).unwrap();
        assert_eq!(lines(&path), 1);
    }
}
