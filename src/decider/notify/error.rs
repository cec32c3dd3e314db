//! Defines the errors for an invalid channel configuration and for a failed delivery attempt.
//!
//! Pure: no I/O and no clock.

use std::fmt::Display;

use ha_config::spec::OptionSpec;
use ha_config::{Problem, Severity};
use ha_support::text::printable;

/// The error of a failed delivery attempt. Its message contains no secret.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct SendError {
    message: String,
    /// Whether the server has permanently rejected this notification.
    pub(crate) is_permanent: bool,
}

impl SendError {
    /// Creates an error after which the delivery is retried.
    pub(super) fn transient(message: &str) -> Self {
        let is_permanent = false;
        SendError::new(message, is_permanent)
    }

    /// Creates an error that another attempt would only repeat.
    pub(super) fn permanent(message: &str) -> Self {
        let is_permanent = true;
        SendError::new(message, is_permanent)
    }

    pub(super) fn new(message: &str, is_permanent: bool) -> Self {
        SendError {
            message: printable(message),
            is_permanent,
        }
    }
}

pub(super) fn invalid(option: &OptionSpec, why: impl Display) -> Problem {
    Problem::new(Severity::Error, why.to_string()).about(option.title())
}
