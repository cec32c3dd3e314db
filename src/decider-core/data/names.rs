//! Lists names in a message.

/// Maximum number of instances or hosts named in a message.
const NAMES_MAX: usize = 5;

/// Joins the first few names with commas, and counts the others.
pub(crate) fn name_list(names: &[&str]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
