//! Writes host key files and other private files.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use ha_support::files::{OWNER_ONLY, read_text, replace, write_new};
use ha_wire::keys::{HostKey, KeyRing};

use super::key_format::{check_version, with_version};

/// Appends a line to a keys file, creating the file if necessary. Writes and syncs a copy with the same mode and owner,
/// and then renames it over the original.
pub fn append(path: &Path, line: &str) -> io::Result<()> {
    let mut text = String::new();
    let mut mode = OWNER_ONLY;
    let mut owner = None;
    match fs::metadata(path) {
        Ok(metadata) => {
            text = read_text(path)?;
            mode = metadata.permissions().mode() & 0o7777;
            owner = Some((metadata.uid(), metadata.gid()));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }

    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text.push_str(line);
    let text = with_version(&text);
    // Never replace the file with one that collectors would reject.
    check_version(&text).map_err(io::Error::other)?;
    KeyRing::parse(&text).map_err(io::Error::other)?;
    replace(path, &text, mode, owner)
}

/// Writes a host's key to a new file.
pub fn write_host_key(path: &Path, key: &HostKey) -> io::Result<()> {
    write_private_file(path, &with_version(&key.issued()))
}

/// Creates a file that only its owner can access. Fails if the file exists.
pub fn write_private_file(path: &Path, text: &str) -> io::Result<()> {
    write_new(path, text, OWNER_ONLY, None)
}
