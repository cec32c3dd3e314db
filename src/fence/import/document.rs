//! Recognizes what a YAML or JSON source holds, and unpacks Kubernetes manifests.
//!
//! The source holds an inventory of hosts, or a `FencingConfig`, which is how TripleO and InstanceHA list fence
//! devices. A `FencingConfig` may also be embedded in a Secret or a ConfigMap. The devices that are found go to the
//! import builder, which validates and collects them.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ha_support::files::decode_text;
use ha_support::text::find_line;

use super::builder::ImportBuilder;
use super::tree::{as_scalar, list_items, mapping_entries, text_of, value_of};
use super::{fencing_config, inventory};
use crate::problem::Problem;
use crate::yaml::{self, Node};

/// Keys, or ends of keys, that only a YAML or JSON source has.
const TYPICAL_KEYS: [&str; 6] = [
    "FencingConfig",
    "_address",
    "pm_addr",
    "apiVersion",
    "hosts",
    "driver_info",
];

/// Whether the text starts like JSON or YAML, or has one of [`TYPICAL_KEYS`] outside a comment.
pub(super) fn is_document(source: &str) -> bool {
    let start = source.trim_start().trim_start_matches(['[', ' ', '\n']);
    if start.starts_with('{') || start.starts_with("---\n") {
        return true;
    }
    source
        .lines()
        .filter(|line| line.contains(':') && !line.starts_with('#'))
        .any(|line| TYPICAL_KEYS.iter().any(|key| has_key(line, key)))
}

/// Whether the line has `key` followed by a colon, with at most quotes and spaces between them.
fn has_key(line: &str, key: &str) -> bool {
    let mut texts_after_key = line.split(key).skip(1);
    texts_after_key.any(|rest| rest.trim_start_matches(['"', '\'', ' ']).starts_with(':'))
}

pub(super) fn read(source: &str, builder: &mut ImportBuilder) -> Result<(), Problem> {
    let documents = parse(source)?;
    let manifests = find_manifests(&documents)?;
    if !manifests.is_empty() {
        return read_manifests(&manifests, builder);
    }
    match &documents[..] {
        [] => Ok(()),
        [root] => match fencing_config::find(root)? {
            Some(config) => fencing_config::read(config, builder),
            None => inventory::read(root, builder),
        },
        [_, second, ..] => Err(Problem::at(
            second.line,
            "only one YAML document is allowed",
        )),
    }
}

/// Returns the Kubernetes objects among the documents.
fn find_manifests(documents: &[Node]) -> Result<Vec<&Node>, Problem> {
    let mut manifests = Vec::new();
    for document in documents {
        if value_of(document, "apiVersion")?.is_some() {
            manifests.push(document);
            // `kubectl` wraps several objects in a list.
            if let Some(list) = value_of(document, "items")? {
                manifests.extend(list_items(list));
            }
        }
    }
    Ok(manifests)
}

/// Parses the YAML documents, with clearer errors for two common mistakes.
fn parse(source: &str) -> Result<Vec<Node>, Problem> {
    // With a no-break space after the colon, YAML would read the key and its value as one text, and the setting would
    // be lost.
    let is_not_comment = |line: &str| !line.trim_start().starts_with('#');
    if let Some(line) = find_line(source, ":\u{a0}", is_not_comment) {
        return Err(Problem::at(line, "a key must be followed by a plain space"));
    }

    // If parsing fails, a `//` comment is the likely cause, and makes for a clearer message.
    let is_slash_comment = |line: &str| line.trim_start().starts_with("//");
    yaml::read_imported(source).map_err(|problem| match find_line(source, "//", is_slash_comment) {
        Some(line) => Problem::at(line, "JSON has no comments; remove the line"),
        None => problem,
    })
}

/// A file in a Secret or a ConfigMap.
struct EmbeddedFile<'a> {
    /// `Secret` or `ConfigMap`.
    kind: &'a str,
    /// The file's name.
    key: &'a str,
    line: usize,
    text: String,
}

/// Reads the only `FencingConfig` in the manifests.
fn read_manifests(manifests: &[&Node], builder: &mut ImportBuilder) -> Result<(), Problem> {
    let mut config_files = Vec::new();
    for manifest in manifests {
        let files = embedded_files(manifest)?;
        config_files.extend(files.filter(|file| file.text.contains("FencingConfig")));
    }
    let config_file = match &config_files[..] {
        [only] => only,
        [] => {
            let message = "this Kubernetes manifest has no Secret with InstanceHA's FencingConfig; check its kind and data";
            return Err(Problem::of_file(message));
        }
        [first, second, ..] => {
            let message = format!("line {} also has a FencingConfig; remove one", first.line);
            return Err(Problem::at(second.line, message));
        }
    };
    let EmbeddedFile {
        kind,
        key,
        line,
        text,
    } = config_file;
    builder.record_format(format!("the key {key} of a Kubernetes {kind}"));
    builder.embedded_at_line = Some(*line);
    read_embedded_config(text, builder)
        .map_err(|problem| Problem::at(*line, format!("in {key}: {problem}")))
}

fn read_embedded_config(source: &str, builder: &mut ImportBuilder) -> Result<(), Problem> {
    let documents = parse(source)?;
    let [root] = &documents[..] else {
        return Err(Problem::of_file("expected one YAML document"));
    };
    match fencing_config::find(root)? {
        Some(config) => fencing_config::read(config, builder),
        None => Err(Problem::of_file("the key FencingConfig is missing")),
    }
}

/// The text files of a Secret or a ConfigMap. As in Kubernetes, `stringData` overrides `data`.
fn embedded_files(manifest: &Node) -> Result<impl Iterator<Item = EmbeddedFile<'_>>, Problem> {
    let kind = text_of(manifest, "kind")?;
    let mut files = BTreeMap::new();
    let sections: &[&str] = match kind {
        "Secret" => &["data", "stringData"],
        "ConfigMap" => &["data"],
        _ => &[],
    };
    for &section in sections {
        let is_base64 = kind == "Secret" && section == "data";
        let Some(section) = value_of(manifest, section)? else {
            continue;
        };
        for file in mapping_entries(section) {
            let key = &*file.key;
            let line = file.line;
            let mut text = as_scalar(&file.node).unwrap_or_default().to_owned();
            if is_base64 {
                text = decode_base64(text, line)?;
            }
            // The YAML parser would take a NUL for the end of the text.
            let text = text.replace('\0', "\u{fffd}");
            files.insert(
                key,
                EmbeddedFile {
                    kind,
                    key,
                    line,
                    text,
                },
            );
        }
    }
    Ok(files.into_values())
}

fn decode_base64(mut encoded: String, line: usize) -> Result<String, Problem> {
    encoded.retain(|character| !character.is_ascii_whitespace());
    let message =
        "a value under the Secret's data is not Base64; plain text belongs under stringData";
    let bytes = BASE64_STANDARD
        .decode(&encoded)
        .map_err(|_| Problem::at(line, message))?;
    Ok(decode_text(&bytes))
}
