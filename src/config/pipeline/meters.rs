//! Selects a source's meters by Ceilometer's include and exclude rules.
//!
//! Exclusions apply first; a list of only exclusions selects everything else. Patterns follow Python's
//! `fnmatch`.
//!
//! Pure: no I/O and no clock.

use glob::Pattern;

/// The meter selection of a source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeterFilter {
    included: Vec<String>,
    excluded: Vec<String>,
}

/// An error in a source's list of meters. The messages use Ceilometer's wording.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum FilterError {
    #[error("No meter specified, expected at least one under meters")]
    Nothing,
    #[error("found an empty meter name, expected a name or '!' and a name")]
    EmptyName,
    #[error("Both included and excluded meters specified, expected either names or only '!' names")]
    Mixed,
    #[error("Included meters specified with wildcard, expected either '*' or names")]
    BesideWildcard,
}

impl MeterFilter {
    /// Parses entries of the forms `name`, `na*`, `*` and `!name`.
    pub(super) fn new(meters: &[String]) -> Result<Self, FilterError> {
        let mut filter = MeterFilter::default();
        for meter in meters {
            match meter.strip_prefix('!') {
                Some(name) => filter.excluded.push(name.to_owned()),
                None => filter.included.push(meter.clone()),
            }
        }
        filter.check()?;
        Ok(filter)
    }

    /// Returns a filter that selects all meters, as the placeholder for an invalid list.
    pub(super) fn everything() -> Self {
        MeterFilter {
            included: vec!["*".to_owned()],
            excluded: Vec::new(),
        }
    }

    fn check(&self) -> Result<(), FilterError> {
        if self.included.is_empty() && self.excluded.is_empty() {
            return Err(FilterError::Nothing);
        }
        if self.meter_names().any(str::is_empty) {
            return Err(FilterError::EmptyName);
        }
        // Ceilometer treats any name that starts with '*' as a wildcard here, and allows it together with exclusions.
        let has_names = self.included.iter().any(|name| !name.starts_with('*'));
        if has_names && !self.excluded.is_empty() {
            return Err(FilterError::Mixed);
        }
        if has_names && self.included.iter().any(|name| name == "*") {
            return Err(FilterError::BesideWildcard);
        }
        Ok(())
    }

    /// Whether the source selects this meter.
    pub fn wants(&self, meter: &str) -> bool {
        if self.excludes_by_name(meter) {
            return false;
        }
        let has_only_exclusions = self.included.is_empty();
        has_only_exclusions || self.included.iter().any(|pattern| matches(pattern, meter))
    }

    /// Whether a `!name` entry excludes this meter.
    pub fn excludes_by_name(&self, meter: &str) -> bool {
        self.excluded.iter().any(|name| matches(name, meter))
    }

    /// Whether the source may select the meter `name` or any meter that matches `name.*`. The caller does not need to
    /// know which of those meters exist.
    pub fn may_want(&self, name: &str) -> bool {
        if self.wants(name) {
            return true;
        }
        if self.excludes_everything_below(name) {
            return false;
        }
        let has_only_exclusions = self.included.is_empty();
        has_only_exclusions
            || self
                .included
                .iter()
                .any(|pattern| may_match_below(pattern, name))
    }

    /// Whether an exclusion covers every meter named `name.*`. For `raid`, `!raid.*` does, but `!raid.disk*` does not.
    fn excludes_everything_below(&self, name: &str) -> bool {
        // No pattern spells out this control character, so only a wildcard can match a suffix that consists of it.
        let arbitrary_meter = format!("{name}.\u{1}");
        self.excludes_by_name(&arbitrary_meter)
    }

    /// Returns every name and wildcard in the list, without the `!`. Callers use [`matches`] to find those that no
    /// pollster provides.
    pub fn meter_names(&self) -> impl Iterator<Item = &str> {
        self.included
            .iter()
            .chain(&self.excluded)
            .map(String::as_str)
    }
}

/// Whether a meter matches a pattern: `*` matches any text, `?` one character, and `[ab]`, `[a-z]` or `[!a]` one
/// character from a set. A pattern with an unclosed set is compared literally.
pub fn matches(pattern: &str, meter: &str) -> bool {
    // Collapse `**` to `*`: `fnmatch` treats them alike, but the `glob` crate reads `**` as a recursive directory
    // wildcard.
    let mut collapsed = pattern.to_owned();
    while collapsed.contains("**") {
        collapsed = collapsed.replace("**", "*");
    }
    match Pattern::new(&collapsed) {
        Ok(glob) => glob.matches(meter),
        Err(_) => pattern == meter,
    }
}

