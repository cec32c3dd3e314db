//! Maps a program's result to its exit code.

use std::process::ExitCode;

use ha_support::log::Chain;

use crate::{DaemonError, output};

/// Prints any error and its causes to stderr, and returns the exit code: 2 for usage or configuration errors, 3 for
/// urgent problems in the fleet, and 1 for other failures.
pub fn exit(result: Result<(), DaemonError>) -> ExitCode {
    let (error, code) = match result {
        Ok(()) | Err(DaemonError::Unread) => return ExitCode::SUCCESS,
        Err(DaemonError::Unwell) => return ExitCode::from(3),
        Err(error @ (DaemonError::Config(_) | DaemonError::Read { .. })) => (error, 2),
        Err(error @ DaemonError::Failed { .. }) => (error, 1),
    };
    output::print_to_stderr(format_args!("error: {}", Chain(&error)));
    ExitCode::from(code)
}
