//! Generates the reference of configuration options, and checks that of the pipeline's keys.

use std::fmt::Write as _;

use ha_config::options::OPTIONS;
use ha_config::pipeline::{KEYS, SINK_KEYS, SOURCE_KEYS};
use ha_config::spec::{OptionSpec, Reload};

use super::{assert_generated, code, code_list, markdown, read};

#[test]
fn documented_options_match_the_code() {
    let (mut index, mut entries, mut restarts) = (Vec::new(), String::new(), String::new());
    for options in sections() {
        let group = options[0].group;
        index.push(format!("[`[{group}]`](#{})", group.to_lowercase()));
        writeln!(entries, "\n## [{group}]").unwrap();
        entries.extend(options.iter().map(|spec| entry(spec)));
        restarts.extend(restart_item(&options));
    }
    let reference = format!("Sections: {}.\n{entries}", index.join(", "));
    assert_generated("docs/reference/options.md", &[("options", reference)]);
    assert_generated("docs/reference/configuration.md", &[("restart", restarts)]);
}

/// The options of each section. Several structs can contribute to one section.
fn sections() -> Vec<Vec<&'static OptionSpec>> {
    let mut sections: Vec<Vec<&OptionSpec>> = Vec::new();
    for spec in OPTIONS {
        match sections.iter_mut().find(|it| it[0].group == spec.group) {
            Some(section) => section.push(spec),
            None => sections.push(vec![spec]),
        }
    }
    sections
}

fn entry(spec: &OptionSpec) -> String {
    let mut facts = vec![format!("Value: {}.", markdown(&spec.allowed_values()))];
    if !spec.default.is_empty() {
        facts.push(format!("Default: {}.", code(spec.default)));
    }
    if spec.reload == Reload::Restart {
        facts.push("Needs a restart.".to_owned());
    }
    if !spec.deprecated.is_empty() {
        let names = spec.deprecated.iter();
        let names = names.map(|(group, name)| format!("[{group}] {name}"));
        facts.push(format!("Formerly {}.", code_list(names)));
    }
    let (name, help, facts) = (spec.name, markdown(spec.help), facts.join(" "));
    format!("\n### {name}\n\n{help}\n\n{facts}\n")
}

/// A list item with those of a section's options that need a restart, if any do.
fn restart_item(options: &[&OptionSpec]) -> Option<String> {
    let restarting = options.iter().filter(|spec| spec.reload == Reload::Restart);
    let names = Vec::from_iter(restarting.map(|spec| spec.name));
    let names = match names.len() {
        0 => return None,
        count if count == options.len() => "all options".to_owned(),
        _ => code_list(names),
    };
    Some(format!("- `[{}]`: {names}\n", options[0].group))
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
