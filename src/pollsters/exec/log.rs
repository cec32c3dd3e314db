//! Logs the failures and stderr of pollster commands, warning only when the outcome changes.

use crate::model::FailReason;

/// A command printed this to standard error, in a round that failed or didn't.
pub(crate) fn said(
    command: &str,
    errors: &str,
    failure: Option<FailReason>,
    before: Option<FailReason>,
) {
    match failure {
        _ if errors.is_empty() => {}
        Some(reason) if failure != before => {
            tracing::warn!(command, %reason, errors, "pollster command failed");
        }
        _ => tracing::debug!(command, errors, "pollster command wrote to stderr"),
    }
}
