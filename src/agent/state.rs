//! Loads and saves `agent.json`, which holds the agent's epoch and the gateways that have answered.
//!
//! If the disk is missing, full or hung, or the file has a newer format, the agent logs an error and runs without it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::state_format::Saved;
use crate::clock;
use crate::log::now_and_then;
use crate::metrics::metrics;
use crate::model::UtcTime;
use crate::pollsters::storage::SharedMemory;
use crate::program::Stop;
use crate::program::workers::within;

metrics! {
    /// What is counted of the state.
    METRICS:
    SAVES = Counter::new("ceilometer_ha_state_saves_total", &["result"],
        "Attempts to save the state file agent.json, by result")
        .last_label_is(|| vec!["done", "failed"]);
    pub(super) EPOCH = Gauge::new("ceilometer_ha_epoch", &[],
        "The agent's epoch, a run identifier that increases with every start");
}

const FILE: &str = "agent.json";
/// A state file larger than this is not ours.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// How long a start waits for the disk.
const DISK_LIMIT: Duration = Duration::from_secs(2);
/// How often what changed is saved: a gateway that first answered is news worth keeping at once.
const SAVE_PERIOD: Duration = Duration::from_millis(250);

/// What an agent starts with.
pub(super) struct Start {
    /// This life's epoch.
    pub epoch: u64,
    /// What is remembered.
    pub memory: SharedMemory,
    /// Where to save changes; or why nothing is saved, because the disk didn't answer and what it holds must not be
    /// overwritten.
    pub file: Result<PathBuf, String>,
}

/// Reads what the last life left, and writes this life's epoch before anything is said in it. Collectors refuse epochs that
/// are ahead of the clock by more than `tolerance`.
pub(super) fn start(state_path: &Path, tolerance: Option<Duration>) -> Start {
    let path = state_path.join(FILE);
    let now = clock::utc();
    let on_disk = path.clone();
    let loaded = within("state-load", DISK_LIMIT, move || {
        load_and_mark(&on_disk, now, tolerance)
    });
    match loaded.flatten() {
        Ok(Saved { epoch, gateways }) => Start {
            epoch,
            memory: SharedMemory::restore(gateways),
            file: Ok(path),
        },
        Err(error) => {
            SAVES.inc(&["failed"]);
            let file = path.display();
            tracing::error!(
                %file, %error,
                "state file unavailable; continuing without it. A storage outage that spans an agent restart \
                 will be reported as unknown"
            );
            Start {
                epoch: next_epoch(0, now, tolerance),
                memory: SharedMemory::default(),
                file: Err(format!("failed to load or update {file}: {error}")),
            }
        }
    }
}

/// What an agent remembers, for who only looks: nothing is written, and where the disk doesn't answer
/// nothing is known.
pub(crate) fn peek(state_path: &Path) -> SharedMemory {
    let path = state_path.join(FILE);
    let found = within("state-peek", DISK_LIMIT, move || read(&path));
    let saved = found.flatten().ok().flatten();
    SharedMemory::restore(saved.unwrap_or_default().gateways)
}

/// Where the file is, and what it holds in words or what is wrong with it. Blocks as long as the disk does.
pub(crate) fn check(state_path: &Path) -> (PathBuf, io::Result<String>) {
    let path = state_path.join(FILE);
    let said = read(&path).map(|saved| match saved {
        None => format!("{FILE} does not exist yet; the agent creates it at startup"),
        Some(Saved { gateways, .. }) => {
            let count = gateways.memory.routes.len() + gateways.legacy_interfaces.len();
            format!("{FILE} records {count} gateways")
        }
    });
    (path, said)
}

