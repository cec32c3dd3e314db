//! Stores spool files in `state_path/spool/NAME`, accessible only to the owner.
//!
//! An exclusive `flock` keeps other publishers out; the kernel releases it when the process exits.
//!
//! Besides the segments, the directory holds a lock file, the format version, and the progress file with the position
//! up to which records have been sent.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use sha2::{Digest, Sha256};

use super::record::Position;
use super::store::Folder;
use super::version;

/// Maximum number of damaged segments kept for inspection. They do not count towards the spool's size limit. If there
/// are more, the oldest are deleted.
const QUARANTINED_MAX: usize = 4;

/// Maximum length of the readable part of a spool directory's name. The rest of the name is a digest.
const NAME_CHARS_MAX: usize = 64;

/// The number of hexadecimal digits of the digest in a spool directory's name.
const DIGEST_DIGITS: usize = 16;

/// The file extension of a segment.
const SEGMENT_EXTENSION: &str = "seg";
/// The file extension of a quarantined, damaged segment.
const DAMAGED_EXTENSION: &str = "damaged";

/// The spool directory of a publisher under `state_path`. Its name is a readable form of the publisher's URL, followed
/// by a digest of the full URL.
pub fn folder_of(state_path: &Path, publisher: &str) -> PathBuf {
    let readable = publisher
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join("-");
    let readable: String = readable.chars().take(NAME_CHARS_MAX).collect();
    let mut digest = base16ct::lower::encode_string(&Sha256::digest(publisher.as_bytes()));
    digest.truncate(DIGEST_DIGITS);
    state_path
        .join("spool")
        .join(format!("{readable}.{digest}"))
}

/// The disk usage of a spool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Used {
    /// The total size of the segments in bytes, including records that were already sent but not yet deleted.
    pub bytes: u64,
    /// The number of quarantined, damaged segments.
    pub damaged: usize,
}

/// Measures a spool directory without locking it. A missing directory counts as empty.
pub fn used(dir: &Path) -> io::Result<Used> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Used::default()),
        other => other?,
    };
    // Fail if the spool has a format that this build does not support.
    version::check(dir)?;
    let mut used = Used::default();
    for entry in entries {
        let path = entry?.path();
        match path.extension().and_then(OsStr::to_str) {
            // The segment may have been sent and deleted in the meantime.
            Some(SEGMENT_EXTENSION) => {
                used.bytes += fs::metadata(&path).map_or(0, |metadata| metadata.len());
            }
            Some(DAMAGED_EXTENSION) => used.damaged += 1,
            _ => {}
        }
    }
    Ok(used)
}

/// A locked spool directory on disk.
#[derive(Debug)]
pub struct DiskFolder {
    path: PathBuf,
    /// Held for as long as the directory is in use.
    _lock: Flock<File>,
    /// The file that records the position up to which records have been sent.
    progress: File,
    /// The number and the open file of the segment that is being written.
    open_segment: Option<(u64, File)>,
}

impl DiskFolder {
    /// Creates the directory if necessary, and locks it. If the spool has a newer format, this fails and leaves the
    /// data untouched.
    pub fn open(path: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        // Sync the three directories `NAME`, `spool` and `state_path`. A newly created directory can vanish in a power
        // failure, with all its files, until its parent has been synced.
        for dir in path.ancestors().take(3) {
            sync_dir(dir)?;
        }
        let lock = lock_exclusively(&path.join("lock"))?;
        let is_version_current = version::check(path)?;
        if !is_version_current {
            // Only log a failure to write the version file. Readings must still be delivered when the disk is full, and
            // the spool can be read without that file.
            if let Err(error) = version::record(path) {
                tracing::debug!(%error, "failed to record the spool's format version");
            }
        }
        Ok(DiskFolder {
            path: path.to_owned(),
            _lock: lock,
            progress: open_or_create(&path.join("progress"))?,
            open_segment: None,
        })
    }

    fn segment_path(&self, segment: u64, file_extension: &str) -> PathBuf {
        self.path.join(format!("{segment:020}.{file_extension}"))
    }

