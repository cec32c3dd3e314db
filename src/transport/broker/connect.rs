//! Connects to the nodes (*members*) of a RabbitMQ cluster in turn, with or without TLS.
//!
//! A [`Broker`] holds the settings and chooses the node. A [`Link`] is one open connection. Both use the AMQP client
//! library lapin, and put a timeout on every request.

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use ha_config::{BrokerMember, BrokerSettings};
use ha_support::clock;
use lapin::options::{
    BasicConsumeOptions, BasicQosOptions, ConfirmSelectOptions, QueuePurgeOptions,
};
use lapin::types::FieldTable;
use lapin::uri::{AMQPAuthority, AMQPQueryString, AMQPScheme, AMQPUri, AMQPUserInfo};
use lapin::{Channel, Connection, ConnectionProperties, Consumer, ErrorKind};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::error::{ACCESS_REFUSED, NOT_ALLOWED, REPLY_SUCCESS, reply_code};
use super::socket::{self, ShutdownGuard, Stream};
use super::{BrokerError, reactor, tls};

/// Timeout for connecting and logging in to one cluster node. The next attempt uses the next node.
pub const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// Timeout for a request that the broker can answer immediately, such as a declaration.
pub const REPLY_LIMIT: Duration = Duration::from_secs(5);

/// A RabbitMQ cluster to connect to.
#[derive(Debug)]
pub struct Broker {
    settings: Arc<BrokerSettings>,
    /// The connection name shown in RabbitMQ's management tools.
    name: String,
    /// Index of the cluster node to try next.
    next_member: AtomicUsize,
    /// Set once the cluster has refused a transient (neither durable nor exclusive) queue. From then on, all
    /// connections to the cluster declare quorum queues instead.
    pub(super) refuses_transient_queues: Arc<AtomicBool>,
}

/// A connection to one cluster node. Dropping it without [`Link::close`] shuts the socket down, which fails all pending
/// operations.
#[derive(Debug)]
pub struct Link {
    connection: Connection,
    /// The address of the cluster node, formatted for messages.
    member: String,
    /// The flag of the same name in [`Broker`].
    pub(super) refuses_transient_queues: Arc<AtomicBool>,
    /// Set while Ceilometer's exchange is missing and the fallback exchange is used instead.
    pub(super) uses_fallback: AtomicBool,
    _shutdown_guard: ShutdownGuard,
}

impl Broker {
    /// Creates the client without connecting.
    pub fn new(settings: Arc<BrokerSettings>, name: impl Into<String>) -> Self {
        Broker {
            settings,
            name: name.into(),
            next_member: AtomicUsize::new(0),
            refuses_transient_queues: Arc::default(),
        }
    }

    /// The broker settings, including how the exchange and queues are declared.
    pub fn settings(&self) -> &BrokerSettings {
        &self.settings
    }

    /// Connects to the current cluster node. After a failure, the next call tries the next node.
    pub async fn connect(&self) -> Result<Link, BrokerError> {
        let members = &self.settings.members;
        let next_member = self.next_member.load(Ordering::Relaxed);
        // Start again at the first node after the last one.
        let index = next_member.checked_rem(members.len()).unwrap_or(0);
        let Some(member) = members.get(index) else {
            return Err(BrokerError::TooLate {
                doing: "failed to connect to RabbitMQ: no host is configured".to_owned(),
                limit: Duration::ZERO,
            });
        };
        let connected = self.connect_to(member).await;
        if connected.is_err() {
            self.next_member.store(index + 1, Ordering::Relaxed);
        }
        connected
    }

