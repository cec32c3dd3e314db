//! Loads and saves `agent.json`, which holds the agent's epoch and the gateways that have answered.
//!
//! If the disk is missing, full or hung, or the file has a newer format, the agent logs an error and runs without it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_app::Stop;
use ha_app::workers::within;
use ha_model::UtcTime;
use ha_support::clock;
use ha_support::log::now_and_then;
use ha_support::metrics::metrics;

use super::state_format::Saved;
use crate::pollsters::storage_memory::SharedMemory;

metrics! {
    /// Metrics for the state file and the epoch.
    METRICS:
    SAVES = Counter::new("ceilometer_ha_state_saves_total", &["result"],
        "Attempts to save the state file agent.json, by result")
        .last_label_is(|| vec!["done", "failed"]);
    pub(super) EPOCH = Gauge::new("ceilometer_ha_epoch", &[],
        "The agent's epoch, a run identifier that increases with every start");
}

const FILE: &str = "agent.json";
/// Maximum size of the state file. The agent never writes a larger one.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Timeout for disk access at startup.
const DISK_LIMIT: Duration = Duration::from_secs(2);
/// Interval between saves of changed state. It is short, so that a gateway's first reply is persisted promptly.
const SAVE_PERIOD: Duration = Duration::from_millis(250);

/// The agent's initial state.
pub(super) struct Start {
    /// The epoch of this run.
    pub epoch: u64,
    /// The gateway and libvirt state restored from the state file.
    pub memory: SharedMemory,
    /// The file to save changes to, or the reason why saving is disabled. Saving is disabled if the file could not be
    /// loaded or updated, because the file must then not be overwritten.
    pub file: Result<PathBuf, String>,
}

/// Loads the previous run's state, and persists the new epoch before any reading uses it. Collectors reject epochs that
/// are ahead of the clock by more than `tolerance`.
pub(super) fn start(state_path: &Path, tolerance: Option<Duration>) -> Start {
    let path = state_path.join(FILE);
    let now = clock::utc();
    // `within` runs the closure in another thread, and gives up after the timeout.
    let thread_path = path.clone();
    let loaded = within("state-load", DISK_LIMIT, move || {
        load_and_advance_epoch(&thread_path, now, tolerance)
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
                // The previous epoch is unknown, so the new one comes from the clock alone.
                epoch: next_epoch(0, now, tolerance),
                memory: SharedMemory::default(),
                file: Err(format!("failed to load or update {file}: {error}")),
            }
        }
    }
}

/// Loads the saved state without writing anything. Returns empty state on a read error or timeout.
pub(crate) fn peek(state_path: &Path) -> SharedMemory {
    let path = state_path.join(FILE);
    let loaded = within("state-peek", DISK_LIMIT, move || read_state_file(&path));
    let saved = match loaded.flatten() {
        Ok(Some(saved)) => saved,
        Ok(None) | Err(_) => Saved::default(),
    };
    SharedMemory::restore(saved.gateways)
}

/// Returns the state file's path, and a summary of its contents or the read error. Blocks if the disk hangs.
pub(crate) fn check(state_path: &Path) -> (PathBuf, io::Result<String>) {
    let path = state_path.join(FILE);
    let summary = read_state_file(&path).map(|saved| match saved {
        None => format!("{FILE} does not exist yet; the agent creates it at startup"),
        Some(Saved { gateways, .. }) => {
            let count = gateways.memory.routes.len() + gateways.legacy_interfaces.len();
            format!("{FILE} records {count} gateways")
        }
    });
    (path, summary)
}

/// Saves changes to the gateway state and the epoch until `stop` is set. Passes the result of each save to `on_saved`.
pub(super) fn save_changes(
    path: &Path,
    current_epoch: impl Fn() -> u64,
    memory: &SharedMemory,
    stop: &Stop,
    on_saved: impl Fn(Result<(), String>),
) {
    // The version of `memory` that the file holds. `None` if the file is outdated even if `memory` has not changed.
    let mut saved_version = Some(0);
    let mut last_epoch = current_epoch();
    let mut is_stopping = false;
    while !is_stopping {
        // After a stop request, the rest of the loop still runs once and saves the last changes.
        is_stopping = stop.wait_until(clock::now() + SAVE_PERIOD);
        let epoch = current_epoch();
        if epoch != last_epoch {
            saved_version = None;
            last_epoch = epoch;
        }
        let unsaved = match saved_version {
            Some(version) => memory.snapshot_since(version),
            None => Some(memory.snapshot()),
        };
        if let Some((version, gateways)) = unsaved {
            let result = save_and_report(path, &Saved { epoch, gateways });
            if result.is_ok() {
                saved_version = Some(version);
            }
            on_saved(result);
        }
    }
}

