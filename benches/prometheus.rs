//! Compares the resource use of the collector with that of Prometheus, for hosts whose state does not change.
//! Prometheus scrapes nine values from each host every second.
//!
//! `cargo bench --bench prometheus -- 1000 60` measures 1,000 hosts for 60 s in each run, after a warm-up. It needs
//! root to create a network namespace, which excludes unrelated traffic. It also needs the Prometheus that `make test`
//! installs.
//!
//! The collector runs with and without instances. Each case runs with the default history interval and with almost no
//! history; the difference is history's share of the writes.

// A benchmark reads the clock, sleeps to pace its work and may panic on the first error.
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
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use support::loopback::{Daemon, Loopback};
use support::process::{Process, ticks};
use support::{program, run};

/// Long enough for every host to report its instances.
const WARM_UP: Duration = Duration::from_secs(65);
const PROMETHEUS_WARM_UP: Duration = Duration::from_secs(15);
/// The kernel counts CPU time in hundredths of a second.
const TICKS_PER_SECOND: f64 = 100.0;
const EXPORTER_PORT: u16 = 9100;

/// CPU use in cores, and network and disk traffic in bytes per host and second.
#[derive(Clone, Copy)]
struct Cost {
    cores: f64,
    network: f64,
    written: f64,
}

fn main() {
    let mut numbers = std::env::args().filter_map(|word| word.parse().ok());
    let [hosts, seconds]: [u32; 2] = [1000, 60].map(|default| numbers.next().unwrap_or(default));
    unshare(CloneFlags::CLONE_NEWNET).expect("root, for a network namespace");
    run(Command::new("ip").args(["link", "set", "lo", "up"]));
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, files, files).unwrap();

    println!("{hosts} hosts, {seconds} s per run; bytes are per host and second");
    let baseline = prometheus(hosts, seconds);
    println!(
        "Prometheus: {:.3} cores, {:.0} B on the network, {:.0} B written",
        baseline.cores, baseline.network, baseline.written
    );
    for instances in [0, 50] {
        let (with_history, _) = collector(hosts, seconds, instances, 30);
        let (state, samples) = collector(hosts, seconds, instances, 3600);
        println!(
            "collector, {instances} instances: {:.3} cores ({:.2} of Prometheus), {:.0} B on the network ({:.2}), \
             {:.0} B written for current state ({:.1}; {samples} samples in that run) and {:.0} B for history",
            with_history.cores,
            with_history.cores / baseline.cores,
            with_history.network,
            with_history.network / baseline.network,
            state.written,
            state.written / baseline.written,
            with_history.written - state.written,
        );
    }
}

fn measure(process: &Process, hosts: u32, seconds: u32) -> Cost {
    let number_after = |file: String, label: &str| -> f64 {
        let text = fs::read_to_string(file).unwrap();
        let (_, rest) = text.split_once(label).unwrap();
        rest.split_whitespace().next().unwrap().parse().unwrap()
    };
    let pid = process.pid();
    let read = || {
        [
            ticks(pid) as f64 / TICKS_PER_SECOND,
            number_after(format!("/proc/{pid}/net/dev"), "lo:"),
            number_after(format!("/proc/{pid}/io"), "\nwrite_bytes:"),
        ]
    };
    let (before, began) = (read(), Instant::now());
    sleep(Duration::from_secs(seconds.into()));
    let (after, elapsed) = (read(), began.elapsed().as_secs_f64());
    let [cores, network, written] = std::array::from_fn(|n| (after[n] - before[n]) / elapsed);
    Cost {
        cores,
        network: network / f64::from(hosts),
        written: written / f64::from(hosts),
    }
}

/// Returns the collector's cost with the system allocator, and the number of samples stored during the measurement.
fn collector(hosts: u32, seconds: u32, instances: u32, history_interval: u32) -> (Cost, u64) {
    let site = Loopback::new();
    let lines = format!("[database]\nhistory_interval = {history_interval}");
    let collector = site.collector_with(&lines);
    let arguments = format!("simulate-fleet --hosts {hosts} --instances {instances} --for 86400");
    let mut command = Command::new(program("compute-ha"));
    command.args(arguments.split(' ')).arg("--config-file");
    let log = site.path("fleet.log");
    let _fleet = Process::start(command.arg(site.path("collector.conf")), &log);
    sleep(WARM_UP);
    // Each instance's first sample adds a resource, as do each host and its two gateways.
    let resources = u64::from(hosts) * u64::from(instances + 3);
    while site.number("SELECT count(DISTINCT resource_id) FROM resource") < resources {
        sleep(Duration::from_secs(5));
    }
    let samples = || site.number("SELECT max(id) FROM sample");
    let before = samples();
    let cost = measure(&collector, hosts, seconds);
    let dropped = "datagrams_dropped_total{transport=\"udp\"}";
    assert_eq!(site.metric(Daemon::Collector, dropped), 0);
    assert_eq!(
        site.metric(Daemon::Collector, "observers"),
        u64::from(hosts)
    );
    (cost, samples() - before)
}

fn prometheus(hosts: u32, seconds: u32) -> Cost {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, EXPORTER_PORT)).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || export(&stream));
        }
    });
    let site = Loopback::new();
    let first = Ipv4Addr::new(127, 64, 0, 1).to_bits();
    let target = |number| format!("'{}:{EXPORTER_PORT}'", Ipv4Addr::from_bits(first + number));
    let targets = Vec::from_iter((0..hosts).map(target)).join(", ");
    let config = format!(
        "scrape_configs:\n- {{job_name: hosts, scrape_interval: 1s, static_configs: [{{targets: [{targets}]}}]}}\n"
    );
    fs::write(site.path("prometheus.yml"), config).unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new(root.join("target/prometheus/prometheus"));
    command.current_dir(site.path("")).args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        "--web.listen-address=127.0.0.1:9090",
    ]);
    let prometheus = Process::start(&mut command, &site.path("prometheus.log"));
    sleep(PROMETHEUS_WARM_UP);
    let cost = measure(&prometheus, hosts, seconds);
    let up = "http://127.0.0.1:9090/api/v1/query?query=sum(up)";
    let answer = run(Command::new("curl").args(["-s", "--noproxy", "*", up]));
    assert!(answer.contains(&format!("\"{hosts}\"")), "{answer}");
    cost
}

/// Answers each scrape with a host's nine values. The metric names are as short as possible, which favours Prometheus.
fn export(mut stream: &TcpStream) {
    let requests = BufReader::new(stream).lines().map_while(Result::ok);
    for (beat, _) in requests.filter(String::is_empty).enumerate() {
        let rtt = 150 + beat * 37 % 97;
        let body = format!("s 1\na1 0\nl1 0\nr1 {rtt}\na2 0\nl2 0\nr2 {rtt}\nb {beat}\nh 1\n");
        let length = body.len();
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}");
        if stream.write_all(response.as_bytes()).is_err() {
            return;
        }
    }
}