/// Whether a pattern may match a meter named `name.*`. It considers only the text before the first wildcard, so false
/// positives are possible but false negatives are not.
pub fn may_match_below(pattern: &str, name: &str) -> bool {
    let prefix = format!("{name}.");
    match pattern.split_once(['*', '?', '[']) {
        // For `raid`, the wildcard may come before the dot, as in `ra*`, or after it, as in `raid.disk*`.
        Some((literal_start, _)) => {
            prefix.starts_with(literal_start) || literal_start.starts_with(&prefix)
        }
        // Without a wildcard, the pattern must itself be such a name, as `raid.disk` is.
        None => pattern.len() > prefix.len() && pattern.starts_with(&prefix),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn filter(meters: &[&str]) -> Result<MeterFilter, FilterError> {
        let meters: Vec<String> = meters.iter().map(|meter| (*meter).to_owned()).collect();
        MeterFilter::new(&meters)
    }

    #[test]
    fn patterns_match_like_fnmatch() {
        for (pattern, meter, expected) in [
            ("cpu", "cpu", true),
            ("cpu", "cpu_util", false),
            ("cpu", "CPU", false),
            ("storage_gateway.*", "storage_gateway.rtt", true),
            ("storage_gateway.*", "storage_gateway.", true),
            ("storage_gateway.*", "storage_gateway", false),
            ("storage_gateway.*", "storage_connectivity", false),
            ("*", "", true),
            ("*", "anything.at.all", true),
            ("*.rtt", "storage_gateway.rtt", true),
            ("*.rtt", "storage_gateway.rtt.max", false),
            ("a*b*c", "a__b__b__c", true),
            ("a*b*c", "a__c__b", false),
            ("**", "x", true),
            ("disk.?", "disk.a", true),
            ("disk.?", "disk.", false),
            ("disk.[ab]", "disk.b", true),
            ("disk.[!ab]", "disk.b", false),
            ("disk.[!ab]", "disk.c", true),
            ("disk.[a-c]", "disk.b", true),
            ("disk.[a-c]", "disk.d", false),
            ("disk.[]]", "disk.]", true),
            ("disk.[a", "disk.[a", true),
            ("", "", true),
            ("", "x", false),
        ] {
            assert_eq!(matches(pattern, meter), expected, "{pattern:?} {meter:?}");
        }
    }

    #[test]
    fn exclusions_take_precedence_and_exclusion_only_lists_select_the_rest() {
        for (meters, meter, wanted, excluded) in [
            (&["a", "b.*"][..], "a", true, false),
            (&["a", "b.*"], "b.c", true, false),
            (&["a", "b.*"], "c", false, false),
            (&["*"], "c", true, false),
            (&["!a"], "a", false, true),
            (&["!a"], "b", true, false),
            (&["!a.*"], "a.b", false, true),
            (&["*", "!a"], "a", false, true),
            (&["*", "!a"], "b", true, false),
        ] {
            let filter = filter(meters).unwrap();
            assert_eq!(filter.wants(meter), wanted, "{meters:?} {meter}");
            assert_eq!(
                filter.excludes_by_name(meter),
                excluded,
                "{meters:?} {meter}"
            );
        }
    }

    #[test]
    fn may_want_considers_meters_under_a_prefix() {
        for (meters, wanted) in [
            (&["raid"][..], true),
            (&["raid.*"], true),
            (&["raid.wear"], true),
            (&["r*"], true),
            (&["*.wear"], true),
            (&["*"], true),
            (&["!raid"], true),
            (&["!raid.*"], true),
            (&["!raid.wear"], true),
            (&["!raid*"], false),
            (&["*", "!raid*"], false),
            (&["raid2"], false),
            (&["rai"], false),
            (&["raid."], false),
            (&["raid2.*"], false),
            (&["storage*"], false),
        ] {
            assert_eq!(
                filter(meters).unwrap().may_want("raid"),
                wanted,
                "{meters:?}"
            );
        }
    }

    #[test]
    fn contradictory_meter_lists_are_rejected() {
        for (meters, error) in [
            (&[][..], FilterError::Nothing),
            (&["a", ""], FilterError::EmptyName),
            (&["!"], FilterError::EmptyName),
            (&["a", "!b"], FilterError::Mixed),
            (&["*", "a"], FilterError::BesideWildcard),
        ] {
            assert_eq!(filter(meters), Err(error), "{meters:?}");
        }
    }

    #[test]
    fn many_wildcards_do_not_take_exponential_time() {
        assert!(!matches(&"*a".repeat(200), &"a".repeat(150)));
        assert!(!matches(
            &format!("{}b", "*a".repeat(200)),
            &"a".repeat(2000)
        ));
    }

    proptest! {
        #[test]
        fn may_match_below_has_no_false_negatives(pattern in "[ab.*?]{0,6}", name in "[ab]{1,3}", rest in "[ab.]{1,3}") {
            let is_denied = !may_match_below(&pattern, &name);
            let meter = format!("{name}.{rest}");
            prop_assert!(!is_denied || !matches(&pattern, &meter));
        }

        #[test]
        fn literal_pattern_matches_only_itself(a in "[a-z.]{0,8}", b in "[a-z.]{0,8}") {
            prop_assert_eq!(matches(&a, &b), a == b);
        }

        #[test]
        fn star_matches_any_text(a in "[a-z.]{0,8}", b in any::<String>(), c in "[a-z.]{0,8}") {
            let pattern = format!("{a}*{c}");
            let meter = format!("{a}{b}{c}");
            prop_assert!(matches(&pattern, &meter));
        }

        #[test]
        fn arbitrary_patterns_never_panic(pattern in "[*?a\\[\\]!-]{0,12}", meter in "[a!\\[\\]-]{0,12}") {
            matches(&pattern, &meter);
        }
    }
}
