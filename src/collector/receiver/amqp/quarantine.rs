//! Moves messages that fail decoding or authentication to a bounded quarantine queue.
//!
//! The reason for the refusal is stored in a header of the copy. The original message is acknowledged once RabbitMQ has
//! confirmed the copy.
//!
//! The quarantine uses a separate connection. During a memory or disk alarm, RabbitMQ blocks every connection that
//! publishes. On a shared connection, this would also block the consumer's acknowledgements.

use std::sync::Arc;

use ha_support::backoff::Backoff;
use ha_support::clock;
use ha_transport::broker::{Broker, BrokerError, Link, REPLY_LIMIT, in_time};
use ha_wire::Refusal;
use lapin::message::Delivery;
use lapin::options::BasicPublishOptions;
use lapin::types::AMQPValue;
use lapin::{BasicProperties, Channel, Confirmation};

use super::super::receipt::Receipt;
use super::consumer::{Consumer, PAUSE_LIMIT};
use super::queues;

/// Maximum number of attempts to quarantine a message. After that, the delivery is rejected and counted as lost.
const TRIES_MAX: u32 = 3;

/// The header that holds the reason for the refusal.
const REASON_HEADER: &str = "ha_reason";
/// The header that holds the topic that the message was consumed from.
const TOPIC_HEADER: &str = "ha_topic";

/// Publishes invalid message bodies to a topic's quarantine queue.
pub(super) struct Quarantine<'a> {
    consumer: &'a Consumer,
    broker: Broker,
    connection: Option<(Link, Channel)>,
}

/// Why a message could not be quarantined.
#[derive(Debug, thiserror::Error)]
enum QuarantineError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error("queue {0} does not exist")]
    NoQueue(String),
    #[error("RabbitMQ rejected the message for queue {0}")]
    Refused(String),
}

impl<'a> Quarantine<'a> {
    /// Creates the quarantine of a consumer's topic. It connects on first use.
    pub(super) fn new(consumer: &'a Consumer) -> Self {
        let name = format!("{} quarantine", consumer.name);
        Quarantine {
            broker: Broker::new(Arc::clone(&consumer.settings), name),
            consumer,
            connection: None,
        }
    }

    /// Quarantines the body of a delivery, and settles its receipt.
    pub(super) async fn copy_and_settle(
        &mut self,
        delivery: &Delivery,
        reason: Refusal,
        receipt: Receipt,
    ) {
        let events = &self.consumer.events;
        match self.publish_with_retries(delivery, reason).await {
            Ok(()) => {
                events.quarantined(reason);
                receipt.settle();
            }
            Err(error) => {
                events.lost(reason, &error, clock::now());
                receipt.lose();
            }
        }
    }

    /// Tries up to [`TRIES_MAX`] times to publish a copy, reconnecting after each failure. Returns the last error.
    async fn publish_with_retries(
        &mut self,
        delivery: &Delivery,
        reason: Refusal,
    ) -> Result<(), QuarantineError> {
        let mut backoff = Backoff::for_reconnecting(PAUSE_LIMIT);
        let mut tries = 0;
        while let Err(error) = self.publish(delivery, reason).await {
            self.connection = None;
            tries += 1;
            if tries == TRIES_MAX {
                return Err(error);
            }
            tokio::time::sleep(backoff.pause()).await;
        }
        Ok(())
    }

    /// Closes the connection, if one is open.
    pub(super) async fn close(self) {
        if let Some((link, _)) = self.connection {
            link.close().await;
        }
    }

    /// Publishes a copy of the delivery to the quarantine queue, and waits for RabbitMQ's confirmation.
    async fn publish(
        &mut self,
        delivery: &Delivery,
        reason: Refusal,
    ) -> Result<(), QuarantineError> {
        // Reuse the open connection, or open one and keep it for the next message.
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let (_, channel) = self.connection.insert(connection);

        let topic = &self.consumer.topic;
        let queue = format!("{topic}.quarantine");
        let properties = properties_of_copy(delivery, reason, topic);
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };
        // The default exchange routes a message to the queue that its routing key names.
        let routing_key = queue.as_str().into();
        let publishing =
            channel.basic_publish("".into(), routing_key, options, &delivery.data, properties);
        // Publishing takes two steps: sending the message, and receiving the broker's confirmation.
        let confirming = async {
            let confirmation = publishing.await?;
            confirmation.await
        };
        let error_context = format!("failed to publish to queue {queue}");
        match in_time(error_context, REPLY_LIMIT, confirming).await? {
            Confirmation::Ack(None) => Ok(()),
            // RabbitMQ returns a mandatory message that it could not route.
            Confirmation::Ack(Some(_)) => Err(QuarantineError::NoQueue(queue)),
            Confirmation::Nack(_) | Confirmation::NotRequested => {
                Err(QuarantineError::Refused(queue))
            }
        }
    }

    async fn connect(&self) -> Result<(Link, Channel), BrokerError> {
        let declared = &self.broker.settings().declared;
        let queue = queues::quarantine(&self.consumer.topic, declared);
        let link = self.broker.connect_and_declare(declared, &[queue]).await?;
        let channel = link.confirming_channel().await?;
        Ok((link, channel))
    }
}

/// The delivery's own properties, with added headers for the reason and the topic.
fn properties_of_copy(delivery: &Delivery, reason: Refusal, topic: &str) -> BasicProperties {
    let properties = delivery.properties.clone();
    let mut headers = properties.headers().clone().unwrap_or_default();
    for (name, text) in [(REASON_HEADER, reason.as_str()), (TOPIC_HEADER, topic)] {
        headers.insert(name.into(), AMQPValue::LongString(text.into()));
    }
    properties.with_headers(headers)
}
