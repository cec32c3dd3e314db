//! Deletes expired history in the background while the collector runs.
//!
//! Each *pass* deletes what has expired since the previous one, in short steps. Its [`Reach`] is how much it scans:
//!
//! - `Front`, the usual case: only the oldest samples.
//! - `FrontAndOrphans`, every ten minutes: also the *orphans*, which are rows that no sample refers to any more.
//! - `Whole`, once a day: every sample, and the orphans.
//!
//! A [`Sweep`] holds the progress of one pass.
//!
//! The history of an adopted database expires only if the operator configures a retention period.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_config::HistorySettings;
use ha_db::{Database, Expired, Reach, StoreError, Sweep};
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use ha_support::metrics::metrics;
use tokio::task::JoinHandle;

metrics! {
    /// Retention metrics.
    METRICS:
    EXPIRED = Counter::new("ceilometer_ha_expired_rows_total", &["table"],
        "Expired rows deleted, by table")
        .last_label_is(|| rows_by_table(&Expired::default()).map(|(table, _)| table).into());
    ERRORS = Counter::new("ceilometer_ha_expiry_errors_total", &[],
        "Retention passes that failed with a database error");
    AGE = Age::new("ceilometer_ha_expiry_age_seconds", &[],
        "Time since the last completed retention pass, or since startup");
}

/// The maximum pause between retention passes.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The minimum pause between retention passes.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
/// Number of passes per retention period, subject to the minimum and maximum pause. An expired sample may remain for up
/// to one pause before it is deleted.
const PASSES_PER_PERIOD: u32 = 20;
/// How often a pass also deletes rows that no sample refers to.
const ORPHANS_EVERY: Duration = Duration::from_secs(600);
/// How often a pass scans all samples, in case the database's clock was changed.
const FULL_SCAN_EVERY: Duration = Duration::from_secs(24 * 3600);
/// How often to check whether a reload changed the retention period.
const RELOAD_EVERY: Duration = Duration::from_secs(1);

/// Spawns a task that runs retention passes until aborted. Aborting rolls back the current step.
pub(super) fn spawn(database: Arc<Database>) -> JoinHandle<()> {
    let retention = Retention {
        history: database.history(),
        database,
        period: None,
        deleted_up_to_id: i64::MIN,
        last_orphan_scan: None,
        last_full_scan: None,
        has_checked_takeover: false,
    };
    tokio::spawn(retention.run())
}

/// The state of the retention task.
struct Retention {
    database: Arc<Database>,
    /// The history settings as of the start of the current pass.
    history: HistorySettings,
    /// The retention period that results from `history`. `None` if samples never expire.
    period: Option<Duration>,
    /// The sample ID up to which every sample has been deleted, so that the next pass can start there. It is `i64::MIN`
    /// before the first pass.
    deleted_up_to_id: i64,
    /// When a pass last deleted the rows that no sample refers to.
    last_orphan_scan: Option<Instant>,
    /// When a pass last scanned all samples.
    last_full_scan: Option<Instant>,
    /// Whether [`Self::warn_of_taken_over_history`] has been called.
    has_checked_takeover: bool,
}

impl Retention {
    async fn run(mut self) {
        loop {
            self.history = self.database.history();
            if let Err(error) = self.run_pass().await {
                ERRORS.inc(&[]);
                // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
                if let Some(kept_back) = now_and_then("expiring_failed", "", clock::now()) {
                    tracing::error!(
                        kept_back,
                        "failed to delete expired samples: {}; retrying",
                        Chain(&error)
                    );
                }
            }
            self.wait_for_next_pass().await;
            // New settings make the next pass a full scan.
            if self.have_settings_changed() {
                self.last_full_scan = None;
            }
        }
    }

    /// Sleeps until the next pass is due, or until a reload changes the history settings.
    async fn wait_for_next_pass(&self) {
        let next = clock::now() + pause_after(self.period);
        while clock::now() < next && !self.have_settings_changed() {
            let left = next.saturating_duration_since(clock::now());
            tokio::time::sleep(left.min(RELOAD_EVERY)).await;
        }
    }

    fn have_settings_changed(&self) -> bool {
        self.database.history() != self.history
    }