/// Saves what changes until it is time to stop: what is remembered, and the epoch. Says each time whether it is kept now.
pub(super) fn save_changes(
    path: &Path,
    epoch: impl Fn() -> u64,
    memory: &SharedMemory,
    stop: &Stop,
    kept: impl Fn(Result<(), String>),
) {
    let mut seen = 0;
    let mut known = epoch();
    let mut is_over = false;
    while !is_over {
        is_over = stop.wait_until(clock::now() + SAVE_PERIOD);
        let epoch = epoch();
        if epoch != known {
            // No version has this number: all of it is written anew.
            (known, seen) = (epoch, u64::MAX);
        }
        let Some((version, gateways)) = memory.snapshot_since(seen) else {
            continue;
        };
        let saved = save(path, &Saved { epoch, gateways });
        let saved = saved.map_err(|error| format!("failed to save {}: {error}", path.display()));
        match &saved {
            Ok(()) => {
                seen = version;
                SAVES.inc(&["done"]);
            }
            Err(why) => {
                SAVES.inc(&["failed"]);
                if let Some(kept_back) = now_and_then("saving_failed", "", clock::now()) {
                    tracing::warn!(kept_back, "{why}");
                }
            }
        }
        kept(saved);
    }
}

fn load_and_mark(path: &Path, now: UtcTime, tolerance: Option<Duration>) -> io::Result<Saved> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    let last = load(path)?;
    let saved = Saved {
        epoch: next_epoch(last.epoch, now, tolerance),
        gateways: last.gateways,
    };
    save(path, &saved)?;
    Ok(saved)
}

/// The greater of the last one plus one, and the time in milliseconds: it grows although the clock
/// was set back a little, and although the file was lost.
///
/// A last one that is ahead of the clock by more than collectors tolerate doesn't count. Either it was made by a wrong clock, and they
/// refused it; or the clock is wrong now, and nothing that is said by it is about now until it is set.
pub(super) fn next_epoch(last: u64, now: UtcTime, tolerance: Option<Duration>) -> u64 {
    let now = now.unix_millis();
    let ahead = Duration::from_millis(last.saturating_sub(now));
    if tolerance.is_some_and(|tolerance| ahead > tolerance) {
        return now;
    }
    last.saturating_add(1).max(now)
}

/// What the file holds; None if there is none.
fn read(path: &Path) -> io::Result<Option<Saved>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let text = io::read_to_string(io::Read::take(file, FILE_BYTES_MAX))?;
    Saved::decode(&text).map(Some)
}

/// The same; one that is damaged is set aside.
fn load(path: &Path) -> io::Result<Saved> {
    match read(path) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            let aside = path.with_extension("json.bad");
            tracing::error!(file = %path.display(), %error, aside = %aside.display(), "the state file is corrupt; renaming it and starting with empty state");
            fs::rename(path, aside)?;
            Ok(Saved::default())
        }
        saved => Ok(saved?.unwrap_or_default()),
    }
}

