//! Reports the permission problems and protection gaps from the leading decider's latest coverage report. The report is
//! used because only the leader has the credentials to run these checks.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::Access;
use ha_decider_core::Mode;
use ha_decider_core::coverage::{
    Blocker, HostRow, Latest, Protection, Reason, Summary, blockers, outcomes,
};
use ha_doctor::code::Severity;
use ha_doctor::{Check, Code, Finding, some_of};
use ha_model::UtcTime;
use ha_support::text::counted;

use crate::coverage_text::failure_name;

/// Maximum number of hosts named in one finding.
const NAMES_SHOWN: usize = 5;

/// Protection gaps that cause no warning here, because an operator chose them or another finding already reports them.
const EXPECTED_GAPS: [Reason; 4] = [
    Reason::OptedOut,
    Reason::ApproveMode,
    Reason::Excused,
    Reason::OpenIncident,
];

/// Cloud-wide warnings that are not repeated here. The lease's finding names the mode, and [`judge_rights`] reports the
/// missing rights.
const REPORTED_ELSEWHERE: [Reason; 2] = [Reason::ObserveMode, Reason::LimitedRights];

/// Whether a report still describes the cloud.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Freshness {
    Current,
    Outdated,
}

/// Derives findings from the coverage report. If the report is outdated or the latest attempt failed, its problems are
/// still reported, but its passed checks are dropped.
pub(super) fn findings(
    latest: Option<&Latest>,
    hosts: &[HostRow],
    freshness: Freshness,
    now: UtcTime,
) -> Vec<Finding> {
    let Some(latest) = latest else {
        return vec![Code::coverage_unchecked.found("the decider has made no report yet")];
    };
    let mut findings = Vec::new();
    if let Some(error) = &latest.error {
        findings.push(
            Code::coverage_failed.found(format!("the decider cannot list the cloud: {error}")),
        );
    }
    if let Some(summary) = &latest.summary {
        let age = format!("{:.0} s ago", now.seconds_since(summary.at).max(0.0));
        findings.extend(judge_rights(summary, &age));
        findings.push(judge_gaps(summary, hosts, &age));
        findings.extend(judge_failure_kinds(hosts));
        // A trial in `observe` mode may leave hosts out, which `judge_gaps` reports as a warning.
        let acting_hosts = hosts.iter().filter(|row| row.mode != Mode::Observe);
        // Skip the cloud-wide blockers. They are permission problems, which `judge_rights` reports.
        findings.extend(
            blockers(acting_hosts)
                .into_iter()
                .filter(|blocker| !blocker.is_of_cloud)
                .map(blocker_finding),
        );
        findings.extend(cloud_warnings(summary));
    }
    let may_have_changed_since = freshness == Freshness::Outdated || latest.error.is_some();
    if may_have_changed_since {
        findings.retain(|finding| finding.severity != Severity::Pass);
    }
    findings
}

/// Reports a blocker as a failure. The finding is "foreign": its code and remedy come from the decider, not from the
/// catalogue of `doctor`.
pub(super) fn blocker_finding(blocker: Blocker) -> Finding {
    let Blocker {
        code,
        message,
        remedy,
        is_of_cloud: _,
    } = blocker;
    Finding::foreign(&code, Check::Host, Severity::Fail, &message, &remedy)
        .about("failover")
        .in_area("failover")
}

/// Returns the number of instances in a report.
pub(super) fn instance_count(summary: &Summary) -> usize {
    Protection::ALL
        .map(|level| summary.instances.get(level))
        .iter()
        .sum()
}

