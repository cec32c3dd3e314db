//! Checks that the sections, options and playbook variables that messages and the manual name exist.

use std::collections::BTreeSet;

use ha_config::options::OPTIONS;

use super::links::prose;
use super::{documents, files_below, read};

/// Sections in the files of Nova, Cinder, Ceph and MariaDB.
const FOREIGN_SECTIONS: [&str; 8] = [
    "client",
    "conductor",
    "global",
    "keystone_authtoken",
    "mysqld",
    "notifications",
    "oslo_messaging_notifications",
    "service_user",
];

fn is_name_part(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// Returns each `[section]` or `[section] some_option` that no option matches.
fn unknown_options(text: &str) -> Vec<String> {
    let known = || {
        OPTIONS
            .iter()
            .flat_map(|it| it.deprecated.iter().copied().chain([(it.group, it.name)]))
    };
    let mut unknown = Vec::new();
    for (at, _) in text
        .match_indices('[')
        .filter(|(at, _)| text[..*at].ends_with([' ', '`', '(']))
    {
        let Some((section, rest)) = text[at + 1..].split_once(']') else {
            continue;
        };
        let is_section = section == "DEFAULT"
            || section.len() > 2
                && section
                    .chars()
                    .all(|it| it.is_ascii_lowercase() || it == '_');
        if !is_section || rest.starts_with(['(', '[']) || FOREIGN_SECTIONS.contains(&section) {
            continue;
        }
        let word = rest
            .strip_prefix(' ')
            .and_then(|it| it.split(|it| !is_name_part(it)).next());
        let option = word.filter(|it| it.contains('_'));
        if !known().any(|(group, name)| group == section && option.is_none_or(|it| it == name)) {
            unknown.push(format!("[{section}] {}", option.unwrap_or_default()));
        }
    }
    unknown
}

/// The string literals of a source file, without its tests.
fn messages(source: &str) -> String {
    let code = source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap()
        .replace("\\\n", "")
        .replace("\\\"", "");
    let literals = code.lines().flat_map(|it| it.split('"').skip(1).step_by(2));
    Vec::from_iter(literals).join("\n ")
}

#[test]
fn advice_names_only_existing_sections_and_options() {
    assert_eq!(
        unknown_options("use [notify], `[decider] mail_too` or [decider] mail_to; see [it](x)"),
        ["[notify] ", "[decider] mail_too"]
    );
    let pages = documents().into_iter().map(|it| (prose(&read(&it)), it));
    // The configuration's own messages also describe its syntax, and options that only Ceilometer has.
    let sources = files_below("src").into_iter().filter(|file| {
        let is_test = file.ends_with("tests.rs") || file.contains("/tests/");
        file.ends_with(".rs") && !is_test && !file.starts_with("src/config/")
    });
    let mut unknown = Vec::new();
    for (text, file) in pages.chain(sources.map(|it| (messages(&read(&it)), it))) {
        unknown.extend(
            unknown_options(&text)
                .iter()
                .map(|it| format!("{file}: {it}")),
        );
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
}

#[test]
fn the_manual_names_only_existing_variables_and_metrics() {
    let names = |file: &String| {
        let text = String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned();
        let words = text
            .split(|it| !is_name_part(it))
            .filter(|it| it.starts_with("ceilometer_ha_") && !it.ends_with('_'));
        Vec::from_iter(words.map(str::to_owned))
    };
    let files = ["src", "packaging"].map(files_below).concat();
    let mut known = BTreeSet::from_iter(
        files
            .iter()
            .filter(|it| !it.ends_with(".md"))
            .flat_map(names),
    );
    // The playbook composes the names of its database accounts.
    known.extend(["reader", "collector", "decider"].map(|it| format!("ceilometer_ha_{it}")));
    // The changelog names the variables that it removes.
    let changelog = read("CHANGELOG.md");
    let is_removed = |name: &String| changelog.contains(&format!("`{name}` is removed"));
    known.extend(
        names(&"CHANGELOG.md".to_owned())
            .into_iter()
            .filter(is_removed),
    );
    let named = BTreeSet::from_iter(documents().iter().flat_map(names));
    assert!(named.len() > 50, "{named:?}");
    assert_eq!(&named - &known, BTreeSet::new());
}
