//! Collects findings into a report with an overall verdict.
//!
//! Pure: no I/O and no clock.

use serde::Serialize;

use super::{CheckResult, Finding, Subject};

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
        let names = self.with(verdict).map(|finding| finding.check.to_string());
        let mut names = Vec::from_iter(names);
        names.dedup();
        names
    }

    /// Returns the findings with this verdict.
    pub(super) fn with(&self, verdict: CheckResult) -> impl Iterator<Item = &Finding> {
        let findings = self.findings.iter();
        findings.filter(move |finding| finding.verdict == verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Check;
    use super::*;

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
        assert_eq!(report.with(CheckResult::Fail).count(), 0);
    }

    #[test]
    fn report_without_findings_passes() {
        let report = Report::new("c", Subject::Controller, 0.0, Vec::new());
        assert_eq!(report.verdict, CheckResult::Pass);
    }
}
