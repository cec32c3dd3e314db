//! Runs the decider on the databases that earlier deciders left, with a simulated Nova.
//!
//! In each `sqlite-incident.sql`, the release's demo has powered compute-4 off and evacuated it, as incident 1. In
//! `sqlite-evacuating.sql`, that evacuation is still running.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use ceilometer_ha::standalone::demo::{Cloud, Instance, SharedCloud, serve_nova};
use ha_db::Database;
use ha_model::meters;
use ha_support::clock;
use serde_json::{Value as Json, json};

use super::{ANY_CLOCK, INCIDENT_DUMP, connection, dump_name, newer, restore, restore_sqlite};
use crate::support::loopback::{Loopback, signed};
use crate::support::process::Process;
use crate::support::releases::{fixture, releases_with};
use crate::support::store::{Scratch, on_each_engine};
use crate::support::{program, run, run_unchecked, wait_within, write_private};

/// A dump in which only amendments record the progress of the guests.
const EVACUATING_DUMP: &str = "sqlite-evacuating.sql";

const FENCED: &str = "compute-4";
const HOSTS: [&str; 4] = [FENCED, "compute-1", "compute-2", "compute-3"];
/// The guest on each of these hosts. The first opted out of the evacuation.
const GUESTS: [&str; 4] = ["ci-runner", "db-4", "web-4", "worker-4"];

/// A fence agent that logs each switch. Its host is off until it is switched on.
const FENCE_AGENT: &str = r#"#!/bin/sh
action=$(sed -n 's/^action=//p')
case $action in
    on | off) echo "$action" >>"$0.log" ;;
    status) if [ -e "$0.log" ]; then echo 'Status: ON'; else echo 'Status: OFF'; exit 2; fi ;;
esac
"#;

/// What the fenced host's nova-compute does.
#[derive(Clone, Copy, PartialEq)]
enum FencedService {
    /// This saves the simulated boot. The decider would object only after half a minute.
    Reporting,
    Silent,
}

/// A collector and a decider, and the cloud as the incident left it.
struct Controller {
    decider: Process,
    _collector: Process,
    site: Loopback,
    services_url: String,
    seq: u64,
}

impl Controller {
    async fn start(scratch: &Scratch, fenced_service: FencedService) -> Self {
        let site = Loopback::new();
        let services_url = start_nova(&site, fenced_service).await;
        let agent = site.path("fence_demo");
        fs::write(&agent, FENCE_AGENT).unwrap();
        fs::set_permissions(&agent, fs::Permissions::from_mode(0o700)).unwrap();
        let devices = json!({"hosts": {FENCED: {"levels": [{"agent": agent, "plug": FENCED}]}}});
        write_private(&site.path("devices.yaml"), devices.to_string());
        let collector = site.collector_with(&format!(
            "{ANY_CLOCK}\n{}\n[decider]\nmode = auto\nclouds_file = clouds.yaml\nfence_devices_file = devices.yaml\n\
             stop_file = stop\nstartup_period = 1\nrecovery_probation = 1",
            connection(scratch)
        ));
        let decider = Process::start(&mut compute_ha(&site, "decide"), &site.path("decider.log"));
        decider.wait_for_log("acquired the lease");
        Controller {
            decider,
            _collector: collector,
            site,
            services_url,
            seq: 0,
        }
    }

    /// Sends one healthy poll of each host that has power.
    fn report(&mut self) {
        let is_powered = self.site.path("fence_demo.log").exists();
        for meter in [
            meters::HOST,
            meters::HEARTBEAT,
            meters::STORAGE_CONNECTIVITY,
            meters::INSTANCE_STATE,
            meters::INSTANCE_ROUND,
        ] {
            self.seq += 1;
            let places = HOSTS.into_iter().zip(GUESTS);
            for (host, guest) in places.filter(|(host, _)| is_powered || *host != FENCED) {
                let mut reading = newer(host, self.seq);
                reading.sample.meter = meter.clone();
                if meter == meters::INSTANCE_STATE {
                    reading.sample.resource_id = Instance::new(guest, host).id;
                }
                let metadata = &mut reading.sample.metadata;
                metadata.insert("cluster".to_owned(), "demo".into());
                if host == FENCED {
                    metadata.insert("boot_id".to_owned(), "second-boot".into());
                }
                self.site.send(&signed(&reading));
            }
        }
    }

