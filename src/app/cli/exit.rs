//! Maps a program's result to its exit code.

use crate::{DaemonError, output};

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
