//! Implements `/v1/coverage`, the report that predicts which instances would be recovered if their host failed now.
//!
//! The types here define the API's JSON, and the functions ending in `_view` convert the stored report into them.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use ha_decider_core::coverage::{
    Counts, DomainOutcome, FailureOutcome, Finding, HostRow, InstanceRow, Summary, outcomes,
};
use ha_status::i18n::Language;
use serde::Serialize;
use utoipa::ToSchema;

use super::filter::CoverageFilter;
use crate::coverage_text::UNCHECKED;
use crate::coverage_update::why_outdated;
use crate::dashboard::api_response::{ApiError, Pagination, json};
use crate::dashboard::failover::api::Time;
use crate::dashboard::snapshot::SnapshotCache;

/// Whether each instance would be recovered if its host failed.
#[derive(Debug, Serialize, ToSchema)]
struct CoverageReport<'a> {
    /// When the leader last tried to make a report; null if it never has.
    attempted_at: Option<Time>,
    /// The error of that attempt, if it failed. The summary and the hosts then come from an earlier attempt.
    error: Option<&'a str>,
    /// Why the report may no longer be true; null if nothing shows that.
    warning: Option<String>,
    summary: Option<CoverageSummary<'a>>,
    /// What each kind of host failure would lead to, regardless of filters.
    failures: Vec<FailureCoverage>,
    /// Conditions that could prevent a recovery but are not checked.
    unchecked: Vec<String>,
    /// The matching hosts, sorted by name.
    hosts: Vec<HostCoverage<'a>>,
}

/// The totals of a report, regardless of filters.
#[derive(Debug, Serialize, ToSchema)]
struct CoverageSummary<'a> {
    /// When the report's input was collected.
    at: Time,
    hosts: ProtectionCounts,
    instances: ProtectionCounts,
    /// The number of instances that are on no host, such as shelved ones.
    instances_without_host: usize,
    /// Warnings about the whole report, such as observe mode.
    findings: Vec<CoverageFinding<'a>>,
    /// By cluster, an estimate of how many hosts may fail with room left for their instances, up to 10.
    absorbable_failures: BTreeMap<String, usize>,
    /// What the loss of each failure domain would lead to.
    domains: Vec<DomainCoverage<'a>>,
}

/// What becomes of the instances if a failure domain loses all power. Opted-out instances are left out.
#[derive(Debug, Serialize, ToSchema)]
struct DomainCoverage<'a> {
    /// The tag, such as `rack=r1`.
    domain: &'a str,
    /// The number of its compute hosts.
    hosts: usize,
    /// The number of instances that are recovered without a person.
    recovered: usize,
    /// The number of instances that may wait for a person.
    waiting: usize,
    /// Those instances, counted by their first reason.
    reasons: BTreeMap<String, usize>,
}

/// What becomes of the instances after one kind of failure of their hosts. Opted-out instances are left out.
#[derive(Debug, Serialize, ToSchema)]
struct FailureCoverage {
    /// `crash`, `storage_loss`, or `power_loss` for a host whose BMC loses power too.
    failure: String,
    /// The number of instances that are recovered without a person.
    recovered: usize,
    /// The number of instances that may wait for a person.
    waiting: usize,
    /// Those instances, counted by their first reason.
    reasons: BTreeMap<String, usize>,
}

/// The number of hosts or instances at each protection level.
#[derive(Debug, Serialize, ToSchema)]
struct ProtectionCounts {
    protected: usize,
    unverified: usize,
    needs_approval: usize,
    unprotected: usize,
}

/// One compute host.
#[derive(Debug, Serialize, ToSchema)]
struct HostCoverage<'a> {
    /// The host name that the agent reports, or the name in Nova if the host has no agent.
    host: &'a str,
    cluster: &'a str,
    /// The decider's mode for this host. In `observe` mode, the other fields show what `auto` mode would do.
    mode: &'a str,
    /// The protection level of those instances on this host that have no findings of their own: `protected`,
    /// `unverified`, `needs_approval` or `unprotected`.
    protection: &'a str,
    /// The host's findings, which apply to all its instances.
    findings: Vec<CoverageFinding<'a>>,
    /// The host's instances that match the filters, with the least protected first.
    instances: Vec<InstanceCoverage<'a>>,
}

/// One instance.
#[derive(Debug, Serialize, ToSchema)]
struct InstanceCoverage<'a> {
    /// Instance UUID.
    id: &'a str,
    name: &'a str,
    /// The protection level: the worst effect among the findings of the instance and of its host.
    protection: &'a str,
    findings: Vec<CoverageFinding<'a>>,
}