    fn json(&self, arguments: &str) -> Json {
        json_of(compute_ha(&self.site, arguments).args(["--format", "json"]))
    }
}

fn compute_ha(site: &Loopback, arguments: &str) -> Command {
    let mut command = Command::new(program("compute-ha"));
    command.args(arguments.split(' ')).envs(site.environment());
    command
        .arg("--config-file")
        .arg(site.path("collector.conf"));
    command
}

fn curl(url: &str) -> Command {
    let mut command = Command::new("curl");
    command.args(["--silent", "--fail", "--max-time", "20", url]);
    command
}

/// A command's output, or null if that is not JSON.
fn json_of(command: &mut Command) -> Json {
    serde_json::from_slice(&run_unchecked(command).stdout).unwrap_or_default()
}

/// Writes the site's `clouds.yaml`, and returns the URL of Nova's services, of which the first is the fenced host's.
async fn start_nova(site: &Loopback, fenced_service: FencedService) -> String {
    let places = GUESTS.into_iter().zip(HOSTS);
    let mut instances = Vec::from_iter(places.map(|(name, host)| Instance::new(name, host)));
    instances[0].metadata = [("HA_Enabled".to_owned(), "false".to_owned())].into();
    let cloud = SharedCloud::new(Cloud::new(&HOSTS, instances, clock::utc()));
    let clouds = serve_nova(cloud.clone()).await.unwrap();
    write_private(&site.path("clouds.yaml"), &clouds);

    let auth_url = clouds.split('\'').nth(1).unwrap();
    let url = auth_url.replace("/v3", "/v2.1/os-services");
    let services = json_of(&mut curl(&url));
    let id = services["services"][0]["id"].as_str().unwrap();
    let update = r#"{"status": "disabled", "disabled_reason": "ceilometer-ha: incident 1", "forced_down": true}"#;
    run(curl(&format!("{url}/{id}")).args(["-X", "PUT", "-d", update]));
    // Only now, because Nova does not answer a request to disable a host that is off.
    if fenced_service == FencedService::Silent {
        cloud.lock().set_power(FENCED, false);
    }
    url
}

/// Restores a release's open incident. The demo runs only on SQLite, so MariaDB gets its rows in the tables that the
/// release created there.
async fn restore_incident(scratch: &mut Scratch, release: &str, file: &str) {
    let dump = fixture(release, file);
    let mut recorded = Scratch::sqlite();
    restore_sqlite(&mut recorded, &dump).await;
    let end = "SELECT expires_at + longest_effect FROM ha_lease";
    let dump = move_to_now(&dump, recorded.query_lines(end).await[0].parse().unwrap());
    if scratch.is_sqlite() {
        restore_sqlite(scratch, &dump).await;
    } else {
        restore(scratch, release).await;
        scratch.run(&as_replacements(&dump)).await;
    }
    Database::dbsync(&scratch.url).await.unwrap();
    // From 0.8, the demo's hosts have keys of their own, which are not recorded. These tests sign with the secret.
    scratch.run("DELETE FROM ha_host_key").await;
}

/// Shifts a dump's times, in microseconds, so that `end` is now. The tests then do not depend on the date.
fn move_to_now(dump: &str, end: i64) -> String {
    const HOUR: u64 = 3_600_000_000;
    let offset = clock::utc().unix_micros() - end;
    dump.as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
        .map(|bytes| str::from_utf8(bytes).unwrap())
        .map(|text| match text.parse::<i64>() {
            Ok(time) if time.abs_diff(end) < HOUR => (time + offset).to_string(),
            _ => text.to_owned(),
        })
        .collect()
}

/// Statements that write an SQLite dump's state and journal to MariaDB.
fn as_replacements(dump: &str) -> String {
    let rows = dump
        .lines()
        .filter(|line| line.starts_with("INSERT INTO \"ha_"))
        .map(|line| line.replacen("INSERT", "REPLACE", 1));
    format!(
        "SET sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES,STRICT_ALL_TABLES'; {}",
        String::from_iter(rows)
    )
}

