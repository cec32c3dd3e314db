//! Defines the result of one check: verdict, observation and advice.
//!
//! Pure: no I/O and no clock.

use serde::Serialize;

use super::Check;
use crate::status::i18n;
use crate::support::text::sanitize;

/// Maximum number of hosts that a finding names. Any others are only counted. This is enough for an operator to start
/// with, and a fault that affects more hosts has a common cause.
pub const HOSTS_NAMED_MAX: usize = 100;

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
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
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
    pub hosts: Option<Hosts>,
}

/// The hosts that a finding concerns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Hosts {
    /// The total number of hosts.
    pub count: usize,
    /// The names of the first [`HOSTS_NAMED_MAX`] hosts.
    pub named: Vec<String>,
}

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
        self.found(CheckResult::Pass, found.as_ref(), None)
    }

    /// Returns a warning, which means that the checked item works but is at risk of failing.
    pub fn warn(self, found: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        self.found(CheckResult::Warn, found.as_ref(), Some(advice.as_ref()))
    }

    /// Returns a failure, which means that the checked item does not work.
    pub fn fail(self, found: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        self.found(CheckResult::Fail, found.as_ref(), Some(advice.as_ref()))
    }

    /// Returns a warning if `is_doubtful`, and a passing finding otherwise.
    pub fn warn_if(
        self,
        is_doubtful: bool,
        found: impl AsRef<str>,
        advice: impl AsRef<str>,
    ) -> Finding {
        match is_doubtful {
            true => self.warn(found, advice),
            false => self.pass(found),
        }
    }

    /// Returns a warning that the check could not be performed.
    pub fn unseen(self, why: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        let found = format!("could not be checked: {}", why.as_ref());
        self.warn(found, advice)
    }

    /// Builds the finding, replacing control characters so that its texts are safe to print.
    fn found(self, verdict: CheckResult, found: &str, advice: Option<&str>) -> Finding {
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

impl Finding {
    /// Attaches the affected hosts, which should be ordered most urgent first.
    #[must_use]
    pub fn of_hosts(self, hosts: &[String]) -> Self {
        let named = hosts.iter().take(HOSTS_NAMED_MAX);
        Finding {
            hosts: Some(Hosts {
                count: hosts.len(),
                named: named.map(|host| sanitize(host)).collect(),
            }),
            ..self
        }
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
    fn long_host_lists_are_truncated_but_fully_counted() {
        let hosts: Vec<String> = (0..10_000).map(|number| format!("n{number}")).collect();
        let finding = Check::Clock.itself().warn("x", "y").of_hosts(&hosts);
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
