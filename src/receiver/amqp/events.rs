//! Logs and counts the events of a RabbitMQ topic consumer.

use std::error::Error;
use std::sync::Arc;
use std::time::Instant;

use super::super::health::ReceiverHealth;
use super::super::verdicts::Verdicts;
use crate::log::{Chain, now_and_then};
use crate::metrics::{self, metrics};
use crate::wire::Refusal;

metrics! {
    /// What each topic has.
    METRICS:
    DELIVERIES = Counter::new("ceilometer_ha_deliveries_total", &["topic"],
        "Messages delivered by RabbitMQ from the queue TOPIC.sample");
    REDELIVERED = Counter::new("ceilometer_ha_deliveries_redelivered_total", &["topic"],
        "RabbitMQ messages that were redelivered because they had not been acknowledged");
    ACKNOWLEDGED = Counter::new("ceilometer_ha_deliveries_acknowledged_total", &["topic"],
        "RabbitMQ messages acknowledged after their valid samples were stored and any invalid ones quarantined");
    QUARANTINED = Counter::new("ceilometer_ha_deliveries_quarantined_total", &["topic", "reason"],
        "RabbitMQ messages copied to the quarantine queue, by the first reason for refusal")
        .last_label_is(|| Refusal::ALL.map(Refusal::as_str).into());
    LOST = Counter::new("ceilometer_ha_deliveries_lost_total", &["topic"],
        "RabbitMQ messages with invalid content that could not be quarantined; their valid samples are stored");
    UNACKNOWLEDGED = Gauge::new("ceilometer_ha_deliveries_unacknowledged", &["topic"],
        "RabbitMQ messages currently being stored or quarantined");
    CONNECTED = Gauge::new("ceilometer_ha_broker_connected", &["topic"],
        "1 while the collector is consuming the topic from RabbitMQ");
}

/// Logs and counts what comes of one topic.
pub struct ConsumerEvents {
    topic: String,
    pub(super) verdicts: Verdicts,
    pub(super) health: Arc<ReceiverHealth>,
}

impl ConsumerEvents {
    /// For this topic, which isn't consumed yet.
    pub fn new(topic: &str, health: &Arc<ReceiverHealth>, now: Instant) -> Self {
        metrics::begin(&[METRICS], &[("topic", topic)]);
        health.expect_topic(topic, now);
        let events = ConsumerEvents {
            topic: topic.to_owned(),
            verdicts: Verdicts::of("amqp"),
            health: Arc::clone(health),
        };
        events.disconnected();
        events
    }

    /// The topic is being consumed from this member of the cluster.
    pub fn connected(&self, member: &str) {
        CONNECTED.set(&[&self.topic], true);
        self.health.consumed(&self.topic);
        tracing::info!(
            topic = self.topic,
            broker = member,
            "consuming from RabbitMQ"
        );
    }

    /// It isn't any more, or could not be. That is told once, however often it is tried; `/readyz` has the
    /// latest reason.
    pub fn away(&self, error: &dyn Error, now: Instant) {
        let why = Chain(error).to_string();
        self.disconnected();
        if self.health.unconsumed(&self.topic, &why, now) {
            tracing::warn!(
                topic = self.topic,
                "cannot consume from RabbitMQ: {why}; retrying"
            );
        } else {
            tracing::debug!(topic = self.topic, "RabbitMQ is still unavailable: {why}");
        }
    }

    /// The connection is gone, and with it what was not acknowledged by it: it comes again.
    pub fn disconnected(&self) {
        CONNECTED.set(&[&self.topic], false);
        UNACKNOWLEDGED.set(&[&self.topic], 0_u32);
    }

    /// A delivery of so many bytes came.
    pub fn delivered(&self, bytes: usize, is_redelivered: bool) {
        DELIVERIES.inc(&[&self.topic]);
        REDELIVERED.add(&[&self.topic], is_redelivered);
        UNACKNOWLEDGED.one(&[&self.topic]).inc();
        self.verdicts.received(bytes);
    }

    /// So many of it were refused.
    pub fn refused(&self, refusal: Refusal, messages: usize, now: Instant) {
        if let Some(kept_back) = self.verdicts.refused(refusal, messages, now) {
            tracing::warn!(
                reason = refusal.as_str(),
                topic = self.topic,
                messages,
                kept_back,
                "message refused: {refusal}"
            );
        }
    }

    /// A delivery was acknowledged, or rejected for good because something of it is lost.
    pub fn answered(&self, is_lost: bool) {
        ACKNOWLEDGED.add(&[&self.topic], !is_lost);
        UNACKNOWLEDGED.one(&[&self.topic]).dec();
    }

    /// A body is in the broker's quarantine.
    pub fn quarantined(&self, reason: Refusal) {
        QUARANTINED.inc(&[&self.topic, reason.as_str()]);
    }

    /// A body isn't in quarantine, and won't be.
    pub fn lost(&self, reason: Refusal, error: &dyn Error, now: Instant) {
        LOST.inc(&[&self.topic]);
        if let Some(kept_back) = now_and_then("delivery_lost", "", now) {
            tracing::error!(
                reason = reason.as_str(),
                topic = self.topic,
                kept_back,
                "failed to quarantine an invalid RabbitMQ message, so it was discarded: {}",
                Chain(error)
            );
        }
    }
}
