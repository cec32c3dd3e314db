//! Asks the leader for a new coverage report, and reports the one that is then stored.

use std::time::{Duration, Instant};

use ha_decider::journal::{Journal, JournalError, Ticket};
use ha_decider_core::coverage::{HOST_KIND, LATEST_KIND, LATEST_NAME, Latest};
use ha_decider_core::{Cause, Order};
use ha_doctor::runner::{Findings, OVERALL_TIMEOUT};
use ha_doctor::{Code, Diagnosis};
use ha_support::clock;
use ha_support::log::Chain;

use super::coverage::{self, Currency};

/// Timeout and polling interval for a new coverage report. The timeout counts from the start of the command, and leaves
/// time to read the stored state.
const REFRESH_WAIT: Duration = OVERALL_TIMEOUT.saturating_sub(Duration::from_secs(4));
const REFRESH_POLL: Duration = Duration::from_millis(100);

/// A cloud with more instances than this may need longer for a report although nothing is wrong.
const LARGE_INSTANCES: usize = 500;
/// A report younger than this is recent. The leader makes one at least every five minutes.
const RECENT_SECONDS: f64 = 600.0;

/// Reports the coverage. The leader is asked for a new report if `must_confirm`, and otherwise the stored one suffices.
pub(super) async fn check(
    journal: &Journal,
    must_confirm: bool,
    started: Instant,
    findings: &Findings,
) -> Result<(), JournalError> {
    let refreshed = if must_confirm {
        refresh(journal, started + REFRESH_WAIT).await
    } else {
        Ok(false)
    };
    let latest = journal
        .published_one::<Latest>(LATEST_KIND, LATEST_NAME)
        .await?;
    let (latest, now) = (latest.map(|(_, it)| it), journal.now().await?);
    let is_large_and_recent = latest.as_ref().is_some_and(|latest| {
        let summary = latest.summary.as_ref().filter(|_| latest.error.is_none());
        summary.is_some_and(|it| {
            coverage::instances(it) > LARGE_INSTANCES && now.seconds_since(it.at) < RECENT_SECONDS
        })
    });
    let late = format!(
        "the leader made no new report within {} s",
        REFRESH_WAIT.as_secs()
    );
    let (currency, unconfirmed) = match &refreshed {
        Ok(is_new) if *is_new || !must_confirm => (Currency::Current, None),
        Ok(_) if is_large_and_recent => (Currency::Current, Some(Code::coverage_slow.found(late))),
        Ok(_) => (Currency::Outdated, Some(Code::coverage_late.found(late))),
        Err(error) => {
            let why = format!("no new report could be requested: {}", Chain(error));
            (
                Currency::Outdated,
                Some(Code::coverage_not_requested.found(why)),
            )
        }
    };
    findings.extend(unconfirmed);
    let rows = journal.published(HOST_KIND).await?.into_iter();
    let rows = Vec::from_iter(rows.map(|(_, _, row)| row));
    findings.extend(coverage::findings(latest.as_ref(), &rows, currency, now));
    findings.extend(unusable_cloud(journal).await?);
    Ok(())
}

/// Asks the leader to check the cloud and its own permissions now. Returns whether the leader produced a new report.
/// The request fails on a read-only database.
async fn refresh(journal: &Journal, deadline: Instant) -> Result<bool, JournalError> {
    let asked_at = journal.now().await?;
    journal
        .submit(Ticket::random(), "doctor", "", Order::RefreshCoverage)
        .await?;
    while clock::now() < deadline {
        tokio::time::sleep(REFRESH_POLL).await;
        let latest = journal
            .published_one::<Latest>(LATEST_KIND, LATEST_NAME)
            .await?;
        if latest.is_some_and(|(_, it)| it.attempted_at >= asked_at) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reports that the leader's own requests to OpenStack fail. Its other blockers come from the coverage report.
async fn unusable_cloud(journal: &Journal) -> Result<Option<Diagnosis>, JournalError> {
    let leader = journal
        .deciders()
        .await?
        .into_iter()
        .filter(|it| it.is_leader);
    let mut blockers = leader.flat_map(|it| it.status).flat_map(|it| it.blockers);
    Ok(blockers
        .find(|it| it.code == Cause::OpenStackUnavailable.as_str())
        .map(coverage::blocked))
}
