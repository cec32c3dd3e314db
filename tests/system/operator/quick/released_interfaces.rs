//! Checks that every flag, JSON field, metric, route and view column of each release is still offered.
//!
//! `tests/fixtures/releases/COMMIT/surface.txt` lists them, one per line. The test collects the same lines from a running
//! agent, collector and dashboard on loopback.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;

use ha_model::{Volume, meters};

use crate::support::loopback::{Daemon, HOST, Loopback, reading, signed};
use crate::support::process::Process;
use crate::support::releases::{field_lines, fixture, metric_lines, released_lines};
use crate::support::{LIMIT, program, query, run, sqlite3, wait_until};

const DASHBOARD_PORT: u16 = 8780;

/// Released flags that have no effect any more. They are accepted, but `--help` does not list them.
const HIDDEN_FLAGS: [&str; 2] = [
    "compute-ha setup --no-access-rules",
    "compute-ha setup --service-role",
];

#[test]
fn every_released_interface_is_still_offered() {
    let mut missing = released_lines("surface.txt");
    for line in flags(&missing) {
        missing.remove(&line);
    }
    for command in HIDDEN_FLAGS {
        // An unknown flag is an error even if `--help` follows it.
        help_of(command);
        missing.remove(&format!("flag {command}"));
    }

    let site = Loopback::new();
    let _processes = start_fleet(&site);
    store_incident(&site);
    let mut round = 0;
    // Some fields and metrics appear only once their first reading is stored.
    wait_until("every released interface", || {
        round += 1;
        report_storage_loss(&site, round);
        let offered = [
            columns(&site),
            json_fields(&site),
            metric_lines(9180, &site.scrape(Daemon::Agent)),
            metric_lines(9181, &site.scrape(Daemon::Collector)),
            routes(&site, &missing),
        ];
        for line in offered.concat() {
            missing.remove(&line);
        }
        missing
            .is_empty()
            .then_some(())
            .ok_or_else(|| format!("missing: {missing:#?}"))
    });
}

/// Starts a collector, a dashboard and an agent with the shipped pipeline.
fn start_fleet(site: &Loopback) -> [Process; 3] {
    let collector = site.collector();
    let mut agent = Command::new(program("ceilometer-polling-ha"));
    agent.arg("--config-file").arg(site.agent_config());
    agent.envs(site.environment());
    agent.env("OS_COMPUTE__LIBVIRT_URI", "test:///default");
    let pipeline = include_str!("../../../../pipeline_ha.yaml");
    fs::write(site.path("pipeline_ha.yaml"), pipeline).unwrap();
    let agent = Process::start(&mut agent, &site.path("agent.log"));
    let dashboard = Process::start(&mut compute_ha(site, "serve"), &site.path("serve.log"));
    site.wait_for_health(Daemon::Agent);
    site.wait_for_agent(0);
    [collector, agent, dashboard]
}

/// Stores incident 1, so that its route has something to return.
fn store_incident(site: &Loopback) {
    let dump = fixture("0.4", "sqlite-incident.sql");
    let row = dump
        .lines()
        .find(|line| line.starts_with("INSERT INTO \"ha_incident\""));
    run(sqlite3(&site.database()).arg(row.unwrap()));
}

/// Sends one poll of a second host, which has lost its storage.
fn report_storage_loss(site: &Loopback, round: u64) {
    let mut storage = reading("node-2", 2 * round - 1);
    storage.sample.volume = Volume::Int(0);
    let mut heartbeat = reading("node-2", 2 * round);
    heartbeat.sample.meter = meters::HEARTBEAT;
    site.send(&signed(&storage));
    site.send(&signed(&heartbeat));
}

fn compute_ha(site: &Loopback, subcommand: &str) -> Command {
    let mut command = Command::new(program("compute-ha"));
    command.args([subcommand, "--config-file"]);
    command.arg(site.path("collector.conf"));
    command.envs(site.environment());
    command
}

/// The flags that `--help` lists for each released command.
fn flags(released: &BTreeSet<String>) -> Vec<String> {
    let commands: BTreeSet<&str> = released
        .iter()
        .filter_map(|line| Some(line.strip_prefix("flag ")?.rsplit_once(' ')?.0))
        .collect();
    let mut lines = Vec::new();
    for command in commands {
        let help = help_of(command);
        // In `--help`, a flag starts in the seventh column. Mentions in descriptions do not count.
        let flags = help
            .lines()
            .filter_map(|line| line.get(6..)?.strip_prefix("--")?.split(' ').next());
        lines.extend(flags.map(|flag| format!("flag {command} --{flag}")));
    }
    lines
}

/// Runs a command with `--help` after it, which must succeed.
fn help_of(command: &str) -> String {
    let words: Vec<&str> = command.split(' ').chain(["--help"]).collect();
    run(Command::new(program(words[0])).args(&words[1..]))
}

fn columns(site: &Loopback) -> Vec<String> {
    let names = "SELECT v.name || '.' || c.name AS name FROM sqlite_master AS v
         JOIN pragma_table_info(v.name) AS c WHERE v.type = 'view'";
    let columns = query(&site.database(), names);
    columns
        .iter()
        .map(|column| format!("column {}", column["name"].as_str().unwrap()))
        .collect()
}

fn json_fields(site: &Loopback) -> Vec<String> {
    let mut lines = Vec::new();
    for command in ["status", "events", "meters", "resources", "samples"] {
        let output = run(compute_ha(site, command).args(["--format", "json"]));
        let value = serde_json::from_str(&output).unwrap();
        lines.extend(field_lines(format!("json {command}"), &value));
    }
    lines
}

/// The released routes that respond with 200. Only the status line is read, since one route is an endless stream.
fn routes(site: &Loopback, released: &BTreeSet<String>) -> Vec<String> {
    let responding = |line: &String| {
        let path = line.strip_prefix("route ")?.replace("{host}", HOST);
        let path = path.replace("{id}", "1");
        let mut stream = TcpStream::connect((site.ip, DASHBOARD_PORT)).ok()?;
        stream.set_read_timeout(Some(LIMIT)).ok()?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", site.ip).ok()?;
        let status = BufReader::new(stream).lines().next()?.ok()?;
        status.starts_with("HTTP/1.1 200").then(|| line.clone())
    };
    released.iter().filter_map(responding).collect()
}
