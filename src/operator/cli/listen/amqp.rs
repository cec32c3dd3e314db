//! Listens to a broker topic through a temporary queue, so the collector still receives every message.

use futures_util::StreamExt;
use ha_app::{DaemonError, files};
use ha_config::Settings;
use ha_support::clock;
use ha_transport::broker::{Broker, BrokerError, Link, Queue};
use ha_wire::{Via, envelope};
use lapin::options::{BasicConsumeOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};

use super::{Listener, STOP_CHECK_INTERVAL};

/// Maximum number of messages that the broker queues for a slow listener. When the queue is full, the broker drops the
/// oldest message, which is acceptable for a diagnostic tool.
const QUEUE_LENGTH_MAX: i32 = 10_000;

/// The AMQP prefetch count that lets the broker send any number of messages ahead.
const NO_PREFETCH_LIMIT: u16 = 0;

/// Prints messages from the topic until the listener is done.
pub(super) async fn listen(
    settings: &Settings,
    topic: &str,
    listener: &mut Listener<'_>,
) -> Result<(), DaemonError> {
    let what = format!("listening to topic {topic}");
    let failed = |error: BrokerError| DaemonError::failed(what.clone(), error);
    let connection_name = format!("listen on {}", settings.host);
    let broker = Broker::new(files::usable_broker(settings)?, connection_name);
    let link = connect(&broker, settings).await.map_err(failed)?;
    let queue = temporary_queue(settings, topic);
    let queue_name = queue.name.clone();
    link.declare(&settings.broker.declared, &[queue])
        .await
        .map_err(failed)?;
    let options = BasicConsumeOptions {
        no_ack: true,
        exclusive: true,
        ..BasicConsumeOptions::default()
    };
    let (_channel, mut consumer) = link
        .consume(&queue_name, NO_PREFETCH_LIMIT, options)
        .await
        .map_err(failed)?;
    listener.report_ready(&format!("{topic}.sample at {}", link.member()));
    while !listener.is_done() {
        // The timeout lets the loop notice a stop request while no message arrives.
        let Ok(next) = tokio::time::timeout(STOP_CHECK_INTERVAL, consumer.next()).await else {
            continue;
        };
        let delivery = match next {
            Some(Ok(delivery)) => delivery,
            Some(Err(error)) => return Err(DaemonError::failed(what, error)),
            None => {
                return Err(DaemonError::failed(
                    what,
                    "the broker cancelled the consumer",
                ));
            }
        };
        print_messages(&delivery.data, topic, link.member(), listener)?;
    }
    link.close().await;
    Ok(())
}

/// Prints each message in one delivery from the broker `member`, or why the delivery cannot be decoded.
fn print_messages(
    delivery: &[u8],
    topic: &str,
    member: &str,
    listener: &mut Listener<'_>,
) -> Result<(), DaemonError> {
    let via = Via::Topic(topic);
    match envelope::open(delivery) {
        Ok(opened) => {
            for message in opened.messages() {
                listener.handle_message(message, via, member)?;
            }
            Ok(())
        }
        // An undecodable delivery counts as one rejected message. It has no field names, so their type is arbitrary.
        Err(refusal) => listener.handle_message::<String>(Err(refusal), via, member),
    }
}

/// Connects to the first cluster member that accepts the connection. If none does, returns the last error.
async fn connect(broker: &Broker, settings: &Settings) -> Result<Link, BrokerError> {
    // After a failure, the broker client tries the next member.
    let mut attempts_left = settings.broker.members.len();
    loop {
        match broker.connect().await {
            Err(_) if attempts_left > 1 => attempts_left -= 1,
            result => return result,
        }
    }
}

/// Defines an exclusive, auto-deleted queue with a unique name.
fn temporary_queue(settings: &Settings, topic: &str) -> Queue {
    let mut arguments = FieldTable::default();
    arguments.insert("x-max-length".into(), AMQPValue::LongInt(QUEUE_LENGTH_MAX));
    let options = QueueDeclareOptions {
        exclusive: true,
        auto_delete: true,
        ..QueueDeclareOptions::default()
    };
    let host = &settings.host;
    let pid = std::process::id();
    Queue {
        name: format!("{topic}.listen.{host}.{pid}.{}", clock::wall().as_micros()),
        routing_key: Some(format!("{topic}.sample")),
        // Use these instead of the queue options from the configuration.
        own: Some((options, arguments)),
    }
}
