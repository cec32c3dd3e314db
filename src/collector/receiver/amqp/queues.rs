//! Defines the names, limits and arguments of the collector's RabbitMQ queues.
//!
//! Each topic has a *history queue*, whose messages are all stored, and a *live queue* with recent copies of them,
//! which update the current state. [`Declared`] is the configured exchange, durability and queue type. A [`Queue`]
//! whose field `own` is set is declared with those options and arguments instead of the configured ones.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use ha_config::Declared;
use ha_transport::broker::Queue;
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};

/// The message TTL of the live queue. A message that expires there is still delivered through the history queue, and is
/// stored only as history.
const LIVE_AGE_MAX: Duration = Duration::from_secs(30);
/// How long RabbitMQ keeps the live queue after the last collector has disconnected.
const LIVE_IDLE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of messages in the live queue. With 1,000 hosts that each send one message per second, this covers
/// about half the TTL. At the limit, RabbitMQ drops the oldest messages, which newer messages have superseded.
const LIVE_LENGTH_MAX: u32 = 20_000;
/// Maximum size of the live queue in bytes. At the limit, RabbitMQ drops the oldest messages.
const LIVE_BYTES_MAX: u32 = 64 << 20;

/// Maximum number of messages in the quarantine queue. At the limit, RabbitMQ drops the oldest messages.
const QUARANTINE_LENGTH_MAX: u32 = 1000;
/// Maximum size of the quarantine queue in bytes. At the limit, RabbitMQ drops the oldest messages.
const QUARANTINE_BYTES_MAX: u32 = 64 << 20;

/// The queue for Nova's notifications. All collectors share it, so each notification is delivered once.
pub(super) const NOTIFICATIONS: &str = "ceilometer_ha.notifications";
/// How long RabbitMQ keeps the queue of Nova's notifications after the last collector has disconnected.
const NOTIFICATIONS_IDLE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of queued notifications, enough for a few thousand instances. At the limit, RabbitMQ drops the oldest
/// notifications.
const NOTIFICATIONS_LENGTH_MAX: u32 = 50_000;
/// Maximum size of the notification queue in bytes. At the limit, RabbitMQ drops the oldest messages.
const NOTIFICATIONS_BYTES_MAX: u32 = 256 << 20;

/// The history queue and the live queue of a topic.
pub(super) fn of_topic(topic: &str) -> [Queue; 2] {
    [Queue::of_topic(topic), live_queue(topic)]
}

/// The live queue of a topic, from which collectors update the current state.
fn live_queue(topic: &str) -> Queue {
    let arguments = [
        ("x-message-ttl", millis(LIVE_AGE_MAX)),
        ("x-expires", millis(LIVE_IDLE_MAX)),
        ("x-max-length", LIVE_LENGTH_MAX),
        ("x-max-length-bytes", LIVE_BYTES_MAX),
    ];
    Queue {
        name: format!("{topic}.live"),
        // The history queue's routing key gives this queue a copy of each message.
        routing_key: Queue::of_topic(topic).routing_key,
        own: Some((
            QueueDeclareOptions::default(),
            bounded_arguments(&arguments),
        )),
    }
}

/// The queue for messages that fail decoding or authentication. Its durability follows the configuration.
pub(super) fn quarantine(topic: &str, declared: &Declared) -> Queue {
    let limits = [
        ("x-max-length", QUARANTINE_LENGTH_MAX),
        ("x-max-length-bytes", QUARANTINE_BYTES_MAX),
    ];
    Queue {
        name: format!("{topic}.quarantine"),
        // The queue needs no binding, because copies are published to it by name.
        routing_key: None,
        own: Some(with_configured_durability(declared, &limits)),
    }
}

/// Returns the settings for Nova's exchange and the bindings of the notification queue. There is one [`Queue`] value
/// per routing key, and all of them name the same queue.
pub(super) fn notifications(
    exchange: &str,
    topics: &[String],
    declared: &Declared,
) -> (Declared, Vec<Queue>) {
    let properties = with_configured_durability(
        declared,
        &[
            ("x-expires", millis(NOTIFICATIONS_IDLE_MAX)),
            ("x-max-length", NOTIFICATIONS_LENGTH_MAX),
            ("x-max-length-bytes", NOTIFICATIONS_BYTES_MAX),
        ],
    );
    let mut queues = Vec::new();
    for topic in topics {
        for priority in ["info", "error"] {
            queues.push(Queue {
                name: NOTIFICATIONS.to_owned(),
                routing_key: Some(format!("{topic}.{priority}")),
                own: Some(properties.clone()),
            });
        }
    }
    let declared = Declared {
        exchange: exchange.to_owned(),
        ..declared.clone()
    };
    (declared, queues)
}

/// The properties of a bounded queue with the configured durability and queue type.
fn with_configured_durability(
    declared: &Declared,
    limits: &[(&str, u32)],
) -> (QueueDeclareOptions, FieldTable) {
    let mut arguments = bounded_arguments(limits);
    if declared.quorum {
        let quorum = AMQPValue::LongString("quorum".into());
        arguments.insert("x-queue-type".into(), quorum);
    }
    let options = QueueDeclareOptions {
        durable: declared.durable,
        ..QueueDeclareOptions::default()
    };
    (options, arguments)
}

/// Queue arguments with these limits, plus the policy to drop the oldest message on overflow.
fn bounded_arguments(limits: &[(&str, u32)]) -> FieldTable {
    let mut arguments = FieldTable::default();
    for (name, number) in limits {
        arguments.insert((*name).into(), AMQPValue::LongLongInt(i64::from(*number)));
    }
    let oldest = AMQPValue::LongString("drop-head".into());
    arguments.insert("x-overflow".into(), oldest);
    arguments
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
