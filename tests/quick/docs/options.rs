//! Generates the reference of configuration options, and checks that of the pipeline's keys.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use ceilometer_ha::config::options::OPTIONS;
use ceilometer_ha::config::pipeline::{KEYS, SINK_KEYS, SOURCE_KEYS};
use ceilometer_ha::config::spec::{OptionSpec, Reload};

use super::{assert_generated, code_list, read};

/// Builds a Markdown list with one item per configuration section. `describe` turns a section's options into the item's
/// text; sections with an empty text are omitted.
fn list_by_section(describe: impl Fn(&[&OptionSpec]) -> String) -> String {
    let mut groups: Vec<&str> = Vec::new();
    for spec in OPTIONS {
        if !groups.contains(&spec.group) {
            groups.push(spec.group);
        }
    }
    let mut list = String::new();
    for group in groups {
        let options = Vec::from_iter(OPTIONS.iter().filter(|spec| spec.group == group));
        let text = describe(&options);
        if !text.is_empty() {
            writeln!(list, "- `[{group}]`: {text}").unwrap();
        }
    }
    list
}

fn restart_options(options: &[&OptionSpec]) -> String {
    let needs_restart = |spec: &&&OptionSpec| matches!(spec.reload, Reload::Restart);
    let names = Vec::from_iter(options.iter().filter(needs_restart).map(|spec| spec.name));
    match names.len() == options.len() {
        true => "all options".to_owned(),
        false => code_list(names),
    }
}

/// Lists the deprecated sections and names of all options. The replacements are omitted, because each deprecation
/// warning names them.
fn deprecated_names() -> String {
    let (mut sections, mut names) = (BTreeSet::new(), BTreeSet::new());
    for spec in OPTIONS {
        for &(group, name) in spec.deprecated {
            if group != spec.group {
                sections.insert(format!("[{group}]"));
            }
            if name != spec.name {
                names.insert(name);
            }
        }
    }
    let (sections, names) = (code_list(sections), code_list(names));
    format!("- Sections: {sections}\n- Names: {names}\n")
}

#[test]
fn documented_restart_options_and_deprecated_names_match_the_code() {
    assert_generated(
        "docs/reference/configuration.md",
        &[
            ("restart", list_by_section(restart_options)),
            ("deprecated", deprecated_names()),
        ],
    );
}

#[test]
fn every_key_of_the_pipeline_is_explained_once() {
    let document = read("docs/reference/pipeline.md");
    for (heading, keys) in [
        ("\n## Top level\n", &KEYS[..]),
        ("\n## Source\n", &SOURCE_KEYS),
        ("\n## Sink\n", &SINK_KEYS),
    ] {
        let (_, part) = document.split_once(heading).unwrap();
        let part = part.split("\n## ").next().unwrap();
        let rows = part.lines().filter_map(|line| line.strip_prefix("| `"));
        let documented: Vec<&str> = rows
            .filter_map(|row| Some(row.split_once('`')?.0))
            .collect();
        assert_eq!(documented, keys, "{heading}");
    }
}
