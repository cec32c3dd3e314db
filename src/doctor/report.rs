//! Collects findings into a report with an overall verdict.
//!
//! Pure: no I/O and no clock.

use serde::Serialize;

use super::{Finding, Subject, Verdict};

/// What `--format json` prints. Its fields are a contract. It has every finding: as many as there are
/// gateways, publishers and brokers, and a fixed number beside them, however large the fleet is.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// The machine on which it was looked, as `[DEFAULT] host` has it.
    pub host: String,
    /// What was looked at.
    pub subject: Subject,
    /// The version of the program that looked.
    pub version: &'static str,
    /// How long it took.
    pub seconds: f64,
    /// The worst verdict there is.
    pub verdict: Verdict,
    /// Everything, in the order of the checks.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Puts the findings in order.
    pub fn new(host: &str, subject: Subject, seconds: f64, mut findings: Vec<Finding>) -> Self {
        // Stable: of one check they stay as they were found.
        findings.sort_by_key(|finding| finding.check);
        let worst = findings.iter().map(|finding| finding.verdict).max();
        Report {
            host: host.to_owned(),
            subject,
            version: env!("CARGO_PKG_VERSION"),
            seconds,
            verdict: worst.unwrap_or(Verdict::Pass),
            findings,
        }
    }

    /// The names of the checks with this verdict, each once.
    pub fn names(&self, verdict: Verdict) -> Vec<String> {
        let names = self.with(verdict).map(|finding| finding.check.to_string());
        let mut names = Vec::from_iter(names);
        names.dedup();
        names
    }

    /// Those with this verdict.
    pub(super) fn with(&self, verdict: Verdict) -> impl Iterator<Item = &Finding> {
        let findings = self.findings.iter();
        findings.filter(move |finding| finding.verdict == verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Check;
    use super::*;

    #[test]
    fn json_is_a_contract() {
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
        assert_eq!(report.names(Verdict::Warn), ["state"]);
        assert_eq!(report.with(Verdict::Fail).count(), 0);
    }

    #[test]
    fn nothing_to_look_at_is_nothing_wrong() {
        let report = Report::new("c", Subject::Controller, 0.0, Vec::new());
        assert_eq!(report.verdict, Verdict::Pass);
    }
}
