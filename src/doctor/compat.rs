//! The Rust API of the diagnostics from earlier releases, kept for compatibility.
//!
//! A caller builds each finding by hand, as in `Check::Gateway.about("192.0.2.7").pass("answers")`, and collects the
//! findings in a [`Report`]. The programs themselves use [`super::Diagnosis`], which adds a stable code to a finding.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use ha_support::printer::TableOptions;
use ha_support::text::sanitize;
use serde::Serialize;

use super::check::{Check, Subject};
use super::finding::{CheckResult, Finding};
use super::skew::offset;
use super::table;

/// A builder for a [`Finding`]: a check and the item that it examines.
#[must_use]
#[derive(Debug, Clone, Copy)]
pub struct About<'s> {
    check: Check,
    subject: &'s str,
}

impl Check {
    /// Starts a finding about one item, such as an address or a path.
    pub fn about(self, subject: &str) -> About<'_> {
        About {
            check: self,
            subject,
        }
    }

    /// Starts a finding for a check that has no separate items.
    pub fn itself(self) -> About<'static> {
        self.about("")
    }
}

impl About<'_> {
    /// Returns a passing finding.
    pub fn pass(self, found: impl AsRef<str>) -> Finding {
        self.build_finding(CheckResult::Pass, found.as_ref(), None)
    }

    /// Returns a warning, which means that the checked item works but is at risk of failing.
    pub fn warn(self, found: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        self.build_finding(CheckResult::Warn, found.as_ref(), Some(advice.as_ref()))
    }

    /// Returns a failure, which means that the checked item does not work.
    pub fn fail(self, found: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        self.build_finding(CheckResult::Fail, found.as_ref(), Some(advice.as_ref()))
    }

    /// Returns a warning if `is_doubtful`, and a passing finding otherwise.
    pub fn warn_if(
        self,
        is_doubtful: bool,
        found: impl AsRef<str>,
        advice: impl AsRef<str>,
    ) -> Finding {
        if is_doubtful {
            self.warn(found, advice)
        } else {
            self.pass(found)
        }
    }

    /// Returns a warning that the check could not be performed.
    pub fn unseen(self, why: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        let found = format!("could not be checked: {}", why.as_ref());
        self.warn(found, advice)
    }

    /// Returns the finding for a clock that is `behind_seconds` behind `reference` (ahead if negative), as measured by
    /// `method`. The check fails if the offset exceeds `tolerance`.
    pub fn clock(
        self,
        behind_seconds: f64,
        reference: &str,
        method: &str,
        tolerance: Option<Duration>,
    ) -> Finding {
        let finding = offset(behind_seconds, reference, method, tolerance).finding;
        self.build_finding(finding.verdict, &finding.found, finding.advice.as_deref())
    }

    /// Builds the finding, replacing control characters so that its texts are safe to print.
    fn build_finding(self, verdict: CheckResult, found: &str, advice: Option<&str>) -> Finding {
        Finding {
            check: self.check,
            subject: sanitize(self.subject),
            verdict,
            found: sanitize(found),
            advice: advice.map(sanitize),
            hosts: None,
        }
    }
}

