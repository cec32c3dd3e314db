//! Sends readings to the publisher URLs of the pipeline's sinks.
//!
//! Each publisher has its own thread and queue, so a slow one cannot delay the others.

pub mod amqp;
mod boundaries;
pub mod queue;
pub mod spool;
pub mod udp;

use ha_support::metrics::metrics;

metrics! {
    /// Metrics common to all publishers.
    METRICS:
    pub PUBLISHED = Counter::new("ceilometer_ha_readings_published_total", &["publisher", "result"],
        "Readings passed to a publisher, by outcome").last_label_is(|| vec!["sent", "failed"]);
    pub SENT_BYTES = Counter::new("ceilometer_ha_publisher_sent_bytes_total", &["publisher"],
        "Payload bytes that a publisher sent over UDP or that RabbitMQ confirmed");
    pub SENT_AGE = Age::new("ceilometer_ha_publisher_sent_age_seconds", &["publisher"],
        "Seconds since a publisher last sent a reading, or since it started if it has sent none");
}
