//! Lists names in a message.
//!
//! Pure: no I/O and no clock.

/// Maximum number of instances named in a message.
const NAMES_MAX: usize = 5;

pub(crate) fn name_list(names: &[&str]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
