//! Maps the host names used by probe lists, Nova and operators to the host names that agents report.
//!
//! Two names may refer to the same host if they differ only in letter case, a trailing dot or a domain suffix. A name
//! that matches several hosts is ambiguous and is never resolved.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The names of the hosts that run an agent, grouped by their first label in lower case.
#[derive(Debug, Default)]
pub struct HostNames<'a> {
    agents_by_short_name: BTreeMap<String, Vec<&'a str>>,
}

/// The result of resolving a host name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resolved<'a> {
    /// The name matches exactly one agent. Holds the name that the agent reports.
    Host(&'a str),
    /// The name could refer to any of these agents.
    Ambiguous(Vec<&'a str>),
    /// The name matches no agent.
    Unknown,
}

impl<'a> FromIterator<&'a str> for HostNames<'a> {
    fn from_iter<I: IntoIterator<Item = &'a str>>(agents: I) -> Self {
        let mut names = HostNames::default();
        for agent in agents {
            let group = names.agents_by_short_name.entry(short_name(agent));
            group.or_default().push(agent);
        }
        names
    }
}

impl<'a> HostNames<'a> {
    /// Resolves one name. An exact match always wins.
    pub fn resolve(&self, name: &str) -> Resolved<'a> {
        let similar = self.similar(name);
        if let Some(agent) = similar.iter().find(|agent| **agent == name) {
            return Resolved::Host(agent);
        }
        match similar[..] {
            [] => Resolved::Unknown,
            [agent] => Resolved::Host(agent),
            _ => Resolved::Ambiguous(similar),
        }
    }

    /// Resolves all names from one source together. The result omits the names that need no translation: those that
    /// match an agent exactly, and those that match none.
    ///
    /// Unlike [`Self::resolve`], this detects different hosts that match the same agent. `a.east` and `a.west` both
    /// match the agent `a`, but at most one of them is that agent, so both are ambiguous.
    pub fn resolve_all<'n>(
        &self,
        names: impl IntoIterator<Item = &'n str>,
    ) -> BTreeMap<&'n str, Resolved<'a>> {
        let mut resolved = BTreeMap::new();
        // For each agent, the other spellings of its name.
        let mut aliases_by_agent: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for name in names {
            match self.resolve(name) {
                Resolved::Host(agent) if agent != name => {
                    aliases_by_agent.entry(agent).or_default().push(name);
                }
                Resolved::Ambiguous(agents) => {
                    resolved.insert(name, Resolved::Ambiguous(agents));
                }
                Resolved::Host(_) | Resolved::Unknown => {}
            }
        }
        for (agent, aliases) in aliases_by_agent {
            let result = if are_all_same_host(&aliases) {
                Resolved::Host(agent)
            } else {
                Resolved::Ambiguous(vec![agent])
            };
            for alias in aliases {
                resolved.insert(alias, result.clone());
            }
        }
        resolved
    }

    /// The agents whose names may denote the same host as `name`.
    pub fn similar(&self, name: &str) -> Vec<&'a str> {
        let Some(candidates) = self.agents_by_short_name.get(&short_name(name)) else {
            return Vec::new();
        };
        candidates
            .iter()
            .copied()
            .filter(|agent| is_same_host(agent, name))
            .collect()
    }
}

/// Whether two spellings may denote one host.
pub fn is_same_host(first: &str, second: &str) -> bool {
    let first = first.trim_end_matches('.');
    let second = second.trim_end_matches('.');
    // `zip` ends with the shorter name, so a missing domain suffix makes no difference.
    let mut labels = first.split('.').zip(second.split('.'));
    let labels_match = labels.all(|(a, b)| a.eq_ignore_ascii_case(b));
    // The name `10` must not match the address `10.0.0.1`.
    labels_match && is_address(first) == is_address(second)
}

/// Whether every two of these spellings may denote one host. `a` and `a.east` may, but `a.east` and `a.west` may not.
fn are_all_same_host(names: &[&str]) -> bool {
    names
        .iter()
        .all(|first| names.iter().all(|second| is_same_host(first, second)))
}

fn is_address(name: &str) -> bool {
    name.parse::<IpAddr>().is_ok()
}

/// Returns the first label of a name in lower case. An IP address is not split into labels.
fn short_name(name: &str) -> String {
    if is_address(name) {
        return name.to_ascii_lowercase();
    }
    let label = name.split('.').next().unwrap_or(name);
    label.to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::Resolved::{Ambiguous, Host, Unknown};
    use super::*;

    const AGENTS: [&str; 6] = [
        "a.cloud.example",
        "B",
        "c.east",
        "c.west",
        "10.0.0.1",
        "a-1",
    ];

    #[test]
    fn names_match_if_they_differ_only_in_case_or_domain_suffix() {
        let names = HostNames::from_iter(AGENTS);
        for (name, expected) in [
            ("a.cloud.example", Host("a.cloud.example")),
            ("a", Host("a.cloud.example")),
            ("A.Cloud", Host("a.cloud.example")),
            ("a.cloud.example.", Host("a.cloud.example")),
            ("a.other.example", Unknown),
            ("b.cloud.example", Host("B")),
            ("c", Ambiguous(vec!["c.east", "c.west"])),
            ("C.west", Host("c.west")),
            ("10", Unknown),
            ("10.0.0.10", Unknown),
            ("a-10", Unknown),
            ("", Unknown),
        ] {
            assert_eq!(names.resolve(name), expected, "{name}");
        }
    }

    #[test]
    fn exact_name_match_takes_precedence_over_similar_names() {
        let names = HostNames::from_iter(["a", "A", "a.example"]);
        assert_eq!(names.resolve("A"), Host("A"));
        assert_eq!(names.similar("A"), ["a", "A", "a.example"]);
    }

    #[test]
    fn distinct_names_that_match_the_same_agent_are_both_ambiguous() {
        let names = HostNames::from_iter(AGENTS);
        let resolved = names.resolve_all(["b.east", "b.west", "a", "A.cloud", "a-1", "router"]);
        let expected = [
            ("A.cloud", Host("a.cloud.example")),
            ("a", Host("a.cloud.example")),
            ("b.east", Ambiguous(vec!["B"])),
            ("b.west", Ambiguous(vec!["B"])),
        ];
        assert_eq!(resolved, expected.into());
    }
}
