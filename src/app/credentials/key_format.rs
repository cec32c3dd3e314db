//! Reads and writes the format version of key files.
//!
//! Pure: no I/O and no clock.
//!
//! The version is written as a comment line, so that older releases can still read the file. A file without a version
//! line has format 1.

use ha_wire::keys::KeysError;

const HEADER: &str = "# ceilometer-ha key file, format";
const VERSION: u32 = 1;

/// Rejects a format version that this release does not support.
pub(super) fn check_version(text: &str) -> Result<(), KeysError> {
    for (line, version) in declared_versions(text) {
        let message = match version.parse::<u32>() {
            Ok(1..=VERSION) => continue,
            Ok(0) | Err(_) => format!("invalid key file format version, expected {VERSION}"),
            Ok(newer) => format!(
                "the key file has format version {newer}, but this release supports up to {VERSION}; upgrade ceilometer-ha"
            ),
        };
        return Err(KeysError { line, message });
    }
    Ok(())
}

/// Prepends the version line unless the text already has one.
pub(super) fn with_version(text: &str) -> String {
    match declared_versions(text).next() {
        Some(_) => text.to_owned(),
        None => format!("{HEADER} {VERSION}\n{text}"),
    }
}

/// Returns the declared versions with their line numbers. All lines are searched, because configuration management may
/// add comments above the header.
fn declared_versions(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines().enumerate().filter_map(|(index, line)| {
        let version = line.trim().strip_prefix(HEADER)?;
        Some((index + 1, version.trim()))
    })
}
