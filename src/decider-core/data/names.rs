//! Lists names in a message.

use ha_model::Name;

/// Maximum number of instances or hosts named in a message.
const NAMES_MAX: usize = 5;

/// Like [`short_list`], for names that others have chosen.
pub(crate) fn name_list(names: &[&str]) -> String {
    let names: Vec<String> = names.iter().map(|name| Name(name).to_string()).collect();
    short_list(&names)
}

/// Joins the first few items with commas, and counts the others.
pub(crate) fn short_list(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