    /// Opens a stream to one cluster node and logs in. Both steps together may take [`CONNECT_LIMIT`].
    async fn connect_to(&self, member: &BrokerMember) -> Result<Link, BrokerError> {
        let deadline = clock::now() + CONNECT_LIMIT;
        let timed_out = |doing: &str| BrokerError::TooLate {
            doing: format!("failed to {doing} RabbitMQ at {member}"),
            limit: CONNECT_LIMIT,
        };
        let opening = socket::open(member, self.settings.tls.as_ref(), CONNECT_LIMIT);
        let (stream, guard) = match timeout(CONNECT_LIMIT, opening).await {
            Ok(opened) => opened?,
            Err(_) => return Err(timed_out("connect to")),
        };
        let time_left = deadline.saturating_duration_since(clock::now());
        // A failure drops `guard`. That shuts the socket down, so lapin's I/O thread stops waiting for a reply.
        let connection = match timeout(time_left, self.log_in(member, stream)).await {
            Ok(logged_in) => logged_in?,
            Err(_) => return Err(timed_out("log in to")),
        };
        Ok(Link {
            connection,
            member: member.to_string(),
            refuses_transient_queues: Arc::clone(&self.refuses_transient_queues),
            uses_fallback: AtomicBool::new(false),
            _shutdown_guard: guard,
        })
    }

    /// Performs the AMQP handshake on `stream`, up to opening the virtual host.
    async fn log_in(
        &self,
        member: &BrokerMember,
        stream: Stream,
    ) -> Result<Connection, BrokerError> {
        let properties =
            ConnectionProperties::default().with_connection_name(self.name.as_str().into());
        // lapin gets its stream from a callback, which it could call again to reconnect. We don't use lapin's
        // reconnection, so the callback returns the open stream once and fails after that.
        let stream = Mutex::new(Some(stream));
        let take_stream = async move |_, _| {
            let stream = stream.lock().take();
            stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected).into())
        };
        Connection::connector(
            self.build_uri(member),
            reactor::runtime(),
            take_stream,
            properties,
        )
        .await
        .map_err(|error| self.login_error(member, restore_disconnect(error)))
    }

    /// Classifies a failed login by the broker's reply.
    fn login_error(&self, member: &BrokerMember, source: lapin::Error) -> BrokerError {
        let user = member.user.clone();
        let member_name = member.to_string();
        let mut tls_reason = tls::explain_error(&source, &member.host);
        // If TLS is in use, a disconnect without a TLS error probably means that the server rejected the client
        // certificate.
        if tls_reason.is_none() && self.settings.tls.is_some() {
            tls_reason = tls::explain_disconnect(&source);
        }
        match (reply_code(&source), tls_reason) {
            (Some(ACCESS_REFUSED), _) => BrokerError::Login {
                member: member_name,
                user,
                source: Box::new(source),
            },
            (Some(NOT_ALLOWED), _) => BrokerError::VirtualHost {
                member: member_name,
                user,
                virtual_host: self.settings.virtual_host.clone(),
                source: Box::new(source),
            },
            (_, Some(why)) => BrokerError::Tls {
                member: member_name,
                why,
                source: source.into(),
            },
            (_, None) => BrokerError::Failed {
                doing: format!("failed to log in to RabbitMQ at {member}"),
                source,
            },
        }
    }

    /// Builds the URI from which lapin takes the credentials, the virtual host and the heartbeat interval.
    fn build_uri(&self, member: &BrokerMember) -> AMQPUri {
        // In AMQP, a heartbeat interval of 0 disables heartbeats.
        let heartbeat = self.settings.heartbeat.map_or(0, |time| time.as_secs());
        AMQPUri {
            // TLS, if enabled, is handled by the underlying stream.
            scheme: AMQPScheme::AMQP,
            authority: AMQPAuthority {
                userinfo: AMQPUserInfo {
                    username: member.user.clone(),
                    password: member.password.expose().to_owned(),
                },
                host: member.host.clone(),
                port: member.port,
            },
            vhost: self.settings.virtual_host.clone(),
            query: AMQPQueryString {
                heartbeat: Some(u16::try_from(heartbeat).unwrap_or(u16::MAX)),
                ..AMQPQueryString::default()
            },
        }
    }
}

impl Link {
    /// The connected cluster node, formatted for messages.
    pub fn member(&self) -> &str {
        &self.member
    }

    /// The underlying lapin connection, which provides events and status.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Opens a channel.
    pub async fn channel(&self) -> Result<Channel, BrokerError> {
        in_time(
            "failed to open an AMQP channel",
            REPLY_LIMIT,
            self.connection.create_channel(),
        )
        .await
    }