/// The report, as printed by `--format json`. The field names are a stable interface. The report includes every
/// finding. The number of findings depends on the gateways, publishers and brokers, but not on the fleet's size.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// The checked machine's name, from `[DEFAULT] host`.
    pub host: String,
    /// Whether a node or a controller was checked.
    pub subject: Subject,
    /// The version of the program that ran the checks.
    pub version: &'static str,
    /// The duration of the checks.
    pub seconds: f64,
    /// The worst verdict of all findings.
    pub verdict: CheckResult,
    /// All findings, in the order of the checks.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Creates a report with the findings sorted by check.
    pub fn new(host: &str, subject: Subject, seconds: f64, mut findings: Vec<Finding>) -> Self {
        // The sort is stable, so the findings of one check keep their order.
        findings.sort_by_key(|finding| finding.check);
        let worst = findings.iter().map(|finding| finding.verdict).max();
        Report {
            host: host.to_owned(),
            subject,
            version: env!("CARGO_PKG_VERSION"),
            seconds,
            verdict: worst.unwrap_or(CheckResult::Pass),
            findings,
        }
    }

    /// Returns the names of the checks that have a finding with this verdict, without duplicates.
    pub fn names(&self, verdict: CheckResult) -> Vec<String> {
        let mut names: Vec<String> = self
            .findings_with_verdict(verdict)
            .map(|finding| finding.check.to_string())
            .collect();
        // The findings are sorted by check, so equal names are adjacent.
        names.dedup();
        names
    }

    /// Renders the report as newline-terminated lines, wrapped to the width in `options`.
    pub fn table(&self, options: &TableOptions) -> String {
        // These findings have no code. With an empty area, the table labels each one with the name of its check.
        let mut lines: Vec<_> = self
            .findings
            .iter()
            .map(|finding| table::Line {
                finding,
                code: None,
                area: "",
            })
            .collect();
        lines.sort_by_key(|line| (line.finding.check, line.finding.verdict));
        table::render(&lines, &self.host, self.seconds, options)
    }

    /// Returns the findings with this verdict.
    fn findings_with_verdict(&self, verdict: CheckResult) -> impl Iterator<Item = &Finding> {
        self.findings
            .iter()
            .filter(move |finding| finding.verdict == verdict)
    }
}

/// Runs the fleet checks and returns all findings, including those that passed.
pub fn check_fleet(
    view: &ha_status::FleetView,
    context: &super::fleet::FleetContext,
) -> Vec<Finding> {
    // This API has no argument for the failover mode, so a host without a host key only causes a warning.
    let has_auto = false;
    let diagnoses = super::fleet::diagnose(view, context, has_auto);
    diagnoses
        .into_iter()
        .map(|diagnosis| diagnosis.finding)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passing_findings_have_no_advice() {
        let about = Check::Gateway.about("192.0.2.7");
        assert_eq!(about.pass("answers").advice, None);
        for finding in [about.warn("slow", "wait"), about.fail("gone", "wait")] {
            assert_eq!(finding.advice.as_deref(), Some("wait"));
        }
        let unseen = about.unseen("no permission", "grant it");
        assert_eq!(unseen.verdict, CheckResult::Warn);
        assert_eq!(unseen.found, "could not be checked: no permission");
    }

    #[test]
    fn control_characters_in_findings_are_replaced() {
        let finding = Check::Agent.about("a\u{1b}[2J").fail("b\nc", "d\u{202e}");
        let texts = [&finding.subject, &finding.found, &finding.advice.unwrap()];
        assert_eq!(texts, ["a\u{fffd}[2J", "b\u{fffd}c", "d\u{fffd}"]);
    }

    #[test]
    fn report_json_format_is_stable() {
        let hosts = ["n1".to_owned()];
        let report = Report::new(
            "node-1",
            Subject::Node,
            0.5,
            vec![
                Check::State
                    .itself()
                    .warn("it is full", "make room")
                    .of_hosts(&hosts),
                Check::Icmp.about("IPv4").pass("by CAP_NET_RAW"),
            ],
        );
        let json = serde_json::to_value(&report).unwrap();
        let expected = serde_json::json!({
            "host": "node-1", "subject": "node", "version": env!("CARGO_PKG_VERSION"),
            "seconds": 0.5, "verdict": "warn",
            "findings": [
                {"check": "icmp", "subject": "IPv4", "verdict": "pass", "found": "by CAP_NET_RAW",
                 "advice": null, "hosts": null},
                {"check": "state", "subject": "", "verdict": "warn", "found": "it is full",
                 "advice": "make room", "hosts": {"count": 1, "named": ["n1"]}},
            ],
        });
        assert_eq!(json, expected);
        assert_eq!(report.names(CheckResult::Warn), ["state"]);
        assert_eq!(report.findings_with_verdict(CheckResult::Fail).count(), 0);
    }

    #[test]
    fn report_without_findings_passes() {
        let report = Report::new("c", Subject::Controller, 0.0, Vec::new());
        assert_eq!(report.verdict, CheckResult::Pass);
    }
}