    /// Runs one retention pass. Stops early if a reload changes the history settings.
    async fn run_pass(&mut self) -> Result<(), StoreError> {
        let started = clock::now();
        let is_taken_over = self.database.is_taken_over().await?;
        self.period = self.history.keep(is_taken_over);
        if is_taken_over && !self.has_checked_takeover {
            self.has_checked_takeover = true;
            self.warn_of_taken_over_history();
        }
        let reach = self.choose_reach(started);
        let mut sweep = Sweep::new(self.period, reach, self.deleted_up_to_id);
        let mut expired = Expired::default();
        // The steps before an error are committed, so they are recorded before the error is returned.
        let result = self.run_steps(&mut sweep, &mut expired).await;
        // Without a retention period, the pass has deleted no samples.
        if self.period.is_some() {
            self.deleted_up_to_id = sweep.floor();
        }
        let now = clock::now();
        if sweep.is_over() {
            self.record_completed_pass(reach, now);
        }
        record_expired(&expired, now.saturating_duration_since(started));
        result
    }

    /// Runs the steps of a pass until it is over or the settings change, and adds the deleted rows to `expired`.
    async fn run_steps(&self, sweep: &mut Sweep, expired: &mut Expired) -> Result<(), StoreError> {
        while !sweep.is_over() && !self.have_settings_changed() {
            expired.add(step(&self.database, sweep).await?);
        }
        Ok(())
    }

    /// Warns that history taken over from Ceilometer is not downsampled or expired unless the operator configures this
    /// explicitly.
    fn warn_of_taken_over_history(&self) {
        let HistorySettings { interval, keep } = self.history;
        if interval.is_none() || keep.is_none() {
            tracing::warn!("{}", HistorySettings::OF_TAKEN_OVER);
        }
    }

    /// Chooses how much the next pass covers. The more expensive scans are included only when they are due.
    fn choose_reach(&self, now: Instant) -> Reach {
        let is_due = |last: Option<Instant>, every| {
            last.is_none_or(|last| now.saturating_duration_since(last) >= every)
        };
        if self.period.is_some() && is_due(self.last_full_scan, FULL_SCAN_EVERY) {
            Reach::Whole
        } else if is_due(self.last_orphan_scan, ORPHANS_EVERY) {
            Reach::FrontAndOrphans
        } else {
            Reach::Front
        }
    }

    fn record_completed_pass(&mut self, reach: Reach, now: Instant) {
        match reach {
            Reach::Front => {}
            Reach::FrontAndOrphans => self.last_orphan_scan = Some(now),
            Reach::Whole => {
                self.last_full_scan = Some(now);
                self.last_orphan_scan = Some(now);
            }
        }
        AGE.restart(&[], now);
    }
}

/// Logs and counts the rows that a pass deleted.
fn record_expired(expired: &Expired, took: Duration) {
    for (table, rows) in rows_by_table(expired) {
        EXPIRED.add(&[table], rows);
    }
    let Expired {
        samples,
        resources,
        meters,
        changes,
        notifications,
        seen,
        messages,
        instances,
    } = *expired;
    if rows_by_table(expired).iter().all(|(_, rows)| *rows == 0) {
        tracing::debug!(?took, "no expired rows to delete");
    } else {
        tracing::info!(
            samples,
            resources,
            meters,
            changes,
            notifications,
            seen,
            messages,
            instances,
            ?took,
            "deleted expired rows"
        );
    }
}

/// The number of deleted rows by table.
fn rows_by_table(expired: &Expired) -> [(&'static str, u64); 8] {
    [
        ("sample", expired.samples),
        ("resource", expired.resources),
        ("meter", expired.meters),
        ("ha_change", expired.changes),
        ("ha_notification", expired.notifications),
        ("ha_state", expired.instances),
        ("ha_seen", expired.seen),
        ("ha_seen_message", expired.messages),
    ]
}

/// Runs one step of a pass, then sleeps for as long as the step took. The pause gives the writer time to use the
/// database.
pub(super) async fn step(database: &Database, sweep: &mut Sweep) -> Result<Expired, StoreError> {
    let started = clock::now();
    let expired = database.sweep(sweep).await?;
    tokio::time::sleep(clock::now().saturating_duration_since(started)).await;
    Ok(expired)
}

/// The pause after a pass, for this retention period.
fn pause_after(period: Option<Duration>) -> Duration {
    match period {
        Some(period) => (period / PASSES_PER_PERIOD).clamp(SHORTEST_PAUSE, LONGEST_PAUSE),
        None => LONGEST_PAUSE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_scales_with_the_retention_period_within_limits() {
        for (keep, pause) in [
            (None, 60),
            (Some(5), 1),
            (Some(480), 24),
            (Some(1800), 60),
            (Some(86_400), 60),
        ] {
            let keep = keep.map(Duration::from_secs);
            assert_eq!(pause_after(keep), Duration::from_secs(pause));
        }
    }
}
