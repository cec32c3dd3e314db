//! Asks the leader for a new coverage report, and reports the one that is then stored.
//!
//! The request and the report both pass through the journal.

use std::time::{Duration, Instant};

use ha_decider::journal::{Journal, JournalError, Ticket};
use ha_decider_core::coverage::{HOST_KIND, LATEST_KIND, LATEST_NAME, Latest};
use ha_decider_core::{Cause, Order};
use ha_doctor::runner::{Findings, OVERALL_TIMEOUT};
use ha_doctor::{Code, Finding};
use ha_model::UtcTime;
use ha_support::clock;
use ha_support::log::Chain;

use super::coverage::{self, Freshness};

/// Timeout and polling interval for a new coverage report. The timeout counts from the start of the command, and leaves
/// time to read the stored state.
const REFRESH_WAIT: Duration = OVERALL_TIMEOUT.saturating_sub(Duration::from_secs(4));
const REFRESH_POLL: Duration = Duration::from_millis(100);

/// A cloud with more instances than this may need longer for a report although nothing is wrong.
const LARGE_CLOUD_INSTANCES: usize = 500;
/// A report younger than this is recent. The leader makes one at least every five minutes.
const RECENT_SECONDS: f64 = 600.0;

/// The outcome of asking the leader for a new report.
enum Refresh {
    NotNeeded,
    Arrived,
    TimedOut,
    /// The database failed, or is read-only.
    Failed(JournalError),
}

/// Reports the coverage. If `needs_new_report`, first asks the leader for a new report. Otherwise, uses the stored one.
pub(super) async fn check(
    journal: &Journal,
    needs_new_report: bool,
    started: Instant,
    findings: &Findings,
) -> Result<(), JournalError> {
    let refresh = if needs_new_report {
        request_new_report(journal, started + REFRESH_WAIT)
            .await
            .unwrap_or_else(Refresh::Failed)
    } else {
        Refresh::NotNeeded
    };
    let latest = read_latest(journal).await?;
    let now = journal.now().await?;
    let freshness = report_refresh(refresh, latest.as_ref(), now, findings);
    let published = journal.published(HOST_KIND).await?;
    let host_rows: Vec<_> = published
        .into_iter()
        .map(|(_host, _updated_at, row)| row)
        .collect();
    findings.extend(coverage::findings(
        latest.as_ref(),
        &host_rows,
        freshness,
        now,
    ));
    findings.extend(check_openstack_blocker(journal).await?);
    Ok(())
}

/// Adds a finding if a requested report did not arrive, and returns whether the stored report can still be trusted.
fn report_refresh(
    refresh: Refresh,
    latest: Option<&Latest>,
    now: UtcTime,
    findings: &Findings,
) -> Freshness {
    match refresh {
        Refresh::NotNeeded | Refresh::Arrived => Freshness::Current,
        Refresh::TimedOut => {
            let seconds = REFRESH_WAIT.as_secs();
            let found = format!("the leader made no new report within {seconds} s");
            // A large cloud can take longer than this command waits, so a recent report of one is still trusted.
            if latest.is_some_and(|latest| is_large_and_recent(latest, now)) {
                findings.add(Code::coverage_slow.found(found));
                Freshness::Current
            } else {
                findings.add(Code::coverage_late.found(found));
                Freshness::Outdated
            }
        }
        Refresh::Failed(error) => {
            let why = format!("no new report could be requested: {}", Chain(&error));
            findings.add(Code::coverage_not_requested.found(why));
            Freshness::Outdated
        }
    }
}

/// Reads the outcome of the leader's latest attempt to make a report. Returns `None` if it has made none.
async fn read_latest(journal: &Journal) -> Result<Option<Latest>, JournalError> {
    let published = journal.published_one(LATEST_KIND, LATEST_NAME).await?;
    Ok(published.map(|(_updated_at, latest)| latest))
}

/// Whether the latest attempt produced a recent report of a large cloud.
fn is_large_and_recent(latest: &Latest, now: UtcTime) -> bool {
    let Some(summary) = &latest.summary else {
        return false;
    };
    let is_large = coverage::instance_count(summary) > LARGE_CLOUD_INSTANCES;
    let is_recent = now.seconds_since(summary.at) < RECENT_SECONDS;
    latest.error.is_none() && is_large && is_recent
}

/// Asks the leader to check the cloud and its own permissions now, and waits for its report.
async fn request_new_report(journal: &Journal, deadline: Instant) -> Result<Refresh, JournalError> {
    let asked_at = journal.now().await?;
    // Queue the order in the name of `doctor`, with an empty reason. Success shows as a newer report, so the response
    // is not read.
    journal
        .submit(Ticket::random(), "doctor", "", Order::RefreshCoverage)
        .await?;
    while clock::now() < deadline {
        tokio::time::sleep(REFRESH_POLL).await;
        if let Some(latest) = read_latest(journal).await?
            && latest.attempted_at >= asked_at
        {
            return Ok(Refresh::Arrived);
        }
    }
    Ok(Refresh::TimedOut)
}

/// Reports that the leader's own requests to OpenStack fail. Its other blockers come from the coverage report.
async fn check_openstack_blocker(journal: &Journal) -> Result<Option<Finding>, JournalError> {
    let deciders = journal.deciders().await?;
    let blocker = deciders
        .into_iter()
        .filter(|decider| decider.is_leader)
        .filter_map(|leader| leader.status)
        .flat_map(|status| status.blockers)
        .find(|blocker| blocker.code == Cause::OpenStackUnavailable.as_str());
    Ok(blocker.map(coverage::blocker_finding))
}
