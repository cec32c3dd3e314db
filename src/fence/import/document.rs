//! Recognizes what a YAML or JSON source holds, and unpacks Kubernetes manifests.
//!
//! The source is a file from which fence devices are imported. It holds an inventory of hosts, or a `FencingConfig`,
//! which is how TripleO and InstanceHA list fence devices. A `FencingConfig` may also be embedded in a Secret or a
//! ConfigMap. The devices that are found go to the ledger, which validates and collects them.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ha_support::text::find_line;

use super::ledger::Ledger;
use super::tree::{child, children, items, scalar, text};
use super::{fencing_config, inventory};
use crate::problem::Problem;
use crate::yaml::{self, Node};

/// Keys that only a YAML or JSON source has.
const MARKERS: [&str; 6] = [
    "FencingConfig",
    "_address",
    "pm_addr",
    "apiVersion",
    "hosts",
    "driver_info",
];

/// Whether the text starts like JSON or YAML, or has a marker as a key outside a comment.
pub(super) fn is_document(source: &str) -> bool {
    let start = source.trim_start().trim_start_matches(['[', ' ', '\n']);
    if start.starts_with('{') || start.starts_with("---\n") {
        return true;
    }
    source
        .lines()
        .filter(|line| line.contains(':') && !line.starts_with('#'))
        .any(|line| MARKERS.iter().any(|marker| has_key(line, marker)))
}

/// Whether the line has `key` followed by a colon, with at most quotes and spaces between them.
fn has_key(line: &str, key: &str) -> bool {
    let mut texts_after_key = line.split(key).skip(1);
    texts_after_key.any(|rest| rest.trim_start_matches(['"', '\'', ' ']).starts_with(':'))
}

pub(super) fn read(source: &str, ledger: &mut Ledger) -> Result<(), Problem> {
    let documents = parse(source)?;
    let mut manifests = Vec::new();
    for document in &documents {
        if child(document, "apiVersion")?.is_some() {
            manifests.push(document);
            // `kubectl` wraps several objects in a list.
            if let Some(list) = child(document, "items")? {
                manifests.extend(items(list));
            }
        }
    }
    if !manifests.is_empty() {
        return read_manifests(&manifests, ledger);
    }
    match &documents[..] {
        [] => Ok(()),
        [root] => match fencing_config::find(root)? {
            Some(config) => fencing_config::read(config, ledger),
            None => inventory::read(root, ledger),
        },
        [_, second, ..] => Err(Problem::at(
            second.line,
            "only one YAML document is allowed",
        )),
    }
}

fn parse(source: &str) -> Result<Vec<Node>, Problem> {
    // With a no-break space after the colon, YAML would read the key and its value as one text, and the setting would
    // be lost.
    let is_not_comment = |line: &str| !line.trim_start().starts_with('#');
    if let Some(line) = find_line(source, ":\u{a0}", is_not_comment) {
        return Err(Problem::at(line, "a key must be followed by a plain space"));
    }

    // If parsing fails, a `//` comment is the likely cause, and makes for a clearer message.
    let is_slash_comment = |line: &str| line.trim_start().starts_with("//");
    yaml::read_foreign(source).map_err(|problem| match find_line(source, "//", is_slash_comment) {
        Some(line) => Problem::at(line, "JSON has no comments; remove the line"),
        None => problem,
    })
}

/// A file in a Secret or a ConfigMap.
struct EmbeddedFile<'a> {
    kind: &'a str,
    key: &'a str,
    line: usize,
    text: String,
}

/// Reads the only `FencingConfig` in the manifests.
fn read_manifests(manifests: &[&Node], ledger: &mut Ledger) -> Result<(), Problem> {
    let mut config_files = Vec::new();
    for manifest in manifests {
        config_files
            .extend(embedded_files(manifest)?.filter(|file| file.text.contains("FencingConfig")));
    }
    let packed = match &config_files[..] {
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
    } = packed;
    ledger.record_format(format!("the key {key} of a Kubernetes {kind}"));
    ledger.embedded_at_line = Some(*line);
    read_embedded_config(text, ledger)
        .map_err(|problem| Problem::at(*line, format!("in {key}: {problem}")))
}

fn read_embedded_config(source: &str, ledger: &mut Ledger) -> Result<(), Problem> {
    let documents = parse(source)?;
    let [root] = &documents[..] else {
        return Err(Problem::of_file("expected one YAML document"));
    };
    match fencing_config::find(root)? {
        Some(config) => fencing_config::read(config, ledger),
        None => Err(Problem::of_file("the key FencingConfig is missing")),
    }
}

/// The text files of a Secret or a ConfigMap. As in Kubernetes, `stringData` overrides `data`.
fn embedded_files(manifest: &Node) -> Result<impl Iterator<Item = EmbeddedFile<'_>>, Problem> {
    let kind = text(manifest, "kind")?;
    let mut files = BTreeMap::new();
    let sections: &[&str] = match kind {
        "Secret" => &["data", "stringData"],
        "ConfigMap" => &["data"],
        _ => &[],
    };
    for &section in sections {
        let is_base64 = kind == "Secret" && section == "data";
        let Some(section) = child(manifest, section)? else {
            continue;
        };
        for file in children(section) {
            let key = &*file.key;
            let line = file.line;
            let mut text = scalar(&file.node).unwrap_or_default().to_owned();
            if is_base64 {
                text = decode_base64(text, line)?;
            }
            // The YAML parser would take a NUL for the end of the text.
            let text = text
                .trim_start_matches('\u{feff}')
                .replace('\0', "\u{fffd}");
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
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
