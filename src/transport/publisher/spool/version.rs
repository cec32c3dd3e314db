//! Checks and records the spool's format version, in the file `version`.
//!
//! Format 1 has binary records and format 2 has lines of JSON. A spool without the file may hold either.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The format that this build writes.
const CURRENT: u32 = 2;

const FILE: &str = "version";

/// Returns whether the version file contains the current version. Fails with [`io::ErrorKind::Unsupported`] if the
/// version is unknown, because this build would discard such a spool's records as corrupt.
pub(super) fn check(dir: &Path) -> io::Result<bool> {
    let bytes = match fs::read(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        result => result?,
    };
    let problem = match String::from_utf8_lossy(&bytes).trim().parse::<u32>() {
        Ok(version @ 1..=CURRENT) => return Ok(version == CURRENT),
        Ok(version) => {
            format!("has format version {version}, but this build supports 1 to {CURRENT}")
        }
        Err(_) => format!("has no valid format version in its file `{FILE}`"),
    };
    let message = format!(
        "spool {} {problem}; it was left untouched: run the agent version that wrote it, or move the directory away",
        dir.display()
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

/// Records the current version atomically.
pub(super) fn record(dir: &Path) -> io::Result<()> {
    let temporary = dir.join(FILE).with_extension("new");
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&temporary)?;
    writeln!(file, "{CURRENT}")?;
    file.sync_all()?;
    fs::rename(temporary, dir.join(FILE))
}
