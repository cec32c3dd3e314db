//! Logs and counts the connection and delivery events of a RabbitMQ publisher.

use std::collections::BTreeMap;
use std::time::Instant;

use ha_model::{Reading, closed_list};
use ha_support::log::now_and_then;
use ha_support::metrics::{self, metrics};
use parking_lot::Mutex;

use crate::publisher::{PUBLISHED, SENT_AGE, SENT_BYTES};

metrics! {
    /// Metrics specific to RabbitMQ publishers.
    METRICS:
    MESSAGES = Counter::new("ceilometer_ha_publisher_messages_total", &["publisher"],
        "Published messages that RabbitMQ confirmed");
    UNDELIVERED = Counter::new("ceilometer_ha_publisher_undelivered_total", &["publisher", "reason"],
        "Readings in failed attempts to publish to RabbitMQ; the publisher's policy decides whether they are retried")
        .last_label_is(|| Undeliverable::ALL.map(Undeliverable::as_str).into());
    CONNECTED = Gauge::new("ceilometer_ha_publisher_connected", &["publisher"],
        "1 if the publisher is connected to RabbitMQ");
    BLOCKED = Gauge::new("ceilometer_ha_publisher_blocked", &["publisher"],
        "1 while RabbitMQ blocks the publisher because of a memory or disk alarm");
    BACKLOG = Gauge::new("ceilometer_ha_publisher_backlog_rounds", &["publisher"],
        "Undelivered polling rounds waiting to be retried");
}

/// Initializes the metrics of a RabbitMQ publisher.
pub fn begin(publisher: &str) {
    metrics::begin(&[METRICS], &[("publisher", publisher)]);
    for gauge in [&CONNECTED, &BLOCKED, &BACKLOG] {
        gauge.set(&[publisher], false);
    }
}

/// A connection or delivery event to log and count.
#[derive(Debug, Clone, PartialEq)]
pub enum Delivery<'a> {
    /// The publisher connected, and declared its exchange and queue.
    Connected {
        /// The address of the cluster node.
        member: &'a str,
    },
    /// Connecting failed, or the connection was lost.
    Disconnected {
        /// The error message.
        why: &'a str,
    },
    /// RabbitMQ has blocked publishing.
    Blocked {
        /// The reason that RabbitMQ gave.
        why: &'a str,
    },
    /// RabbitMQ has unblocked publishing.
    Unblocked,
    /// RabbitMQ confirmed readings.
    Confirmed {
        /// The confirmed readings.
        readings: &'a [Reading],
        /// The number of AMQP messages that carried them.
        messages: u64,
        /// The total size of those messages in bytes.
        bytes: u64,
    },
    /// A delivery attempt failed. The publisher's policy decides whether the readings are retried.
    Undelivered {
        /// The cause of the failure.
        reason: Undeliverable,
        /// The number of affected readings.
        readings: usize,
    },
    /// Readings were dropped and will not be retried.
    Lost {
        /// The number of dropped readings.
        readings: usize,
    },
    /// The size of the retry backlog changed.
    Backlog {
        /// The number of polling rounds in the backlog.
        rounds: usize,
    },
}

