//! What a publisher's spool tells, as metrics and log lines.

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
        "Readings that a publisher's spool accepted: they were synced to the disk");
    LOST = Counter::new("ceilometer_ha_publisher_spool_lost_readings_total", &["publisher", "reason"],
        "Readings that a publisher's spool gave up, or couldn't take")
        .last_label_is(|| SpoolLoss::ALL.map(SpoolLoss::as_str).into());
    BYTES = Gauge::new("ceilometer_ha_publisher_spool_bytes", &["publisher"],
        "Bytes of a publisher's spool on the disk");
    READINGS = Gauge::new("ceilometer_ha_publisher_spool_readings", &["publisher"],
        "Readings in a publisher's spool that wait to be sent");
    OLDEST = Gauge::new("ceilometer_ha_publisher_spool_oldest_age_seconds", &["publisher"],
        "How long ago the oldest reading in a publisher's spool was written; absent while there is none");
    USABLE = Gauge::new("ceilometer_ha_publisher_spool_usable", &["publisher"],
        "1 if a publisher's spool can be written, 0 while its disk fails or hangs");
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
                tracing::info!(publisher, "the spool's disk is used again");
            }
            SpoolEvent::Failed(why) => {
                tracing::warn!(
                    publisher,
                    why,
                    "the spool can't be used: undelivered rounds wait in memory, and don't outlive the agent"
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
                        "readings of the spool are lost"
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
