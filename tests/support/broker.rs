//! An AMQP client for tests: publishes like an agent, and inspects queues.

use ha_model::{Reading, Secret, UtcTime};
use ha_wire::Signing;
use ha_wire::envelope::{self, Notification};
use lapin::options::{
    BasicGetOptions, BasicPublishOptions, ConfirmSelectOptions, ExchangeDeclareOptions,
    QueueBindOptions, QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{
    BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, ExchangeKind,
};
use tokio::runtime::Runtime;

use super::loopback::SECRET;
use super::rabbitmq::Server;

/// The topic of the HA pipeline.
pub const TOPIC: &str = "metering_ha";
/// Ceilometer's exchange.
pub const EXCHANGE: &str = "ceilometer";

/// A connection that publishes with confirms.
pub struct Client {
    runtime: Runtime,
    channel: Channel,
    connection: Connection,
}

/// A message taken from a queue.
pub struct Taken {
    pub body: Vec<u8>,
    pub headers: FieldTable,
}

impl Taken {
    pub fn header(&self, name: &str) -> Option<String> {
        match self.headers.inner().get(name) {
            Some(AMQPValue::LongString(text)) => Some(text.to_string()),
            _ => None,
        }
    }
}

impl Client {
    pub fn of(server: &Server) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let url = server.url().replace("rabbit://", "amqp://");
        let (connection, channel) = runtime.block_on(async {
            let connection = Connection::connect(&url, ConnectionProperties::default());
            let connection = connection.await.expect("connect to the broker");
            let channel = connection.create_channel().await.expect("open a channel");
            let confirming = channel.confirm_select(ConfirmSelectOptions::default());
            confirming.await.expect("ask for confirms");
            (connection, channel)
        });
        Client {
            runtime,
            channel,
            connection,
        }
    }

    /// Declares the topic's queue as agents do, so that published messages are retained.
    pub fn declare(&self, options: QueueDeclareOptions) {
        self.declare_at(EXCHANGE, &format!("{TOPIC}.sample"), options);
    }

    /// Declares an exchange and a queue, bound with the queue's name as the routing key.
    pub fn declare_at(&self, exchange: &str, queue: &str, options: QueueDeclareOptions) {
        self.runtime.block_on(async {
            let none = FieldTable::default;
            let declaring = self.channel.exchange_declare(
                exchange.into(),
                ExchangeKind::Topic,
                ExchangeDeclareOptions::default(),
                none(),
            );
            declaring.await.expect("declare the exchange");
            let declaring = self.channel.queue_declare(queue.into(), options, none());
            declaring.await.expect("declare the queue");
            let binding = self.channel.queue_bind(
                queue.into(),
                exchange.into(),
                queue.into(),
                QueueBindOptions::default(),
                none(),
            );
            binding.await.expect("bind the queue");
        });
    }

    /// Publishes bodies to the topic as agents do, and waits for the confirms.
    #[track_caller]
    pub fn publish(&self, bodies: &[Vec<u8>]) {
        self.publish_at(EXCHANGE, &format!("{TOPIC}.sample"), bodies);
    }

    /// Like [`Self::publish`], with an explicit exchange and routing key.
    #[track_caller]
    pub fn publish_at(&self, exchange: &str, key: &str, bodies: &[Vec<u8>]) {
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };
        self.runtime.block_on(async {
            let mut confirms = Vec::new();
            for body in bodies {
                let properties = BasicProperties::default()
                    .with_content_type(envelope::CONTENT_TYPE.into())
                    .with_content_encoding(envelope::CONTENT_ENCODING.into())
                    .with_delivery_mode(envelope::DELIVERY_MODE);
                let publishing = self.channel.basic_publish(
                    exchange.into(),
                    key.into(),
                    options,
                    body,
                    properties,
                );
                confirms.push(publishing.await.expect("publish"));
            }
            for confirm in confirms {
                assert_eq!(confirm.await.expect("a confirm"), Confirmation::Ack(None));
            }
        });
    }

    /// Removes the first message from a queue. Returns `None` if the queue is empty or missing.
    pub fn take(&self, queue: &str) -> Option<Taken> {
        let got = self.runtime.block_on(async {
            // Use a new channel, because the broker closes the channel if the queue is missing.
            let channel = self.connection.create_channel().await.expect("a channel");
            let options = BasicGetOptions { no_ack: true };
            let got = channel.basic_get(queue.into(), options).await.ok()?;
            channel
                .close(200, "".into())
                .await
                .expect("close a channel");
            got
        })?;
        Some(Taken {
            headers: got.properties.headers().clone().unwrap_or_default(),
            body: got.delivery.data,
        })
    }
}

/// Encodes these readings as a signed message body.
pub fn body(readings: &[Reading]) -> Vec<u8> {
    body_with(readings, SECRET)
}

/// Like [`body`], signed with this secret.
pub fn body_with(readings: &[Reading], secret: &str) -> Vec<u8> {
    let signing = Signing::new("openstack", Secret::new(secret));
    let path = format!("notifier://?topic={TOPIC}");
    let sign = |reading| ha_wire::signed(reading, &path, &signing);
    let messages: Vec<ha_wire::Message> = readings.iter().map(sign).collect();
    let notification = Notification {
        host: "test",
        event_type: TOPIC,
        id: 1,
        at: UtcTime::from_unix_micros(0),
    };
    envelope::encode(&notification, &messages).expect("a body")
}
