//! Read-only RabbitMQ checks: whether a queue exists, its length, and whether publishers are blocked.

use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use lapin::options::{BasicPublishOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Event};

use super::connect::{Link, REPLY_LIMIT, in_time};
use super::error::{BrokerError, NOT_FOUND, unless_refused};

/// The routing key of a message that is for no queue. Nobody names one so.
const NOWHERE: &str = "ceilometer-ha.is-anybody-there";

/// How long a broker may take to hand back a message that is for nobody; it takes milliseconds.
const HANDED_BACK_LIMIT: Duration = Duration::from_secs(3);

/// A queue that is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueState {
    /// Messages that wait for somebody to take them.
    pub messages: u32,
    /// Who takes them.
    pub consumers: u32,
}

impl Link {
    /// A queue as it is; None if there is none of that name.
    pub async fn queue_state(&self, name: &str) -> Result<Option<QueueState>, BrokerError> {
        // A refusal ends its channel, so each look has one of its own.
        let channel = self.channel().await?;
        let options = QueueDeclareOptions {
            passive: true,
            ..QueueDeclareOptions::default()
        };
        let looking = channel.queue_declare(name.into(), options, FieldTable::default());
        let doing = format!("failed to inspect queue {name}");
        let found = in_time(doing, REPLY_LIMIT, looking).await;
        Ok(unless_refused(NOT_FOUND, found)?.map(|queue| QueueState {
            messages: queue.message_count(),
            consumers: queue.consumer_count(),
        }))
    }

    /// Why the broker takes no messages; None if it does. Only who publishes is told, so messages are
    /// published that are for no queue: the broker hands them back and keeps nothing. It may still take the
    /// first one, and block at the next.
    pub async fn why_blocked(&self) -> Result<Option<String>, BrokerError> {
        let mut events = pin!(self.connection().events_listener());
        let channel = self.confirming_channel().await?;
        for _ in 0..2 {
            let mut handed_back = pin!(publish_for_nobody(&channel));
            loop {
                tokio::select! {
                    biased;
                    Some(event) = events.next() => if let Event::ConnectionBlocked(why) = event {
                        return Ok(Some(why));
                    },
                    answer = &mut handed_back => {
                        answer?;
                        break;
                    }
                }
            }
        }
        Ok(None)
    }
}

/// Returns when the broker has handed it back.
async fn publish_for_nobody(channel: &Channel) -> Result<(), BrokerError> {
    let options = BasicPublishOptions {
        mandatory: true,
        immediate: false,
    };
    let publishing = async {
        let properties = BasicProperties::default();
        let sent = channel.basic_publish("".into(), NOWHERE.into(), options, &[], properties);
        sent.await?.await
    };
    let doing = "failed to publish a test message";
    in_time(doing, HANDED_BACK_LIMIT, publishing)
        .await
        .map(drop)
}
