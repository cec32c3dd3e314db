//! Defines the result of one check: verdict, observation and advice.
//!
//! Pure: no I/O and no clock.

use serde::Serialize;

use super::Check;
use crate::status::text::{self, harmless};

/// The most hosts that a finding names; the others are counted. An operator begins with the first, and a
/// fault of more hosts than that is none of theirs.
pub const HOSTS_NAMED_MAX: usize = 100;

/// What is to be thought of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// It is as it should be.
    Pass,
    /// It works, and may not when it matters; or it could not be looked at.
    Warn,
    /// It doesn't work.
    Fail,
}

/// One line. Its fields are a contract.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// What was looked at.
    pub check: Check,
    /// Which of several: an address, a path, a name; may be empty.
    pub subject: String,
    /// What is to be thought of it.
    pub verdict: Verdict,
    /// What was found, with numbers.
    pub found: String,
    /// What to do; null for what passed.
    pub advice: Option<String>,
    /// The hosts that it is about, where it is about hosts of the fleet.
    pub hosts: Option<Hosts>,
}

/// Hosts of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Hosts {
    /// How many there are.
    pub count: usize,
    /// The first of them, [`HOSTS_NAMED_MAX`] at most.
    pub named: Vec<String>,
}

/// What is looked at: a check, and which of several things.
#[must_use]
#[derive(Debug, Clone, Copy)]
pub struct About<'s> {
    check: Check,
    subject: &'s str,
}

impl Check {
    /// Begins to say what was found about one of several things.
    pub fn about(self, subject: &str) -> About<'_> {
        About {
            check: self,
            subject,
        }
    }

    /// The same where there is one such thing.
    pub fn itself(self) -> About<'static> {
        self.about("")
    }
}

impl About<'_> {
    /// It is as it should be.
    pub fn pass(self, found: impl AsRef<str>) -> Finding {
        self.found(Verdict::Pass, found.as_ref(), None)
    }

    /// It works, and may not when it matters.
    pub fn warn(self, found: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        self.found(Verdict::Warn, found.as_ref(), Some(advice.as_ref()))
    }

    /// It doesn't work.
    pub fn fail(self, found: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        self.found(Verdict::Fail, found.as_ref(), Some(advice.as_ref()))
    }

    /// It works, and if this is so, it may not when it matters.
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

    /// Nobody could look.
    pub fn unseen(self, why: impl AsRef<str>, advice: impl AsRef<str>) -> Finding {
        let found = format!("could not be checked: {}", why.as_ref());
        self.warn(found, advice)
    }

    /// Whatever is in the texts, a terminal obeys none of it.
    fn found(self, verdict: Verdict, found: &str, advice: Option<&str>) -> Finding {
        Finding {
            check: self.check,
            subject: harmless(self.subject),
            verdict,
            found: harmless(found),
            advice: advice.map(harmless),
            hosts: None,
        }
    }
}

impl Finding {
    /// Names the hosts that it is about, the most urgent first.
    #[must_use]
    pub fn of_hosts(self, hosts: &[String]) -> Self {
        let named = hosts.iter().take(HOSTS_NAMED_MAX);
        Finding {
            hosts: Some(Hosts {
                count: hosts.len(),
                named: named.map(|host| harmless(host)).collect(),
            }),
            ..self
        }
    }
}

/// The first few of many names, and how many more there are.
pub fn some_of(names: &[String], shown: usize) -> String {
    text::some_of(names.iter().map(|name| (name.clone(), 1)), shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_passed_has_no_advice() {
        let about = Check::Gateway.about("192.0.2.7");
        assert_eq!(about.pass("answers").advice, None);
        for finding in [about.warn("slow", "wait"), about.fail("gone", "wait")] {
            assert_eq!(finding.advice.as_deref(), Some("wait"));
        }
        let unseen = about.unseen("no permission", "grant it");
        assert_eq!(unseen.verdict, Verdict::Warn);
        assert_eq!(unseen.found, "could not be checked: no permission");
    }

    #[test]
    fn a_terminal_obeys_nothing_that_was_found() {
        let finding = Check::Agent.about("a\u{1b}[2J").fail("b\nc", "d\u{202e}");
        let texts = [&finding.subject, &finding.found, &finding.advice.unwrap()];
        assert_eq!(texts, ["a\u{fffd}[2J", "b\u{fffd}c", "d\u{fffd}"]);
    }

    #[test]
    fn of_many_hosts_the_first_are_named_and_all_are_counted() {
        let hosts: Vec<String> = (0..10_000).map(|number| format!("n{number}")).collect();
        let finding = Check::Clock.itself().warn("x", "y").of_hosts(&hosts);
        let of = finding.hosts.unwrap();
        assert_eq!((of.count, of.named.len()), (10_000, HOSTS_NAMED_MAX));
        assert_eq!(some_of(&hosts, 2), "n0, n1 and 9998 more");
        assert_eq!(some_of(&hosts[..2], 3), "n0, n1");
        assert_eq!(some_of(&[], 3), "");
    }
}
