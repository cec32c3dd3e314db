//! Loads the configuration examples of the manual and of the shipped files.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use ha_agent::pollsters;
use ha_config::options::OPTIONS;
use ha_config::{ConfigText, Scope, pipeline};
use serde_json::Value;

use super::{documents, read};

/// A fenced block of a document.
struct Block {
    language: String,
    /// The rest of the opening line, after the language.
    words: String,
    text: String,
    line: usize,
}

/// Every fenced block, in order, without the indentation of a surrounding list.
fn blocks(document: &str) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    let (mut is_open, mut indent) = (false, "");
    let text = read(document);
    for (index, line) in text.lines().enumerate() {
        match (line.trim_start().strip_prefix("```"), is_open) {
            (Some(info), false) => {
                let (language, words) = info.split_once(' ').unwrap_or((info, ""));
                blocks.push(Block {
                    language: language.to_owned(),
                    words: words.to_owned(),
                    text: String::new(),
                    line: index + 1,
                });
                (is_open, indent) = (true, line.split('`').next().unwrap());
            }
            (Some(_), true) => is_open = false,
            (None, true) => {
                let line = line.strip_prefix(indent).unwrap_or(line);
                writeln!(blocks.last_mut().unwrap().text, "{line}").unwrap();
            }
            (None, false) => {}
        }
    }
    assert!(!is_open, "{document} has an unclosed code block");
    blocks
}

/// Whether the text of a code block sets a known option or defines a pipeline.
fn looks_like_configuration(text: &str) -> bool {
    let is_ini = text.lines().any(|line| {
        let name = line
            .trim_start_matches('#')
            .split('=')
            .next()
            .unwrap_or_default();
        line.contains('=') && OPTIONS.iter().any(|spec| spec.name == name.trim())
    });
    is_ini
        || text
            .lines()
            .any(|line| matches!(line.trim_end(), "sources:" | "sinks:"))
}

fn pipeline_context(strict: bool) -> pipeline::Against {
    // The example plug-ins of docs/guide/plugins.md and the shipped configuration.
    let plugins = ["load", "entropy"];
    let known = pollsters::TABLE.iter().flat_map(|entry| entry.meters);
    let known = known.map(|meter| meter.name.as_ref());
    let meters = pipeline::KnownMeters::new(known, plugins);
    pipeline::Against {
        meters,
        strict,
        collectors: vec!["127.0.0.1:4953".to_owned()],
        topic: "metering_ha".to_owned(),
    }
}

/// The placeholder for the secret that each site generates.
const PLACEHOLDER: &str = "the-same-48-hex-digits-on-every-host";

fn load_ini(document: &str, text: &str) {
    let file = ConfigText {
        path: PathBuf::from(document),
        text: text.replace(PLACEHOLDER, "0f1e2d3c4b5a69788796a5b4c3d2e1f0"),
    };
    match ha_config::load(Scope::Everything, &[file], &[], "host", true) {
        Ok(loaded) => assert_eq!(loaded.warnings, [], "{document}:\n{text}"),
        Err(problems) => panic!("{problems}\n{text}"),
    }
}

fn load_yaml(document: &str, text: &str) {
    match pipeline::parse(Path::new(document), text, &pipeline_context(true)) {
        Ok((_, warnings)) => assert_eq!(warnings, [], "{document}:\n{text}"),
        Err(problems) => panic!("{problems}\n{text}"),
    }
}

fn load_hosts(document: &str, text: &str) {
    let mut list = pollsters::hosts::list::List::default();
    let problems = list.read_file(Path::new(document), text);
    assert_eq!(problems, [], "{document}:\n{text}");
    assert!(list.targets().count() > 0, "{document}:\n{text}");
}

/// Marks a code block that the test must not load. The marker goes after the language: ```` ```ini excerpt ````.
const EXCERPT: &str = "excerpt";

