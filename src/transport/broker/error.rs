//! Errors of RabbitMQ operations. The error messages never contain a password.
//!
//! Pure: no I/O and no clock.

use std::io;
use std::time::Duration;

use lapin::ErrorKind;

/// AMQP reply code: a normal close.
pub(super) const REPLY_SUCCESS: u16 = 200;
/// AMQP reply code: wrong credentials or a missing permission.
pub(super) const ACCESS_REFUSED: u16 = 403;
/// AMQP reply code: no such queue or exchange.
pub(super) const NOT_FOUND: u16 = 404;
/// AMQP reply code: the queue or exchange exists with different properties.
pub(super) const PRECONDITION_FAILED: u16 = 406;
/// AMQP reply code: the virtual host doesn't exist, or the user has no access to it.
pub(super) const NOT_ALLOWED: u16 = 530;

/// A failed RabbitMQ operation.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// The operation failed with a broker, network or protocol error.
    #[error("{doing}")]
    Failed {
        /// The message that names the failed operation.
        doing: String,
        /// The underlying AMQP error.
        source: lapin::Error,
    },
    /// The TCP connection to a cluster node failed.
    #[error("failed to connect to RabbitMQ at {member}")]
    Unreachable {
        /// The address of the cluster node.
        member: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The TLS handshake with a cluster node failed.
    #[error("failed to connect to RabbitMQ at {member}: {why}")]
    Tls {
        /// The address of the cluster node.
        member: String,
        /// The cause, and the option to check if there is one.
        why: String,
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The user is unknown or the password is wrong.
    #[error("failed to log in to RabbitMQ at {member}: wrong password or unknown user {user}")]
    Login {
        /// The address of the cluster node.
        member: String,
        /// The user name that was rejected.
        user: String,
        /// The underlying AMQP error.
        source: Box<lapin::Error>,
    },
    /// The credentials are valid, but the virtual host is missing or not accessible to the user.
    #[error(
        "failed to log in to RabbitMQ at {member}: virtual host {virtual_host:?} does not exist, or user {user} has no access to it"
    )]
    VirtualHost {
        /// The address of the cluster node.
        member: String,
        /// The user name.
        user: String,
        /// The requested virtual host.
        virtual_host: String,
        /// The underlying AMQP error.
        source: Box<lapin::Error>,
    },
    /// The operation timed out.
    #[error("{doing}: timed out after {} s", .limit.as_secs_f64())]
    TooLate {
        /// The message that names the failed operation.
        doing: String,
        /// The timeout that expired.
        limit: Duration,
    },
    /// A TLS certificate or key file is unreadable or invalid.
    #[error("failed to read {path}")]
    File {
        /// The file's path.
        path: String,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl BrokerError {
    /// Whether the broker refused the operation with this AMQP reply code.
    pub(super) fn has_reply_code(&self, code: u16) -> bool {
        match self {
            BrokerError::Failed { source, .. } => reply_code(source) == Some(code),
            _ => false,
        }
    }

    /// Whether the user lacks a permission for the operation.
    pub fn is_access_refused(&self) -> bool {
        self.has_reply_code(ACCESS_REFUSED)
    }

    /// Whether the queue does not exist. One that is unavailable, and keeps its messages, has the same reply code.
    pub(super) fn is_missing_queue(&self) -> bool {
        match self {
            BrokerError::Failed { source, .. } => {
                self.has_reply_code(NOT_FOUND)
                    && source.to_string().contains("NOT_FOUND - no queue")
            }
            _ => false,
        }
    }

    /// Whether RabbitMQ refused a transient, non-exclusive queue, as 4.3 does by default. The reply code is the
    /// generic 541, so only the name of the deprecated feature identifies the cause.
    pub(super) fn is_transient_queue_refusal(&self) -> bool {
        match self {
            BrokerError::Failed { source, .. } => {
                source.to_string().contains("transient_nonexcl_queues")
            }
            _ => false,
        }
    }
}

/// The AMQP reply code of a protocol error, or `None` for other errors.
pub(super) fn reply_code(error: &lapin::Error) -> Option<u16> {
    match error.kind() {
        ErrorKind::ProtocolError(error) => Some(error.get_id()),
        _ => None,
    }
}