/// Reports whether the leader has its OpenStack rights. `age` is the report's age as text, such as `5 s ago`.
fn judge_rights(summary: &Summary, age: &str) -> Vec<Finding> {
    let are_all_granted = summary
        .rights
        .values()
        .all(|access| *access == Access::Granted);
    if are_all_granted {
        let verbs: Vec<_> = summary.rights.keys().map(|right| right.verb()).collect();
        return vec![Code::rights_ok.found(format!("allowed to {} ({age})", verbs.join(", ")))];
    }
    let mut denied = Vec::new();
    let mut unverified = Vec::new();
    for (right, access) in &summary.rights {
        match access {
            Access::Denied(_) => denied.extend(access.problem(*right)),
            Access::Unverified(_) => unverified.extend(access.problem(*right)),
            Access::Granted => {}
        }
    }
    let mut findings = Vec::new();
    if !denied.is_empty() {
        findings.push(Code::rights_denied.found(format!("{} ({age})", denied.join("; "))));
    }
    if !unverified.is_empty() {
        let finding = Code::rights_unverified.found(format!("{} ({age})", unverified.join("; ")));
        findings.push(finding.advising(Reason::RightUnverified.remedy()));
    }
    findings
}

/// Reports how many instances are protected, and counts the affected instances for each unexpected gap.
fn judge_gaps(summary: &Summary, hosts: &[HostRow], age: &str) -> Finding {
    let mut gaps: BTreeMap<Reason, usize> = BTreeMap::new();
    for (reason, instances) in hosts.iter().flat_map(HostRow::reasons) {
        let reduces_protection = reason.effect() != Protection::Protected;
        let is_unexpected = !EXPECTED_GAPS.contains(&reason);
        if instances > 0 && reduces_protection && is_unexpected {
            *gaps.entry(reason).or_default() += instances;
        }
    }
    let total = instance_count(summary);
    let protected = summary.instances.protected;
    let mut found = format!("{protected} of {total} instances protected ({age})");
    for (reason, count) in &gaps {
        found += &format!("; {reason}: {count}");
    }
    if gaps.is_empty() {
        Code::coverage_ok.found(found)
    } else {
        Code::coverage_gaps.found(found)
    }
}

/// Reports instances that would be recovered after a crash of their host, but not after another kind of failure. For
/// example, a total power loss also cuts off the BMC, so a host with no other fence device cannot be confirmed off. The
/// gaps that apply to every kind of failure are left to [`judge_gaps`].
fn judge_failure_kinds(hosts: &[HostRow]) -> Vec<Finding> {
    let outcome_per_kind = outcomes(hosts);
    let mut findings = Vec::new();
    for outcome in &outcome_per_kind {
        for (reason, count) in &outcome.reasons {
            if !outcome.failure.is_stopped_by(*reason) {
                continue;
            }
            let names = hosts_affected_by(*reason, hosts);
            let found = format!(
                "after a {}, {} on {} would wait for a person ({reason})",
                failure_name(outcome.failure),
                counted(*count, "instance"),
                some_of(&names, NAMES_SHOWN)
            );
            findings.push(
                Code::failure_uncovered
                    .found(found)
                    .advising(reason.remedy()),
            );
        }
    }
    // A cloud without instances has none waiting either, but that shows nothing.
    let is_every_kind_recovered = outcome_per_kind
        .iter()
        .all(|outcome| outcome.waiting == 0 && outcome.recovered > 0);
    if is_every_kind_recovered {
        let found = "a crash, a storage loss and a total power loss are recovered without a person";
        findings.push(Code::failures_covered.found(found));
    }
    findings
}

/// Returns the names of the hosts on which `reason` affects at least one instance.
fn hosts_affected_by(reason: Reason, hosts: &[HostRow]) -> Vec<String> {
    let mut names = Vec::new();
    for row in hosts {
        let instances = row.reasons().get(&reason).copied().unwrap_or(0);
        if instances > 0 {
            names.push(row.host.clone());
        }
    }
    names
}

/// Returns the cloud-wide warnings that no other finding reports.
fn cloud_warnings(summary: &Summary) -> impl Iterator<Item = Finding> {
    summary
        .findings
        .iter()
        .filter(|finding| !REPORTED_ELSEWHERE.contains(&finding.reason))
        .map(|finding| {
            let code = finding.reason.as_str();
            let severity = match finding.reason {
                Reason::NobodyTold => Severity::Blocks,
                _ => Severity::Warn,
            };
            Finding::foreign(
                code,
                Check::Host,
                severity,
                &finding.message,
                &finding.remedy,
            )
            .about(code)
            .in_area("coverage")
        })
}
