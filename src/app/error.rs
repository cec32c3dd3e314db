//! The top-level error type.

use std::path::PathBuf;

use ha_config::Problems;

/// The reason for which a program exits early or unsuccessfully.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The configuration is invalid: exit code 2.
    #[error("invalid configuration:\n{0}")]
    Config(Problems),
    /// A required file cannot be read: exit code 2.
    #[error("failed to read {path}")]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The reader of stdout closed the pipe, as `head` does: exit code 0, without a message.
    #[error("stdout was closed")]
    Unread,
    /// The command succeeded but found urgent problems: exit code 3, without an additional message.
    #[error("urgent problems found")]
    Unwell,
    /// Any other failure: exit code 1.
    #[error("{what} failed")]
    Failed {
        /// The operation that failed, including the file or other object that it acted on.
        what: String,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl DaemonError {
    /// Creates the error for a failed operation.
    pub fn failed(
        what: impl Into<String>,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        DaemonError::Failed {
            what: what.into(),
            source: source.into(),
        }
    }
}
