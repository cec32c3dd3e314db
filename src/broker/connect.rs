//! Connects to the nodes of a RabbitMQ cluster in turn, with or without TLS.

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lapin::options::{
    BasicConsumeOptions, BasicQosOptions, ConfirmSelectOptions, QueuePurgeOptions,
};
use lapin::types::FieldTable;
use lapin::uri::{AMQPAuthority, AMQPQueryString, AMQPScheme, AMQPUri, AMQPUserInfo};
use lapin::{Channel, Connection, ConnectionProperties, Consumer};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::error::{ACCESS_REFUSED, NOT_ALLOWED, reply_code};
use super::socket::{self, ShutdownGuard, Stream};
use super::{BrokerError, reactor, tls};
use crate::clock;
use crate::config::{BrokerMember, BrokerSettings};

/// How long one member may take until it has let us in. The next one is tried then.
pub const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// How long an answer may take that the broker has at hand, such as that to a declaration.
pub const REPLY_LIMIT: Duration = Duration::from_secs(5);

/// A cluster of brokers that can be connected to.
#[derive(Debug)]
pub struct Broker {
    settings: Arc<BrokerSettings>,
    /// What the broker's operator sees as the connection's name.
    name: String,
    /// Which member is next.
    next: AtomicUsize,
    /// Set once the cluster has refused a transient queue. Shared with its connections.
    pub(super) refuses_transient_queues: Arc<AtomicBool>,
}

/// A connection to one member. Dropped without a goodbye it is cut, and all that goes over it fails.
#[derive(Debug)]
pub struct Link {
    connection: Connection,
    member: String,
    pub(super) refuses_transient_queues: Arc<AtomicBool>,
    /// Set while the shared exchange is missing and the fallback exchange replaces it.
    pub(super) uses_fallback: AtomicBool,
    _cut: ShutdownGuard,
}

impl Broker {
    /// Knows the cluster; connects to nobody yet.
    pub fn new(settings: Arc<BrokerSettings>, name: impl Into<String>) -> Self {
        Broker {
            settings,
            name: name.into(),
            next: AtomicUsize::new(0),
            refuses_transient_queues: Arc::default(),
        }
    }

    /// How exchange and queues are declared there.
    pub fn settings(&self) -> &BrokerSettings {
        &self.settings
    }

    /// Connects to the member whose turn it is. After a failure, the turn is the next one's.
    pub async fn connect(&self) -> Result<Link, BrokerError> {
        let members = &self.settings.members;
        let turn = self.next.load(Ordering::Relaxed) % members.len().max(1);
        let Some(member) = members.get(turn) else {
            return Err(BrokerError::TooLate {
                doing: "failed to connect to RabbitMQ: no host is configured".to_owned(),
                limit: Duration::ZERO,
            });
        };
        let connected = self.connect_to(member).await;
        if connected.is_err() {
            self.next.store(turn + 1, Ordering::Relaxed);
        }
        connected
    }

    async fn connect_to(&self, member: &BrokerMember) -> Result<Link, BrokerError> {
        let deadline = clock::now() + CONNECT_LIMIT;
        let too_late = |doing: &str| BrokerError::TooLate {
            doing: format!("failed to {doing} RabbitMQ at {member}"),
            limit: CONNECT_LIMIT,
        };
        let opening = socket::open(member, self.settings.tls.as_ref(), CONNECT_LIMIT);
        let (stream, cut) = timeout(CONNECT_LIMIT, opening)
            .await
            .map_err(|_| too_late("connect to"))??;
        let left = deadline.saturating_duration_since(clock::now());
        // A failure drops `cut`, and the thread that waits for an answer ends.
        let connection = timeout(left, self.log_in(member, stream))
            .await
            .map_err(|_| too_late("log in to"))??;
        Ok(Link {
            connection,
            member: member.to_string(),
            refuses_transient_queues: Arc::clone(&self.refuses_transient_queues),
            uses_fallback: AtomicBool::new(false),
            _cut: cut,
        })
    }

    /// Speaks AMQP over a socket until the broker has let us into the virtual host.
    async fn log_in(
        &self,
        member: &BrokerMember,
        stream: Stream,
    ) -> Result<Connection, BrokerError> {
        let properties =
            ConnectionProperties::default().with_connection_name(self.name.as_str().into());
        let failed = |error| self.login_error(member, error);
        // It is asked for once: nothing is tried again here.
        let stream = Mutex::new(Some(stream));
        let hand_over = async move |_, _| {
            let mut stream = stream.lock();
            let stream = stream.take();
            stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected).into())
        };
        Connection::connector(self.uri(member), reactor::runtime(), hand_over, properties)
            .await
            .map_err(failed)
    }

    /// What a broker's reply to a login means.
    fn login_error(&self, member: &BrokerMember, source: lapin::Error) -> BrokerError {
        let user = member.user.clone();
        let member_name = member.to_string();
        let closed = || tls::closed(&source).filter(|_| self.settings.tls.is_some());
        let about_tls = tls::reason(&source, &member.host).or_else(closed);
        match (reply_code(&source), about_tls) {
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

    fn uri(&self, member: &BrokerMember) -> AMQPUri {
        let heartbeat = self.settings.heartbeat.map_or(0, |time| time.as_secs());
        AMQPUri {
            // TLS, if any, is spoken below.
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
    /// The member that this leads to, for people.
    pub fn member(&self) -> &str {
        &self.member
    }

    /// The connection, for its events and its state.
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

    /// Opens a channel on which the broker confirms what is published.
    pub async fn confirming_channel(&self) -> Result<Channel, BrokerError> {
        let channel = self.channel().await?;
        let select = channel.confirm_select(ConfirmSelectOptions::default());
        in_time("failed to enable publisher confirms", REPLY_LIMIT, select).await?;
        Ok(channel)
    }

    /// Lets the broker hand out what comes to a queue: so much at once before the first is acknowledged, where it has to be.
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
    pub(crate) async fn consume_with(
        &self,
        queue: &str,
        prefetch: u16,
        options: BasicConsumeOptions,
        arguments: FieldTable,
    ) -> Result<(Channel, Consumer), BrokerError> {
        let channel = self.channel().await?;
        let bounding = channel.basic_qos(prefetch, BasicQosOptions::default());
        in_time("failed to set the prefetch count", REPLY_LIMIT, bounding).await?;
        let consuming = channel.basic_consume(queue.into(), "".into(), options, arguments);
        let doing = format!("failed to consume from queue {queue}");
        let deliveries = in_time(doing, REPLY_LIMIT, consuming).await?;
        Ok((channel, deliveries))
    }

    /// Throws away what waits in a queue.
    pub async fn purge(&self, queue: &str) -> Result<(), BrokerError> {
        let channel = self.channel().await?;
        let purging = channel.queue_purge(queue.into(), QueuePurgeOptions::default());
        in_time(
            format!("failed to purge queue {queue}"),
            REPLY_LIMIT,
            purging,
        )
        .await
        .map(drop)
    }

    /// Says goodbye, for as long as a reply may take.
    pub async fn close(&self) {
        let closing = self.connection.close(200, "bye".into());
        // Who doesn't answer a goodbye is gone as well.
        let _ = in_time(
            "failed to close the RabbitMQ connection",
            REPLY_LIMIT,
            closing,
        )
        .await;
    }
}

/// Waits for an answer of the broker, but not for longer than this.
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
