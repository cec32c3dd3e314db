//! Spool format versions: older ones are read, newer ones are refused.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ha_model::UtcTime;
use ha_transport::publisher::spool::disk::{DiskFolder, folder_of, used};
use ha_transport::publisher::spool::record::Record;
use ha_transport::publisher::spool::store::{Store, Stored};
use tempfile::TempDir;

use crate::releases::{fixture_path, releases_with};

const FIRST_SEGMENT: &str = "00000000000000000001.seg";

fn copy_of(release: &str) -> TempDir {
    let spool = folder_of(&fixture_path(release, ""), "notifier://?topic=metering_ha");
    let copy = tempfile::tempdir().unwrap();
    for (path, bytes) in files(&spool) {
        fs::write(copy.path().join(path.file_name().unwrap()), bytes).unwrap();
    }
    copy
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    paths
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

/// Opens a spool and reads all of it, at a time when nothing has expired.
fn open(dir: &TempDir) -> (Store<DiskFolder>, Vec<Stored>) {
    let mut store = Store::open(DiskFolder::open(dir.path()).unwrap(), 64 << 20).unwrap();
    let records = store
        .read(usize::MAX, UtcTime::from_unix_micros(0))
        .unwrap();
    (store, records)
}

#[test]
fn an_unknown_format_is_refused_and_left_untouched() {
    for (version, problem) in [
        (
            "3\n",
            "has format version 3, but this build supports 1 to 2",
        ),
        ("three", "has no valid format version"),
    ] {
        let spool = copy_of("0.2");
        fs::write(spool.path().join("version"), version).unwrap();
        let before = files(spool.path());
        for error in [
            DiskFolder::open(spool.path()).unwrap_err(),
            used(spool.path()).unwrap_err(),
        ] {
            assert!(error.to_string().contains(problem), "{error}");
        }
        assert_eq!(files(spool.path()), before);
    }
}

#[test]
fn spool_from_an_earlier_release_gets_a_version_file_and_resumes_after_restart() {
    for release in &releases_with("spool") {
        let spool = copy_of(release);
        let (mut store, old) = open(&spool);
        assert_eq!(store.losses().damaged, 0, "{release}");
        assert_eq!(fs::read(spool.path().join("version")).unwrap(), b"2\n");
        store.sent(old[0].end).unwrap();
        let (appended, _) = Record::of(&old[0].readings);
        store
            .append(&appended, UtcTime::from_unix_micros(0))
            .unwrap();
        drop(store);
        let (_, mut again) = open(&spool);
        assert_eq!(again.pop().unwrap().readings, old[0].readings, "{release}");
        assert_eq!(again, old[1..], "{release}");
    }
}

#[test]
fn reading_resumes_at_the_position_in_a_format_1_progress_file() {
    let spool = copy_of("0.1");
    let (_, all) = open(&spool);
    // Written by release 0.1: segment 1, offset 209.
    let progress = b"HAPROGR\x01\x01\0\0\0\0\0\0\0\xd1\0\0\0\0\0\0\0\xb5\x0f\xf5\x69";
    assert!(all[0].end.offset >= 209);
    fs::write(spool.path().join("progress"), progress).unwrap();
    assert_eq!(open(&spool).1, all[1..]);
}

#[test]
fn a_corrupt_format_1_record_loses_no_other_record() {
    let spool = copy_of("0.1");
    let (_, all) = open(&spool);
    let path = spool.path().join(FIRST_SEGMENT);
    let intact = fs::read(&path).unwrap();
    // Corrupt each field of the header in turn, then the body.
    for offset in [0, 4, 7, 8, 12, 20, 24, 28, 36, all[0].end.offset - 1] {
        let mut bytes = intact.clone();
        bytes[offset] ^= 1;
        fs::write(&path, bytes).unwrap();
        let (mut store, rest) = open(&spool);
        assert_eq!(rest, all[1..], "byte {offset}");
        assert_eq!(store.losses().damaged, 1, "byte {offset}");
    }
}
