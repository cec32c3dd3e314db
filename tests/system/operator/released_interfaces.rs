//! Checks that every flag, JSON field, metric, route and view column of each release is still offered.
//!
//! `tests/fixtures/releases/COMMIT/surface.txt` lists them, one per line. The test collects the same lines from a running
//! agent, collector and dashboard on loopback.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use ceilometer_ha::model::{Volume, meters};
use serde_json::Value as Json;

use crate::support::process::Process;
use crate::support::site::{Daemon, HOST, Site, reading, signed};
use crate::support::{LIMIT, program, query, run, wait_until};

const DASHBOARD_PORT: u16 = 8780;

#[test]
fn every_released_interface_is_still_offered() {
    let mut missing = released();
    for line in flags(&missing) {
        missing.remove(&line);
    }

    let site = Site::new();
    let _processes = start_fleet(&site);
    let mut round = 0;
    // Some fields and metrics appear only once their first reading is stored.
    wait_until("every released interface", || {
        round += 1;
        report_storage_loss(&site, round);
        let offered = [
            columns(&site),
            json_fields(&site),
            metrics(&site),
            routes(&site, &missing),
        ];
        for line in offered.concat() {
            missing.remove(&line);
        }
        (missing.is_empty().then_some(())).ok_or_else(|| format!("missing: {missing:#?}"))
    });
}

/// Returns the lines of every release's `surface.txt`.
fn released() -> BTreeSet<String> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/releases");
    let directories = fs::read_dir(releases).unwrap().map(|f| f.unwrap().path());
    let lists: Vec<String> = (directories.filter(|path| path.is_dir()))
        .map(|directory| fs::read_to_string(directory.join("surface.txt")).unwrap())
        .collect();
    assert!(lists.len() >= 2, "only {} releases", lists.len());
    (lists.iter().flat_map(|list| list.lines()))
        .map(str::to_owned)
        .collect()
}

/// Starts a collector, a dashboard and an agent with the shipped pipeline.
fn start_fleet(site: &Site) -> [Process; 3] {
    let collector = site.collector();
    let mut agent = Command::new(program("ceilometer-polling-ha"));
    agent.arg("--config-file").arg(site.agent_config());
    agent.envs(site.environment());
    agent.env("OS_COMPUTE__LIBVIRT_URI", "test:///default");
    let pipeline = include_str!("../../../pipeline_ha.yaml");
    fs::write(site.path("pipeline_ha.yaml"), pipeline).unwrap();
    let agent = Process::start(&mut agent, &site.path("agent.log"));
    let dashboard = Process::start(&mut compute_ha(site, "serve"), &site.path("serve.log"));
    site.wait_for_health(Daemon::Agent);
    site.wait_for_agent(0);
    [collector, agent, dashboard]
}

/// Sends one poll of a second host, which has lost its storage.
fn report_storage_loss(site: &Site, round: u64) {
    let mut storage = reading("node-2", 2 * round - 1);
    storage.sample.volume = Volume::Int(0);
    let mut heartbeat = reading("node-2", 2 * round);
    heartbeat.sample.meter = meters::HEARTBEAT;
    site.send(&signed(&storage));
    site.send(&signed(&heartbeat));
}

fn compute_ha(site: &Site, subcommand: &str) -> Command {
    let mut command = Command::new(program("compute-ha"));
    command.args([subcommand, "--config-file"]);
    command.arg(site.path("collector.conf"));
    command.envs(site.environment());
    command
}

/// The flags that `--help` lists for each released command.
fn flags(released: &BTreeSet<String>) -> Vec<String> {
    let commands: BTreeSet<&str> = (released.iter())
        .filter_map(|line| Some(line.strip_prefix("flag ")?.rsplit_once(' ')?.0))
        .collect();
    let mut lines = Vec::new();
    for command in commands {
        let words: Vec<&str> = command.split(' ').chain(["--help"]).collect();
        let help = run(Command::new(program(words[0])).args(&words[1..]));
        // In `--help`, a flag starts in the seventh column. Mentions in descriptions do not count.
        let flags =
            (help.lines()).filter_map(|line| line.get(6..)?.strip_prefix("--")?.split(' ').next());
        lines.extend(flags.map(|flag| format!("flag {command} --{flag}")));
    }
    lines
}

fn columns(site: &Site) -> Vec<String> {
    let columns = query(&site.database(), "PRAGMA table_info(ha_present)");
    (columns.iter())
        .map(|column| format!("column ha_present.{}", column["name"].as_str().unwrap()))
        .collect()
}

fn json_fields(site: &Site) -> Vec<String> {
    let mut lines = Vec::new();
    for command in ["status", "events", "meters", "resources", "samples"] {
        let output = run(compute_ha(site, command).args(["--format", "json"]));
        let value = serde_json::from_str(&output).unwrap();
        collect_paths(format!("json {command}"), &value, &mut lines);
    }
    lines
}

fn collect_paths(path: String, value: &Json, paths: &mut Vec<String>) {
    for item in value.as_array().into_iter().flatten() {
        collect_paths(format!("{path}[]"), item, paths);
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        collect_paths(format!("{path}.{name}"), field, paths);
    }
    paths.push(path);
}

/// Returns the metric families of each daemon. `surface.txt` identifies a daemon by its default port.
fn metrics(site: &Site) -> Vec<String> {
    let mut lines = Vec::new();
    for (daemon, port) in [(Daemon::Agent, 9180), (Daemon::Collector, 9181)] {
        let text = site.scrape(daemon);
        let names =
            (text.lines()).filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        lines.extend(names.map(|name| format!("metric {port} {name}")));
    }
    lines
}

/// The released routes that respond with 200. Only the status line is read, since one route is an endless stream.
fn routes(site: &Site, released: &BTreeSet<String>) -> Vec<String> {
    let responding = |line: &String| {
        let path = line.strip_prefix("route ")?.replace("{host}", HOST);
        let mut stream = TcpStream::connect((site.ip, DASHBOARD_PORT)).ok()?;
        stream.set_read_timeout(Some(LIMIT)).ok()?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: {}\r\n\r\n", site.ip).ok()?;
        let status = BufReader::new(stream).lines().next()?.ok()?;
        status.starts_with("HTTP/1.1 200").then(|| line.clone())
    };
    released.iter().filter_map(responding).collect()
}