    /// Opens a channel with publisher confirms enabled.
    pub async fn confirming_channel(&self) -> Result<Channel, BrokerError> {
        let channel = self.channel().await?;
        let select = channel.confirm_select(ConfirmSelectOptions::default());
        in_time("failed to enable publisher confirms", REPLY_LIMIT, select).await?;
        Ok(channel)
    }

    /// Starts consuming from a queue. `prefetch` limits the unacknowledged deliveries, if acknowledgements are enabled.
    pub async fn consume(
        &self,
        queue: &str,
        prefetch: u16,
        options: BasicConsumeOptions,
    ) -> Result<(Channel, Consumer), BrokerError> {
        self.consume_with(queue, prefetch, options, FieldTable::default())
            .await
    }

    /// Like [`Link::consume`], with consumer arguments.
    pub async fn consume_with(
        &self,
        queue: &str,
        prefetch: u16,
        options: BasicConsumeOptions,
        arguments: FieldTable,
    ) -> Result<(Channel, Consumer), BrokerError> {
        let channel = self.channel().await?;
        let set_prefetch = channel.basic_qos(prefetch, BasicQosOptions::default());
        in_time(
            "failed to set the prefetch count",
            REPLY_LIMIT,
            set_prefetch,
        )
        .await?;
        // The empty consumer tag lets the broker generate one.
        let consuming = channel.basic_consume(queue.into(), "".into(), options, arguments);
        let doing = format!("failed to consume from queue {queue}");
        let deliveries = in_time(doing, REPLY_LIMIT, consuming).await?;
        Ok((channel, deliveries))
    }

    /// Removes a queue's messages, except those that a consumer has yet to acknowledge. It succeeds if there is no such
    /// queue, but not if the queue is on a node that is down.
    pub async fn purge(&self, queue: &str) -> Result<(), BrokerError> {
        let channel = self.channel().await?;
        let purging = channel.queue_purge(queue.into(), QueuePurgeOptions::default());
        let doing = format!("failed to purge queue {queue}");
        match in_time(doing, REPLY_LIMIT, purging).await {
            Err(error) if !error.is_missing_queue() => Err(error),
            _ => Ok(()),
        }
    }

    /// Closes the connection gracefully, waiting at most [`REPLY_LIMIT`].
    pub async fn close(&self) {
        let closing = self.connection.close(REPLY_SUCCESS, "bye".into());
        // The connection is abandoned anyway, so an error or timeout doesn't matter.
        let _ = in_time(
            "failed to close the RabbitMQ connection",
            REPLY_LIMIT,
            closing,
        )
        .await;
    }
}

/// Reports a stream that failed before the login began as a disconnect. lapin's I/O thread starts reading first, and
/// keeps only the connection's state of an error that early.
fn restore_disconnect(login_error: lapin::Error) -> lapin::Error {
    match login_error.kind() {
        ErrorKind::InvalidConnectionState(_) => {
            io::Error::from(io::ErrorKind::ConnectionAborted).into()
        }
        _ => login_error,
    }
}

/// Awaits a broker reply for at most `limit`. `doing` becomes the error message.
pub async fn in_time<T>(
    doing: impl Display,
    limit: Duration,
    answer: impl Future<Output = lapin::Result<T>>,
) -> Result<T, BrokerError> {
    match timeout(limit, answer).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(source)) => Err(BrokerError::Failed {
            doing: doing.to_string(),
            source,
        }),
        Err(_) => Err(BrokerError::TooLate {
            doing: doing.to_string(),
            limit,
        }),
    }
}

#[cfg(test)]
mod tests {
    use lapin::ConnectionState;

    use super::*;

    #[test]
    fn a_stream_that_fails_before_the_login_is_explained_as_a_disconnect() {
        let early: lapin::Error = ErrorKind::InvalidConnectionState(ConnectionState::Error).into();
        assert_eq!(tls::explain_disconnect(&early), None);
        let reason = tls::explain_disconnect(&restore_disconnect(early)).unwrap();
        assert!(reason.contains("client certificate"), "{reason}");
    }
}