/// Saves the state, counts the attempt in the metrics, and logs a failure.
fn save_and_report(path: &Path, saved: &Saved) -> Result<(), String> {
    if let Err(error) = save(path, saved) {
        let why = format!("failed to save {}: {error}", path.display());
        SAVES.inc(&["failed"]);
        // A failed save is retried several times a second, so rate-limit the warning. There is only one state file, so
        // the limiter's subject is empty.
        if let Some(suppressed) = now_and_then("saving_failed", "", clock::now()) {
            tracing::warn!(kept_back = suppressed, "{why}");
        }
        return Err(why);
    }
    SAVES.inc(&["done"]);
    Ok(())
}

/// Loads the saved state, advances its epoch, and saves it again.
fn load_and_advance_epoch(
    path: &Path,
    now: UtcTime,
    tolerance: Option<Duration>,
) -> io::Result<Saved> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let last = read_or_quarantine(path)?;
    let saved = Saved {
        epoch: next_epoch(last.epoch, now, tolerance),
        gateways: last.gateways,
    };
    save(path, &saved)?;
    Ok(saved)
}

/// Returns the maximum of `last + 1` and the Unix time in milliseconds. The epoch therefore increases even if the clock
/// was set back slightly or the state file was lost.
///
/// `last` is ignored if it is ahead of the clock by more than the collectors' tolerance. There are two possible causes.
/// If the previous run had a wrong clock, collectors rejected that epoch anyway. If the clock is wrong now, readings do
/// not count as current until the clock is corrected.
pub(super) fn next_epoch(last: u64, now: UtcTime, tolerance: Option<Duration>) -> u64 {
    let now_millis = now.unix_millis();
    let ahead_of_clock = Duration::from_millis(last.saturating_sub(now_millis));
    if tolerance.is_some_and(|tolerance| ahead_of_clock > tolerance) {
        return now_millis;
    }
    last.saturating_add(1).max(now_millis)
}

/// Reads the state file; `None` if it does not exist.
fn read_state_file(path: &Path) -> io::Result<Option<Saved>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let text = io::read_to_string(io::Read::take(file, FILE_BYTES_MAX))?;
    Saved::decode(&text).map(Some)
}

/// Like [`read_state_file`], but renames a corrupt file and falls back to empty state.
fn read_or_quarantine(path: &Path) -> io::Result<Saved> {
    match read_state_file(path) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            let aside = path.with_extension("json.bad");
            tracing::error!(file = %path.display(), %error, aside = %aside.display(), "the state file is corrupt; renaming it and starting with empty state");
            fs::rename(path, aside)?;
            Ok(Saved::default())
        }
        Err(error) => Err(error),
        Ok(Some(saved)) => Ok(saved),
        Ok(None) => Ok(Saved::default()),
    }
}

