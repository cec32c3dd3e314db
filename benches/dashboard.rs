//! Measures the dashboard's resource use and how quickly it displays a storage loss. The fleet has three kinds of
//! problems: hosts without storage, silent hosts, and host names used by two agents. By default, 10,000 hosts with 50
//! instances each report every second; an argument overrides the host count. Prints each figure next to its limit.
//! `SHOT=FILE` saves a browser screenshot.

// A benchmark reads the clock and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

#[path = "../tests/support/mod.rs"]
mod support;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ha_model::Volume;
use support::loopback::{Loopback, reading, signed};
use support::process::{Process, ticks};
use support::{program, query, run, wait_within};

const HOSTS: usize = 10_000;
const PAGES: usize = 50;
const FOLLOWED_FOR: Duration = Duration::from_secs(30);
/// The refetch interval of live.js.
const REFETCH_PAUSE: Duration = Duration::from_secs(5);
/// Time allowed for all hosts of a large fleet to report.
const START_LIMIT: Duration = Duration::from_secs(240);
/// The host that reports a storage loss while the browser is open. Its name sorts last, so the first page does not list
/// it while it is healthy.
const HOST: &str = "z-bench";

fn main() {
    let hosts = std::env::args().find_map(|argument| argument.parse().ok());
    let hosts: usize = hosts.unwrap_or(HOSTS);
    let site = Loopback::new();
    let config = site.collector_config("");
    let text = fs::read_to_string(&config).unwrap();
    // Use the shipped default, which downsamples history.
    let text = text.replace("history_interval = 0\n", "");
    fs::write(&config, text).unwrap();
    let start = |name: &str, arguments: &[&str]| {
        let mut command = Command::new(program(name));
        command.args(arguments).arg("--config-file").arg(&config);
        let address = format!("{}:8780", site.ip);
        command.env("OS_DASHBOARD__HTTP_LISTEN", address);
        let log = arguments.first().unwrap_or(&name);
        Process::start(&mut command, &site.path(&format!("{log}.log")))
    };
    let _collector = start("ceilometer-collector-ha", &[]);
    site.wait_for_health(support::loopback::Daemon::Collector);
    let all = hosts.to_string();
    let fleet = ["--hosts", &all, "--instances", "50", "--for", "180"];
    let trouble = ["--cut", "40", "--silent", "2", "--double", "1"];
    let fleet = [&["simulate-fleet"], &fleet[..], &trouble].concat();
    let _fleet = start("compute-ha", &fleet);
    let dashboard = start("compute-ha", &["serve"]);
    dashboard.wait_for_log("serving the dashboard");

    let page = format!("http://{}:8780/", site.ip);
    let mut seq = 0;
    let mut report = |volume| {
        seq += 1;
        let mut connectivity = reading(HOST, seq);
        connectivity.sample.volume = Volume::Int(volume);
        site.send(&signed(&connectivity));
    };
    let kinds = ["no storage connectivity", "not reported", "two agents"];
    wait_within(START_LIMIT, "three kinds of trouble", || {
        report(1);
        let (text, ..) = get(&page);
        // While starting, the dashboard shows partial data and a notice about it.
        let is_complete = !text.contains("Showing host states only");
        let shows_all = is_complete && kinds.iter().all(|kind| text.contains(kind));
        shows_all.then_some(()).ok_or(text)
    });

    let cores = follow(&page, &dashboard);
    let limit = if hosts > 1000 { 0.1 } else { 0.03 };
    println!("with an open page: {cores:.3} cores (limit {limit})");

    report(1);
    let mut pages: Vec<(f64, usize)> = (0..PAGES)
        .map(|_| {
            let (_, ms, bytes) = get(&page);
            (ms, bytes)
        })
        .collect();
    pages.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (median, worst) = (pages[PAGES / 2], pages[PAGES - 1]);
    println!(
        "{hosts} hosts, {PAGES} pages: {:.0} ms (limit 50), worst {:.0} ms; {:.0} kB (limit 150)",
        median.0,
        worst.0,
        median.1 as f64 / 1000.0
    );

    report(1);
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut browser = Command::new(root.join("target/test-venv/bin/python"));
    let mut browser = browser
        .arg(root.join("tests/browser/measure.py"))
        .args([&page, HOST])
        .args(std::env::var_os("SHOT"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut browser_lines = BufReader::new(browser.stdout.take().unwrap()).lines();
    let mut next = || -> f64 { browser_lines.next().unwrap().unwrap().parse().unwrap() };
    println!("usable in Chromium after {:.2} s (limit 1)", next());
    report(0);
    let sql = format!("SELECT 1 AS lost FROM ha_state WHERE observer = '{HOST}' AND volume = 0");
    let database = site.database();
    while query(&database, &sql).is_empty() {}
    let stored = support::wall_clock();
    println!(
        "a loss is on the screen {:.2} s after it is in the database (limit 1)",
        next() - stored
    );
    browser.wait().unwrap();
    let megabytes = dashboard.status("VmHWM") / 1000;
    println!("peak memory: {megabytes} MB (limit 250)");
}

/// Holds the live stream open and refetches the page as a browser does. Returns the dashboard's share of a core.
fn follow(page: &str, dashboard: &Process) -> f64 {
    let mut live = Command::new("curl");
    let live = live.args(["-sN", &format!("{page}live")]);
    let mut live = live.stdout(Stdio::null()).spawn().unwrap();
    let (began, before) = (Instant::now(), ticks(dashboard.pid()));
    while began.elapsed() < FOLLOWED_FOR {
        get(page);
        std::thread::sleep(REFETCH_PAUSE);
    }
    let cpu_seconds = (ticks(dashboard.pid()) - before) as f64 / 100.0;
    live.kill().unwrap();
    live.wait().unwrap();
    cpu_seconds / began.elapsed().as_secs_f64()
}

/// Fetches a page. Returns its text, the latency in milliseconds and the transferred bytes.
fn get(page: &str) -> (String, f64, usize) {
    let mut curl = Command::new("curl");
    let format = "\n%{time_total} %{size_download}";
    let text = run(curl.args(["-s", "--compressed", "-w", format, page]));
    let (text, figures) = text.rsplit_once('\n').unwrap();
    let (seconds, bytes) = figures.split_once(' ').unwrap();
    let seconds: f64 = seconds.parse().unwrap();
    (text.to_owned(), seconds * 1000.0, bytes.parse().unwrap())
}
