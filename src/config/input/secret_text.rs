//! Decodes a secret file or systemd credential, which contains the value of one option.
//!
//! Pure: no I/O and no clock.

use std::path::PathBuf;

use ha_support::files::decode_exactly;

/// Maximum size of a secret file or credential, in bytes; larger ones are rejected. A URL or key takes a few hundred
/// bytes, and a list of 1,000 gateways 40 KB.
pub const SECRET_BYTES_MAX: usize = 64 << 10;

/// The contents of a file that holds one option's value. Implements neither `Debug` nor `Display`, so it cannot leak
/// into logs.
#[derive(Clone)]
pub struct SecretText {
    /// The path, as returned by `Draft::secret_files`.
    pub path: PathBuf,
    /// The file's contents or the read error. The caller need not read more than [`SECRET_BYTES_MAX`] + 1 bytes.
    pub found: Result<Vec<u8>, String>,
    /// Whether the file is world-readable.
    pub is_public: bool,
}

impl SecretText {
    /// The file name, which for a credential identifies the option.
    pub(crate) fn name(&self) -> String {
        let name = self.path.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    /// Returns the trimmed text, or an error message if the file is unreadable, too large or not UTF-8.
    pub(crate) fn text(&self) -> Result<String, String> {
        let path = self.path.display();
        let bytes = self
            .found
            .as_ref()
            .map_err(|why| format!("failed to read {path}: {why}"))?;
        if bytes.len() > SECRET_BYTES_MAX {
            return Err(format!(
                "{path} is larger than {SECRET_BYTES_MAX} bytes, expected a single value"
            ));
        }
        decode_exactly(bytes)
            .map(|text| text.trim().to_owned())
            .map_err(|_| format!("{path} is not valid UTF-8"))
    }
}
