//! Pure. What a file holds that has nothing but the value of one option.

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
            .map_err(|why| format!("found {path}, which can't be read: {why}"))?;
        if bytes.len() > SECRET_BYTES_MAX {
            return Err(format!(
                "found more than {SECRET_BYTES_MAX} bytes in {path}, expected one value"
            ));
        }
        std::str::from_utf8(bytes)
            .map(str::trim)
            .map_err(|_| format!("found bytes in {path} that are no UTF-8, expected text"))
    }
}
