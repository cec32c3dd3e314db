//! Caches the published coverage report. Its rows take megabytes in a large cloud, so they are read once per report.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use crate::clock;
use crate::dashboard::failover::or_empty;
use crate::decider::coverage::{HOST_KIND, HostRow, LATEST_KIND, LATEST_NAME, Latest, Summary};
use crate::storage::journal::Journal;

/// How often the database is asked for a newer report while there are clients.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The published report.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// None if no leader has attempted one.
    pub(super) latest: Option<Latest>,
    /// Sorted by name.
    pub(super) hosts: Vec<HostRow>,
}

/// The latest report, and when to look for a newer one.
#[derive(Debug, Default)]
pub(in crate::dashboard) struct CoverageCache(Mutex<(Arc<Report>, Option<Instant>)>);

impl CoverageCache {
    pub(super) async fn latest(&self, journal: &Journal) -> Result<Arc<Report>, Arc<str>> {
        let mut cached = self.0.lock().await;
        let (report, due) = &mut *cached;
        if due.is_none_or(|due| clock::now() >= due) {
            let latest = or_empty(journal.published_one(LATEST_KIND, LATEST_NAME).await)?;
            let latest = latest.map(|(_, latest)| latest);
            if latest != report.latest {
                let rows = or_empty(journal.published::<HostRow>(HOST_KIND).await)?;
                let mut hosts = Vec::from_iter(rows.into_iter().map(|(_, _, row)| row));
                hosts.sort_by(|a, b| a.host.cmp(&b.host));
                *report = Arc::new(Report { latest, hosts });
            }
            *due = Some(clock::now() + CHECK_PERIOD);
        }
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
