//! The top-level error type and its mapping to exit codes.

use std::path::PathBuf;

use ha_config::Problems;

use super::output;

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

/// Prints any error and its causes to stderr, and returns the exit code: 2 for usage or configuration errors, 3 for
/// urgent problems in the fleet, and 1 for other failures.
pub fn exit(result: Result<(), DaemonError>) -> std::process::ExitCode {
    let (error, code) = match result {
        Ok(()) | Err(DaemonError::Unread) => return 0.into(),
        Err(DaemonError::Unwell) => return 3.into(),
        Err(error @ (DaemonError::Config(_) | DaemonError::Read { .. })) => (error, 2),
        Err(error @ DaemonError::Failed { .. }) => (error, 1),
    };
    output::print_to_stderr(format_args!("error: {}", ha_support::log::Chain(&error)));
    code.into()
}
