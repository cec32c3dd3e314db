//! Reads what each release recorded in `tests/fixtures/releases/COMMIT`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/releases");

pub fn fixture_path(release: &str, name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(release).join(name)
}

pub fn fixture(release: &str, name: &str) -> String {
    let text = fs::read_to_string(fixture_path(release, name));
    text.unwrap_or_else(|error| panic!("{release}/{name}: {error}"))
}

/// The commits of the releases that recorded this file.
pub fn releases_with(name: &str) -> BTreeSet<String> {
    let releases: BTreeSet<String> = fs::read_dir(DIRECTORY)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|release| fixture_path(release, name).exists())
        .collect();
    assert!(!releases.is_empty(), "no release has {name}");
    releases
}

/// The lines that this file has in any release.
pub fn released_lines(name: &str) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for release in releases_with(name) {
        lines.extend(fixture(&release, name).lines().map(str::to_owned));
    }
    lines
}

/// Lists a document's fields as the recordings do, such as `PREFIX.hosts[].name`.
pub fn field_lines(prefix: String, value: &Json) -> Vec<String> {
    let mut lines = Vec::new();
    for item in value.as_array().into_iter().flatten() {
        lines.extend(field_lines(format!("{prefix}[]"), item));
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        lines.extend(field_lines(format!("{prefix}.{name}"), field));
    }
    lines.push(prefix);
    lines
}

/// Lists a scrape's metric families as the recordings do, which identify a daemon by its default port.
pub fn metric_lines(port: u16, scrape: &str) -> Vec<String> {
    scrape
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
        .map(|name| format!("metric {port} {name}"))
        .collect()
}
