//! Reads what each release recorded in `tests/fixtures/releases/COMMIT`.
//!
//! A release is named by its version, such as `0.4`. `index.txt` lists the versions and their commits, oldest first.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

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

/// Builds the latest release's programs unless they exist, and returns their directory.
pub fn latest_programs() -> PathBuf {
    let script = repository().join("scripts/build-release");
    let status = Command::new(script).arg(latest()).status().unwrap();
    assert!(status.success(), "building the latest release failed");
    build_directory(latest()).join("bin")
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
