//! Checks that the options and playbook variables of each release can still be set, unless the changelog says
//! that a variable is removed.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use ceilometer_ha::config::lookup;

use crate::releases::released_lines;

#[test]
fn every_released_option_and_keyword_is_still_accepted() {
    let mut missing = released_lines("options.txt");
    missing.retain(|line| {
        let words = Vec::from_iter(line.split(' '));
        let option = lookup::find_by_any_name(words[0], words[1]);
        option.is_none_or(|(spec, _)| words[2..].iter().any(|word| !spec.words.contains(word)))
    });
    assert_eq!(missing, BTreeSet::new());
}

#[test]
fn every_released_playbook_variable_is_still_read_or_named_as_removed() {
    let playbook = code_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/ansible"));
    let mut missing = released_lines("playbook-variables.txt");
    // A definition keeps its colon and so does not count: a default that nothing reads has no effect.
    for word in playbook.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)) {
        missing.remove(word);
    }
    let changelog = include_str!("../../CHANGELOG.md");
    missing.retain(|name| !changelog.contains(&format!("`{name}` is removed")));
    assert_eq!(missing, BTreeSet::new());
}

/// The YAML files, templates and plug-ins below a path, without comment lines.
fn code_in(path: &Path) -> String {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries.map(|it| code_in(&it.unwrap().path())).collect();
    }
    let extension = path.extension().and_then(|it| it.to_str());
    if !matches!(extension, Some("yml" | "j2" | "py")) {
        return String::new();
    }
    fs::read_to_string(path)
        .unwrap()
        .split_inclusive('\n')
        .filter(|line| !line.trim_start().starts_with('#'))
        .collect()
}
