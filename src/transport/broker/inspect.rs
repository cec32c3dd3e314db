//! Read-only RabbitMQ checks: whether a queue exists, its length, and whether publishers are blocked.

use std::pin::pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use lapin::options::{BasicPublishOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Event};

use super::connect::{Link, REPLY_LIMIT, in_time};
use super::error::{BrokerError, NOT_FOUND};

/// A routing key that matches no queue, for test messages.
const UNROUTABLE_KEY: &str = "ceilometer-ha.is-anybody-there";

/// Timeout for the broker to return an unroutable message, which normally takes milliseconds.
const RETURN_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of an existing queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueState {
    /// Number of messages ready for delivery.
    pub messages: u32,
    /// Number of consumers.
    pub consumers: u32,
}

impl Link {
    /// Returns the state of a queue, or `None` if it doesn't exist.
    pub async fn queue_state(&self, name: &str) -> Result<Option<QueueState>, BrokerError> {
        // A refusal closes the channel, so each request uses a new channel.
        let channel = self.channel().await?;
        let options = QueueDeclareOptions {
            passive: true,
            ..QueueDeclareOptions::default()
        };
        let declaring = channel.queue_declare(name.into(), options, FieldTable::default());
        let doing = format!("failed to inspect queue {name}");
        match in_time(doing, REPLY_LIMIT, declaring).await {
            Ok(queue) => Ok(Some(QueueState {
                messages: queue.message_count(),
                consumers: queue.consumer_count(),
            })),
            Err(error) if error.has_reply_code(NOT_FOUND) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns why the broker blocks publishers, or `None` if it doesn't. RabbitMQ only notifies connections that
    /// publish, so this sends unroutable messages, which the broker returns without storing them. It sends two, because
    /// the broker may accept the first and block only the second.
    pub async fn why_blocked(&self) -> Result<Option<String>, BrokerError> {
        // Listen before publishing, so that no notification is missed.
        let mut events = pin!(self.connection().events_listener());
        let channel = self.confirming_channel().await?;
        for _ in 0..2 {
            if let Some(why) = publish_and_watch_for_block(&channel, &mut events).await? {
                return Ok(Some(why));
            }
        }
        Ok(None)
    }
}

/// Publishes one test message. Returns the broker's reason if it blocks the connection before it returns the message.
async fn publish_and_watch_for_block(
    channel: &Channel,
    events: &mut (impl Stream<Item = Event> + Unpin),
) -> Result<Option<String>, BrokerError> {
    let mut publishing = pin!(publish_unroutable(channel));
    loop {
        tokio::select! {
            // Check the events first, so that a block is reported even if the message has been returned too.
            biased;
            Some(event) = events.next() => {
                if let Event::ConnectionBlocked(why) = event {
                    return Ok(Some(why));
                }
            }
            result = &mut publishing => {
                result?;
                return Ok(None);
            }
        }
    }
}

/// Publishes an unroutable message and waits until the broker returns it.
async fn publish_unroutable(channel: &Channel) -> Result<(), BrokerError> {
    let options = BasicPublishOptions {
        // Makes the broker return an unroutable message instead of silently dropping it.
        mandatory: true,
        immediate: false,
    };
    let publishing = async {
        let properties = BasicProperties::default();
        let sent =
            channel.basic_publish("".into(), UNROUTABLE_KEY.into(), options, &[], properties);
        let confirm = sent.await?;
        confirm.await
    };
    let doing = "failed to publish a test message";
    in_time(doing, RETURN_TIMEOUT, publishing).await.map(drop)
}
