//! Lists the meters that pollsters provide, to detect misspelt names and suggest corrections.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use super::{matches, may_match_below};
use crate::validation::nearest::nearest;

/// The meters that the pollsters provide.
#[derive(Debug, Clone, Default)]
pub struct KnownMeters {
    names: BTreeSet<String>,
    families: BTreeSet<String>,
    /// Whether every name counts as known.
    accepts_any_name: bool,
}

impl KnownMeters {
    /// Creates the set from exact meter names and from meter families. The family `raid`, for example, covers the meter
    /// `raid` and every meter whose name starts with `raid.`.
    pub fn new<'n>(
        names: impl IntoIterator<Item = &'n str>,
        families: impl IntoIterator<Item = &'n str>,
    ) -> Self {
        KnownMeters {
            names: names.into_iter().map(str::to_owned).collect(),
            families: families.into_iter().map(str::to_owned).collect(),
            accepts_any_name: false,
        }
    }

    /// Returns a set that accepts every name, for programs that do not know the agents' meters.
    pub fn any() -> Self {
        KnownMeters {
            accepts_any_name: true,
            ..KnownMeters::default()
        }
    }

    /// Whether a source's meter name or wildcard may match a known meter.
    pub(super) fn may_match(&self, pattern: &str) -> bool {
        if self.accepts_any_name || self.names.iter().any(|name| matches(pattern, name)) {
            return true;
        }
        // The members of a family are not listed. For `raid`, any pattern that could match `raid.something` counts.
        self.families
            .iter()
            .any(|family| matches(pattern, family) || may_match_below(pattern, family))
    }

    /// Suggests a correction for a misspelt name. For a wildcard it suggests a wildcard, such as `storage_gateway.*`.
    pub(super) fn nearest(&self, pattern: &str) -> Option<String> {
        let candidates: BTreeSet<String> = if pattern.contains('*') {
            self.wildcards()
        } else {
            self.names.iter().chain(&self.families).cloned().collect()
        };
        nearest(pattern, candidates.iter().map(String::as_str)).map(str::to_owned)
    }

    /// Returns the wildcards that may be suggested. The meter `disk.read.bytes` gives `disk.*` and `disk.read.*`, and
    /// the family `raid` gives `raid.*`.
    fn wildcards(&self) -> BTreeSet<String> {
        let mut wildcards = BTreeSet::new();
        for name in &self.names {
            for (dot_position, _) in name.match_indices('.') {
                let (prefix, _) = name.split_at(dot_position);
                wildcards.insert(format!("{prefix}.*"));
            }
        }
        for family in &self.families {
            wildcards.insert(format!("{family}.*"));
        }
        wildcards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known() -> KnownMeters {
        let names = ["cpu", "storage_gateway.rtt", "disk.device.read.bytes"];
        KnownMeters::new(names, ["raid"])
    }

    #[test]
    fn names_wildcards_and_family_members_are_known() {
        for (pattern, is_known) in [
            ("cpu", true),
            ("cpu.*", false),
            ("storage_gateway.*", true),
            ("*.rtt", true),
            ("*", true),
            ("raid", true),
            ("raid.wear", true),
            ("raid.*", true),
            ("raid2", false),
            ("storage_gatewy.*", false),
            ("", false),
        ] {
            assert_eq!(known().may_match(pattern), is_known, "{pattern}");
        }
    }

    #[test]
    fn misspelt_names_get_a_name_suggestion_and_wildcards_get_a_wildcard() {
        for (pattern, intended) in [
            ("cpuu", Some("cpu")),
            ("rad", Some("raid")),
            ("storage_gatewy.rtt", Some("storage_gateway.rtt")),
            ("storage_gatewy.*", Some("storage_gateway.*")),
            ("disk.device.raed.*", Some("disk.device.read.*")),
            ("riad.*", Some("raid.*")),
            ("nothing.of.the.kind", None),
        ] {
            assert_eq!(known().nearest(pattern).as_deref(), intended, "{pattern}");
        }
    }
}
