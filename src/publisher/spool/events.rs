//! Logs and counts the events of a publisher's spool.

use std::time::{Duration, Instant};

use crate::log::now_and_then;
use crate::metrics::metrics;
use crate::model::closed_list;
use crate::publisher::notifier::delivery::accepted;
use crate::publisher::queue::Batch;

metrics! {
    /// What a publisher has for having a spool.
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

/// One thing worth telling.
#[derive(Debug, Clone, PartialEq)]
pub enum SpoolEvent {
    /// The disk is used again.
    Works,
    /// It isn't, and why.
    Failed(String),
    /// So many readings were accepted: they are on the disk.
    Written(usize),
    /// Which ones, of one round.
    Accepted(Batch),
    /// So many readings are lost.
    Lost(SpoolLoss, usize),
}

impl SpoolEvent {
    /// Logs and counts it.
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
            SpoolEvent::Accepted(batch) => accepted(publisher, batch),
            SpoolEvent::Lost(loss, readings) => {
                let reason = loss.as_str();
                LOST.add(&[publisher, reason], *readings);
                if let Some(kept_back) =
                    now_and_then("spool_lost", &format!("{publisher} {reason}"), now)
                {
                    tracing::warn!(
                        publisher,
                        readings,
                        reason,
                        kept_back,
                        "the disk spool discarded undelivered readings"
                    );
                }
            }
        }
    }
}

closed_list! {
    /// Why a reading in a spool is lost.
    pub SpoolLoss {
        /// Newer ones needed the room.
        Full = "full";
        /// It would have come too late to be told from a new one.
        TooOld = "too_old";
        /// The disk didn't give back what was written.
        Damaged = "damaged";
        /// The disk took nothing, and there is no more room in memory.
        Disk = "disk";
        /// It is larger than a record may be.
        TooLarge = "too_large";
    }
}

/// What a spool looks like now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpoolView {
    /// Bytes of its files.
    pub bytes: u64,
    /// Readings on the disk that wait to be sent.
    pub readings: usize,
    /// How long ago the oldest of them was written; None where there is none.
    pub oldest: Option<Duration>,
    /// Rounds in memory that aren't on the disk yet.
    pub waiting: usize,
    /// Whether the disk is used.
    pub works: bool,
}

impl SpoolView {
    /// Shows a publisher's spool in metrics; None if a reload took it and left the publisher.
    pub fn show(view: Option<Self>, publisher: &str) {
        BYTES.show(&[publisher], view.map(|view| view.bytes));
        READINGS.show(&[publisher], view.map(|view| view.readings));
        OLDEST.show(&[publisher], view.and_then(|view| view.oldest));
        USABLE.show(&[publisher], view.map(|view| view.works));
    }
}
