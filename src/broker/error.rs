//! Errors of RabbitMQ operations. No message contains a password.
//!
//! Pure: no I/O and no clock.

use std::io;
use std::time::Duration;

use lapin::ErrorKind;

/// AMQP reply code: wrong credentials or a missing permission.
pub(super) const ACCESS_REFUSED: u16 = 403;
/// AMQP reply code: no such queue or exchange.
pub(super) const NOT_FOUND: u16 = 404;
/// AMQP reply code: the queue or exchange exists with different properties.
pub(super) const PRECONDITION_FAILED: u16 = 406;
/// AMQP reply code: the virtual host doesn't exist, or the user has no access to it.
pub(super) const NOT_ALLOWED: u16 = 530;

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// The broker, the network or the protocol said no.
    #[error("{doing}")]
    Failed {
        /// What was being done.
        doing: String,
        /// What was said.
        source: lapin::Error,
    },
    /// No connection to it could be made.
    #[error("failed to connect to RabbitMQ at {member}")]
    Unreachable {
        /// Where it is.
        member: String,
        /// What the system said.
        source: io::Error,
    },
    /// TLS with it failed.
    #[error("failed to connect to RabbitMQ at {member}: {why}")]
    Tls {
        /// Where it is.
        member: String,
        /// What is wrong, and where it would be set right.
        why: String,
        /// What was said.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// It doesn't know the user, or not with this password.
    #[error("failed to log in to RabbitMQ at {member}: wrong password or unknown user {user}")]
    Login {
        /// Where it is.
        member: String,
        /// Who wanted in.
        user: String,
        /// What was said.
        source: Box<lapin::Error>,
    },
    /// It knows the user, but not there.
    #[error(
        "failed to log in to RabbitMQ at {member}: virtual host {virtual_host:?} does not exist, or user {user} has no access to it"
    )]
    VirtualHost {
        /// Where it is.
        member: String,
        /// Who wanted in.
        user: String,
        /// Where to.
        virtual_host: String,
        /// What was said.
        source: Box<lapin::Error>,
    },
    /// No answer came in time.
    #[error("{doing}: timed out after {} s", .limit.as_secs_f64())]
    TooLate {
        /// What was being done.
        doing: String,
        /// How long it was waited for.
        limit: Duration,
    },
    /// A file that TLS needs can't be read, or not be used.
    #[error("failed to read {path}")]
    File {
        /// Its path.
        path: String,
        /// What the system said.
        source: io::Error,
    },
}

impl BrokerError {
    /// Whether RabbitMQ refused a transient, non-exclusive queue, as 4.3 does by default. The reply code is the
    /// generic 541, so only the name of the deprecated feature identifies the cause.
    pub(super) fn is_transient_queue_refusal(&self) -> bool {
        matches!(self, BrokerError::Failed { source, .. } if source.to_string().contains("transient_nonexcl_queues"))
    }
}

/// The code of a reply by which a broker refuses something.
pub(super) fn reply_code(error: &lapin::Error) -> Option<u16> {
    match error.kind() {
        ErrorKind::ProtocolError(error) => Some(error.get_id()),
        _ => None,
    }
}

/// What was done; None if the broker refused it with this code.
pub(super) fn unless_refused<T>(
    code: u16,
    done: Result<T, BrokerError>,
) -> Result<Option<T>, BrokerError> {
    match done {
        Err(BrokerError::Failed { source, .. }) if reply_code(&source) == Some(code) => Ok(None),
        other => other.map(Some),
    }
}
