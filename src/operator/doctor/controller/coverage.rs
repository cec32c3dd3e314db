//! Reports the permission problems and protection gaps from the leading decider's latest coverage report. The report is
//! used because only the leader has the credentials to run these checks.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::failover_check::FailoverCheck;
use crate::failover::core::Access;
use crate::failover::core::coverage::{HostRow, Latest, Protection, Reason, Summary, blockers};
use crate::model::UtcTime;
use crate::operator::doctor::Finding;

/// Protection gaps that cause no warning here, because an operator chose them or another finding already reports them.
const EXPECTED: [Reason; 4] = [
    Reason::OptedOut,
    Reason::ApproveMode,
    Reason::Excused,
    Reason::OpenIncident,
];

const RERUN: &str = "`compute-ha coverage` checks again, and shows what to do";

/// Derives findings from the coverage report. Problems fail the check only if the decider may act.
pub(super) fn findings(
    latest: Option<&Latest>,
    hosts: &[HostRow],
    may_act: bool,
    now: UtcTime,
) -> Vec<Finding> {
    let about = FailoverCheck::Coverage.about();
    let Some(latest) = latest else {
        let unseen = about.unseen("the decider has made no report yet", RERUN);
        return Vec::from_iter(may_act.then_some(unseen));
    };
    match (&latest.error, &latest.summary) {
        (None, Some(summary)) => {
            let age = format!("{:.0} s ago", now.seconds_since(summary.at).max(0.0));
            let mut findings = vec![rights(summary, &age, may_act), gaps(summary, hosts, &age)];
            // Skip the cloud-wide blockers. They are permission problems, which `rights` reports in a separate finding.
            let of_hosts = blockers(hosts).into_iter().filter(|it| !it.is_of_cloud);
            findings.extend(
                of_hosts.map(|it| FailoverCheck::Blockers.about().fail(it.message, it.remedy)),
            );
            findings.extend(notes(summary));
            findings
        }
        (error, _) => {
            let error = error.as_deref().unwrap_or_default();
            let found = format!("the decider cannot list the cloud, so it fences nothing: {error}");
            Vec::from_iter(may_act.then(|| about.fail(found, RERUN)))
        }
    }
}

fn rights(summary: &Summary, age: &str, may_act: bool) -> Finding {
    let about = FailoverCheck::Rights.about();
    let rights = || summary.rights.iter();
    if rights().next().is_none() {
        return about.unseen("the leader is too old to test them", "upgrade it");
    }
    if rights().all(|(_, access)| *access == Access::Granted) {
        let verbs = Vec::from_iter(rights().map(|(right, _)| right.verb()));
        return about.pass(format!("allowed to {} ({age})", verbs.join(", ")));
    }
    let problems = Vec::from_iter(rights().filter_map(|(right, it)| it.problem(*right)));
    let found = format!("{} ({age})", problems.join("; "));
    let remedy = match rights().any(|(_, it)| matches!(it, Access::Unverified(_))) {
        true => Reason::RightUnverified.remedy(),
        false => RERUN,
    };
    let advice = format!("{remedy}; see docs/guide/credentials.md");
    match may_act {
        true => about.fail(found, advice),
        false => about.warn(found, advice),
    }
}

fn gaps(summary: &Summary, hosts: &[HostRow], age: &str) -> Finding {
    let mut gaps: BTreeMap<Reason, usize> = BTreeMap::new();
    for (reason, instances) in hosts.iter().flat_map(HostRow::reasons) {
        if instances > 0 && reason.effect() != Protection::Protected && !EXPECTED.contains(&reason)
        {
            *gaps.entry(reason).or_default() += instances;
        }
    }
    let total: usize = Protection::ALL
        .map(|it| summary.instances.get(it))
        .iter()
        .sum();
    let listed = gaps
        .iter()
        .map(|(reason, count)| format!("; {reason}: {count}"));
    let (protected, listed) = (summary.instances.protected, String::from_iter(listed));
    let found = format!("{protected} of {total} instances protected ({age}){listed}");
    FailoverCheck::Coverage
        .about()
        .warn_if(!gaps.is_empty(), found, RERUN)
}

/// Returns the cloud-wide warnings that no other finding reports.
fn notes(summary: &Summary) -> impl Iterator<Item = Finding> {
    let findings = summary.findings.iter();
    let findings =
        findings.filter(|it| !matches!(it.reason, Reason::ObserveMode | Reason::LimitedRights));
    findings.map(|it| FailoverCheck::about_reason(it.reason).warn(&it.message, &it.remedy))
}
