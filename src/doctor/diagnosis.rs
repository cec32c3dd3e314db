//! Defines [`Diagnosis`], the result of one diagnostic check.
//!
//! A check starts from a [`Code`], which supplies the severity and the remedy, and adds what it observed. Further
//! methods refine the result:
//!
//! ```text
//! Code::secret_file_exposed
//!     .found("is world-readable") // the observation
//!     .about(path)                // the item that was examined
//!     .filling("FILE", path)      // a placeholder in the remedy
//! ```
//!
//! The *severity* comes from the code. The *verdict* (pass, warn or fail) is what the report shows. It follows from the
//! severity:
//!
//! | Severity | Meaning | Verdict |
//! |-|-|-|
//! | `Pass`, `Warn`, `Fail` | the item works, is at risk, or is broken | the same |
//! | `Blocks` | a fault that would stop a failover | fail if failover is enabled, otherwise warn |
//! | `Unchecked` | the check could not run | warn |
//! | `Unconfirmed` | a check that failover depends on could not run | fail if failover is enabled, otherwise warn |
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

use ha_support::text::sanitize;
use serde::Serialize;

use super::code::{Code, Severity};
use super::finding::{CheckResult, Finding};

/// One line of the report: a [`Finding`], which has the fields that earlier releases printed, together with its exact
/// code. The JSON field names are a stable interface.
#[must_use]
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Diagnosis {
    /// The name of a [`Code`], or a code that the decider reported.
    pub code: Cow<'static, str>,
    /// How serious the outcome is. The verdict in `finding` is derived from it.
    #[serde(skip)]
    pub severity: Severity,
    /// The label in the text report, such as `fencing`. If it is empty, the check's name is used.
    #[serde(skip)]
    pub area: &'static str,
    #[serde(flatten)]
    pub finding: Finding,
}

impl Code {
    /// Returns a diagnosis with this observation. For a check that could not run, `found` is the reason.
    pub fn found(self, found: impl AsRef<str>) -> Diagnosis {
        // The verdict while failover is disabled. `with_failover_enabled` may raise it later.
        let verdict = match self.severity {
            Severity::Pass => CheckResult::Pass,
            Severity::Warn | Severity::Blocks | Severity::Unchecked | Severity::Unconfirmed => {
                CheckResult::Warn
            }
            Severity::Fail => CheckResult::Fail,
        };
        let prefix = match self.severity {
            Severity::Unchecked | Severity::Unconfirmed => "could not be checked: ",
            _ => "",
        };
        Diagnosis {
            code: self.name.into(),
            severity: self.severity,
            area: self.area,
            finding: Finding {
                check: self.check,
                subject: self.subject.to_owned(),
                verdict,
                found: sanitize(&format!("{prefix}{}", found.as_ref())),
                advice: (verdict != CheckResult::Pass).then(|| self.remedy.to_owned()),
                hosts: None,
            },
        }
    }
}

impl Diagnosis {
    /// Names the examined item, such as an address or a path.
    pub fn about(mut self, subject: &str) -> Self {
        self.finding.subject = sanitize(subject);
        self
    }

    /// Sets the word under which the table shows the finding.
    pub fn in_area(self, area: &'static str) -> Self {
        Diagnosis { area, ..self }
    }

    /// Replaces a placeholder in the remedy.
    pub fn filling(self, placeholder: &str, value: impl std::fmt::Display) -> Self {
        let advice = self.finding.advice.as_deref().unwrap_or_default();
        let advice = advice.replace(placeholder, &value.to_string());
        self.advising(advice)
    }

    /// Replaces the catalogue's remedy with more specific advice. A passing finding has no advice, and is left
    /// unchanged.
    pub fn advising(mut self, advice: impl AsRef<str>) -> Self {
        if self.finding.advice.is_some() {
            self.finding.advice = Some(sanitize(advice.as_ref()));
        }
        self
    }

    /// Lowers a failure to a warning if `is_tolerable`, as for an unreachable RabbitMQ node while another one works.
    /// The code's description in the manual must state that condition.
    pub fn tolerated_if(mut self, is_tolerable: bool) -> Self {
        if is_tolerable {
            // Lower the severity too, so that `with_failover_enabled` cannot raise the verdict again.
            self.severity = match self.severity {
                Severity::Pass => Severity::Pass,
                Severity::Warn | Severity::Fail | Severity::Blocks => Severity::Warn,
                Severity::Unchecked | Severity::Unconfirmed => Severity::Unchecked,
            };
            self.finding.verdict = self.finding.verdict.min(CheckResult::Warn);
        }
        self
    }

    /// Whether the check could not run.
    pub(super) fn is_unchecked(&self) -> bool {
        matches!(self.severity, Severity::Unchecked | Severity::Unconfirmed)
    }

    /// Returns a diagnosis for a code that is not a [`Code`] constant: one that `compute-ha status` or the decider
    /// reports.
    pub fn foreign(
        code: &str,
        check: super::Check,
        severity: Severity,
        found: &str,
        remedy: &str,
    ) -> Self {
        // The name and the remedy of a `Code` must be static, so they are left empty here and set below.
        let template = Code {
            name: "",
            check,
            subject: "",
            area: "",
            severity,
            remedy: "",
        };
        Diagnosis {
            code: sanitize(code).into(),
            ..template.found(found).advising(remedy)
        }
    }

    /// Attaches the affected hosts, which should be ordered most urgent first.
    pub fn of_hosts(mut self, hosts: &[String]) -> Self {
        self.finding = self.finding.of_hosts(hosts);
        self
    }

    /// Adjusts the verdict for a cloud in which failover is enabled. A fault that would stop a failover, or a missing
    /// check that leaves failover unconfirmed, then becomes a failure instead of a warning.
    pub fn with_failover_enabled(mut self) -> Self {
        if matches!(self.severity, Severity::Blocks | Severity::Unconfirmed) {
            self.finding.verdict = CheckResult::Fail;
        }
        self
    }

    /// Whether the diagnosis has this code.
    pub fn is(&self, code: Code) -> bool {
        self.code == code.name
    }

    /// Whether the diagnosis has one of these codes.
    pub fn is_any(&self, codes: &[Code]) -> bool {
        codes.iter().any(|code| self.is(*code))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enabled_failover_fails_whatever_blocks_it_or_leaves_it_unconfirmed() {
        use CheckResult::{Fail, Pass, Warn};
        for (code, observing, enabled, tolerated) in [
            (Code::decider_ok, Pass, Pass, Pass),
            (Code::coverage_gaps, Warn, Warn, Warn),
            (Code::ntp_unchecked, Warn, Warn, Warn),
            (Code::nova_unavailable, Warn, Fail, Warn),
            (Code::decider_unchecked, Warn, Fail, Warn),
            (Code::database_unavailable, Fail, Fail, Warn),
        ] {
            let found = || code.found("x");
            let all = [
                found(),
                found().with_failover_enabled(),
                found().tolerated_if(true).with_failover_enabled(),
            ];
            assert_eq!(
                all.map(|diagnosis| diagnosis.finding.verdict),
                [observing, enabled, tolerated],
                "{}",
                code.name
            );
        }
    }

    #[test]
    fn control_characters_in_a_diagnosis_are_replaced() {
        let diagnosis = Code::secret_file_exposed.found("a\nb").about("c\u{1b}");
        let finding = diagnosis.filling("FILE", "d\u{202e}").finding;
        assert_eq!(
            [finding.found, finding.subject],
            ["a\u{fffd}b", "c\u{fffd}"]
        );
        assert!(finding.advice.unwrap().contains("`chmod o-r d\u{fffd}`"));
    }
}
