//! Shared helpers for end-to-end tests: real processes, real networks and waiting for conditions.
// Each test binary uses only some of the helpers, and helpers may panic to fail a test.
#![allow(dead_code, missing_docs, unreachable_pub)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

pub mod bmc;
pub mod broker;
pub mod ceph;
pub mod diagnostics;
pub mod disk;
pub mod doctor_table;
pub mod fence_devices;
pub mod gnocchi;
pub mod guest;
pub mod host;
pub mod hypervisor;
pub mod loopback;
pub mod machine;
pub mod mariadb;
pub mod namespace_fleet;
pub mod nfs_machine;
pub mod node;
pub mod one_node;
pub mod openstack;
pub mod pdu;
pub mod process;
pub mod publishing;
pub mod rabbitmq;
pub mod relay;
pub mod releases;
pub mod safeguards;
pub mod storage_servers;
pub mod store;

use std::fmt::Debug;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use ha_support::clock;
use serde_json::Value;

/// The default timeout for waits. It is far longer than any expected wait, so it expires only if the condition never
/// becomes true.
pub const LIMIT: Duration = Duration::from_secs(30);

/// Polls `check` until it returns a value. Fails the test after [`LIMIT`].
#[track_caller]
pub fn wait_for<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    wait_until(what, || check().ok_or_else(String::new))
}

/// Like [`wait_for`], but `check` returns an error that describes the current state, for the failure message.
#[track_caller]
pub fn wait_until<T>(what: &str, check: impl FnMut() -> Result<T, String>) -> T {
    wait_within(LIMIT, what, check)
}

/// Like [`wait_until`], with a custom timeout for operations that are slow on a busy machine.
#[track_caller]
pub fn wait_within<T>(
    limit: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<T, String>,
) -> T {
    let deadline = clock::now() + limit;
    let mut pause = PAUSE_MIN;
    loop {
        let state = match check() {
            Ok(found) => return found,
            Err(state) => state,
        };
        assert!(
            clock::now() < deadline,
            "waited {limit:?} in vain for: {what}\n{state}"
        );
        sleep_between_polls(pause);
        pause = PAUSE_MAX.min(pause * 5 / 4);
    }
}

/// Waits until `read` returns `expected`. Waiting is needed because a daemon updates its counters one at a time, after
/// the database commit. One counter or row may therefore be current while another is not yet.
#[track_caller]
pub fn wait_for_value<T: PartialEq + Debug>(what: &str, expected: &T, mut read: impl FnMut() -> T) {
    wait_until(what, || match read() {
        value if value == *expected => Ok(()),
        value => Err(format!("expected {expected:?}, found {value:?}")),
    });
}

/// The initial polling interval. The interval grows during a wait, because each poll starts a process, which often
/// costs more than the work being waited for.
const PAUSE_MIN: Duration = Duration::from_millis(15);
/// The maximum polling interval.
const PAUSE_MAX: Duration = Duration::from_millis(150);

/// Sleeps between polls. This is allowed because no test result depends on the duration.
#[allow(clippy::disallowed_methods)]
fn sleep_between_polls(pause: Duration) {
    std::thread::sleep(pause);
}

/// Runs a command to completion and returns its stdout. Fails the test if the command cannot start or fails.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    let output = run_unchecked(command);
    assert!(
        output.status.success(),
        "{command:?} failed: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs a command to completion without checking its exit status.
#[track_caller]
pub fn run_unchecked(command: &mut Command) -> Output {
    let name = command.get_program().to_owned();
    command.output().unwrap_or_else(|error| {
        panic!("{name:?} can't be run ({error}): scripts/install-test-parts installs what the tests need")
    })
}

/// Fails a test of `make test` that starts a server. That target installs none, so the test would otherwise pass only
/// where one happens to be installed.
#[track_caller]
pub fn assert_servers_are_allowed() {
    assert!(
        std::env::var("NEXTEST_PROFILE").as_deref() != Ok("quick"),
        "this test starts a server; move it out of the module `quick`"
    );
}

/// Returns the path of one of this package's programs, as built for this test run or from the directory
/// `CEILOMETER_HA_PROGRAMS`.
pub fn program(name: &str) -> PathBuf {
    if let Some(directory) = std::env::var_os("CEILOMETER_HA_PROGRAMS") {
        return std::path::absolute(directory).unwrap().join(name);
    }
    match name {
        "ceilometer-polling-ha" => env!("CARGO_BIN_EXE_ceilometer-polling-ha").into(),
        "ceilometer-collector-ha" => env!("CARGO_BIN_EXE_ceilometer-collector-ha").into(),
        "compute-ha" => env!("CARGO_BIN_EXE_compute-ha").into(),
        "ceilometer-ha-standalone" => env!("CARGO_BIN_EXE_ceilometer-ha-standalone").into(),
        other => panic!("{other} is not a program of this package"),
    }
}

/// Returns the output of `compute-ha status --format json`, or `None` until the database exists.
pub fn status(config: &Path) -> Option<Value> {
    let mut command = Command::new(program("compute-ha"));
    let output = run_unchecked(
        command
            .args(["status", "--format", "json", "--config-file"])
            .arg(config),
    );
    serde_json::from_slice(&output.stdout).ok()
}

/// Returns a `sqlite3` command for a database. It waits for locks, because even an idle collector writes every second.
pub fn sqlite3(database: &Path) -> Command {
    let mut command = Command::new("sqlite3");
    command.args(["-cmd", ".timeout 10000"]).arg(database);
    command
}

/// Runs a query with the `sqlite3` program, as an external client would, and returns the rows.
pub fn query(database: &Path, sql: &str) -> Vec<Value> {
    let output = run_unchecked(sqlite3(database).args(["-readonly", "-json", sql]));
    let text = String::from_utf8_lossy(&output.stdout);
    if text.trim().is_empty() {
        return Vec::new();
    }
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{sql}: {error}: {text}"))
}

/// The volumes of a meter in the order in which they were observed.
pub fn volumes(database: &Path, meter: &str) -> Vec<f64> {
    let sql = format!(
        "SELECT s.volume FROM sample s JOIN meter m ON m.id = s.meter_id WHERE m.name = '{meter}' ORDER BY s.timestamp, s.id"
    );
    query(database, &sql)
        .iter()
        .map(|row| row["volume"].as_f64().expect("a number"))
        .collect()
}

/// Returns the Unix time in seconds, for comparison with database timestamps.
pub fn wall_clock() -> f64 {
    clock::wall().as_secs_f64()
}

/// Returns a query for the time at which the first `storage_connectivity` of 0 after `since` was stored.
pub fn first_zero_after(since: f64) -> String {
    format!(
        "SELECT min(at) AS at FROM (SELECT (julianday(s.recorded_at) - 2440587.5) * 86400.0 AS at FROM sample s JOIN meter m ON m.id = s.meter_id WHERE m.name = 'storage_connectivity' AND s.volume = 0) WHERE at > {since}"
    )
}

/// Writes a file that only its owner can read.
pub fn write_private(path: &Path, text: impl AsRef<[u8]>) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}
