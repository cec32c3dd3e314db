//! Forwards stored samples to Gnocchi.
//!
//! The database serves as the queue. It also records the last sample sent, so a restarted or different collector
//! resumes from there.
//!
//! Only one collector exports at a time: the one that holds the *export lease* in the database. `claim_gnocchi`
//! acquires or renews the lease, and also records the position if one is given.

mod api;
mod ceilometer;
mod message;

use std::sync::Arc;
use std::time::Duration;

use ha_app::Configuration;
use ha_config::Dispatcher;
use ha_db::{Database, StoredSample};
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use ha_support::metrics::metrics;
use tokio::task::JoinHandle;

use self::api::{Gnocchi, SendError};

metrics! {
    /// Metrics of the Gnocchi export.
    METRICS:
    SAMPLES = Counter::new("ceilometer_ha_gnocchi_samples_total", &["outcome"],
        "Samples for Gnocchi by outcome: taken (accepted), refused as invalid, or deleted before they were sent")
        .last_label_is(|| OUTCOMES.into());
    ERRORS = Counter::new("ceilometer_ha_gnocchi_errors_total", &[],
        "Failed attempts to send samples to Gnocchi; the samples are retried");
    WAITING = Gauge::new("ceilometer_ha_gnocchi_waiting_samples", &[],
        "Stored samples not yet sent to Gnocchi; reported only by the collector that sends them");
}

const TAKEN: &str = "taken";
const REFUSED: &str = "refused";
const DELETED: &str = "deleted";
const OUTCOMES: [&str; 3] = [TAKEN, REFUSED, DELETED];

/// Maximum number of samples per request. The rest are sent in later requests.
const BATCH_SAMPLES_MAX: usize = 1000;

/// The pause between two export passes.
const PAUSE: Duration = Duration::from_secs(5);
/// The pause after a failed pass.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// Spawns the export task, which runs until aborted. It resumes from the recorded position, or starts with newly stored
/// samples if there is none.
pub(super) async fn spawn(
    configuration: &Configuration,
    database: Arc<Database>,
) -> Option<JoinHandle<()>> {
    let settings = &configuration.settings;
    if !settings.meter_dispatchers.contains(&Dispatcher::Gnocchi) {
        return None;
    }
    // Claim the export for this collector. If the database is unavailable, the first export pass retries the claim.
    let _ = database.claim_gnocchi(None).await;
    let exporter = Exporter {
        database,
        gnocchi: Gnocchi::new(settings),
        previous_highest_id: 0,
        batch_size: BATCH_SAMPLES_MAX,
    };
    Some(tokio::spawn(exporter.run()))
}

/// The state of the export task.
struct Exporter {
    database: Arc<Database>,
    gnocchi: Gnocchi,
    /// The highest sample ID at the time of the previous pass.
    previous_highest_id: i64,
    /// The number of samples in the next request. It is halved when Gnocchi rejects a batch, to isolate the invalid
    /// sample, and doubles again after each success.
    batch_size: usize,
}

impl Exporter {
    async fn run(mut self) {
        let mut is_failing = false;
        loop {
            let pause = if is_failing {
                PAUSE_AFTER_FAILURE
            } else {
                PAUSE
            };
            tokio::time::sleep(pause).await;
            match self.export_pass().await {
                Ok(()) => {
                    if is_failing {
                        tracing::info!("resumed sending samples to Gnocchi");
                    }
                    is_failing = false;
                }
                Err(error) => {
                    ERRORS.inc(&[]);
                    is_failing = true;
                    let why = Chain(&error);
                    tracing::warn!(
                        "failed to send samples to Gnocchi: {why}; they stay in the database and will be retried"
                    );
                }
            }
        }
    }

