//! Logs and counts the connection and delivery events of a RabbitMQ publisher.

use std::collections::BTreeMap;
use std::time::Instant;

use parking_lot::Mutex;

use crate::log::now_and_then;
use crate::metrics::{self, metrics};
use crate::model::{Reading, closed_list};
use crate::publisher::{PUBLISHED, SENT_AGE, SENT_BYTES};

metrics! {
    /// What a publisher has for having a message broker.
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

/// A publisher with a message broker begins.
pub fn begin(publisher: &str) {
    metrics::begin(&[METRICS], &[("publisher", publisher)]);
    for gauge in [&CONNECTED, &BLOCKED, &BACKLOG] {
        gauge.set(&[publisher], false);
    }
}

/// One thing worth telling.
#[derive(Debug, Clone, PartialEq)]
pub enum Delivery<'a> {
    /// There is a connection, and what is needed there is declared.
    Connected {
        /// Which member of the cluster it leads to.
        member: &'a str,
    },
    /// There is none, or none any more.
    Disconnected {
        /// Why.
        why: &'a str,
    },
    /// The broker takes nothing for now.
    Blocked {
        /// What it says of itself.
        why: &'a str,
    },
    /// It takes messages again.
    Unblocked,
    /// The broker has readings now.
    Confirmed {
        /// Which ones.
        readings: &'a [Reading],
        /// In how many messages.
        messages: u64,
        /// Of how many bytes.
        bytes: u64,
    },
    /// A try failed; what becomes of the readings is the policy's.
    Undelivered {
        /// Why.
        reason: Undeliverable,
        /// How many readings.
        readings: usize,
    },
    /// Readings will not be tried again.
    Lost {
        /// How many.
        readings: usize,
    },
    /// So many rounds wait for a way to be sent after all.
    Backlog {
        /// How many.
        rounds: usize,
    },
}

impl Delivery<'_> {
    /// Logs and counts it. Readings are sent once the broker has confirmed them, and failed once nobody will try them
    /// again.
    pub fn record(&self, publisher: &str, now: Instant) {
        match self {
            Delivery::Connected { member } => {
                CONNECTED.set(&[publisher], true);
                was_connected(publisher, true);
                tracing::info!(publisher, member, "connected to RabbitMQ");
            }
            Delivery::Disconnected { why } => {
                CONNECTED.set(&[publisher], false);
                BLOCKED.set(&[publisher], false);
                match was_connected(publisher, false) {
                    // Nobody needs a line for every attempt while a broker is away.
                    Some(false) => {
                        tracing::debug!(publisher, why, "RabbitMQ is still unavailable");
                    }
                    Some(true) => {
                        tracing::warn!(
                            publisher,
                            why,
                            "lost the connection to RabbitMQ; reconnecting"
                        );
                    }
                    None => tracing::warn!(publisher, why, "RabbitMQ is unavailable; retrying"),
                }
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
                accepted(publisher, readings);
                PUBLISHED.add(&[publisher, "sent"], readings.len());
                MESSAGES.add(&[publisher], *messages);
                SENT_BYTES.add(&[publisher], *bytes);
                SENT_AGE.restart(&[publisher], now);
            }
            Delivery::Undelivered { reason, readings } => {
                UNDELIVERED.add(&[publisher, reason.as_str()], *readings);
                if let Some(kept_back) = now_and_then(reason.as_str(), publisher, now) {
                    let why = reason.words();
                    tracing::warn!(
                        publisher,
                        readings,
                        kept_back,
                        "failed to deliver readings to RabbitMQ: {why}"
                    );
                }
            }
            Delivery::Lost { readings } => PUBLISHED.add(&[publisher, "failed"], *readings),
            Delivery::Backlog { rounds } => BACKLOG.set(&[publisher], *rounds),
        }
    }
}

/// Whether a publisher had a connection when it last told, and what is so now.
fn was_connected(publisher: &str, is_connected: bool) -> Option<bool> {
    static TOLD: Mutex<BTreeMap<String, bool>> = Mutex::new(BTreeMap::new());
    let mut told = TOLD.lock();
    told.insert(publisher.to_owned(), is_connected)
}

/// Says which readings nothing that may happen to this agent can lose any more, at the broker or on the disk. Whoever
/// looks for a missing reading begins with this line.
pub(in crate::publisher) fn accepted(publisher: &str, readings: &[Reading]) {
    if let (Some(first), Some(last)) = (readings.first(), readings.last()) {
        let (epoch, first, last) = (first.identity.epoch, first.identity.seq, last.identity.seq);
        tracing::debug!(publisher, epoch, first, last, "readings accepted");
    }
}

closed_list! {
    /// Why readings were not delivered.
    pub Undeliverable {
        /// It was deleted.
        NoRoute = "no_route", "the message is unroutable because its queue was deleted";
        /// The broker said no.
        Refused = "refused", "the broker rejected the message; its queue may be full";
        /// It took too long.
        Late = "late", "timed out waiting to send the message or for its confirmation";
        /// Nobody knows whether the broker has them.
        Disconnected = "disconnected", "the connection closed before the message was confirmed";
        /// It will never be sent.
        TooLarge = "too_large", "a reading exceeds the maximum message size";
    }
}
