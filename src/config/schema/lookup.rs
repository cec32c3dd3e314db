//! Looks up options by current or deprecated name.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::options::OPTIONS;
use super::spec::{DEFAULT, OptionSpec};

/// The rank of an option's current name. Its deprecated names have the ranks 1, 2 and so on, in declaration order. If a
/// file sets an option under several names, the lowest rank wins.
const CURRENT_NAME_RANK: usize = 0;

/// An option that a name refers to in one section. A name such as `timeout` occurs in several sections.
struct Candidate {
    section: &'static str,
    spec: &'static OptionSpec,
    rank: usize,
}

/// The options by current and deprecated name. Every line of a configuration file is looked up here.
static BY_NAME: LazyLock<BTreeMap<&str, Vec<Candidate>>> = LazyLock::new(build_index);

fn build_index() -> BTreeMap<&'static str, Vec<Candidate>> {
    let mut index: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for spec in OPTIONS {
        let mut names = vec![(spec.group, spec.name)];
        names.extend_from_slice(spec.deprecated);
        for (rank, (section, name)) in names.into_iter().enumerate() {
            index.entry(name).or_default().push(Candidate {
                section,
                spec,
                rank,
            });
        }
    }
    index
}

/// Finds an option by its current section and name. As in oslo.config, section names other than `DEFAULT` are
/// case-insensitive.
pub fn find(group: &str, name: &str) -> Option<&'static OptionSpec> {
    let (spec, rank) = find_by_any_name(group, name)?;
    (rank == CURRENT_NAME_RANK).then_some(spec)
}

/// Finds an option by its current or a deprecated name. Also returns the name's rank: 0 for the current name, higher
/// for deprecated ones.
pub fn find_by_any_name(group: &str, name: &str) -> Option<(&'static OptionSpec, usize)> {
    let mut candidates = BY_NAME.get(name)?.iter();
    let found = candidates.find(|candidate| same_group(candidate.section, group))?;
    Some((found.spec, found.rank))
}

/// Whether two section names refer to the same section.
pub fn same_group(a: &str, b: &str) -> bool {
    if a == DEFAULT || b == DEFAULT {
        a == b
    } else {
        a.eq_ignore_ascii_case(b)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn current_and_deprecated_names_are_unique() {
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
    fn every_option_has_well_formed_help() {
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
    fn option_names_contain_only_identifier_characters() {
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
    fn only_the_default_section_is_case_sensitive() {
        assert!(find("DATABASE", "connection").is_some());
        assert!(find("DEFAULT", "debug").is_some());
        assert!(find("default", "debug").is_none());
        assert!(find_by_any_name("DATABASE", "sql_connection").is_some());
    }
}
