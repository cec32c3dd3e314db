//! Runs the playbook on a cloud with kolla-ansible's settings. Needs `make release`.

mod footprint;
mod hung;
mod quick_start;
mod routine;

use std::fs;
use std::process::Output;
use std::time::Duration;

use serde_json::Value as Json;

use crate::lab::{Lab, items, wait_for, wait_within};

const PLAYBOOK: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/target/dist/ansible/deploy.yml"
);
const HOSTS: [&str; 5] = ["ctl-1", "ctl-2", "node-1", "node-2", "node-3"];

/// The list of BMCs names no host and no cipher suite.
const BMCS: &str = "address,username,password\n\
    203.0.113.23,fencer,fencer\n203.0.113.21,fencer,fencer\n203.0.113.22,fencer,fencer\n";

/// Both controllers, on the management and the storage network.
const COLLECTORS: &str = "collectors = 192.0.2.11, 192.0.2.12, 198.51.100.11, 198.51.100.12\n";

/// Timeout for a state that follows the playbook's own waits, such as a host's return.
const UNATTENDED_LIMIT: Duration = Duration::from_secs(30 * 60);

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Runs a playbook with these arguments, and checks that it prints no secret even when it is verbose.
#[track_caller]
fn play(lab: &Lab, playbook: &str, arguments: &str) -> Result<String, String> {
    let line =
        format!("kolla-ansible deploy -vv --diff -i multinode --playbook {playbook} {arguments}");
    println!("{line}");
    let output = lab.attempt(&Vec::from_iter(line.split_whitespace()));
    assert_no_secret(lab, &text(&output));
    if output.status.success() {
        Ok(text(&output))
    } else {
        Err(text(&output))
    }
}

#[track_caller]
fn deploy(lab: &Lab, arguments: &str) -> String {
    play(lab, PLAYBOOK, arguments).unwrap_or_else(|printed| panic!("{printed}"))
}

/// Checks that a run fails with these words, before it has changed any host.
#[track_caller]
fn assert_refused(lab: &Lab, arguments: &str, words: &[&str]) {
    let printed = play(lab, PLAYBOOK, arguments).unwrap_err();
    assert_contains(&printed, words);
    assert_unchanged(&printed);
}

#[track_caller]
fn assert_unchanged(printed: &str) {
    assert_eq!(
        printed.matches("changed=0 ").count(),
        HOSTS.len(),
        "{printed}"
    );
}

#[track_caller]
fn assert_contains(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "{word} is not in:\n{text}");
    }
}

/// Writes these variables, and declares Prometheus as the channel to the operator.
fn set_globals(lab: &Lab, variables: &Json) {
    let mut variables = variables.clone();
    variables["ceilometer_ha_options"]["decider"]["prometheus_alerts"] = Json::Bool(true);
    write_globals(lab, &variables);
}

fn write_globals(lab: &Lab, variables: &Json) {
    fs::create_dir_all(lab.kolla("globals.d")).unwrap();
    fs::write(lab.kolla("globals.d/ha.json"), variables.to_string()).unwrap();
}

/// Changes the retention that the playbook reads, so that its check does not depend on this machine's disk.
fn keep_binary_log(lab: &Lab, days: u32) {
    let edit = format!(
        "sed --in-place 's/^expire_logs_days.*/expire_logs_days = {days}/' /etc/kolla/mariadb/galera.cnf"
    );
    lab.run(&["ssh", "ctl-1", &edit]);
}

/// Sets the options that kolla-ansible merges from this file of `/etc/kolla/config`, and applies them.
fn override_options(lab: &Lab, file: &str, text: &str) {
    fs::write(lab.kolla(&format!("config/{file}")), text).unwrap();
    lab.run(&["reconfigure"]);
}

/// Makes the one change that the playbook demands of a default cloud before it leaves `observe` mode.
fn sync_commits(lab: &Lab) {
    override_options(
        lab,
        "galera.cnf",
        "[mysqld]\ninnodb_flush_log_at_trx_commit = 1\n",
    );
    keep_binary_log(lab, 1);
}

