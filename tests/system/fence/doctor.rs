//! Tests the `compute-ha doctor` checks of the devices file and of the state that deciders have stored.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ha_decider::journal::{DeciderStatus, Journal};
use ha_decider_core::{Mode, Report, Write};
use ha_model::Secret;
use ha_support::clock;
use serde_json::{from_value, json};

use crate::support::diagnostics::DiagnosticReport;
use crate::support::loopback::Loopback;
use crate::support::{program, write_private};

const FILE: (&str, &str) = ("host", "fence devices file");
const DECIDER: (&str, &str) = ("host", "decider");

fn doctor(config: &Path, mode: &str) -> DiagnosticReport {
    // Drop the capabilities that let root bypass file permissions.
    let mut command = Command::new("setpriv");
    command
        .arg("--bounding-set=-dac_override,-dac_read_search")
        .arg("--inh-caps=-all")
        .arg(program("compute-ha"))
        .env("OS_DECIDER__MODE", mode);
    DiagnosticReport::by(command.args(["doctor", "--config-file"]).arg(config))
}

#[test]
fn the_devices_file_is_checked_against_agents_and_hosts() {
    let site = Loopback::new();
    let (_collector, _agent) = (site.collector(), site.agent());
    site.wait_for_agent(0);
    site.wait_for_host("node-1", "a heartbeat", |host| !host["heartbeat"].is_null());
    let config = site.collector_config("");
    let report = doctor(&config, "observe").json;
    let subjects = report["findings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["subject"]);
    assert!(
        !subjects
            .clone()
            .any(|subject| subject == FILE.1 || subject == DECIDER.1),
        "{report:#}"
    );
    let result = doctor(&config, "auto");
    result.expect(
        DECIDER,
        "fail",
        "no decider is running",
        "compute-ha-decider",
    );
    result.expect(FILE, "warn", "No such file", "needs it to fence");

    fs::create_dir(site.path("decider")).unwrap();
    let path = site.path("decider/fence_devices.yaml");
    write_private(&path, "hosts:\n a: {levels: []}\n b: {levels: [{ip: x}]}");
    let result = doctor(&config, "observe");
    result.expect(
        FILE,
        "fail",
        "line 2: host a: levels must be",
        "cannot start",
    );
    result.expect(FILE, "fail", "line 3: host b: a device needs agent", "");

    write_private(&path, "hosts: {node-2: {levels: [{agent: fence_absent}]}}");
    let result = doctor(&config, "observe");
    result.expect(
        ("host", "fence agents"),
        "fail",
        "fence_absent: not installed",
        "install",
    );
    result.expect(FILE, "warn", "no entry for node-1", "confirm-off");
    result.expect(
        FILE,
        "warn",
        "no single agent matches node-2",
        "compute-ha status",
    );

    write_private(
        &path,
        "hosts: {NODE-1.example: {levels: [{agent: fence_ipmilan, ip: bmc}]}}",
    );
    fs::write(site.path("decider/stop"), "").unwrap();
    let result = doctor(&config, "observe");
    result.expect(FILE, "pass", "lists 1 host", "");
    result.expect(("host", "fence agents"), "pass", "", "");
    result.expect(DECIDER, "warn", "no decider is running", "");
    result.expect(
        ("host", "stop file"),
        "warn",
        "decider/stop exists",
        "to resume",
    );
    assert!(
        !result.json.to_string().contains("no entry"),
        "{:#}",
        result.json
    );

    std::os::unix::fs::chown(&path, Some(12345), None).unwrap();
    doctor(&config, "observe").expect(FILE, "warn", "could not be checked", "as root");
}

#[tokio::test]
async fn doctor_reports_the_lease_open_incidents_and_stored_device_checks() {
    let site = Loopback::new();
    let _collector = site.collector();
    let config = site.collector_config("");
    let url = Secret::new(format!("sqlite:///{}", site.database().display()));
    let journal = Journal::new(&url).unwrap();
    let mut status = DeciderStatus {
        mode: Mode::Auto,
        cluster_modes: [].into(),
        is_stopped: true,
        missing: Vec::new(),
        hosts_in_shared_outage: 0,
        guests: None,
        left_disabled: Vec::new(),
        lost_standbys: Vec::new(),
        is_coverage_outdated: false,
        blockers: Vec::new(),
    };
    fs::create_dir(site.path("decider")).unwrap();
    write_private(&site.path("decider/fence_devices.yaml"), "hosts:");
    journal.announce("ctl-1", &status).await.unwrap();
    let result = doctor(&config, "observe");
    // A running decider's mode counts, although this configuration has `observe`.
    result.expect(DECIDER, "fail", "none holds the lease", "takeover");
    result.expect(("host", "incidents"), "pass", "0 open incidents", "");
    result.expect(
        ("host", "fence devices"),
        "warn",
        "none was checked",
        "reload",
    );

    let (now, bmc, pdu) = (clock::utc(), "bmc #000001", "pdu #000002");
    let host = |name: &str, age: f64, verified: &[&str], problem: Option<bool>| {
        let mut record = json!({"checked_at": now.before(age), "checked": [bmc, pdu, "a-uuid"]});
        for level in verified {
            record["verified"][level] = json!({"at": now});
        }
        if let Some(is_wrong) = problem {
            record["device_problems"][bmc] = json!({"message": "why", "is_wrong_device": is_wrong});
        }
        Write::Host(name.to_owned(), from_value(record).unwrap())
    };
    let incident = json!({
        "id": 7, "host": "down", "cluster": "", "verdict": "failed_dead", "failed_at": now, "opened_at": now,
        "phase": "failed", "phase_since": now, "has_disabled": false, "has_forced_down": false,
        "needs": [{"code": "approval", "message": "approve"}], "running": [], "levels_off": [], "instances": {},
    });
    let report = Report {
        writes: vec![
            host("good", 60.0, &[bmc, pdu], None),
            host("fallback", 60.0, &[bmc, pdu], Some(false)),
            host("unprotected", 60.0, &[bmc], Some(false)),
            host("wrong", 60.0, &[pdu], Some(true)),
            host("old", 20_000.0, &[], Some(true)),
            Write::Incident(from_value(incident).unwrap()),
        ],
        ..Report::default()
    };
    let tenure = journal
        .acquire("ctl-1", Duration::from_secs(60))
        .await
        .unwrap();
    journal
        .commit(tenure.unwrap().lease.token, &report)
        .await
        .unwrap();
    status.mode = Mode::Observe;
    journal.announce("ctl-1", &status).await.unwrap();
    let result = doctor(&config, "observe");
    result.expect(
        DECIDER,
        "pass",
        "ctl-1 holds the lease in observe mode, with 0 standbys",
        "",
    );
    result.expect(
        ("host", "stop file"),
        "warn",
        "the decider on ctl-1 is stopped",
        "",
    );
    result.expect(
        ("host", "incidents"),
        "fail",
        "incident 7 on down (approval)",
        "compute-ha incidents",
    );
    let (devices, identity) = (("host", "fence devices"), ("identity", "fence devices"));
    result.expect(devices, "warn", "fallback: bmc #000001: why", "credentials");
    result.expect(
        devices,
        "fail",
        "unprotected: bmc #000001: why",
        "credentials",
    );
    assert!(!result.json.to_string().contains("old: bmc"));
    result.expect(identity, "fail", "wrong: bmc #000001: why", "correct");
    let unverified = result.expect(identity, "warn", "unverified levels", "confirm-identity");
    assert_eq!(
        unverified["hosts"]["named"],
        json!(["unprotected", "wrong"])
    );

    // After the decider has been removed, its leftover records no longer make the checks fail.
    journal.retire().await.unwrap();
    let result = doctor(&config, "observe");
    result.expect(("host", "incidents"), "warn", "incident 7", "");
    assert!(!result.with("fail").contains(&"identity"));
}

#[test]
fn auto_mode_fails_without_host_keys_and_the_open_steps_are_listed_in_order() {
    let site = Loopback::new();
    let (_collector, _agent) = (site.collector(), site.agent());
    site.wait_for_host("node-1", "a heartbeat", |host| !host["heartbeat"].is_null());
    let config = site.collector_config("");
    let observing = doctor(&config, "observe");
    observing.expect(("key", ""), "pass", "no host keys", "");
    let steps = observing.json["before_auto"].to_string();
    let words = [
        "a key",
        "compute-ha-decider",
        "setup ADMIN_FILE`",
        "setup-database",
        "import-devices",
        "coverage",
        "drill",
    ];
    let positions = words.map(|word| {
        steps
            .find(word)
            .unwrap_or_else(|| panic!("{word}: {steps}"))
    });
    assert!(
        positions.is_sorted() && !steps.contains("migrate the database"),
        "{steps}"
    );

    let auto = doctor(&config, "auto");
    auto.expect(
        ("key", ""),
        "fail",
        "any node can get other hosts fenced",
        "key issue",
    );
    auto.expect(
        ("host", "database accounts"),
        "warn",
        "can write",
        "setup-database",
    );

    write_private(
        &site.path("keys"),
        format!("master 1 {}\n", "5a".repeat(32)),
    );
    let config = site.collector_config("[collector]\nhost_keys_file = keys\n");
    for (mode, verdict) in [("approve", "warn"), ("auto", "fail")] {
        doctor(&config, mode).expect(
            ("key", "the hosts"),
            verdict,
            "1 of 1 hosts use no host key",
            "key issue",
        );
    }
}

#[tokio::test]
async fn stored_findings_and_open_steps_are_reported_although_the_leader_makes_no_new_report() {
    let site = Loopback::new();
    let _collector = site.collector();
    let config = site.collector_config("");
    let url = Secret::new(format!("sqlite:///{}", site.database().display()));
    let journal = Journal::new(&url).unwrap();
    let status = DeciderStatus {
        mode: Mode::Observe,
        cluster_modes: [].into(),
        is_stopped: true,
        missing: Vec::new(),
        hosts_in_shared_outage: 0,
        guests: None,
        left_disabled: Vec::new(),
        lost_standbys: Vec::new(),
        is_coverage_outdated: false,
        blockers: Vec::new(),
    };
    let tenure = journal.acquire("ctl-1", Duration::ZERO).await;
    let token = tenure.unwrap().unwrap().lease.token;
    let record = json!({"checked_at": clock::utc(), "checked": ["bmc #000001"]});
    let report = Report {
        writes: vec![Write::Host("new".to_owned(), from_value(record).unwrap())],
        ..Report::default()
    };
    journal.commit(token, &report).await.unwrap();
    journal.announce("ctl-1", &status).await.unwrap();

    let result = doctor(&config, "observe");
    result.expect(("host", "fence devices"), "pass", "", "");
    let steps = result.json["before_auto"].to_string();
    assert!(steps.contains("a verified fence device"), "{steps}");

    let running = std::thread::spawn(move || doctor(&config, "auto"));
    let mut heartbeats = tokio::time::interval(Duration::from_secs(1));
    while !running.is_finished() {
        heartbeats.tick().await;
        journal.renew(token, Duration::ZERO).await.unwrap();
        journal.announce("ctl-1", &status).await.unwrap();
    }
    let result = running.join().unwrap();
    result.expect(("host", "stop file"), "fail", "ctl-1 is stopped", "");
    result.expect(("host", "coverage"), "fail", "no new report", "");
}
