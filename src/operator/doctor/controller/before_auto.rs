//! Lists what still stands between the cloud and `auto` mode, in the order in which to do it.
//!
//! A step is listed unless a finding shows it as done, so whatever could not be checked stays on the list.

use super::failover_check::FailoverCheck;
use super::{Controller, accounts, keys};
use crate::operator::doctor::fleet::KEY_USAGE;
use crate::operator::doctor::{Check, CheckResult, Finding, Report};

pub(super) fn steps(controller: &Controller, report: &Report) -> Option<Vec<String>> {
    let about = |check: Check, subject: &'static str| {
        report
            .findings
            .iter()
            .filter(move |it| it.check == check && it.subject == subject)
    };
    let is_pass = |finding: &Finding| finding.verdict == CheckResult::Pass;
    let passes = |check, subject| about(check, subject).any(is_pass);
    let is_clean = |check: FailoverCheck| {
        let mut findings = report.findings.iter();
        findings.all(|it| it.subject != check.as_str() || is_pass(it))
    };
    let holds = |check: FailoverCheck| passes(Check::Host, check.as_str()) && is_clean(check);
    let steps = [
        (
            passes(Check::Schema, ""),
            "make the database reachable, and create or migrate its tables",
        ),
        (
            passes(Check::Host, ""),
            "get every compute node to report without a problem; see `compute-ha status`",
        ),
        (passes(Check::Key, KEY_USAGE), keys::ADD_KEYS),
        (
            holds(FailoverCheck::Decider),
            "start compute-ha-decider on two controllers",
        ),
        (
            holds(FailoverCheck::Rights),
            "give the decider its rights in OpenStack with `compute-ha setup`",
        ),
        (holds(FailoverCheck::Accounts), accounts::SEPARATE),
        (
            holds(FailoverCheck::FenceDevices) && is_clean(FailoverCheck::FenceDevicesFile),
            "give every host a verified fence device with `compute-ha import-devices`",
        ),
        (
            holds(FailoverCheck::Coverage),
            "close the gaps that `compute-ha coverage` lists",
        ),
    ];
    let mut open = Vec::from_iter(
        steps
            .into_iter()
            .filter(|(is_done, _)| !is_done)
            .map(|(_, step)| step),
    );
    if report.verdict == CheckResult::Fail {
        open.push("resolve any check above that still fails");
    }
    if !controller.settings.decider.has_auto() {
        open.push(
            "rehearse with `compute-ha drill` in approve mode, then set `[decider] mode = auto`",
        );
    }
    Some(open.into_iter().map(str::to_owned).collect())
}
