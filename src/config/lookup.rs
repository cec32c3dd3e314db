//! Looks up options by current or deprecated name.
//!
//! Pure: no I/O and no clock.

use super::options::OPTIONS;
use super::spec::{DEFAULT, OptionSpec};

/// The option of this section and name; section names are compared as oslo.config does, without
/// regard to case but for DEFAULT.
pub fn find(group: &str, name: &str) -> Option<&'static OptionSpec> {
    let (spec, rank) = find_by_any_name(group, name)?;
    (rank == 0).then_some(spec)
}

/// The option that has this section and name or once had them, and how many of its names come before
/// this one: none before the one that holds.
pub fn find_by_any_name(group: &str, name: &str) -> Option<(&'static OptionSpec, usize)> {
    let is_it = |known: (&str, &str)| known.1 == name && same_group(known.0, group);
    let found = |spec: &'static OptionSpec| {
        let old = spec.deprecated.iter().copied();
        let mut names = std::iter::once(spec.key()).chain(old);
        Some((spec, names.position(is_it)?))
    };
    OPTIONS.iter().find_map(found)
}

/// Whether two section names are one section.
pub fn same_group(a: &str, b: &str) -> bool {
    a == b || (a != DEFAULT && b != DEFAULT && a.eq_ignore_ascii_case(b))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn names_are_unique_and_old_names_lead_to_one_option() {
        let mut seen = HashSet::new();
        for spec in OPTIONS {
            let own = std::iter::once((spec.group, spec.name));
            for (group, name) in own.chain(spec.deprecated.iter().copied()) {
                assert!(
                    seen.insert((group.to_lowercase(), name)),
                    "[{group}] {name} twice"
                );
            }
        }
    }

    #[test]
    fn every_option_is_explained() {
        for spec in OPTIONS {
            assert!(
                spec.help.ends_with('.') && !spec.help.contains("  "),
                "[{}] {}: {:?}",
                spec.group,
                spec.name,
                spec.help
            );
        }
    }

    #[test]
    fn names_need_no_quoting_anywhere() {
        for spec in OPTIONS {
            for text in [spec.group, spec.name] {
                assert!(
                    text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'),
                    "{text:?}"
                );
            }
        }
    }

    #[test]
    fn only_default_has_to_be_in_capitals() {
        assert!(find("DATABASE", "connection").is_some());
        assert!(find("DEFAULT", "debug").is_some());
        assert!(find("default", "debug").is_none());
        assert!(find_by_any_name("DATABASE", "sql_connection").is_some());
    }
}
