//! Finds the closest known name to a misspelt one, by edit distance.
//!
//! Pure: no I/O and no clock.

/// Maximum length of a name for which a suggestion is computed, because the comparison takes quadratic time. The limit
/// is more than twice the length of any option name.
const NAME_CHARS_MAX: usize = 64;

/// Returns the candidate with the smallest edit distance to `name`. The distance may be at most a third of the name's
/// length or 2, whichever is greater.
pub fn nearest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    all_nearest(name, candidates).into_iter().next()
}

/// Like [`nearest`], but returns all distinct candidates that tie for the smallest distance.
pub fn all_nearest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let name_length = name.chars().take(NAME_CHARS_MAX + 1).count();
    if name_length > NAME_CHARS_MAX {
        return Vec::new();
    }
    let normalised_name = name.replace('-', "_").to_ascii_lowercase();
    let mut best_distance = (name_length / 3).max(2);
    let mut best_candidates: Vec<&str> = Vec::new();
    for candidate in candidates {
        // The difference in length is a cheap lower bound of the distance.
        if candidate.len().abs_diff(name_length) > best_distance
            || best_candidates.contains(&candidate)
        {
            continue;
        }
        let distance = strsim::osa_distance(&normalised_name, &candidate.to_ascii_lowercase());
        // Without this test, a short candidate would be suggested although it has nothing in common with the name.
        let is_unrelated = distance >= candidate.len();
        if distance > best_distance || is_unrelated {
            continue;
        }
        if distance < best_distance {
            best_candidates.clear();
            best_distance = distance;
        }
        best_candidates.push(candidate);
    }
    best_candidates
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: &[&str] = &["ping_count", "ping_timeout", "ping_interval", "cluster"];

    #[test]
    fn common_typos_match_the_intended_name() {
        for (typed, intended) in [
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
            assert_eq!(nearest(typed, KNOWN.iter().copied()), intended, "{typed:?}");
        }
    }

    #[test]
    fn all_equally_close_names_are_returned() {
        let near = all_nearest("ping_tim", ["ping_time", "other", "ping_tin", "ping_time"]);
        assert_eq!(near, ["ping_time", "ping_tin"]);
    }

    #[test]
    fn overlong_name_gets_no_suggestion() {
        assert_eq!(nearest(&"p".repeat(1 << 20), KNOWN.iter().copied()), None);
    }
}
