//! Caches the published coverage report. Its rows take megabytes in a large cloud, so they are read only when the
//! report or an incident changes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_decider::journal::Journal;
use ha_decider_core::coverage::{
    HOST_KIND, HostRow, LATEST_KIND, LATEST_NAME, Latest, Summary, add_incidents,
};
use ha_support::clock;
use tokio::sync::Mutex;

use crate::dashboard::failover_cache::or_empty;

/// Interval between checks of the database for a newer report. Checks run only when a client requests the report.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The published report.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The latest attempt to produce a report, or `None` if no leader has made one.
    pub(super) latest: Option<Latest>,
    /// Sorted by name.
    pub(super) hosts: Vec<HostRow>,
    /// What this report was built from: the published attempt, and the IDs and states of the open incidents. As long as
    /// these stay the same, the hosts' rows are not read again.
    cache_key: (Option<Latest>, Vec<(u64, &'static str)>),
}

/// The latest report, and when to check for a newer one.
#[derive(Debug, Default)]
pub(super) struct CoverageCache(Mutex<(Arc<Report>, Option<Instant>)>);

impl CoverageCache {
    /// Returns the cached report. At most once per `CHECK_PERIOD`, checks whether it has changed, and then reads it
    /// again.
    pub(super) async fn latest(&self, journal: &Journal) -> Result<Arc<Report>, Arc<str>> {
        let mut cached = self.0.lock().await;
        let (report, next_check_at) = &mut *cached;
        if next_check_at.is_some_and(|next_check_at| clock::now() < next_check_at) {
            return Ok(Arc::clone(report));
        }
        let latest = or_empty(journal.published_one(LATEST_KIND, LATEST_NAME).await)?;
        let mut latest = latest.map(|(_, latest)| latest);
        let open = or_empty(journal.open_incidents().await)?;
        let states = open
            .iter()
            .map(|incident| (incident.id, incident.state()))
            .collect();
        // Copy the attempt before `add_incidents` changes its summary. Otherwise, the key would not match the published
        // attempt at the next check.
        let cache_key = (latest.clone(), states);
        if cache_key != report.cache_key {
            let rows = or_empty(journal.published::<HostRow>(HOST_KIND).await)?;
            let mut hosts: Vec<_> = rows.into_iter().map(|(_, _, row)| row).collect();
            hosts.sort_by(|a, b| a.host.cmp(&b.host));
            if let Some(latest) = &mut latest
                && let Some(summary) = &mut latest.summary
            {
                add_incidents(summary, &mut hosts, &open);
            }
            *report = Arc::new(Report {
                latest,
                hosts,
                cache_key,
            });
        }
        *next_check_at = Some(clock::now() + CHECK_PERIOD);
        Ok(Arc::clone(report))
    }
}

impl Report {
    pub(super) fn summary(&self) -> Option<&Summary> {
        self.latest.as_ref()?.summary.as_ref()
    }

    /// Why the latest attempt failed.
    pub(super) fn error(&self) -> Option<&str> {
        self.latest.as_ref()?.error.as_deref()
    }
}