impl Delivery<'_> {
    /// Logs and counts the event. Readings count as sent once RabbitMQ confirms them, and as failed once they are
    /// dropped.
    pub fn record(&self, publisher: &str, now: Instant) {
        match self {
            Delivery::Connected { member } => {
                CONNECTED.set(&[publisher], true);
                swap_connection_state(publisher, ConnectionState::Connected);
                tracing::info!(publisher, member, "connected to RabbitMQ");
            }
            Delivery::Disconnected { why } => {
                CONNECTED.set(&[publisher], false);
                BLOCKED.set(&[publisher], false);
                let previous = swap_connection_state(publisher, ConnectionState::Disconnected);
                log_disconnect(publisher, why, previous);
            }
            Delivery::Blocked { why } => {
                BLOCKED.set(&[publisher], true);
                tracing::warn!(
                    publisher,
                    why,
                    "RabbitMQ has blocked publishing; check its memory and disk alarms"
                );
            }
            Delivery::Unblocked => {
                BLOCKED.set(&[publisher], false);
                tracing::info!(publisher, "RabbitMQ has unblocked publishing");
            }
            Delivery::Confirmed {
                readings,
                messages,
                bytes,
            } => {
                log_accepted(publisher, readings);
                PUBLISHED.add(&[publisher, "sent"], readings.len());
                MESSAGES.add(&[publisher], *messages);
                SENT_BYTES.add(&[publisher], *bytes);
                SENT_AGE.restart(&[publisher], now);
            }
            Delivery::Undelivered { reason, readings } => {
                UNDELIVERED.add(&[publisher, reason.as_str()], *readings);
                // Limit the rate of this warning for each reason and publisher. `suppressed` is the number of lines
                // that were left out since the last one.
                if let Some(suppressed) = now_and_then(reason.as_str(), publisher, now) {
                    let why = reason.words();
                    tracing::warn!(
                        publisher,
                        readings,
                        kept_back = suppressed,
                        "failed to deliver readings to RabbitMQ: {why}"
                    );
                }
            }
            Delivery::Lost { readings } => PUBLISHED.add(&[publisher, "failed"], *readings),
            Delivery::Backlog { rounds } => BACKLOG.set(&[publisher], *rounds),
        }
    }
}

/// The outcome of a publisher's latest connection attempt.
#[derive(Clone, Copy)]
enum ConnectionState {
    NotTriedYet,
    Connected,
    Disconnected,
}

/// Records a publisher's connection state, and returns the previous one.
fn swap_connection_state(publisher: &str, state: ConnectionState) -> ConnectionState {
    static STATES: Mutex<BTreeMap<String, ConnectionState>> = Mutex::new(BTreeMap::new());
    let previous = STATES.lock().insert(publisher.to_owned(), state);
    previous.unwrap_or(ConnectionState::NotTriedYet)
}

/// Logs one warning at the start of an outage, and further failed attempts only at debug level.
fn log_disconnect(publisher: &str, why: &str, previous: ConnectionState) {
    match previous {
        ConnectionState::NotTriedYet => {
            tracing::warn!(publisher, why, "RabbitMQ is unavailable; retrying");
        }
        ConnectionState::Connected => {
            tracing::warn!(
                publisher,
                why,
                "lost the connection to RabbitMQ; reconnecting"
            );
        }
        ConnectionState::Disconnected => {
            tracing::debug!(publisher, why, "RabbitMQ is still unavailable");
        }
    }
}

/// Logs the range of readings that RabbitMQ or the spool has accepted. These readings survive an agent crash. This log
/// line is the starting point for tracing a missing reading.
pub(in crate::publisher) fn log_accepted(publisher: &str, readings: &[Reading]) {
    if let Some(first) = readings.first()
        && let Some(last) = readings.last()
    {
        let epoch = first.identity.epoch;
        let first = first.identity.seq;
        let last = last.identity.seq;
        tracing::debug!(publisher, epoch, first, last, "readings accepted");
    }
}

closed_list! {
    /// Why readings were not delivered.
    pub Undeliverable {
        /// The queue was deleted.
        NoRoute = "no_route", "the message is unroutable because its queue was deleted";
        /// RabbitMQ rejected the message.
        Refused = "refused", "the broker rejected the message; its queue may be full";
        /// Sending the message or waiting for its confirmation timed out.
        Late = "late", "timed out waiting to send the message or for its confirmation";
        /// The connection closed, so it is unknown whether RabbitMQ has the readings.
        Disconnected = "disconnected", "the connection closed before the message was confirmed";
        /// The reading is too large ever to be sent.
        TooLarge = "too_large", "a reading exceeds the maximum message size";
    }
}
