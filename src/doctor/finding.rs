//! Defines the result of one check: verdict, observation and advice.
//!
//! Pure: no I/O and no clock.

use ha_status::i18n;
use ha_support::text::sanitize;
use serde::Serialize;

use super::Check;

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
    fn long_host_lists_are_truncated_but_fully_counted() {
        let hosts: Vec<String> = (0..10_000).map(|number| format!("n{number}")).collect();
        let finding = super::super::Code::ntp_off
            .found("x")
            .finding
            .of_hosts(&hosts);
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
