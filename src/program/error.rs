//! The top-level error type and its mapping to exit codes.

use std::path::PathBuf;

use super::output;
use crate::config::Problems;

/// Why a program ends other than as asked.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The configuration can't be used: exit code 2.
    #[error("invalid configuration:\n{0}")]
    Config(Problems),
    /// A file that is needed can't be read: exit code 2.
    #[error("failed to read {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// Whoever read stdout has gone, as `head` does: nothing is left to do, and nobody to tell.
    #[error("stdout was closed")]
    Unread,
    /// What was asked for is told, and somebody should be woken: exit code 3, and nothing more to say.
    #[error("urgent problems found")]
    Unwell,
    /// Anything else: exit code 1.
    #[error("{what} failed")]
    Failed {
        /// The operation and its subject.
        what: String,
        /// Why.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl DaemonError {
    /// An operation that failed.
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

/// Ends a program: what went wrong, with its causes, on stderr, and the exit code: 2 for wrong use or configuration,
/// 3 for what is wrong with others, 1 for the rest that is an error at all.
pub fn exit(result: Result<(), DaemonError>) -> std::process::ExitCode {
    let (error, code) = match result {
        Ok(()) | Err(DaemonError::Unread) => return 0.into(),
        Err(DaemonError::Unwell) => return 3.into(),
        Err(error @ (DaemonError::Config(_) | DaemonError::Read { .. })) => (error, 2),
        Err(error @ DaemonError::Failed { .. }) => (error, 1),
    };
    output::complain(format_args!("error: {}", crate::log::Chain(&error)));
    code.into()
}
