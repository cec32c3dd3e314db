//! Logs and counts the events of a RabbitMQ topic consumer.

use std::error::Error;
use std::sync::Arc;
use std::time::Instant;

use ha_support::log::{Chain, now_and_then};
use ha_support::metrics::{self, metrics};
use ha_wire::Refusal;

use super::super::health::ReceiverHealth;
use super::super::verdicts::Verdicts;

metrics! {
    /// Per-topic consumer metrics.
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

/// Logs and counts the events of one topic's consumer.
pub(crate) struct ConsumerEvents {
    topic: String,
    pub(super) verdicts: Verdicts,
    pub(super) health: Arc<ReceiverHealth>,
}

impl ConsumerEvents {
    /// Initializes the metrics and health state of a topic that is not being consumed yet.
    pub(crate) fn new(topic: &str, health: &Arc<ReceiverHealth>, now: Instant) -> Self {
        metrics::begin(&[METRICS], &[("topic", topic)]);
        health.expect_topic(topic, now);
        let events = ConsumerEvents {
            topic: topic.to_owned(),
            verdicts: Verdicts::for_transport("amqp"),
            health: Arc::clone(health),
        };
        events.disconnected();
        events
    }

    /// Records that the topic is being consumed from this cluster node.
    pub(crate) fn connected(&self, member: &str) {
        CONNECTED.set(&[&self.topic], true);
        self.health.record_topic_consumed(&self.topic);
        tracing::info!(
            topic = self.topic,
            broker = member,
            "consuming from RabbitMQ"
        );
    }

    /// Records a lost connection or a failed connection attempt. Logs one warning per outage. `/readyz` shows the
    /// latest error.
    pub(crate) fn connection_failed(&self, error: &dyn Error, now: Instant) {
        let why = Chain(error).to_string();
        self.disconnected();
        let is_new_outage = self.health.record_topic_outage(&self.topic, &why, now);
        if is_new_outage {
            tracing::warn!(
                topic = self.topic,
                "cannot consume from RabbitMQ: {why}; retrying"
            );
        } else {
            tracing::debug!(topic = self.topic, "RabbitMQ is still unavailable: {why}");
        }
    }

    /// Records that the connection is closed. RabbitMQ will redeliver its unacknowledged messages.
    pub(crate) fn disconnected(&self) {
        CONNECTED.set(&[&self.topic], false);
        UNACKNOWLEDGED.set(&[&self.topic], 0_u32);
    }

    /// Counts a delivery of this size in bytes.
    pub(crate) fn delivered(&self, bytes: usize, is_redelivered: bool) {
        DELIVERIES.inc(&[&self.topic]);
        // Adding a `bool` counts one if it is true.
        REDELIVERED.add(&[&self.topic], is_redelivered);
        UNACKNOWLEDGED.one(&[&self.topic]).inc();
        self.verdicts.count_bytes(bytes);
    }

    /// Logs and counts the refused messages of a delivery.
    pub(crate) fn refused(&self, refusal: Refusal, messages: usize, now: Instant) {
        self.verdicts.count_refused(refusal, messages);
        // Any sender can cause refusals at any rate, so the log is rate-limited. `kept_back` counts suppressed lines.
        if let Some(kept_back) = now_and_then(refusal.as_str(), "", now) {
            tracing::warn!(
                reason = refusal.as_str(),
                topic = self.topic,
                messages,
                kept_back,
                "message refused: {refusal}"
            );
        }
    }

    /// Counts a delivery as finished. It was acknowledged, unless `is_lost` is true: then it was rejected because part
    /// of its content is permanently lost.
    pub(crate) fn settled(&self, is_lost: bool) {
        ACKNOWLEDGED.add(&[&self.topic], !is_lost);
        UNACKNOWLEDGED.one(&[&self.topic]).dec();
    }

    /// Counts a message body that was copied to the quarantine queue.
    pub(crate) fn quarantined(&self, reason: Refusal) {
        QUARANTINED.inc(&[&self.topic, reason.as_str()]);
    }

    /// Logs and counts an invalid message body that was discarded because it could not be quarantined.
    pub(crate) fn lost(&self, reason: Refusal, error: &dyn Error, now: Instant) {
        LOST.inc(&[&self.topic]);
        // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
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
