//! Reads files up to a size limit, decodes their text, and writes files durably.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// The mode of a file that only its owner can read and write.
pub const OWNER_ONLY: u32 = 0o600;

const MIB: u64 = 1 << 20;

/// The largest file that [`read_text`] reads.
const TEXT_BYTES_MAX: u64 = 16 * MIB;

/// Reads a whole file, or fails if it has more than `bytes_max` bytes. The error gives that limit in whole MiB.
pub fn read_whole(file: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // Allow one more byte than the limit, to tell a file of exactly that size from a larger one.
    let mut limited = file.take(bytes_max + 1);
    limited.read_to_end(&mut bytes)?;
    let is_too_large = limited.limit() == 0;
    if is_too_large {
        let message = format!("the file exceeds {} MiB", bytes_max / MIB);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Reads a small text file, such as a secret or a certificate. A wrong path to a huge file fails quickly.
pub fn read_text(path: &Path) -> io::Result<String> {
    read_whole(File::open(path)?, TEXT_BYTES_MAX).map(|bytes| decode_text(&bytes))
}

/// Reads at most `bytes_max` + 1 bytes of a file. Unlike [`read_whole`], it does not fail for a larger file, so that
/// the caller can check the length and report its own error.
pub fn read_bounded(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let limit = u64::try_from(bytes_max)
        .unwrap_or(u64::MAX)
        .saturating_add(1);
    let mut bytes = Vec::new();
    File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Decodes a text file from UTF-8, or from UTF-16 with a byte order mark. Invalid bytes become U+FFFD. Every line ends
/// with LF, and loses the mark with which each part of a concatenated file can start.
pub fn decode_text(bytes: &[u8]) -> String {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    text.replace("\r\n", "\n")
        .replace('\r', "\n")
        .replace("\n\u{feff}", "\n")
}

/// Like [`decode_text`], for a file with secrets, which a replaced byte would change unnoticed. NUL is refused too,
/// since a YAML parser takes it for the end.
pub fn decode_exactly(bytes: &[u8]) -> io::Result<String> {
    let text = decode_text(bytes);
    if text.contains([char::REPLACEMENT_CHARACTER, '\0']) {
        return Err(io::Error::other("not UTF-8 text; save it as UTF-8"));
    }
    Ok(text)
}

/// Replaces or creates a file atomically, with this mode and, if given, this user and group.
pub fn replace(path: &Path, text: &str, mode: u32, owner: Option<(u32, u32)>) -> io::Result<()> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{}.new", std::process::id()));
    let temporary = path.with_file_name(name);
    let replaced =
        write_new(&temporary, text, mode, owner).and_then(|()| fs::rename(&temporary, path));
    if let Err(error) = replaced {
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    // The rename survives a crash only once the directory is synced.
    sync_parent_directory(path)
}

fn sync_parent_directory(path: &Path) -> io::Result<()> {
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        // A bare file name has an empty parent.
        _ => Path::new("."),
    };
    File::open(directory)?.sync_all()
}

/// Creates and syncs a file with this mode and, if given, this user and group. Fails if the file exists.
pub fn write_new(path: &Path, text: &str, mode: u32, owner: Option<(u32, u32)>) -> io::Result<()> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_whole_or_refused() {
        let limit = 1 << 20;
        let at_limit = read_whole(io::repeat(0).take(limit), limit);
        assert_eq!(at_limit.unwrap().len(), 1 << 20);
        let endless = read_whole(io::repeat(0), limit);
        assert_eq!(endless.unwrap_err().to_string(), "the file exceeds 1 MiB");
    }

    #[test]
    fn encodings_line_endings_and_byte_order_marks_make_no_difference() {
        for bytes in [
            &b"a\n\xc3\xb3"[..],
            b"a\r\xc3\xb3",
            b"\xef\xbb\xbfa\r\n\xef\xbb\xbf\xc3\xb3",
            b"\xff\xfea\0\n\0\xf3\0",
            b"\xfe\xff\0a\0\n\0\xf3",
        ] {
            assert_eq!(decode_exactly(bytes).unwrap(), "a\n\u{f3}", "{bytes:?}");
        }
    }

    #[test]
    fn a_secret_in_another_encoding_is_refused() {
        for bytes in [&b"a\xf3"[..], b"a\0b\0", b"\xff\xfea"] {
            assert!(decode_exactly(bytes).is_err(), "{bytes:?}");
        }
    }
}
