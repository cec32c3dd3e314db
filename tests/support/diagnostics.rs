//! Parses the JSON reports of `ceilometer-polling-ha --check` and `compute-ha doctor`.

use std::process::Command;

use serde_json::Value;

use super::run_unchecked;

/// A diagnostic report and the command's exit code.
pub struct DiagnosticReport {
    pub code: Option<i32>,
    pub json: Value,
}

impl DiagnosticReport {
    /// Runs a diagnostic command, parses its report, and checks that the exit code matches the verdict.
    #[track_caller]
    pub fn by(command: &mut Command) -> Self {
        let output = run_unchecked(command.args(["--format", "json"]));
        let json = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
            panic!(
                "{error}: {}{}",
                String::from_utf8_lossy(&output.stdout),
                String::from_utf8_lossy(&output.stderr)
            )
        });
        let report = DiagnosticReport {
            code: output.status.code(),
            json,
        };
        let has_failed = report.json["verdict"] == "fail";
        assert_eq!(report.code, Some(has_failed.into()), "{:#}", report.json);
        report
    }

    /// Returns a check's findings for one subject, or for all subjects if `subject` is empty.
    fn of(&self, check: &str, subject: &str) -> Vec<&Value> {
        let findings = self.json["findings"].as_array().expect("findings");
        let is_match = |finding: &&Value| {
            finding["check"] == check && (subject.is_empty() || finding["subject"] == subject)
        };
        findings.iter().filter(is_match).collect()
    }

    /// Asserts that a finding has this verdict and contains the given `found` and `advice` texts. Returns the finding.
    #[track_caller]
    pub fn expect(
        &self,
        (check, subject): (&str, &str),
        verdict: &str,
        found: &str,
        advice: &str,
    ) -> &Value {
        let findings = self.of(check, subject);
        let holds = |value: &Value, words: &str| {
            words.is_empty() || value.as_str().is_some_and(|text| text.contains(words))
        };
        let is_match = |finding: &&&Value| {
            finding["verdict"] == verdict
                && holds(&finding["found"], found)
                && holds(&finding["advice"], advice)
                && (verdict == "pass") == finding["advice"].is_null()
        };
        let expected = findings.iter().find(is_match);
        expected.unwrap_or_else(|| {
            panic!(
                "no {verdict} of {check} {subject:?} with {found:?} and {advice:?}: {findings:#?}"
            )
        })
    }

    /// Returns the distinct names of the checks with this verdict.
    pub fn with(&self, verdict: &str) -> Vec<&str> {
        let findings = self.json["findings"].as_array().expect("findings").iter();
        let mut names: Vec<&str> = findings
            .filter(|finding| finding["verdict"] == verdict)
            .filter_map(|finding| finding["check"].as_str())
            .collect();
        names.dedup();
        names
    }
}
