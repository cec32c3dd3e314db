//! Writes host key files and other private files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use ha_support::files::decode_text;
use ha_wire::keys::{HostKey, KeyRing};

use super::key_format::{check_version, with_version};

/// The file mode of a key file.
const OWNER_ONLY: u32 = 0o600;

/// Appends a line to a keys file, creating the file if necessary. Writes and syncs a copy with the same mode and owner,
/// and then renames it over the original.
pub fn append(path: &Path, line: &str) -> io::Result<()> {
    let mut text = String::new();
    let mut mode = OWNER_ONLY;
    let mut owner = None;
    match fs::metadata(path) {
        Ok(metadata) => {
            // Concatenated files have a byte order mark at the start of each part.
            text = decode_text(fs::read(path)?).replace("\n\u{feff}", "\n");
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

/// Replaces or creates a file atomically, with this mode and, if given, this user and group.
pub fn replace(path: &Path, text: &str, mode: u32, owner: Option<(u32, u32)>) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.new", std::process::id()));
    let temporary = path.with_file_name(name);
    let written =
        write_new(&temporary, text, mode, owner).and_then(|()| fs::rename(&temporary, path));
    if written.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    written?;

    // The rename survives a crash only once the directory is synced.
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    File::open(directory)?.sync_all()
}

/// Writes a host's key to a new file.
pub fn write_host_key(path: &Path, key: &HostKey) -> io::Result<()> {
    write_private_file(path, &with_version(&key.issued()))
}

/// Creates a file that only its owner can access. Fails if the file exists.
pub fn write_private_file(path: &Path, text: &str) -> io::Result<()> {
    write_new(path, text, OWNER_ONLY, None)
}

fn write_new(path: &Path, text: &str, mode: u32, owner: Option<(u32, u32)>) -> io::Result<()> {
    // Create the file as private, and apply the requested mode only once it has its owner.
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(OWNER_ONLY)
        .open(path)?;
    if let Some((user, group)) = owner {
        std::os::unix::fs::fchown(&file, Some(user), Some(group))?;
    }
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