/// Whole or not at all: written beside, synced, and moved into place.
fn save(path: &Path, saved: &Saved) -> io::Result<()> {
    let draft = path.with_extension("json.new");
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o640)
        .open(&draft)?;
    file.write_all(saved.encode()?.as_bytes())?;
    file.sync_all()?;
    fs::rename(&draft, path)?;
    match path.parent() {
        Some(folder) => File::open(folder)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOLERANCE: Option<Duration> = Some(Duration::from_secs(300));

    #[test]
    fn epochs_grow_whatever_the_clock_and_the_file_do() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        let noon = UtcTime::from_unix_micros(1_000_000_000_000);
        let minutes =
            |minutes: i64| UtcTime::from_unix_micros(noon.unix_micros() + minutes * 60_000_000);
        let first = load_and_mark(&path, noon, TOLERANCE).unwrap().epoch;
        assert_eq!(first, noon.unix_millis());
        let second = load_and_mark(&path, minutes(-5), TOLERANCE).unwrap().epoch;
        assert_eq!(second, first + 1, "although the clock was set back");
        let ahead = load_and_mark(&path, minutes(60), TOLERANCE).unwrap().epoch;
        let right = load_and_mark(&path, minutes(1), TOLERANCE).unwrap().epoch;
        assert_eq!(
            (ahead, right),
            (minutes(60).unix_millis(), minutes(1).unix_millis()),
            "one boot with a wrong clock is forgotten"
        );
        fs::remove_file(&path).unwrap();
        assert!(
            load_and_mark(&path, minutes(2), TOLERANCE).unwrap().epoch > right,
            "although the file was lost"
        );
    }

    #[test]
    fn a_damaged_file_is_set_aside() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        fs::write(&path, "{\"epoch\": 1, \"gateways\":").unwrap();
        assert_eq!(load(&path).unwrap(), Saved::default());
        assert!(path.with_extension("json.bad").exists());
    }

    #[test]
    fn what_is_remembered_survives() {
        let folder = tempfile::tempdir().unwrap();
        let first = start(folder.path(), TOLERANCE);
        first.memory.hypervisor_answers("qemu:///system");
        let stop = Stop::default();
        stop.stop();
        let file = first.file.ok().unwrap();
        save_changes(
            &file,
            || first.epoch,
            &first.memory,
            &stop,
            |kept| kept.unwrap(),
        );
        let second = start(folder.path(), TOLERANCE);
        assert!(second.epoch > first.epoch);
        assert!(second.memory.hypervisor_answered("qemu:///system"));
    }

    /// The state file after an agent has started on `text` twice, with its clock at zero.
    fn upgraded(text: &str) -> serde_json::Value {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        fs::write(&path, text).unwrap();
        for _ in 0..2 {
            load_and_mark(&path, UtcTime::from_unix_micros(0), None).unwrap();
        }
        serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
    }

    #[test]
    fn released_state_files_keep_their_epoch_and_gateways() {
        /// What release f54a2a6 deserializes.
        #[derive(serde::Deserialize)]
        struct Released {
            epoch: u64,
            gateways: crate::pollsters::storage::AgentMemory,
        }
        for (text, key) in [
            (
                include_str!("../../tests/fixtures/releases/3bc7489/agent.json"),
                "answered",
            ),
            (
                include_str!("../../tests/fixtures/releases/f54a2a6/agent.json"),
                "routes",
            ),
        ] {
            let old: serde_json::Value = serde_json::from_str(text).unwrap();
            let new = upgraded(text);
            assert_eq!(new["version"], 2);
            assert_eq!(new["gateways"][key], old["gateways"][key]);
            let [old, new] =
                [old, new].map(|json| serde_json::from_value::<Released>(json).unwrap());
            assert_eq!((new.epoch, new.gateways), (old.epoch + 2, old.gateways));
        }
    }

    #[test]
    fn paths_are_kept_without_a_new_format_version() {
        let text = r#"{"version": 2, "epoch": 1, "gateways":
            {"paths": {"path:/mnt/a": {"mount_point": "/mnt", "disks": ["nfs:filer:/a"]}}}}"#;
        let (old, new) = (text.parse::<serde_json::Value>().unwrap(), upgraded(text));
        assert_eq!(new["version"], 2);
        assert_eq!(new["gateways"]["paths"], old["gateways"]["paths"]);
    }

    #[test]
    fn version_1_keeps_resolved_names_and_hypervisors() {
        let new = upgraded(
            r#"{"epoch": 1, "gateways": {"names": {"gw": "192.0.2.1"}, "hypervisors": ["qemu:///system"]}}"#,
        );
        assert_eq!(new["gateways"]["addresses"]["gw"][0], "192.0.2.1");
        assert_eq!(new["gateways"]["hypervisors"][0], "qemu:///system");
    }

    #[test]
    fn a_newer_state_file_is_refused_and_left_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        for text in [
            r#"{"version": 3, "epoch": 7}"#,
            r#"{"version": 3, "epoch": []}"#,
        ] {
            fs::write(&path, text).unwrap();
            let error = start(folder.path(), TOLERANCE).file.unwrap_err();
            assert!(error.contains("format version 3"), "{error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }
}
