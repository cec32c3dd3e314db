//! Calls Neutron and Cinder directly instead of through Nova. Its errors distinguish a call that the decider is not
//! allowed to make from a failure of the service.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ha_decider_core::{Failure, FailureKind};
use ha_openstack::Error;
use ha_openstack::client::{Call, Client};
use ha_support::clock;
use reqwest::StatusCode;
use serde_json::Value;

use super::failure::request_failure;
use super::records::RecordError;

/// How long reads fail without a request after the service has rejected the credential. Each rejected request causes a
/// new Keystone login, which would otherwise delay the evacuation of each of a host's instances.
const REJECTION_CACHE_TIME: Duration = Duration::from_secs(300);

/// A client for a service other than Nova. It keeps its session between calls.
pub(super) struct Peer {
    client: Client,
    /// When the service last rejected the credential for a read, and how.
    rejection: Mutex<Option<(Instant, Failure)>>,
}

/// Why a call has failed.
#[derive(Debug, Clone)]
pub(super) enum PeerError {
    /// The decider may not make the call, or has no route to the service.
    Denied(Failure),
    Failed(Failure),
}

impl Peer {
    pub(super) fn new(client: Client) -> Peer {
        Peer {
            client: client.acting_as_service(),
            rejection: Mutex::new(None),
        }
    }

    /// Sends a read request. After a 401, further reads fail without a request for [`REJECTION_CACHE_TIME`].
    pub(super) async fn read(
        &self,
        call: &Call<'_>,
        deadline: Instant,
    ) -> Result<Value, PeerError> {
        if let Some(failure) = self.recent_rejection() {
            return Err(PeerError::Denied(failure));
        }
        match self.client.call(call, deadline).await {
            Err(error) if error.status() == Some(StatusCode::UNAUTHORIZED) => {
                let failure = request_failure(error);
                let mut rejection = self
                    .rejection
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                *rejection = Some((clock::now(), failure.clone()));
                Err(PeerError::Denied(failure))
            }
            result => Ok(result?),
        }
    }

    /// Sends a request that changes something. Unlike a read, it is sent even after a recent rejection.
    pub(super) async fn change(&self, call: &Call<'_>, deadline: Instant) -> Result<Value, Error> {
        self.client.call(call, deadline).await
    }

    fn recent_rejection(&self) -> Option<Failure> {
        let rejection = self
            .rejection
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let (at, failure) = rejection.as_ref()?;
        (clock::now() - *at < REJECTION_CACHE_TIME).then(|| failure.clone())
    }
}

impl PeerError {
    /// The service has answered, but has left out what only an administrator may see.
    pub(super) fn hidden(message: String) -> PeerError {
        PeerError::Denied(Failure {
            kind: FailureKind::Refused,
            message,
        })
    }

    pub(super) fn into_failure(self) -> Failure {
        let (PeerError::Denied(failure) | PeerError::Failed(failure)) = self;
        failure
    }
}

impl From<Error> for PeerError {
    fn from(error: Error) -> Self {
        let is_denied = match &error {
            Error::Status { status, .. } => {
                status.is_client_error() && *status != StatusCode::TOO_MANY_REQUESTS
            }
            Error::Tls { .. } | Error::Url(_) | Error::Catalog(_) | Error::Connect { .. } => true,
            Error::Login(_) | Error::NoResponse { .. } => false,
        };
        if is_denied {
            PeerError::Denied(request_failure(error))
        } else {
            PeerError::Failed(request_failure(error))
        }
    }
}

impl From<Failure> for PeerError {
    fn from(failure: Failure) -> Self {
        PeerError::Failed(failure)
    }
}

impl From<RecordError> for PeerError {
    fn from(error: RecordError) -> Self {
        PeerError::Failed(error.into())
    }
}
