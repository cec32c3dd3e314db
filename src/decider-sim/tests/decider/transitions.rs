//! Checks that the core changes the safety fields of an incident only through their named transitions.

use std::fs;
use std::path::{Path, PathBuf};

const SAFETY_FIELDS: &[&str] = &[
    "fence",
    "fenced_at",
    "fenced_by",
    "fenced_boot_id",
    "is_switched_off",
    "found_off_at",
    "levels_off",
    "blocklist",
    "boot_risks",
];

/// What may follow a field to change it, without white space.
const CHANGES: &str = "= |= &= .as_mut( .clear( .clone_from( .extend( .get_or_insert .insert( .iter_mut( .pop( .push( \
    .remove( .replace( .retain( .take";

#[test]
fn only_transitions_assign_the_safety_fields() {
    let core = Path::new(env!("CARGO_MANIFEST_DIR")).join("../decider-core");
    let mut changing_files = Vec::new();
    for path in source_files(&core) {
        let text = fs::read_to_string(&path).unwrap();
        if changes_safety_field(&text) {
            changing_files.push(path.strip_prefix(&core).unwrap().to_owned());
        }
    }
    assert_eq!(changing_files, [Path::new("data/transitions.rs")]);
}

fn changes_safety_field(text: &str) -> bool {
    let mut owners = vec!["incident", "updated"];
    if text.contains("impl Incident {") {
        owners.push("self");
    }
    let code: String = text.split_whitespace().collect();
    let is_changed = |place: &str| {
        code.match_indices(place).any(|(start, _)| {
            let rest = &code[start + place.len()..];
            let is_longer_name = rest.starts_with(|next: char| next == '_' || next.is_lowercase());
            let is_borrowed = code[..start].ends_with("&mut") && !is_longer_name;
            let is_assigned = CHANGES.split(' ').any(|change| rest.starts_with(change));
            is_borrowed || (is_assigned && !rest.starts_with("==") && !rest.starts_with("=>"))
        })
    };
    SAFETY_FIELDS.iter().any(|field| {
        owners
            .iter()
            .any(|owner| is_changed(&format!("{owner}.{field}")))
    })
}

fn source_files(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("tests") {
            files.extend(source_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}
