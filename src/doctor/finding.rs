//! Defines [`Finding`], the result of one diagnostic check.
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
//! The severity comes from the code, and determines the verdict that the report shows:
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

use ha_status::i18n;
use ha_support::text::sanitize;
use serde::Serialize;

use super::check::Check;
use super::code::{Code, Severity};

/// Maximum number of hosts that a finding names. Any others are only counted. This is enough for an operator to start
/// with, and a fault that affects more hosts has a common cause.
const HOSTS_NAMED_MAX: usize = 100;

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckResult {
    /// The check passed.
    Pass,
    /// The checked item works but is at risk of failing, or it could not be checked.
    Warn,
    /// The checked item does not work.
    Fail,
}

/// One line of the report. The JSON field names are a stable interface.
#[must_use]
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The name of a [`Code`], or a code that the decider reported.
    pub code: Cow<'static, str>,
    /// How serious the outcome is. The verdict is derived from it.
    #[serde(skip)]
    pub severity: Severity,
    /// The label in the text report, such as `fencing`. If it is empty, the check's name is used.
    #[serde(skip)]
    pub area: &'static str,
    /// The check that produced this finding.
    pub check: Check,
    /// The item that was checked, such as an address, path or name. May be empty.
    pub subject: String,
    /// Whether the check passed, warned or failed.
    pub verdict: CheckResult,
    /// The observation, with measured values.
    pub found: String,
    /// The suggested remedy; null if the check passed.
    pub advice: Option<String>,
    /// The affected hosts, if the finding concerns hosts of the fleet.
    pub(crate) hosts: Option<Hosts>,
}

/// The hosts that a finding concerns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Hosts {
    /// The total number of hosts.
    count: usize,
    /// The names of the first [`HOSTS_NAMED_MAX`] hosts.
    named: Vec<String>,
}

impl Code {
    /// Returns a finding with this observation. For a check that could not run, `found` is the reason.
    pub fn found(self, found: impl AsRef<str>) -> Finding {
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
        Finding {
            code: self.name.into(),
            severity: self.severity,
            area: self.area,
            check: self.check,
            subject: self.subject.to_owned(),
            verdict,
            found: sanitize(&format!("{prefix}{}", found.as_ref())),
            advice: (verdict != CheckResult::Pass).then(|| self.remedy.to_owned()),
            hosts: None,
        }
    }
}

impl Finding {
    /// Names the examined item, such as an address or a path.
    pub fn about(mut self, subject: &str) -> Self {
        self.subject = sanitize(subject);
        self
    }

    /// Sets the word under which the table shows the finding.
    pub fn in_area(self, area: &'static str) -> Self {
        Finding { area, ..self }
    }

    /// Replaces a placeholder in the remedy.
    pub fn filling(self, placeholder: &str, value: impl std::fmt::Display) -> Self {
        let advice = self.advice.as_deref().unwrap_or_default();
        let advice = advice.replace(placeholder, &value.to_string());
        self.advising(advice)
    }

    /// Replaces the catalogue's remedy with more specific advice. A passing finding has no advice, and is left
    /// unchanged.
    pub fn advising(mut self, advice: impl AsRef<str>) -> Self {
        if self.advice.is_some() {
            self.advice = Some(sanitize(advice.as_ref()));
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
            self.verdict = self.verdict.min(CheckResult::Warn);
        }
        self
    }

    /// Whether the check could not run.
    pub(super) fn is_unchecked(&self) -> bool {
        matches!(self.severity, Severity::Unchecked | Severity::Unconfirmed)
    }

    /// Returns a finding for a code that is not a [`Code`] constant: one that `compute-ha status` or the decider
    /// reports.
    pub fn foreign(
        code: &str,
        check: Check,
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
        Finding {
            code: sanitize(code).into(),
            ..template.found(found).advising(remedy)
        }
    }

    /// Attaches the affected hosts, which should be ordered most urgent first.
    pub fn of_hosts(mut self, hosts: &[String]) -> Self {
        let named = hosts.iter().take(HOSTS_NAMED_MAX);
        self.hosts = Some(Hosts {
            count: hosts.len(),
            named: named.map(|host| sanitize(host)).collect(),
        });
        self
    }

    /// Adjusts the verdict for a cloud in which failover is enabled. A fault that would stop a failover, or a missing
    /// check that leaves failover unconfirmed, then becomes a failure instead of a warning.
    pub fn with_failover_enabled(mut self) -> Self {
        if matches!(self.severity, Severity::Blocks | Severity::Unconfirmed) {
            self.verdict = CheckResult::Fail;
        }
        self
    }

    /// Whether the finding has this code.
    pub fn is(&self, code: Code) -> bool {
        self.code == code.name
    }

    /// Whether the finding has one of these codes.
    pub fn is_any(&self, codes: &[Code]) -> bool {
        codes.iter().any(|code| self.is(*code))
    }
}

/// Lists the first `shown` names and counts the rest.
pub fn some_of(names: &[String], shown: usize) -> String {
    i18n::some_of(names.iter().map(|name| (name.clone(), 1)), shown)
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
                all.map(|finding| finding.verdict),
                [observing, enabled, tolerated],
                "{}",
                code.name
            );
        }
    }

    #[test]
    fn control_characters_in_a_finding_are_replaced() {
        let finding = Code::secret_file_exposed.found("a\nb").about("c\u{1b}");
        let finding = finding.filling("FILE", "d\u{202e}");
        assert_eq!(
            [finding.found, finding.subject],
            ["a\u{fffd}b", "c\u{fffd}"]
        );
        assert!(finding.advice.unwrap().contains("`chmod o-r d\u{fffd}`"));
    }

    #[test]
    fn long_host_lists_are_truncated_but_fully_counted() {
        let hosts: Vec<String> = (0..10_000).map(|number| format!("n{number}")).collect();
        let finding = Code::ntp_off.found("x").of_hosts(&hosts);
        let listed = finding.hosts.unwrap();
        assert_eq!(
            (listed.count, listed.named.len()),
            (10_000, HOSTS_NAMED_MAX)
        );
        assert_eq!(some_of(&hosts, 2), "n0, n1 and 9998 more");
        assert_eq!(some_of(&hosts[..2], 3), "n0, n1");
        assert_eq!(some_of(&[], 3), "");
    }
}
