//! Logs and counts the events of a publisher's spool, the on-disk queue of readings that could not be delivered yet.

use std::time::{Duration, Instant};

use ha_model::closed_list;
use ha_support::log::now_and_then;
use ha_support::metrics::metrics;

use crate::publisher::amqp::delivery::log_accepted;
use crate::publisher::queue::Batch;

metrics! {
    /// Metrics of a publisher's disk spool.
    METRICS:
    WRITTEN = Counter::new("ceilometer_ha_publisher_spool_written_readings_total", &["publisher"],
        "Readings written and synced to a publisher's disk spool");
    LOST = Counter::new("ceilometer_ha_publisher_spool_lost_readings_total", &["publisher", "reason"],
        "Readings that a publisher's disk spool discarded or failed to write, by reason")
        .last_label_is(|| SpoolLoss::ALL.map(SpoolLoss::as_str).into());
    BYTES = Gauge::new("ceilometer_ha_publisher_spool_bytes", &["publisher"],
        "Size of a publisher's disk spool in bytes");
    READINGS = Gauge::new("ceilometer_ha_publisher_spool_readings", &["publisher"],
        "Unsent readings in a publisher's disk spool");
    OLDEST = Gauge::new("ceilometer_ha_publisher_spool_oldest_age_seconds", &["publisher"],
        "Age of the oldest reading in a publisher's disk spool; absent while the spool is empty");
    USABLE = Gauge::new("ceilometer_ha_publisher_spool_usable", &["publisher"],
        "1 if a publisher's disk spool is writable; 0 if its disk fails or hangs, or its format is unsupported");
}

/// A spool event to log and count.
#[derive(Debug, Clone, PartialEq)]
pub enum SpoolEvent {
    /// The disk is available again.
    Works,
    /// The disk is unavailable, for the given reason.
    Failed(String),
    /// This number of readings was written and synced.
    Written(usize),
    /// The readings of this round were written and synced.
    Accepted(Batch),
    /// This number of readings was lost, for the given reason.
    Lost(SpoolLoss, usize),
}

impl SpoolEvent {
    /// Logs and counts the event.
    pub fn record(&self, publisher: &str, now: Instant) {
        match self {
            SpoolEvent::Works => {
                tracing::info!(publisher, "the disk spool is available again");
            }
            SpoolEvent::Failed(why) => {
                tracing::warn!(
                    publisher,
                    why,
                    "the disk spool is unavailable; undelivered readings are kept in memory and will be lost if the agent stops"
                );
            }
            SpoolEvent::Written(readings) => WRITTEN.add(&[publisher], *readings),
            SpoolEvent::Accepted(batch) => log_accepted(publisher, batch),
            SpoolEvent::Lost(loss, readings) => {
                let reason = loss.as_str();
                LOST.add(&[publisher, reason], *readings);
                // Limit the rate of this warning. `suppressed` is the number of lines left out since the last one.
                let rate_limit_key = format!("{publisher} {reason}");
                if let Some(suppressed) = now_and_then("spool_lost", &rate_limit_key, now) {
                    tracing::warn!(
                        publisher,
                        readings,
                        reason,
                        kept_back = suppressed,
                        "the disk spool discarded undelivered readings"
                    );
                }
            }
        }
    }
}

closed_list! {
    /// Why a spooled reading was lost.
    pub SpoolLoss {
        /// The spool was full, and newer readings replaced it.
        Full = "full";
        /// The reading was too old for the collector to detect it as a duplicate.
        TooOld = "too_old";
        /// The record was corrupt when read back.
        Damaged = "damaged";
        /// The disk was not writable, and the in-memory buffer was full.
        Disk = "disk";
        /// The reading exceeds the maximum record size.
        TooLarge = "too_large";
    }
}

/// A snapshot of a spool's state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpoolView {
    /// The total size of the segment files in bytes.
    pub bytes: u64,
    /// The number of unsent readings on disk.
    pub readings: usize,
    /// The age of the oldest unsent reading on disk, if any.
    pub oldest: Option<Duration>,
    /// The number of rounds in memory that are not on disk yet.
    pub waiting: usize,
    /// Whether the disk is usable.
    pub works: bool,
}

impl SpoolView {
    /// Updates a publisher's spool metrics. `None` removes them, after a reload has disabled the spool.
    pub fn show(view: Option<Self>, publisher: &str) {
        BYTES.show(&[publisher], view.map(|view| view.bytes));
        READINGS.show(&[publisher], view.map(|view| view.readings));
        OLDEST.show(&[publisher], view.and_then(|view| view.oldest));
        USABLE.show(&[publisher], view.map(|view| view.works));
    }
}