async fn resume_and_recover(scratch: &Scratch, release: &str) {
    let journal = "SELECT message FROM ha_journal WHERE incident = 1 ORDER BY id";
    let recorded = scratch.query_lines(journal).await;
    let mut controller = Controller::start(scratch, FencedService::Reporting).await;
    let resumed = controller.json("incidents 1")["incident"].take();
    assert!(resumed["fenced_at"].is_string(), "{release}: {resumed}");

    // The host is switched on for the guest that has stayed there, which then has to run for 30 s.
    let limit = Duration::from_secs(90);
    let report = wait_within(limit, &format!("the incident of {release} to end"), || {
        controller.report();
        let report = controller.json("incidents 1");
        let is_over = report["incident"]["state"] == "recovered";
        is_over
            .then_some(report)
            .ok_or_else(|| controller.decider.log())
    });

    let switches = fs::read_to_string(controller.site.path("fence_demo.log")).unwrap();
    assert_eq!(switches, "on\n", "{release}");
    let service = &json_of(&mut curl(&controller.services_url))["services"][0];
    assert_eq!(
        [&service["status"], &service["state"]],
        ["enabled", "up"],
        "{release}"
    );
    // The other fields follow the readings and outages, which are newer than the stored incident.
    let evacuations = |incident: &Json| {
        let instances = incident["instances"].as_array().unwrap().iter();
        let fields = ["id", "name", "state", "since", "destination"];
        instances
            .map(|instance| fields.map(|field| instance[field].clone()))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        evacuations(&report["incident"]),
        evacuations(&resumed),
        "{release}"
    );
    for instance in report["incident"]["instances"].as_array().unwrap() {
        assert_ne!(instance["outcome"], "down", "{release}: {instance}");
    }
    let timeline = report["timeline"].as_array().unwrap().iter();
    let messages = Vec::from_iter(timeline.map(|entry| entry["message"].clone()));
    assert_eq!(messages[..recorded.len()], recorded, "{release}");
}

on_each_engine! {
    slow on MariaDB:
    async fn an_open_incident_is_resumed_and_its_host_returned_to_service(scratch: Scratch) {
        let mut scratch = scratch;
        let releases = &releases_with(INCIDENT_DUMP) & &releases_with(dump_name(&scratch));
        assert!(!releases.is_empty());
        for release in &releases {
            restore_incident(&mut scratch, release, INCIDENT_DUMP).await;
            resume_and_recover(&scratch, release).await;
        }
    }
}

/// Checks that `incidents` shows each amended guest in the state that its amendment has.
async fn assert_amendments_are_shown(scratch: &Scratch, release: &str) {
    let query = "SELECT record FROM ha_decider_record WHERE kind = 'incident 1'";
    let amendments = scratch.query_lines(query).await;
    assert_eq!(amendments.len(), 3, "{release}");

    let site = Loopback::new();
    site.collector_config(&connection(scratch));
    let report = json_of(&mut compute_ha(&site, "incidents 1 --format json"));
    let shown = report["incident"]["instances"].as_array().unwrap();
    for amendment in amendments {
        let amended = amendment.parse::<Json>().unwrap()["instance"].take();
        let guest = shown.iter().find(|guest| guest["name"] == amended["name"]);
        assert_eq!(guest.unwrap()["state"], amended["state"], "{release}");
    }
}

/// Waits until the decider has followed every guest to its target. These readings list no disks, so a guest can be
/// recovered only if its amendment records that its disks were checked, as that of db-4 does in the dump of 0.7.
async fn continue_the_evacuation(scratch: &Scratch, release: &str) {
    let first = if release == "0.7" {
        "recovered"
    } else {
        "moved"
    };
    let mut controller = Controller::start(scratch, FencedService::Silent).await;
    // A guest has to run for 30 s.
    let limit = Duration::from_secs(90);
    wait_within(limit, &format!("the evacuation of {release}"), || {
        controller.report();
        let report = controller.json("incidents 1");
        let guests = report["incident"]["instances"].as_array().unwrap();
        let state_of = |name: &str| {
            let guest = guests.iter().find(|guest| guest["name"] == name);
            &guest.unwrap()["state"]
        };
        if ["db-4", "web-4", "worker-4"].map(state_of) == [first, "moved", "moved"] {
            Ok(())
        } else {
            Err(controller.decider.log())
        }
    });
}

on_each_engine! {
    slow on MariaDB:
    async fn an_evacuation_is_resumed_from_its_amendments(scratch: Scratch) {
        let mut scratch = scratch;
        for release in &releases_with(EVACUATING_DUMP) {
            restore_incident(&mut scratch, release, EVACUATING_DUMP).await;
            assert_amendments_are_shown(&scratch, release).await;
            continue_the_evacuation(&scratch, release).await;
        }
    }
}
