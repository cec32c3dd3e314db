//! Caches the published coverage report. Its rows take megabytes in a large cloud, so they are read only when the
//! report or an incident changes.
//!
//! The leading decider publishes the report in the journal: one small record about its latest attempt, and one row per
//! host.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_decider::journal::Journal;
use ha_decider_core::coverage::{
    HOST_KIND, HostRow, LATEST_KIND, LATEST_NAME, Latest, Summary, add_incidents,
};
use ha_support::clock;
use tokio::sync::Mutex;

use crate::coverage_update::add_missing_decider;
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
    /// As long as this stays the same, the hosts' rows are not read again.
    version: Version,
}

/// The small records that identify a version of the report. A change in them makes the cached report outdated.
#[derive(Debug, Default, PartialEq)]
struct Version {
    /// The latest attempt as it was published, without the open incidents.
    attempt: Option<Latest>,
    /// The ID and state of each open incident.
    incident_states: Vec<(u64, &'static str)>,
    has_decider: bool,
}

#[derive(Debug, Default)]
pub(super) struct CoverageCache(Mutex<Cached>);

#[derive(Debug, Default)]
struct Cached {
    report: Arc<Report>,
    /// `None` until the report is first read.
    next_check_at: Option<Instant>,
}

impl CoverageCache {
    /// Returns the cached report. At most once per `CHECK_PERIOD`, checks whether it has changed, and then reads it
    /// again.
    pub(super) async fn latest(&self, journal: &Journal) -> Result<Arc<Report>, Arc<str>> {
        let mut cached = self.0.lock().await;
        let is_check_due = cached.next_check_at.is_none_or(|due| clock::now() >= due);
        if is_check_due {
            if let Some(report) = read_if_changed(journal, &cached.report.version).await? {
                cached.report = Arc::new(report);
            }
            cached.next_check_at = Some(clock::now() + CHECK_PERIOD);
        }
        Ok(Arc::clone(&cached.report))
    }
}

/// Reads the report, or returns `None` if it would be built from the same records as the `cached` one.
async fn read_if_changed(journal: &Journal, cached: &Version) -> Result<Option<Report>, Arc<str>> {
    // `or_empty` treats a database without the journal's tables as an empty journal.
    let attempt_record = or_empty(journal.published_one(LATEST_KIND, LATEST_NAME).await)?;
    let open_incidents = or_empty(journal.open_incidents().await)?;
    let version = Version {
        attempt: attempt_record.map(|(_updated_at, attempt)| attempt),
        incident_states: open_incidents
            .iter()
            .map(|incident| (incident.id, incident.state()))
            .collect(),
        has_decider: !or_empty(journal.deciders().await)?.is_empty(),
    };
    if version == *cached {
        return Ok(None);
    }

    let host_records = or_empty(journal.published::<HostRow>(HOST_KIND).await)?;
    let mut hosts: Vec<_> = host_records
        .into_iter()
        .map(|(_name, _updated_at, row)| row)
        .collect();
    hosts.sort_by(|a, b| a.host.cmp(&b.host));
    // The decider computes no new report during a failover, so the open incidents are added to the published one here.
    // This changes a copy, because `version` must still equal what the database holds.
    let mut latest = version.attempt.clone();
    if let Some(attempt) = &mut latest
        && let Some(summary) = &mut attempt.summary
    {
        add_incidents(summary, &mut hosts, &open_incidents);
        if !version.has_decider {
            add_missing_decider(summary, &mut hosts);
        }
    }
    Ok(Some(Report {
        latest,
        hosts,
        version,
    }))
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
