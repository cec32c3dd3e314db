//! Receives and acknowledges the deliveries of one RabbitMQ queue.

use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{FutureExt, StreamExt};
use ha_support::clock;
use ha_transport::broker::{BrokerError, Link, REPLY_LIMIT, in_time};
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicRejectOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Channel, Consumer as Deliveries};

use super::acks::Ack;
use super::consumer::ConsumeError;

/// How often an idle consumer checks that the broker and queue still exist. A hung broker sends nothing, and AMQP
/// heartbeats may be disabled.
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(15);

/// A subscription to one queue.
pub(super) struct Subscription {
    queue: String,
    pub(super) channel: Channel,
    /// Fused, because lapin signals the end of the stream only once, and [`Self::try_next`] may consume that signal.
    deliveries: Fuse<Deliveries>,
}

impl Subscription {
    /// Starts consuming from a queue.
    pub(super) async fn start(
        link: &Link,
        queue: &str,
        prefetch: u16,
    ) -> Result<Self, BrokerError> {
        Self::start_with_arguments(link, queue, prefetch, FieldTable::default()).await
    }

    /// Like [`Self::start`]. The consumer with the highest priority gets all messages until it falls behind.
    pub(super) async fn start_with_priority(
        link: &Link,
        queue: &str,
        prefetch: u16,
        priority: i64,
    ) -> Result<Self, BrokerError> {
        let mut arguments = FieldTable::default();
        arguments.insert("x-priority".into(), AMQPValue::LongLongInt(priority));
        Self::start_with_arguments(link, queue, prefetch, arguments).await
    }

    async fn start_with_arguments(
        link: &Link,
        queue: &str,
        prefetch: u16,
        arguments: FieldTable,
    ) -> Result<Self, BrokerError> {
        let options = BasicConsumeOptions::default();
        let consuming = link.consume_with(queue, prefetch, options, arguments);
        let (channel, deliveries) = consuming.await?;
        Ok(Subscription {
            queue: queue.to_owned(),
            channel,
            deliveries: deliveries.fuse(),
        })
    }

    /// Waits for the next delivery. While idle, periodically checks that the broker responds and the queue exists.
    pub(super) async fn next(&mut self, link: &Link) -> Result<Delivery, ConsumeError> {
        loop {
            let waited = tokio::time::timeout(IDLE_CHECK_EVERY, self.deliveries.next()).await;
            match waited {
                Ok(Some(Ok(delivery))) => return Ok(delivery),
                Ok(Some(Err(source))) => {
                    let doing = format!("failed to consume from queue {}", self.queue);
                    return Err(BrokerError::Failed { doing, source }.into());
                }
                // The broker has ended the stream.
                Ok(None) => return Err(self.cancelled_error(link)),
                Err(_idle) => {
                    let queue_exists = link.queue_state(&self.queue).await?.is_some();
                    if !queue_exists {
                        return Err(self.cancelled_error(link));
                    }
                }
            }
        }
    }

    /// Returns the next delivery if it has already arrived.
    pub(super) fn try_next(&mut self) -> Option<Delivery> {
        match self.deliveries.next().now_or_never() {
            Some(Some(Ok(delivery))) => Some(delivery),
            // Nothing has arrived yet, or the stream has failed or ended.
            _ => None,
        }
    }

    /// Acknowledges this delivery and all earlier ones.
    pub(super) async fn acknowledge_up_to(&self, delivery: u64) -> Result<(), BrokerError> {
        send_ack(&self.channel, Ack::AcknowledgeUpTo(delivery)).await
    }

    /// Asks the broker to send no more deliveries.
    pub(super) async fn cancel(&self) -> Result<(), BrokerError> {
        let tag = self.deliveries.get_ref().tag();
        let cancelling = self
            .channel
            .basic_cancel(tag, BasicCancelOptions::default());
        let doing = format!("failed to cancel the consumer of queue {}", self.queue);
        in_time(doing, REPLY_LIMIT, cancelling).await
    }

    /// The error for a subscription that the broker has ended.
    pub(super) fn cancelled_error(&self, link: &Link) -> ConsumeError {
        ConsumeError::Cancelled {
            member: link.member().to_owned(),
            queue: self.queue.clone(),
        }
    }
}

/// Returns a consumer priority that no other collector is likely to have.
///
/// With round-robin delivery, all messages of one host could go to a hung collector. A working collector would then
/// receive only the other hosts and wrongly report that host as silent.
pub(super) fn arbitrary_priority() -> i64 {
    clock::utc().unix_micros() % i64::from(i32::MAX)
}

/// Sends an acknowledgement or rejection to the broker.
pub(super) async fn send_ack(channel: &Channel, ack: Ack) -> Result<(), BrokerError> {
    match ack {
        Ack::Acknowledge(tag) => {
            acknowledge(channel, tag, BasicAckOptions { multiple: false }).await
        }
        Ack::AcknowledgeUpTo(tag) => {
            acknowledge(channel, tag, BasicAckOptions { multiple: true }).await
        }
        Ack::Reject(tag) => {
            let rejecting = channel.basic_reject(tag, BasicRejectOptions { requeue: false });
            let doing = "failed to reject a RabbitMQ message";
            in_time(doing, REPLY_LIMIT, rejecting).await
        }
    }
}

async fn acknowledge(
    channel: &Channel,
    tag: u64,
    options: BasicAckOptions,
) -> Result<(), BrokerError> {
    let doing = "failed to acknowledge a RabbitMQ message";
    in_time(doing, REPLY_LIMIT, channel.basic_ack(tag, options)).await
}