#[test]
fn configuration_examples_load_without_warnings() {
    let mut seen = BTreeMap::from([("ini", 0), ("yaml", 0), ("hosts", 0)]);
    for document in documents() {
        for block in blocks(&document) {
            let place = format!("{document}:{}", block.line);
            assert!(
                matches!(&*block.words, "" | EXCERPT),
                "{place}: {}",
                block.words
            );
            let load = match &*block.language {
                _ if block.words == EXCERPT => continue,
                "ini" => load_ini,
                "yaml" => load_yaml,
                "hosts" => load_hosts,
                "conf" | "yml" | "cfg" | "toml" => {
                    panic!("{place}: call it ini, yaml or hosts, so that it is loaded")
                }
                _ => {
                    let text = &block.text;
                    assert!(!looks_like_configuration(text), "{place} is configuration");
                    continue;
                }
            };
            load(&place, &block.text);
            *seen.get_mut(&*block.language).unwrap() += 1;
        }
    }
    assert!(
        seen.values().all(|count| *count > 0),
        "a kind of configuration has no example: {seen:?}"
    );
}

#[test]
fn playbook_examples_set_existing_variables_and_valid_options() {
    let defaults = read("packaging/ansible/roles/ceilometer_ha/defaults/main.yml");
    let mut loaded = 0;
    for document in documents() {
        let is_playbook = |it: &Block| it.language == "yaml" && it.text.contains("ceilometer_ha_");
        for block in blocks(&document).into_iter().filter(is_playbook) {
            let place = format!("{document}:{}", block.line);
            let variables: BTreeMap<String, Value> = serde_saphyr::from_str(&block.text)
                .unwrap_or_else(|error| panic!("{place}: {error}"));
            for name in variables.keys() {
                let exists = defaults.contains(&format!("{name}: "));
                assert!(exists, "{place}: the playbook has no variable {name}");
            }
            if let Some(options) = variables.get("ceilometer_ha_options") {
                load_ini(&place, &as_playbook_writes(options));
                loaded += 1;
            }
        }
    }
    assert!(loaded > 0, "no example sets ceilometer_ha_options");
}

/// Converts `ceilometer_ha_options` to INI, without the values that are Ansible templates.
fn as_playbook_writes(sections: &Value) -> String {
    let mut ini = String::new();
    for (section, options) in sections.as_object().unwrap() {
        writeln!(ini, "[{section}]").unwrap();
        for (name, value) in options.as_object().unwrap() {
            let value = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            if !value.contains("{{") {
                writeln!(ini, "{name} = {value}").unwrap();
            }
        }
    }
    ini
}

#[test]
fn commented_out_examples_in_shipped_files_load_without_warnings() {
    let yaml = uncommented(&read("pipeline_ha.yaml"), |line| {
        line.starts_with([' ', '-'])
            && (line.contains(": ") || line.ends_with(':') || line.trim_start().starts_with("- "))
    });
    assert!(yaml.contains("\n    - name: ha_outside\n"), "{yaml}");
    load_yaml("pipeline_ha.yaml", &yaml);
    let ini = uncommented(&read("ceilometer_ha.conf"), |line| {
        let name = line.split(" =").next().unwrap_or_default();
        let is_option = |name: &str| OPTIONS.iter().any(|spec| spec.name == name);
        // An option and its `*_file` variant cannot both be set.
        let is_file_variant = name.strip_suffix("_file").is_some_and(is_option);
        line.contains(" =") && is_option(name) && !is_file_variant
    });
    load_ini("ceilometer_ha.conf", &ini);
}

/// Removes the `#` from each comment line that `is_sample` accepts.
fn uncommented(text: &str, is_sample: fn(&str) -> bool) -> String {
    let line = |line: &str| {
        let indent = line.len() - line.trim_start().len();
        let bare = line
            .trim_start()
            .strip_prefix('#')
            .map(|bare| bare.strip_prefix(' ').unwrap_or(bare));
        match bare {
            Some(bare) if is_sample(bare) => format!("{}{bare}\n", &line[..indent]),
            _ => format!("{line}\n"),
        }
    };
    text.lines().map(line).collect()
}

#[test]
fn examples_contain_no_secret_that_could_be_copied() {
    for document in documents() {
        for block in blocks(&document) {
            for (key, _) in block.text.lines().filter_map(|line| line.split_once('=')) {
                assert!(
                    !["telemetry_secret", "token"].contains(&key.trim()),
                    "{document}:{}: generate the secret instead",
                    block.line
                );
            }
        }
    }
}