    /// Sends the samples that already existed during the previous pass. Newer samples wait for the next pass, because a
    /// transaction with lower sample IDs may still be uncommitted, and its samples would be skipped.
    async fn export_pass(&mut self) -> Result<(), SendError> {
        let (lowest_id, highest_id) = self.database.sample_range().await?;
        let pass_end_id = self.previous_highest_id;
        self.previous_highest_id = highest_id;

        let Some(recorded_id) = self.database.claim_gnocchi(None).await? else {
            // Another collector holds the export lease.
            WAITING.clear();
            return Ok(());
        };
        let (mut sent_id, deleted) =
            resume_position(recorded_id, pass_end_id, lowest_id, highest_id);
        if deleted > 0 {
            SAMPLES.add(&[DELETED], deleted);
            tracing::error!(
                "{deleted} samples were deleted from the database before they could be sent to Gnocchi"
            );
        }

        WAITING.set(&[], highest_id - sent_id);
        while sent_id < pass_end_id {
            sent_id = self.send_batch(sent_id, pass_end_id).await?;
            WAITING.set(&[], highest_id - sent_id);
            // Record the position after each batch, which also renews the lease.
            let holds_lease = self.database.claim_gnocchi(Some(sent_id)).await?.is_some();
            if !holds_lease {
                break;
            }
        }
        Ok(())
    }

    /// Sends the next batch of the samples after `sent_id`, and returns the ID after which the export continues.
    async fn send_batch(&mut self, sent_id: i64, pass_end_id: i64) -> Result<i64, SendError> {
        let samples = self
            .database
            .samples_between((sent_id, pass_end_id), self.batch_size)
            .await?;
        let Some(last) = samples.last() else {
            return Ok(pass_end_id);
        };
        let count = samples.len();
        match self.gnocchi.send(&samples).await {
            Ok(()) => {
                SAMPLES.add(&[TAKEN], count);
                self.batch_size = (self.batch_size * 2).min(BATCH_SAMPLES_MAX);
                Ok(last.id)
            }
            Err(error) if !error.may_be_caused_by_samples() => Err(error),
            // Some sample is invalid. Retry from the same position with half as many, until only that one remains.
            Err(_) if count > 1 => {
                self.batch_size = count / 2;
                Ok(sent_id)
            }
            // Skip the single rejected sample, unless Gnocchi rejects a valid one too: then Gnocchi is at fault.
            Err(error) => {
                if !self.gnocchi.accepts_test_sample().await {
                    return Err(error);
                }
                record_skipped(last, &error);
                Ok(last.id)
            }
        }
    }
}

/// Logs and counts a sample that is skipped because Gnocchi rejected it.
fn record_skipped(sample: &StoredSample, error: &SendError) {
    SAMPLES.inc(&[REFUSED]);
    // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
    if let Some(kept_back) = now_and_then("gnocchi_refused", "", clock::now()) {
        let meter = &sample.meter;
        let resource = &sample.resource;
        let why = Chain(error);
        tracing::error!(
            kept_back,
            meter,
            resource,
            "skipping a sample that Gnocchi rejected: {why}"
        );
    }
}

/// Returns the sample ID to resume after, and the number of samples that were deleted before they were sent.
///
/// `sent_id` is the last exported sample, and `pass_end_id` the last one that this pass may export. The database now
/// holds the IDs from `lowest_id` to `highest_id`.
fn resume_position(sent_id: i64, pass_end_id: i64, lowest_id: i64, highest_id: i64) -> (i64, i64) {
    // SQLite restarts IDs at 1 after all samples have been deleted.
    let have_ids_restarted = lowest_id == 1 && highest_id < sent_id;
    if have_ids_restarted {
        return (0, 0);
    }
    // Retention has deleted all IDs below `lowest_id`. Those beyond this pass are left for a later pass to count.
    let last_deleted_id = (lowest_id - 1).min(pass_end_id);
    if last_deleted_id <= sent_id {
        return (sent_id, 0);
    }
    // For example, if 10 was sent and 15 is the lowest ID, four samples were lost and the export resumes after 14.
    (last_deleted_id, last_deleted_id - sent_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_counts_deleted_samples_and_handles_id_restart() {
        for (sent, until, (first, last), expected) in [
            (5, 9, (1, 12), (5, 0)),
            (5, 9, (6, 12), (5, 0)),
            (5, 9, (8, 12), (7, 2)),
            (5, 9, (11, 12), (9, 4)),
            (5, 5, (0, 0), (5, 0)),
            (5, 0, (1, 3), (0, 0)),
            (0, 0, (7, 9), (0, 0)),
        ] {
            assert_eq!(
                resume_position(sent, until, first, last),
                expected,
                "{sent} {until} {first} {last}"
            );
        }
    }
}