    /// The sorted segment numbers of the files with this extension.
    fn list_segment_numbers(&self, file_extension: &str) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            if let Some(stem) = name.strip_suffix(file_extension)
                && let Some(digits) = stem.strip_suffix('.')
                && let Ok(number) = digits.parse()
            {
                numbers.push(number);
            }
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Creates a segment file, truncating any leftover from a failed attempt.
    fn create_segment(&self, segment: u64) -> io::Result<File> {
        OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(self.segment_path(segment, SEGMENT_EXTENSION))
    }
}

impl Folder for DiskFolder {
    fn segments(&mut self) -> io::Result<Vec<u64>> {
        self.list_segment_numbers(SEGMENT_EXTENSION)
    }

    fn read(&mut self, from: Position, most: usize) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.segment_path(from.segment, SEGMENT_EXTENSION))?;
        file.seek(SeekFrom::Start(to_u64(from.offset)))?;
        let mut bytes = Vec::new();
        file.take(to_u64(most)).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn append(&mut self, at: Position, bytes: &[u8]) -> io::Result<()> {
        // The file is put back only after a successful write, so nothing can be appended behind a partial record.
        let open_segment = self.open_segment.take();
        let is_new_segment = at.offset == 0;
        let file = if is_new_segment {
            self.create_segment(at.segment)?
        } else {
            // A segment is never reopened, so only the one that is still open can be continued.
            match open_segment {
                Some((segment, file)) if segment == at.segment => file,
                _ => return Err(io::ErrorKind::NotFound.into()),
            }
        };
        file.write_all_at(bytes, to_u64(at.offset))?;
        file.sync_data()?;
        // A new file survives a power failure only once its directory has been synced.
        if is_new_segment {
            sync_dir(&self.path)?;
        }
        // Writing to a deleted file succeeds, but the data is lost when the file is closed.
        let is_deleted = file.metadata()?.nlink() == 0;
        if is_deleted {
            let error = "the spool file was deleted while it was being written";
            return Err(io::Error::new(io::ErrorKind::NotFound, error));
        }
        self.open_segment = Some((at.segment, file));
        Ok(())
    }

    fn remove(&mut self, segment: u64) -> io::Result<()> {
        match fs::remove_file(self.segment_path(segment, SEGMENT_EXTENSION)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    /// Quarantines a damaged segment by renaming it, and deletes the oldest ones beyond [`QUARANTINED_MAX`].
    fn set_aside(&mut self, segment: u64) -> io::Result<()> {
        let from = self.segment_path(segment, SEGMENT_EXTENSION);
        let to = self.segment_path(segment, DAMAGED_EXTENSION);
        match fs::rename(from, to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other?,
        }
        let quarantined = self.list_segment_numbers(DAMAGED_EXTENSION)?;
        let surplus = quarantined.len().saturating_sub(QUARANTINED_MAX);
        for number in quarantined.into_iter().take(surplus) {
            fs::remove_file(self.segment_path(number, DAMAGED_EXTENSION))?;
        }
        Ok(())
    }

    fn progress(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.progress.seek(SeekFrom::Start(0))?;
        // Valid progress text is shorter than this limit, which only bounds the read of a damaged file.
        (&self.progress).take(64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// The progress text has a fixed length, so each write completely overwrites the previous text.
    fn set_progress(&mut self, text: &str) -> io::Result<()> {
        self.progress.write_all_at(text.as_bytes(), 0)
    }
}

/// Locks a file, creating it if necessary. Fails at once if it is already locked.
fn lock_exclusively(path: &Path) -> io::Result<Flock<File>> {
    match Flock::lock(open_or_create(path)?, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err((_, Errno::EWOULDBLOCK)) => Err(io::Error::new(
            io::ErrorKind::ResourceBusy,
            "the spool is locked by another publisher or agent",
        )),
        Err((_, errno)) => Err(errno.into()),
    }
}

fn open_or_create(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
}

fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn to_u64(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}
