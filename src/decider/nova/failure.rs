//! Converts OpenStack's errors to the failures that the decider's core understands.

use ha_decider_core::{Failure, FailureKind};
use ha_openstack::{Error, StatusCode};
use ha_support::log::Chain;
use ha_support::text::sanitize;

use super::records::RecordError;

/// Classifies a failed request by whether it can have taken effect.
#[allow(clippy::needless_pass_by_value)] // For `map_err`.
pub(super) fn request_failure(error: Error) -> Failure {
    let kind = match &error {
        Error::Tls { .. }
        | Error::Url(_)
        | Error::Catalog(_)
        | Error::Login(_)
        | Error::Connect { .. } => FailureKind::NotSent,
        Error::Status { status, .. } if status.is_client_error() => FailureKind::Refused,
        // 503 means that the request was not processed: the load balancer has no backend, or Nova cannot reach
        // Keystone.
        Error::Status {
            status: StatusCode::SERVICE_UNAVAILABLE,
            ..
        } => FailureKind::Refused,
        // A proxy's 500 may come while Nova is still working on the request.
        Error::Status {
            status: StatusCode::INTERNAL_SERVER_ERROR,
            body,
            ..
        } if body.get("computeFault").is_some() => FailureKind::ServerError,
        Error::Status { .. } | Error::NoResponse { .. } | Error::TooLarge { .. } => {
            FailureKind::Unknown
        }
    };
    let mut message = sanitize(&Chain(&error).to_string());
    let is_about_a_server =
        matches!(&error, Error::Status { url, .. } if url.contains("/servers/"));
    if is_not_found(&error) && is_about_a_server {
        message += " (if it exists, the user lacks the policy rule context_is_admin)";
    }
    Failure { kind, message }
}

impl From<RecordError> for Failure {
    fn from(error: RecordError) -> Self {
        let kind = match error {
            RecordError::Malformed(..) => FailureKind::Unknown,
            RecordError::MissingRight(..) => FailureKind::Refused,
        };
        let message = sanitize(&error.to_string());
        Failure { kind, message }
    }
}

/// Whether Nova itself, and not a proxy, answered that the instance does not exist.
pub(super) fn is_not_found(error: &Error) -> bool {
    matches!(error, Error::Status { status: StatusCode::NOT_FOUND, body, .. } if body.get("itemNotFound").is_some())
}
