//! Logs the failures and stderr of pollster commands, warning only when the outcome changes.

use ha_model::FailReason;

/// Logs a command's stderr output: as a warning if `failure` differs from the previous round's, otherwise at debug
/// level.
pub(crate) fn log_stderr(
    command: &str,
    errors: &str,
    failure: Option<FailReason>,
    previous_failure: Option<FailReason>,
) {
    if errors.is_empty() {
        return;
    }
    if let Some(reason) = failure
        && failure != previous_failure
    {
        tracing::warn!(command, %reason, errors, "pollster command failed");
    } else {
        tracing::debug!(command, errors, "pollster command wrote to stderr");
    }
}
