//! Tests the real decider daemon inside the demo while its database or a BMC fails.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value as Json, json};

use crate::operator::demo::Demo;
use crate::support::{run, wait_within};

const LIMIT: Duration = Duration::from_secs(200);

/// The host whose storage link the demo cuts automatically.
const HOST: &str = "compute-4";

/// Starts a demo and waits until its first simulated failure begins.
fn failing_demo() -> Demo {
    let demo = Demo::start(&[]);
    await_log(&demo, "simulating a storage link", 1);
    demo
}

#[track_caller]
fn await_log(demo: &Demo, words: &str, times: usize) {
    wait_within(LIMIT, words, || {
        let log = demo.process.log();
        (log.matches(words).count() >= times)
            .then_some(())
            .ok_or(log)
    });
}

#[track_caller]
fn await_state(demo: &Demo, state: &str) -> Json {
    wait_within(LIMIT, state, || {
        let report = demo.compute_ha("incidents 1");
        let is_match = report["incident"]["state"] == state;
        is_match.then_some(report).ok_or(demo.process.log())
    })
}

/// Makes the fence agent run a shell command before it does its work. Returns the original script.
fn disturb_bmc(demo: &Demo, command: &str) -> String {
    let original = fs::read_to_string(demo.path("fence_demo")).unwrap();
    let disturbed = original.replace("done\ncase", &format!("done\n{command}\ncase"));
    assert_ne!(disturbed, original);
    install_bmc(demo, &disturbed);
    original
}

fn install_bmc(demo: &Demo, script: &str) {
    let draft = demo.path("fence_draft");
    fs::write(&draft, script).unwrap();
    fs::set_permissions(&draft, fs::Permissions::from_mode(0o700)).unwrap();
    fs::rename(draft, demo.path("fence_demo")).unwrap();
}

fn database(demo: &Demo) -> PathBuf {
    let entries = fs::read_dir(demo.path("state")).unwrap();
    let mut paths = entries.map(|it| it.unwrap().path());
    paths
        .find(|it| it.extension().is_some_and(|it| it == "sqlite"))
        .unwrap()
}

fn is_off(demo: &Demo) -> bool {
    demo.path("off").join(HOST).exists()
}

#[test]
fn decider_regains_its_own_lease_without_waiting_after_a_failed_commit() {
    let demo = failing_demo();
    // The decider's next commit will record the power-off reply. Delay that reply until the test holds the database
    // lock.
    let gate = demo.path("locked");
    let wait = format!("until [ -e '{}' ]; do sleep 0.1; done", gate.display());
    disturb_bmc(&demo, &format!("if [ $action = off ]; then {wait}; fi"));
    await_log(&demo, "powering off through", 1);
    let mut holder = Command::new("sqlite3")
        .arg(database(&demo))
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let mut script = holder.stdin.take().unwrap();
    let lock = format!(
        ".timeout 10000\nBEGIN IMMEDIATE;\n.once '{}'\nSELECT 1;",
        gate.display()
    );
    writeln!(script, "{lock}").unwrap();
    await_log(&demo, "no longer the leader", 1);
    drop(script);
    holder.wait().unwrap();

    await_log(&demo, "evacuating db-4", 1);
    let log = demo.process.log();
    assert!(
        !log.contains("previous leader may still be running"),
        "{log}"
    );
    assert!(log.matches("acquired the lease").count() >= 2, "{log}");
}

#[test]
fn a_restored_backup_does_not_power_off_a_host_in_service() {
    let demo = failing_demo();
    await_state(&demo, "evacuating");
    let backup = demo.path("backup");
    let command = format!(".backup '{}'", backup.display());
    run(Command::new("sqlite3").arg(database(&demo)).arg(command));
    await_state(&demo, "recovered");
    let page = demo.output_of("incidents 1", "table");
    let fenced = page
        .lines()
        .find(|it| it.trim_start().starts_with("Fenced"));
    assert!(fenced.is_some_and(|it| it.contains(", through ")), "{page}");

    fs::rename(backup, database(&demo)).unwrap();
    await_log(&demo, "recovered: the host is healthy again", 2);
    let log = demo.process.log();
    assert_eq!(log.matches("powering off through").count(), 1, "{log}");
    assert!(!is_off(&demo));
}

#[test]
fn fence_is_confirmed_even_if_the_bmc_responds_slowly() {
    let demo = failing_demo();
    disturb_bmc(&demo, "if [ $action = status ]; then sleep 15; fi");
    await_log(&demo, "evacuating db-4", 1);
    let log = demo.process.log();
    assert!(!log.contains("did not fence the host"), "{log}");
    assert!(is_off(&demo));
}

#[test]
fn a_host_that_recovers_before_its_bmc_answers_stays_on() {
    let demo = failing_demo();
    let original = disturb_bmc(&demo, "echo 'Unable to connect' >&2; exit 1");
    await_log(&demo, "fence_failed", 1);
    assert_eq!(demo.press("action=repair", "same-origin"), 303);
    demo.wait_for_verdict(HOST, "healthy");
    install_bmc(&demo, &original);
    await_state(&demo, "cancelled");
    assert_eq!(demo.fenced_hosts(), json!([]));
    assert!(!is_off(&demo));
}