fn host_of(lab: &Lab, instance: &str) -> String {
    let server = lab.server(instance);
    server["OS-EXT-SRV-ATTR:host"].as_str().unwrap().to_owned()
}

/// Reads a file below a host's `/etc/ceilometer`.
#[track_caller]
fn installed(lab: &Lab, host: &str, name: &str) -> String {
    lab.run(&["ssh", host, &format!("cat /etc/ceilometer/{name}")])
}

#[track_caller]
fn assert_no_secret(lab: &Lab, text: &str) {
    let generated = fs::read_dir(lab.kolla("config/ceilometer-ha")).unwrap();
    let generated = generated.map(|it| fs::read_to_string(it.unwrap().path()).unwrap());
    let last_word = |text: String| text.split_whitespace().last().unwrap().to_owned();
    let generated = generated.map(|it| {
        if it.starts_with("[client.") {
            last_word(it)
        } else {
            it
        }
    });
    let on_host = "cd /etc/ceilometer && cut -d' ' -f3 host_key collector/host_keys | grep -E '^[0-9a-f]{64}$'; \
                   sed -n 's/.*_secret: \"\\(.*\\)\"/\\1/p' decider/clouds.yaml";
    let on_host = String::from_utf8(lab.attempt(&["ssh", "ctl-2", on_host]).stdout).unwrap();
    let given = ["s3cret", "fencer,fencer", "password: admin"].map(str::to_owned);
    for secret in generated
        .chain(given)
        .chain(on_host.lines().map(str::to_owned))
    {
        assert!(!text.contains(secret.trim()), "{secret} is in:\n{text}");
    }
}

#[track_caller]
fn assert_has_no_libvirt_password(lab: &Lab, node: &str) {
    let search = "grep -rl libvirt_sasl_password-s3cret /etc/ceilometer; true";
    assert_eq!(lab.run(&["ssh", node, search]), "");
}

/// Runs `compute-ha` on the second controller, which the tests never stop.
#[track_caller]
fn command(lab: &Lab, line: &str) -> String {
    lab.run(&["ssh", "ctl-2", &format!("compute-ha {line}")])
}

fn query(lab: &Lab, line: &str) -> Json {
    let output = lab.attempt(&["ssh", "ctl-2", &format!("compute-ha {line} --format json")]);
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// Waits until the host's latest incident is in this state, and returns it.
#[track_caller]
fn wait_for_incident(lab: &Lab, host: &str, state: &str) -> Json {
    wait_for(&format!("{host} to be {state}"), || {
        let report = query(lab, &format!("incidents --host {host}"));
        let latest = items(&report["incidents"]).max_by_key(|it| it["id"].as_u64());
        let found = latest.filter(|it| it["state"] == state).cloned();
        found.ok_or(format!("{report:#}"))
    })
}

/// Waits until this incident is in this state, and checks that it never asks for a person meanwhile.
#[track_caller]
fn wait_without_a_person(lab: &Lab, id: u64, state: &str) {
    wait_within(UNATTENDED_LIMIT, state, || {
        let report = query(lab, &format!("incidents {id}"));
        assert_ne!(report["incident"]["state"], "needs_operator", "{report:#}");
        (report["incident"]["state"] == state)
            .then_some(())
            .ok_or(format!("{report:#}"))
    });
}

/// Returns an evacuated host to service.
#[track_caller]
fn recover(lab: &Lab, host: &str) {
    let incident = wait_for_incident(lab, host, "evacuated");
    command(lab, &format!("recover {}", incident["id"]));
    wait_for_incident(lab, host, "recovered");
}

/// Approves the failover of a failed host, and checks its verdict and the guest's disk.
#[track_caller]
fn approve_failover(lab: &Lab, host: &str, verdict: &str) {
    let incident = wait_for_incident(lab, host, "needs_operator");
    assert_eq!(incident["verdict"], verdict);
    command(lab, &format!("approve {}", incident["id"]));
    wait_for_incident(lab, host, "evacuated");
    lab.verify(&["web"]);
}
