//! Calls Neutron and Cinder directly instead of through Nova.
//!
//! Its errors distinguish a call that the decider cannot make, for which waiting does not help, from a failure of the
//! service.

use std::time::{Duration, Instant};

use ha_decider_core::{Failure, FailureKind};
use ha_openstack::Error;
use ha_openstack::client::{Call, Client};
use ha_support::clock;
use parking_lot::Mutex;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::failure::request_failure;
use super::records::RecordError;

/// How long reads fail without a request after the service has rejected the credential. Each rejected request causes a
/// new Keystone login, which would otherwise delay the evacuation of each of a host's instances.
const REJECTION_CACHE_TIME: Duration = Duration::from_secs(300);

/// A client for a service other than Nova. It keeps its session between calls.
pub(super) struct DirectClient {
    pub(super) client: Client,
    last_rejection: Mutex<Option<Rejection>>,
}

/// A 401 response to a read.
struct Rejection {
    at: Instant,
    failure: Failure,
}

/// Why a call has failed.
#[derive(Debug, Clone)]
pub(super) enum CallError {
    /// The decider may not make the call, or has no route to the service.
    Denied(Failure),
    /// The service or Keystone has failed, is overloaded, or has sent an unusable response.
    Failed(Failure),
}

impl DirectClient {
    pub(super) fn new(client: Client) -> DirectClient {
        DirectClient {
            client: client.acting_as_service(),
            last_rejection: Mutex::new(None),
        }
    }

    /// Sends a read request. After a 401, further reads fail without a request for [`REJECTION_CACHE_TIME`].
    pub(super) async fn read(&self, call: &Call<'_>) -> Result<Value, CallError> {
        if let Some(failure) = self.recent_rejection() {
            return Err(CallError::Denied(failure));
        }
        match self.client.call(call).await {
            Ok(body) => Ok(body),
            Err(error) if error.status() == Some(StatusCode::UNAUTHORIZED) => {
                let failure = request_failure(error);
                *self.last_rejection.lock() = Some(Rejection {
                    at: clock::now(),
                    failure: failure.clone(),
                });
                Err(CallError::Denied(failure))
            }
            Err(error) => Err(CallError::from(error)),
        }
    }

    /// Sends a request that changes something. Unlike a read, it is sent even after a recent rejection.
    pub(super) async fn change(&self, call: &Call<'_>) -> Result<Value, Error> {
        self.client.call(call).await
    }

    /// Deletes a resource. One that is already gone counts as deleted.
    pub(super) async fn delete(
        &self,
        path: &[&str],
        microversion: Option<&'static str>,
    ) -> Result<(), Error> {
        let call = Call {
            method: Method::DELETE,
            microversion,
            ..Call::get(path, &[])
        };
        match self.change(&call).await {
            Ok(_) => Ok(()),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn recent_rejection(&self) -> Option<Failure> {
        let last_rejection = self.last_rejection.lock();
        match last_rejection.as_ref() {
            Some(rejection) if clock::now() - rejection.at < REJECTION_CACHE_TIME => {
                Some(rejection.failure.clone())
            }
            _ => None,
        }
    }
}

impl CallError {
    /// The service has answered, but has left out what only an administrator may see.
    pub(super) fn hidden(message: String) -> CallError {
        CallError::Denied(Failure {
            kind: FailureKind::Refused,
            message,
        })
    }

    pub(super) fn into_failure(self) -> Failure {
        match self {
            CallError::Denied(failure) | CallError::Failed(failure) => failure,
        }
    }
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        let is_denied = match &error {
            // A 4xx status is a refusal, except for 429, which only asks the client to wait.
            Error::Status { status, .. } => {
                status.is_client_error() && *status != StatusCode::TOO_MANY_REQUESTS
            }
            // The decider cannot reach the service. Nova may still be able to, so this does not show an outage.
            Error::Tls { .. } | Error::Url(_) | Error::Catalog(_) | Error::Connect { .. } => true,
            Error::Login(_) | Error::NoResponse { .. } | Error::TooLarge { .. } => false,
        };
        if is_denied {
            CallError::Denied(request_failure(error))
        } else {
            CallError::Failed(request_failure(error))
        }
    }
}

impl From<Failure> for CallError {
    fn from(failure: Failure) -> Self {
        CallError::Failed(failure)
    }
}

impl From<RecordError> for CallError {
    fn from(error: RecordError) -> Self {
        CallError::Failed(error.into())
    }
}
