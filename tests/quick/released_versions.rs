//! Checks the table of releases against the recordings, the upgrade guide and this tree's version.

use std::fs;

use crate::releases::{self, fixture_path};

const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION_MAJOR"),
    ".",
    env!("CARGO_PKG_VERSION_MINOR")
);

#[test]
fn the_upgrade_guide_lists_every_release_and_then_this_version() {
    let (versions, commits): (Vec<_>, Vec<_>) = releases::all().unzip();
    assert!(
        !versions.contains(&VERSION),
        "{VERSION} is released, so the tree needs the next version"
    );
    let guide = include_str!("../../docs/guide/upgrade.md");
    for row in [
        format!("| Release | {} | {VERSION} |", versions.join(" | ")),
        format!("| Commit | {} | this version |", commits.join(" | ")),
    ] {
        assert!(guide.contains(&row), "the guide lacks {row}");
    }
}

/// The other tests skip a release that lacks their file. Only 0.6 and 0.7 have access rules to record.
#[test]
fn the_latest_release_has_every_recording_of_the_earlier_ones() {
    for (version, _) in releases::all() {
        for entry in fs::read_dir(fixture_path(version, "")).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if name == "access-rules.json" {
                continue;
            }
            let path = fixture_path(releases::latest(), &name);
            assert!(path.exists(), "{} is missing", path.display());
        }
    }
}
