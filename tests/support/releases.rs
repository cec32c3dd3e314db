//! Reads what each release recorded in `tests/fixtures/releases/COMMIT`.
//!
//! A release is named by its version, such as `0.4`. `index.txt` lists the versions and their commits, oldest first.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value as Json;

const INDEX: &str = include_str!("../fixtures/releases/index.txt");

/// The top folder of the repository. The tests of crates below it also include this module.
fn repository() -> &'static Path {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders
        .find(|folder| folder.join("Cargo.lock").exists())
        .unwrap()
}

/// The version and the commit of each release, oldest first.
pub fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    INDEX.lines().map(|line| line.split_once(' ').unwrap())
}

/// The version of the latest release.
pub fn latest() -> &'static str {
    let (version, _) = all().last().unwrap();
    version
}

fn commit_of(release: &str) -> &'static str {
    let found = all().find(|(version, _)| *version == release);
    let (_, commit) = found.unwrap_or_else(|| panic!("{release} is not in index.txt"));
    commit
}

/// The directory with a release's `bin` and `packages`, once the scripts have built them.
pub fn build_directory(release: &str) -> PathBuf {
    let builds = repository().join("target/releases");
    builds.join(commit_of(release))
}

/// Builds a release's programs unless they exist, and returns their directory.
pub fn programs(release: &str) -> PathBuf {
    let script = repository().join("scripts/build-release");
    let status = Command::new(script).arg(release).status().unwrap();
    assert!(status.success(), "building release {release} failed");
    build_directory(release).join("bin")
}

pub fn fixture_path(release: &str, name: &str) -> PathBuf {
    let recordings = repository().join("tests/fixtures/releases");
    recordings.join(commit_of(release)).join(name)
}

pub fn fixture(release: &str, name: &str) -> String {
    let text = fs::read_to_string(fixture_path(release, name));
    text.unwrap_or_else(|error| panic!("{release}/{name}: {error}"))
}

/// The versions of the releases that recorded this file.
pub fn releases_with(name: &str) -> BTreeSet<String> {
    let releases: BTreeSet<String> = all()
        .map(|(version, _)| version.to_owned())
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
