//! Defines the names, limits and arguments of the collector's RabbitMQ queues.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};

use crate::broker::Queue;
use crate::config::Declared;

/// How long a body may wait to be shown as the present. An older one is history alone, which comes by the
/// other queue.
const LIVE_AGE_MAX: Duration = Duration::from_secs(30);
/// How long the queue of the present outlives the last collector.
const LIVE_IDLE_MAX: Duration = Duration::from_secs(60);
/// Bodies that may wait there: a thousand hosts with one a second, for half of the time above. Beyond it the
/// oldest go, which newer ones have overtaken.
const LIVE_LENGTH_MAX: u32 = 20_000;
/// Their bytes. What goes beyond it is as above.
const LIVE_BYTES_MAX: u32 = 64 << 20;

/// Bodies that may be in the quarantine. Beyond it the oldest go.
const QUARANTINE_LENGTH_MAX: u32 = 1000;
/// Their bytes. Beyond it the oldest go.
const QUARANTINE_BYTES_MAX: u32 = 64 << 20;

/// The queue of Nova's notifications. Two collectors share it, so each comes once.
pub(super) const NOTIFICATIONS: &str = "ceilometer_ha.notifications";
/// How long the queue of Nova's notifications outlives the last collector.
const NOTIFICATIONS_IDLE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Notifications that may wait there: those of some thousand instances. Beyond it the oldest go.
const NOTIFICATIONS_LENGTH_MAX: u32 = 50_000;
/// Their bytes. Beyond it the oldest go.
const NOTIFICATIONS_BYTES_MAX: u32 = 256 << 20;

/// The history queue and the live queue of a topic.
pub(super) fn of_topic(topic: &str) -> [Queue; 2] {
    [Queue::of_topic(topic), live(topic)]
}

/// The queue that the collectors have of what is said just now.
fn live(topic: &str) -> Queue {
    let arguments = [
        ("x-message-ttl", millis(LIVE_AGE_MAX)),
        ("x-expires", millis(LIVE_IDLE_MAX)),
        ("x-max-length", LIVE_LENGTH_MAX),
        ("x-max-length-bytes", LIVE_BYTES_MAX),
    ];
    Queue {
        name: format!("{topic}.live"),
        routing_key: Queue::of_topic(topic).routing_key,
        own: Some((QueueDeclareOptions::default(), bounded(&arguments))),
    }
}

/// The queue for bodies with something in them that can't be read or verified. It lasts as the
/// deployment's queues do.
pub(super) fn quarantine(topic: &str, declared: &Declared) -> Queue {
    Queue {
        name: format!("{topic}.quarantine"),
        routing_key: None,
        own: Some(lasting(
            declared,
            &[
                ("x-max-length", QUARANTINE_LENGTH_MAX),
                ("x-max-length-bytes", QUARANTINE_BYTES_MAX),
            ],
        )),
    }
}

/// Where Nova's notifications come from, and their queue, once for each routing key that leads to it.
pub(super) fn notifications(
    exchange: &str,
    topics: &[String],
    declared: &Declared,
) -> (Declared, Vec<Queue>) {
    let own = lasting(
        declared,
        &[
            ("x-expires", millis(NOTIFICATIONS_IDLE_MAX)),
            ("x-max-length", NOTIFICATIONS_LENGTH_MAX),
            ("x-max-length-bytes", NOTIFICATIONS_BYTES_MAX),
        ],
    );
    let keys = topics.iter();
    let keys =
        keys.flat_map(|topic| ["info", "error"].map(|priority| format!("{topic}.{priority}")));
    let queue = |key| Queue {
        name: NOTIFICATIONS.to_owned(),
        routing_key: Some(key),
        own: Some(own.clone()),
    };
    let declared = Declared {
        exchange: exchange.to_owned(),
        ..declared.clone()
    };
    (declared, keys.map(queue).collect())
}

/// How a bounded queue is declared that lasts as the deployment's do.
fn lasting(declared: &Declared, numbers: &[(&str, u32)]) -> (QueueDeclareOptions, FieldTable) {
    let mut arguments = bounded(numbers);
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

/// A queue that drops its oldest where it is full.
fn bounded(numbers: &[(&str, u32)]) -> FieldTable {
    let mut arguments = FieldTable::default();
    for (name, number) in numbers {
        arguments.insert((*name).into(), AMQPValue::LongLongInt(i64::from(*number)));
    }
    let oldest = AMQPValue::LongString("drop-head".into());
    arguments.insert("x-overflow".into(), oldest);
    arguments
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
