//! Deletes expired history in the background while the collector runs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::clock;
use crate::config::HistorySettings;
use crate::log::{Chain, now_and_then};
use crate::metrics::metrics;
use crate::storage::{Database, Expired, Reach, StoreError, Sweep};

metrics! {
    /// What is counted of passes.
    METRICS:
    EXPIRED = Counter::new("ceilometer_ha_expired_rows_total", &["table"],
        "Expired rows deleted, by table")
        .last_label_is(|| tables(&Expired::default()).map(|(table, _)| table).into());
    ERRORS = Counter::new("ceilometer_ha_expiry_errors_total", &[],
        "Retention passes that failed with a database error");
    AGE = Age::new("ceilometer_ha_expiry_age_seconds", &[],
        "Time since the last completed retention pass, or since startup");
}

/// The longest from the end of a pass to the next one.
const PASS_EVERY: Duration = Duration::from_secs(60);
/// The shortest.
const PASS_EVERY_AT_LEAST: Duration = Duration::from_secs(1);
/// A pass comes so many times within the time that samples are kept, unless that is long: so much
/// longer than they should, samples may stay.
const PASSES_IN_A_LIFE: u32 = 20;
/// How often a pass goes through what no sample refers to any more.
const ORPHANS_EVERY: Duration = Duration::from_secs(600);
/// How often a pass looks at every sample: the clock of the database may have been set.
const WHOLE_EVERY: Duration = Duration::from_secs(24 * 3600);
/// How often is looked whether a reload has changed the time to live.
const RELOAD_EVERY: Duration = Duration::from_secs(1);

/// Goes through pass after pass, until the task is aborted: a step that is under way is then undone.
pub(super) fn spawn(database: Arc<Database>) -> JoinHandle<()> {
    let retention = Retention {
        history: database.history(),
        database,
        keep: None,
        floor: i64::MIN,
        orphans_at: None,
        whole_at: None,
        is_told: false,
    };
    tokio::spawn(retention.run())
}

struct Retention {
    database: Arc<Database>,
    /// What is configured, and how long samples are kept by it.
    history: HistorySettings,
    keep: Option<Duration>,
    /// Up to which id the last pass left nothing.
    floor: i64,
    orphans_at: Option<Instant>,
    whole_at: Option<Instant>,
    is_told: bool,
}

impl Retention {
    async fn run(mut self) {
        loop {
            self.history = self.database.history();
            if let Err(error) = self.pass().await {
                ERRORS.inc(&[]);
                if let Some(kept_back) = now_and_then("expiring_failed", "", clock::now()) {
                    tracing::error!(
                        kept_back,
                        "failed to delete expired samples: {}; retrying",
                        Chain(&error)
                    );
                }
            }
            let next = clock::now() + pause_after(self.keep);
            while clock::now() < next && !self.is_reloaded() {
                let left = next.saturating_duration_since(clock::now());
                tokio::time::sleep(left.min(RELOAD_EVERY)).await;
            }
            if self.is_reloaded() {
                self.whole_at = None;
            }
        }
    }

    fn is_reloaded(&self) -> bool {
        self.database.history() != self.history
    }

    /// One pass; given up when a reload changes what is kept.
    async fn pass(&mut self) -> Result<(), StoreError> {
        let started = clock::now();
        let is_taken_over = self.database.is_taken_over().await?;
        self.keep = self.history.keep(is_taken_over);
        if is_taken_over && !std::mem::replace(&mut self.is_told, true) {
            self.tell_of_taken_over();
        }
        let reach = self.reach(started);
        let mut sweep = Sweep::new(self.keep, reach, self.floor);
        let mut expired = Expired::default();
        let mut result = Ok(());
        while !sweep.is_over() && !self.is_reloaded() {
            match step(&self.database, &mut sweep).await {
                Ok(more) => expired.add(more),
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        if self.keep.is_some() {
            self.floor = sweep.floor();
        }
        let now = clock::now();
        if sweep.is_over() {
            self.passed(reach, now);
            AGE.restart(&[], now);
        }
        tell(&expired, now.saturating_duration_since(started));
        result
    }

    /// Somebody's Ceilometer began this history, so nothing of it is left out or deleted unasked.
    fn tell_of_taken_over(&self) {
        let HistorySettings { interval, keep } = self.history;
        if interval.is_none() || keep.is_none() {
            tracing::warn!("{}", HistorySettings::OF_TAKEN_OVER);
        }
    }

    fn reach(&self, now: Instant) -> Reach {
        let is_due = |last: Option<Instant>, every| {
            last.is_none_or(|last| now.saturating_duration_since(last) >= every)
        };
        if self.keep.is_some() && is_due(self.whole_at, WHOLE_EVERY) {
            Reach::Whole
        } else if is_due(self.orphans_at, ORPHANS_EVERY) {
            Reach::FrontAndOrphans
        } else {
            Reach::Front
        }
    }

    fn passed(&mut self, reach: Reach, now: Instant) {
        if reach == Reach::Whole {
            self.whole_at = Some(now);
        }
        if reach != Reach::Front {
            self.orphans_at = Some(now);
        }
    }
}

/// Logs and counts what a pass deleted.
fn tell(expired: &Expired, took: Duration) {
    for (table, rows) in tables(expired) {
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
    } = *expired;
    if tables(expired).iter().all(|(_, rows)| *rows == 0) {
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
            ?took,
            "deleted expired rows"
        );
    }
}

/// The tables that rows go from, with how many went.
fn tables(expired: &Expired) -> [(&'static str, u64); 7] {
    [
        ("sample", expired.samples),
        ("resource", expired.resources),
        ("meter", expired.meters),
        ("ha_change", expired.changes),
        ("ha_notification", expired.notifications),
        ("ha_seen", expired.seen),
        ("ha_seen_message", expired.messages),
    ]
}

/// One step of a pass, and a pause at least as long, in which whoever stores has the database alone.
pub(super) async fn step(database: &Database, sweep: &mut Sweep) -> Result<Expired, StoreError> {
    let started = clock::now();
    let expired = database.sweep(sweep).await?;
    tokio::time::sleep(clock::now().saturating_duration_since(started)).await;
    Ok(expired)
}

fn pause_after(keep: Option<Duration>) -> Duration {
    keep.map_or(PASS_EVERY, |keep| {
        (keep / PASSES_IN_A_LIFE).clamp(PASS_EVERY_AT_LEAST, PASS_EVERY)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_come_often_enough_for_a_short_life_and_rarely_enough_for_a_long_one() {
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
