//! Decodes a secret file or systemd credential, which contains the value of one option.
//!
//! Pure: no I/O and no clock.

use std::path::PathBuf;

/// The longest file with a secret, and the longest credential, in bytes. A URL or a key has some
/// hundred, a list of a thousand gateways 40 KB; a longer one is something else, and is refused.
pub const SECRET_BYTES_MAX: usize = 64 << 10;

/// What somebody found in a file that holds the value of one option. It can't be printed.
#[derive(Clone)]
pub struct SecretText {
    /// The path, as [`Draft::secret_files`] gave it.
    pub path: PathBuf,
    /// What the file holds, of which one byte more than [`SECRET_BYTES_MAX`] is enough; or why it
    /// can't be read.
    pub found: Result<Vec<u8>, String>,
    /// Whether every user may read it.
    pub is_public: bool,
}

impl SecretText {
    /// The file name, which for a credential identifies the option.
    pub(super) fn name(&self) -> String {
        let name = self.path.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    /// The text without the blanks around it, or what is wrong with the file.
    pub(super) fn text(&self) -> Result<&str, String> {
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
        std::str::from_utf8(bytes)
            .map(str::trim)
            .map_err(|_| format!("{path} is not valid UTF-8"))
    }
}
