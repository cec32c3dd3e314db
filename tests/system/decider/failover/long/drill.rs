//! Tests `compute-ha drill` on a healthy host.

use std::fs;

use serde_json::Value as Json;

use crate::decider::failover::region::{Region, Setup};
use crate::support::fence_devices::Behaviour;
use crate::support::run_unchecked;

/// Runs a drill of `node-1`. Returns whether it succeeded, its JSON output and its stderr.
fn drill(region: &Region, instances: &[String], option: Option<&str>) -> (bool, Json, String) {
    let mut command = region.command(&["drill", "node-1"]);
    command.args(instances.iter().flat_map(|id| ["--instance", id]));
    let output = run_unchecked(command.args(option));
    let report = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let errors = String::from_utf8(output.stderr).unwrap();
    (output.status.success(), report, errors)
}

#[track_caller]
fn assert_refused(region: &Region, instances: &[String], names: &[&str], words: &str) {
    let (is_success, report, errors) = drill(region, instances, Some("--yes"));
    assert!(
        !is_success && errors.contains("nothing was changed"),
        "{errors}"
    );
    let checks = report["checks"].as_array().unwrap().iter();
    let failed = Vec::from_iter(checks.filter(|check| check["is_ok"] == false));
    let found = Vec::from_iter(failed.iter().map(|it| it["name"].as_str().unwrap()));
    assert_eq!(found, names, "{report:#}");
    assert!(
        failed[0]["detail"].as_str().unwrap().contains(words),
        "{report:#}"
    );
}

#[test]
fn drill_runs_only_after_its_checks_pass_and_then_restores_the_host() {
    let region = Region::start(Setup::default());
    let instances = &region.instances;
    let (is_success, _, errors) = drill(&region, instances, None);
    assert!(!is_success && errors.contains("--yes"), "{errors}");
    assert_refused(
        &region,
        &instances[..1],
        &["instances"],
        "not named for the drill",
    );

    let path = region.lab.path("etc/nova-policy.yaml");
    let policy = fs::read_to_string(&path).unwrap();
    let both: &[&str] = &["rights", "instances"];
    for (rule, right, failed) in [
        // The shipped policy lets only those update services who may evacuate.
        ("os-evacuate", "update services", both),
        ("servers:start", "start", &["rights"]),
        ("os-services:update", "update services", both),
    ] {
        let rule = format!("\"os_compute_api:{rule}\"");
        let lines = policy.lines().filter(|line| !line.starts_with(&rule));
        fs::write(&path, Vec::from_iter(lines).join("\n")).unwrap();
        assert_refused(&region, instances, failed, &format!("may not {right}"));
    }
    fs::write(&path, policy).unwrap();

    let (is_success, report, errors) = drill(&region, instances, Some("--dry-run"));
    assert!(
        is_success && report["incident"].is_null(),
        "{report:#}{errors}"
    );
    region.assert_untouched("node-1");
    for id in instances {
        assert_eq!(region.assert_runs_once(id), "node-1");
        assert!(region.lab.migrations(id).is_empty());
    }

    let (is_success, report, errors) = drill(&region, instances, Some("--yes"));
    assert!(is_success, "{report:#}{errors}");
    println!("{}", region.journal(crate::support::wall_clock()));
    let bmc = &region.bmcs["node-1"];
    assert_eq!((bmc.off_commands(), bmc.on_commands()), (1, 1));
    region.assert_in_service("node-1");
    for id in instances {
        assert_eq!(region.lab.migrations(id), ["completed"]);
        assert_ne!(region.assert_runs_once(id), "node-1");
    }
}

#[test]
fn a_drill_fails_and_evacuates_nothing_if_the_host_keeps_running() {
    let region = Region::start(Setup::default());
    region.bmcs["node-1"].behave(Behaviour::IgnoresOff);
    let (is_success, report, errors) = drill(&region, &region.instances, Some("--yes"));
    assert!(
        !is_success && errors.contains("did not power the host off"),
        "{report:#}{errors}"
    );
    region.assert_in_service("node-1");
    for id in &region.instances {
        assert_eq!(region.assert_runs_once(id), "node-1");
        assert!(region.lab.migrations(id).is_empty());
    }
}