/// A gap in failover protection, or a warning.
#[derive(Debug, Serialize, ToSchema)]
struct CoverageFinding<'a> {
    /// A stable code, such as `local_disk`.
    reason: &'a str,
    /// The best protection level that is possible with this finding. `protected` means that the finding is only a
    /// warning.
    effect: &'a str,
    message: &'a str,
    /// How to fix it.
    remedy: &'a str,
}

/// Get the latest coverage report of the leading decider.
#[utoipa::path(
    get,
    path = "/v1/coverage",
    tag = "decider",
    params(CoverageFilter, Pagination),
    responses(
        (status = 200, body = CoverageReport),
        (status = 400, description = "Invalid protection, reason or limit, or duplicate parameter"),
        (status = 503, description = "The database is unavailable", body = ApiError, content_type = "application/problem+json"),
    )
)]
pub(in crate::dashboard) async fn coverage(
    State(cache): State<Arc<SnapshotCache>>,
    Query(filter): Query<CoverageFilter>,
    Query(page): Query<Pagination>,
) -> Result<Response, ApiError> {
    let failover = cache.failover.latest().await?;
    let report = cache.coverage.latest(cache.failover.journal()?).await?;
    // The report can take megabytes, so keep its serialization from holding up other requests.
    tokio::task::block_in_place(|| {
        let matches = filter
            .apply(&report.hosts)
            .map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, &error))?;
        let hosts = page
            .select(&matches, |matched| &matched.host.host)
            .iter()
            .map(|matched| host_view(matched.host, &matched.instances))
            .collect();
        let latest_attempt = report.latest.as_ref();
        json(&CoverageReport {
            attempted_at: latest_attempt.map(|attempt| attempt.attempted_at.into()),
            error: report.error(),
            warning: report.summary().and_then(|summary| {
                why_outdated(
                    summary,
                    failover.leader_status(),
                    failover.now,
                    Language::English,
                )
            }),
            summary: report.summary().map(summary_view),
            failures: outcomes(&report.hosts).map(failure_view).into(),
            unchecked: UNCHECKED.map(str::to_owned).into(),
            hosts,
        })
    })
}

fn summary_view(summary: &Summary) -> CoverageSummary<'_> {
    let counts = |counts: Counts| ProtectionCounts {
        protected: counts.protected,
        unverified: counts.unverified,
        needs_approval: counts.needs_approval,
        unprotected: counts.unprotected,
    };
    CoverageSummary {
        at: summary.at.into(),
        hosts: counts(summary.hosts),
        instances: counts(summary.instances),
        instances_without_host: summary.instances_without_host,
        absorbable_failures: summary.absorbable_failures.clone(),
        domains: summary.domains.iter().map(domain_view).collect(),
        findings: summary.findings.iter().map(finding_view).collect(),
    }
}

fn domain_view(outcome: &DomainOutcome) -> DomainCoverage<'_> {
    let reasons = outcome.reasons.iter();
    DomainCoverage {
        domain: &outcome.domain,
        hosts: outcome.hosts,
        recovered: outcome.recovered,
        waiting: outcome.waiting,
        reasons: reasons
            .map(|(reason, count)| (reason.to_string(), *count))
            .collect(),
    }
}

fn failure_view(outcome: FailureOutcome) -> FailureCoverage {
    let reasons = outcome.reasons.into_iter();
    FailureCoverage {
        failure: outcome.failure.to_string(),
        recovered: outcome.recovered,
        waiting: outcome.waiting,
        reasons: reasons
            .map(|(reason, count)| (reason.to_string(), count))
            .collect(),
    }
}

fn host_view<'r>(row: &'r HostRow, instances: &[&'r InstanceRow]) -> HostCoverage<'r> {
    HostCoverage {
        host: &row.host,
        cluster: &row.cluster,
        mode: row.mode.as_str(),
        protection: row.protection.as_str(),
        findings: row.findings.iter().map(finding_view).collect(),
        instances: instances.iter().copied().map(instance_view).collect(),
    }
}

fn instance_view(row: &InstanceRow) -> InstanceCoverage<'_> {
    InstanceCoverage {
        id: &row.id,
        name: &row.name,
        protection: row.protection.as_str(),
        findings: row.findings.iter().map(finding_view).collect(),
    }
}

fn finding_view(finding: &Finding) -> CoverageFinding<'_> {
    CoverageFinding {
        reason: finding.reason.as_str(),
        effect: finding.effect.as_str(),
        message: &finding.message,
        remedy: &finding.remedy,
    }
}