/// Saves atomically: writes a temporary file, syncs it and renames it.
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
    // The rename survives a crash only once the directory is synced too.
    match path.parent() {
        Some(directory) => File::open(directory)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOLERANCE: Option<Duration> = Some(Duration::from_secs(300));

    #[test]
    fn epoch_increases_despite_clock_steps_and_a_lost_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        let noon = UtcTime::from_unix_micros(1_000_000_000_000);
        let minutes =
            |minutes: i64| UtcTime::from_unix_micros(noon.unix_micros() + minutes * 60_000_000);
        let first = load_and_advance_epoch(&path, noon, TOLERANCE)
            .unwrap()
            .epoch;
        assert_eq!(first, noon.unix_millis());
        let second = load_and_advance_epoch(&path, minutes(-5), TOLERANCE)
            .unwrap()
            .epoch;
        assert_eq!(second, first + 1, "although the clock was set back");
        let ahead = load_and_advance_epoch(&path, minutes(60), TOLERANCE)
            .unwrap()
            .epoch;
        let right = load_and_advance_epoch(&path, minutes(1), TOLERANCE)
            .unwrap()
            .epoch;
        assert_eq!(
            (ahead, right),
            (minutes(60).unix_millis(), minutes(1).unix_millis()),
            "one boot with a wrong clock is forgotten"
        );
        fs::remove_file(&path).unwrap();
        assert!(
            load_and_advance_epoch(&path, minutes(2), TOLERANCE)
                .unwrap()
                .epoch
                > right,
            "although the file was lost"
        );
    }

    #[test]
    fn corrupt_state_file_is_renamed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        fs::write(&path, "{\"epoch\": 1, \"gateways\":").unwrap();
        assert_eq!(read_or_quarantine(&path).unwrap(), Saved::default());
        assert!(path.with_extension("json.bad").exists());
    }

    #[test]
    fn saved_state_survives_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let first = start(directory.path(), TOLERANCE);
        first.memory.hypervisor_answers("qemu:///system");
        let stop = Stop::default();
        stop.stop();
        let file = first.file.ok().unwrap();
        save_changes(
            &file,
            || first.epoch,
            &first.memory,
            &stop,
            |result| result.unwrap(),
        );
        let second = start(directory.path(), TOLERANCE);
        assert!(second.epoch > first.epoch);
        assert!(second.memory.hypervisor_answered("qemu:///system"));
    }

    /// Simulates two agent starts on a state file that contains `text`, with the clock at zero. Returns the resulting
    /// file.
    fn upgraded(text: &str) -> serde_json::Value {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        fs::write(&path, text).unwrap();
        for _ in 0..2 {
            load_and_advance_epoch(&path, UtcTime::from_unix_micros(0), None).unwrap();
        }
        serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
    }

    #[test]
    fn state_files_of_earlier_releases_keep_their_epoch_and_gateways() {
        #[derive(serde::Deserialize)]
        struct Saved {
            epoch: u64,
            gateways: crate::pollsters::storage_memory::AgentMemory,
        }
        let releases = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/releases");
        let index = fs::read_to_string(format!("{releases}/index.txt")).unwrap();
        for (release, commit) in index.lines().map(|line| line.split_once(' ').unwrap()) {
            let text = fs::read_to_string(format!("{releases}/{commit}/agent.json")).unwrap();
            let key = match release {
                "0.1" => "answered",
                _ => "routes",
            };
            let old: serde_json::Value = serde_json::from_str(&text).unwrap();
            let new = upgraded(&text);
            assert_eq!(new["version"], 2);
            assert_eq!(new["gateways"][key], old["gateways"][key]);
            let [old, new] = [old, new].map(|json| serde_json::from_value::<Saved>(json).unwrap());
            assert_eq!((new.epoch, new.gateways), (old.epoch + 2, old.gateways));
        }
    }

    #[test]
    fn saved_storage_paths_survive_a_restart_in_format_version_2() {
        let text = r#"{"version": 2, "epoch": 1, "gateways":
            {"paths": {"path:/mnt/a": {"mount_point": "/mnt", "disks": ["nfs:filer:/a"]}}}}"#;
        let old: serde_json::Value = text.parse().unwrap();
        let new = upgraded(text);
        assert_eq!(new["version"], 2);
        assert_eq!(new["gateways"]["paths"], old["gateways"]["paths"]);
    }

    #[test]
    fn upgrade_from_format_1_keeps_resolved_names_and_hypervisors() {
        let new = upgraded(
            r#"{"epoch": 1, "gateways": {"names": {"gw": "192.0.2.1"}, "hypervisors": ["qemu:///system"]}}"#,
        );
        assert_eq!(new["gateways"]["addresses"]["gw"][0], "192.0.2.1");
        assert_eq!(new["gateways"]["hypervisors"][0], "qemu:///system");
    }

    #[test]
    fn a_newer_state_file_is_refused_and_left_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        for text in [
            r#"{"version": 3, "epoch": 7}"#,
            r#"{"version": 3, "epoch": []}"#,
        ] {
            fs::write(&path, text).unwrap();
            let error = start(directory.path(), TOLERANCE).file.unwrap_err();
            assert!(error.contains("format version 3"), "{error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }
}
