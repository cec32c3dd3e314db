//! Finds the closest known name to a misspelt one, by edit distance.
//!
//! Pure: no I/O and no clock.

/// Longer names are not compared: no option is half as long, and the work grows with the square of
/// the length. What is lost is a suggestion.
const NAME_CHARS_MAX: usize = 64;

/// The candidate with the fewest typing slips between it and `name`, if they are few enough for the
/// two to be the same word: a third of its letters, two at least.
pub(crate) fn nearest<'a>(
    name: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    all_nearest(name, candidates).into_iter().next()
}

/// All candidates that have as few slips as that one, each once.
pub(crate) fn all_nearest<'a>(
    name: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Vec<&'a str> {
    let count = name.chars().take(NAME_CHARS_MAX + 1).count();
    if count > NAME_CHARS_MAX {
        return Vec::new();
    }
    let wanted = name.replace('-', "_").to_ascii_lowercase();
    let mut fewest = (count / 3).max(2);
    let mut found: Vec<&str> = Vec::new();
    for candidate in candidates {
        if candidate.len().abs_diff(count) > fewest || found.contains(&candidate) {
            continue;
        }
        let slips = strsim::osa_distance(&wanted, &candidate.to_ascii_lowercase());
        if slips > fewest || slips >= candidate.len() {
            continue;
        }
        if slips < fewest {
            found.clear();
            fewest = slips;
        }
        found.push(candidate);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: &[&str] = &["ping_count", "ping_timeout", "ping_interval", "cluster"];

    #[test]
    fn slips_of_the_finger_are_understood() {
        for (typed, meant) in [
            ("png_count", Some("ping_count")),
            ("ping_cuont", Some("ping_count")),
            ("ping-count", Some("ping_count")),
            ("PING_COUNT", Some("ping_count")),
            ("Ping-Tmeout", Some("ping_timeout")),
            ("ping_timeuot", Some("ping_timeout")),
            ("clutser", Some("cluster")),
            ("instance_name_template", None),
            ("x", None),
            ("", None),
        ] {
            assert_eq!(nearest(typed, KNOWN.iter().copied()), meant, "{typed:?}");
        }
    }

    #[test]
    fn names_that_are_as_near_are_all_told() {
        let near = all_nearest("ping_tim", ["ping_time", "other", "ping_tin", "ping_time"]);
        assert_eq!(near, ["ping_time", "ping_tin"]);
    }

    #[test]
    fn a_name_without_end_costs_nothing() {
        assert_eq!(nearest(&"p".repeat(1 << 20), KNOWN.iter().copied()), None);
    }
}
