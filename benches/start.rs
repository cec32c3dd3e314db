//! Measures the time from process start to the first stored reading, on loopback. One case is an agent whose collector
//! is already running. The other is the standalone program, which first creates its database. Each start uses a
//! different host name, because the name determines the first poll's offset. Prints p50 and the maximum next to the
//! limit of 1.5 s.

// A benchmark may panic on the first error.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

#[path = "../tests/support/mod.rs"]
mod support;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use support::process::Process;
use support::site::{HOST, Site};
use support::{program, query, wait_for};

const STARTS: usize = 30;
const LIMIT_SECONDS: f64 = 1.5;

fn main() {
    let site = Site::new();
    let _collector = site.collector();
    let config = agent_config(&site);
    let agents = measure(|number| {
        let host = format!("{HOST}-{number}");
        let state = site.path(&host);
        start(
            &site,
            "ceilometer-polling-ha",
            &config,
            &host,
            &state,
            &site.database(),
        )
    });
    print("agent, collector running", &agents);

    let standalones = measure(|number| {
        let site = Site::new();
        let config = agent_config(&site);
        let state = site.path("all");
        let database = state.join("ceilometer_ha.sqlite");
        let host = format!("{HOST}-{number}");
        start(
            &site,
            "ceilometer-ha-standalone",
            &config,
            &host,
            &state,
            &database,
        )
    });
    print("standalone, no database yet", &standalones);
}

/// Writes the agent's configuration and pipeline with the shipped intervals.
fn agent_config(site: &Site) -> PathBuf {
    let config = site.agent_config();
    let pipeline = site.path("pipeline_ha.yaml");
    let text = fs::read_to_string(&pipeline).expect("read the pipeline");
    fs::write(&pipeline, text.replace("interval: 0.5", "interval: 1")).expect("write it");
    let text = fs::read_to_string(&config).expect("read the configuration");
    fs::write(&config, text.replace("ping_interval = 0.05\n", "")).expect("write it");
    config
}

/// Seconds until the first reading and until the first `storage_connectivity` reading.
type Latencies = (f64, f64);

fn measure(once: impl FnMut(usize) -> Latencies) -> Vec<Latencies> {
    (0..STARTS).map(once).collect()
}

fn start(
    site: &Site,
    name: &str,
    config: &Path,
    host: &str,
    state: &Path,
    database: &Path,
) -> Latencies {
    let mut command = Command::new(program(name));
    command
        .arg("--config-file")
        .arg(config)
        .env("OS_DEFAULT__HOST", host)
        .env("OS_DEFAULT__STATE_PATH", state)
        .envs(site.environment());
    let started_at = support::wall_clock();
    let process = Process::start_with_stdout(
        &mut command,
        std::process::Stdio::null(),
        &site.path(&format!("{host}.log")),
    );
    let took = ["%", "storage_connectivity"].map(|meter| {
        let sql = first_stored_query(host, meter);
        let stored_at = wait_for("a stored reading", || {
            // The standalone program may not have created its database yet.
            database.exists().then_some(())?;
            query(database, &sql).first()?["at"].as_f64()
        });
        stored_at - started_at
    });
    process.terminate();
    (took[0], took[1])
}

/// Returns a query for the time at which the host's first reading of `meter` was stored.
fn first_stored_query(host: &str, meter: &str) -> String {
    format!(
        "SELECT min((julianday(s.recorded_at) - 2440587.5) * 86400.0) AS at FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id WHERE m.name LIKE '{meter}' AND (r.resource_id = '{host}' OR r.resource_id LIKE '{host}/%')"
    )
}

fn print(what: &str, took: &[Latencies]) {
    for (reading, pick) in [
        (
            "first reading",
            (|took: &Latencies| took.0) as fn(&Latencies) -> f64,
        ),
        ("first verdict on the storage", |took| took.1),
    ] {
        let mut seconds: Vec<f64> = took.iter().map(pick).collect();
        seconds.sort_by(f64::total_cmp);
        println!(
            "{what}, {} starts: {reading} stored after {:.2} s at p50, {:.2} s at worst (limit {LIMIT_SECONDS} s)",
            seconds.len(),
            seconds[seconds.len().div_ceil(2) - 1],
            seconds[seconds.len() - 1]
        );
    }
}
