//! Reports the permission problems and protection gaps from the leading decider's latest coverage report. The report is
//! used because only the leader has the credentials to run these checks.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::Access;
use ha_decider_core::coverage::{
    Blocker, HostRow, Latest, Protection, Reason, Summary, blockers, outcomes,
};
use ha_doctor::code::Severity;
use ha_doctor::{Check, Code, Diagnosis, some_of};
use ha_model::UtcTime;
use ha_support::text::counted;

use crate::coverage_text::failure_name;

/// Maximum number of hosts named in one finding.
const NAMED: usize = 5;

/// Protection gaps that cause no warning here, because an operator chose them or another finding already reports them.
const EXPECTED: [Reason; 4] = [
    Reason::OptedOut,
    Reason::ApproveMode,
    Reason::Excused,
    Reason::OpenIncident,
];

/// Whether a report still describes the cloud.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Currency {
    Current,
    Outdated,
}

/// Derives findings from the coverage report. An outdated report still shows problems, but passes nothing.
pub(super) fn findings(
    latest: Option<&Latest>,
    hosts: &[HostRow],
    currency: Currency,
    now: UtcTime,
) -> Vec<Diagnosis> {
    let Some(latest) = latest else {
        return vec![Code::coverage_unchecked.found("the decider has made no report yet")];
    };
    let failure = latest.error.iter().map(|error| {
        Code::coverage_failed.found(format!("the decider cannot list the cloud: {error}"))
    });
    let mut findings = Vec::from_iter(failure);
    if let Some(summary) = &latest.summary {
        let age = format!("{:.0} s ago", now.seconds_since(summary.at).max(0.0));
        findings.extend(rights(summary, &age));
        findings.push(gaps(summary, hosts, &age));
        findings.extend(failures(hosts));
        // Skip the cloud-wide blockers. They are permission problems, which `rights` reports.
        findings.extend(
            blockers(hosts)
                .into_iter()
                .filter(|it| !it.is_of_cloud)
                .map(blocked),
        );
        findings.extend(notes(summary));
    }
    if currency == Currency::Outdated || latest.error.is_some() {
        findings.retain(|it| it.severity != Severity::Pass);
    }
    findings
}

/// Reports a blocker under its own code.
pub(super) fn blocked(blocker: Blocker) -> Diagnosis {
    let Blocker {
        code,
        message,
        remedy,
        is_of_cloud: _,
    } = blocker;
    Diagnosis::foreign(&code, Check::Host, Severity::Fail, &message, &remedy)
        .about("failover")
        .in_area("failover")
}

/// Returns the number of instances in a report.
pub(super) fn instances(summary: &Summary) -> usize {
    Protection::ALL
        .map(|it| summary.instances.get(it))
        .iter()
        .sum()
}

fn rights(summary: &Summary, age: &str) -> Vec<Diagnosis> {
    let rights = || summary.rights.iter();
    if rights().next().is_none() {
        return vec![Code::rights_unchecked.found("the leader is too old to test them")];
    }
    if rights().all(|(_, access)| *access == Access::Granted) {
        let verbs = Vec::from_iter(rights().map(|(right, _)| right.verb()));
        return vec![Code::rights_ok.found(format!("allowed to {} ({age})", verbs.join(", ")))];
    }
    let report = |code: Code, is_denied: bool| {
        let matching = rights().filter(|(_, it)| matches!(it, Access::Denied(_)) == is_denied);
        let problems = Vec::from_iter(matching.filter_map(|(right, it)| it.problem(*right)));
        (!problems.is_empty()).then(|| code.found(format!("{} ({age})", problems.join("; "))))
    };
    let unverified = report(Code::rights_unverified, false)
        .map(|it| it.advising(Reason::RightUnverified.remedy()));
    report(Code::rights_denied, true)
        .into_iter()
        .chain(unverified)
        .collect()
}

fn gaps(summary: &Summary, hosts: &[HostRow], age: &str) -> Diagnosis {
    let mut gaps: BTreeMap<Reason, usize> = BTreeMap::new();
    for (reason, instances) in hosts.iter().flat_map(HostRow::reasons) {
        if instances > 0 && reason.effect() != Protection::Protected && !EXPECTED.contains(&reason)
        {
            *gaps.entry(reason).or_default() += instances;
        }
    }
    let total = instances(summary);
    let listed = gaps
        .iter()
        .map(|(reason, count)| format!("; {reason}: {count}"));
    let (protected, listed) = (summary.instances.protected, String::from_iter(listed));
    let found = format!("{protected} of {total} instances protected ({age}){listed}");
    if gaps.is_empty() {
        Code::coverage_ok.found(found)
    } else {
        Code::coverage_gaps.found(found)
    }
}

/// Reports the kinds of failure that end worse than a crash, which [`gaps`] covers.
fn failures(hosts: &[HostRow]) -> Vec<Diagnosis> {
    let (all, mut findings) = (outcomes(hosts), Vec::new());
    for outcome in &all {
        let reasons = outcome.reasons.iter();
        for (reason, count) in reasons.filter(|(it, _)| outcome.failure.is_stopped_by(**it)) {
            let affected = hosts
                .iter()
                .filter(|it| it.reasons().get(reason) > Some(&0));
            let names = Vec::from_iter(affected.map(|it| it.host.clone()));
            let found = format!(
                "after a {}, {} on {} would wait for a person ({reason})",
                failure_name(outcome.failure),
                counted(*count, "instance"),
                some_of(&names, NAMED)
            );
            findings.push(
                Code::failure_uncovered
                    .found(found)
                    .advising(reason.remedy()),
            );
        }
    }
    if all.iter().all(|it| it.waiting == 0 && it.recovered > 0) {
        let found = "a crash, a storage loss and a total power loss are recovered without a person";
        findings.push(Code::failures_covered.found(found));
    }
    findings
}

/// Returns the cloud-wide warnings that no other finding reports.
fn notes(summary: &Summary) -> impl Iterator<Item = Diagnosis> {
    let findings = summary.findings.iter();
    let findings =
        findings.filter(|it| !matches!(it.reason, Reason::ObserveMode | Reason::LimitedRights));
    findings.map(|it| {
        let code = it.reason.as_str();
        Diagnosis::foreign(code, Check::Host, Severity::Warn, &it.message, &it.remedy)
            .about(code)
            .in_area("coverage")
    })
}
