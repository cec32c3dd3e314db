//! Reads and writes files that hold credentials, and checks that other users have no access to them.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use ha_support::files::{self, read_whole};
use nix::unistd::{AccessFlags, Group, Uid, User, access};

/// The user and group of the packaged decider.
pub const DECIDER: &str = "compute-ha-decider";

/// Maximum file size; 10,000 hosts need about 2 MB.
pub(super) const BYTES_MAX: u64 = 16 << 20;

/// A file's contents.
pub struct Contents {
    pub text: String,
    /// If other users have access to the file, a description of the problem and its fix.
    pub exposure: Option<String>,
}

/// Reads a regular text file.
pub fn read(path: &Path) -> io::Result<Contents> {
    let (bytes, metadata) = read_bytes(path)?;
    Ok(Contents {
        text: files::decode_exactly(&bytes)?,
        exposure: describe_exposure(&metadata),
    })
}

/// Returns the secret in a file's text: all but its blank lines and last line ending. A password keeps its own spaces.
pub fn secret_in(text: &str) -> String {
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    lines.join("\n")
}

/// Reads a regular file in any encoding.
pub fn read_bytes(path: &Path) -> io::Result<(Vec<u8>, Metadata)> {
    // Use `O_NONBLOCK`, because opening a FIFO would otherwise block.
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if metadata.len() > BYTES_MAX {
        return Err(io::Error::other("larger than 16 MiB"));
    }
    Ok((read_whole(file, BYTES_MAX)?, metadata))
}

/// Checks that [`write`] could create the file and any missing directory.
pub fn check_writable(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let existing = path.ancestors().skip(1).find(|ancestor| ancestor.exists());
    let directory = existing
        .filter(|ancestor| ancestor.is_dir())
        .ok_or(io::ErrorKind::NotADirectory)?;
    Ok(access(directory, AccessFlags::W_OK)?)
}

/// Replaces a file atomically. Only its owner can read it and, if root writes it, the packaged decider's group.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let group = Group::from_name(DECIDER).ok().flatten();
    match group {
        Some(group) if Uid::effective().is_root() => {
            files::replace(path, text, 0o640, Some((0, group.gid.as_raw())))
        }
        _ => files::replace(path, text, 0o600, None),
    }
}

/// Returns the problem and its fix if an untrusted user or group owns the file or has access to it.
pub fn describe_exposure(metadata: &Metadata) -> Option<String> {
    let mode = metadata.mode() & 0o777;
    let others_have_access = mode & 0o006 != 0;
    let group_can_write = mode & 0o020 != 0;
    let group_can_read = mode & 0o040 != 0;
    let is_too_permissive = others_have_access || group_can_write;
    if is_too_permissive || (group_can_read && !is_trusted_group(metadata.gid())) {
        return Some(format!(
            "other users can read or write it (mode {mode:04o}); use mode 0600, or 0640 with the group {DECIDER}"
        ));
    }
    let owner = Uid::from_raw(metadata.uid());
    if !is_trusted_user(owner) {
        return Some(format!(
            "it belongs to another user (UID {owner}); give it to root or to the decider's user"
        ));
    }
    None
}

fn is_trusted_group(gid: u32) -> bool {
    gid == 0 || matches!(Group::from_name(DECIDER), Ok(Some(group)) if group.gid.as_raw() == gid)
}

fn is_trusted_user(uid: Uid) -> bool {
    uid.is_root()
        || uid == Uid::effective()
        || matches!(User::from_name(DECIDER), Ok(Some(user)) if user.uid == uid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_lines_around_a_password_are_no_part_of_it() {
        for text in [" a b ", " a b \n", "\n a b \n\n", "\t\n a b \n  \n"] {
            assert_eq!(secret_in(text), " a b ", "{text:?}");
        }
        assert_eq!(secret_in("a\n \nb\n"), "a\nb");
        assert_eq!(secret_in(" \n"), "");
    }
}
