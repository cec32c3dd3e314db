//! Measures the load that a fleet puts on a controller. Simulated hosts send realistic readings to a new collector and
//! database on the same machine, and each kind of fault affects a few of them. The decider runs, and a dashboard page
//! is open.
//!
//! `cargo bench --bench fleet -- mariadb 1000 600 50 1` runs 1,000 hosts for 600 s, with 50 instances each and a
//! polling interval of 1 s; trailing numbers are optional. The alternatives to `mariadb` are `sqlite`, `galera` (three
//! nodes) and `rabbitmq` (RabbitMQ transport with SQLite). If the last argument is `faults`, a database server is
//! killed during the first half of the run, and its replacement is suspended. Standalone MariaDB is also made read-only
//! for a while, and its disk is filled.
//!
//! Prints the resource use of the collector and the servers, the latency until a reader sees a reading, and whether the
//! final database contents match what was sent. The collector runs with the packaged priority (if run as root) and the
//! packaged allocator, which `make bench` installs.

// A benchmark reads the clock, sleeps to pace its work and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    missing_docs
)]

#[path = "../../tests/support/mod.rs"]
mod support;
mod timeline;

use std::collections::HashMap;
use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ceilometer_ha::db::Database;
use ceilometer_ha::model::{Secret, meters};
use ceilometer_ha::support::clock;
use nix::sys::signal::Signal;

use support::broker::TOPIC;
use support::disk::{Disk, fill};
use support::mariadb::{Cluster, Server};
use support::process::{Process, ticks};
use support::site::{Daemon, Site};
use support::{program, rabbitmq, run};

/// Duration of each injected fault.
const FAULT: Duration = Duration::from_secs(10);
/// Maximum number of hosts that the reader polls. These are the hosts that lose their storage.
const WATCHED: u32 = 5;
/// The reader's polling interval per host. Measured latencies are too high by up to this much.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// InnoDB sizes that override the test defaults.
const SIZES: [&str; 2] = [
    "--innodb-buffer-pool-size=256M",
    "--innodb-log-file-size=96M",
];
/// Size of the disk that the disk-full fault fills.
const DISK_BYTES: u64 = 1 << 30;
/// The kernel counts processor time in hundredths of a second.
const TICKS: f64 = 100.0;

/// Rate at which hosts start reporting to the new database. The ramp-up is capped at a quarter of the run.
const HOSTS_STARTED_PER_SECOND: f64 = 70.0;
/// Simulates an open page, which follows the event stream and reloads on each change.
const VIEWER: &str = r#"curl -sN --noproxy '*' "$1"live | while read -r line; do
    [[ $line != data:* ]] || curl -s --noproxy '*' --compressed -o /dev/null "$1"; done"#;

/// The database and transport under test.
enum Backend {
    Sqlite,
    Mariadb(Server),
    Galera(Cluster),
    Rabbitmq(rabbitmq::Server),
}

impl Backend {
    fn start(name: &str, site: &Site) -> Self {
        match name {
            "mariadb" => {
                fs::create_dir_all(site.path("disk")).unwrap();
                Backend::Mariadb(Server::start_in(&site.path("disk"), &SIZES))
            }
            "galera" => Backend::Galera(Cluster::start_with(&SIZES)),
            "rabbitmq" => Backend::Rabbitmq(rabbitmq::Server::start()),
            _ => Backend::Sqlite,
        }
    }

    fn connection(&self, site: &Site) -> String {
        match self {
            Backend::Sqlite | Backend::Rabbitmq(_) => {
                format!("sqlite:///{}", site.path("ha.sqlite").display())
            }
            Backend::Mariadb(server) => server.url(),
            Backend::Galera(cluster) => cluster.url(&[0, 1, 2]),
        }
    }

    fn pids(&self) -> Vec<u32> {
        match self {
            Backend::Sqlite => Vec::new(),
            Backend::Mariadb(server) => vec![server.pid()],
            Backend::Galera(cluster) => cluster.nodes.iter().map(Server::pid).collect(),
            Backend::Rabbitmq(server) => vec![server.pid()],
        }
    }

    /// Kills the database server that receives the writes. Returns the server that replaces it: the restarted server,
    /// or the next Galera node.
    fn kill(&mut self) -> &Server {
        match self {
            Backend::Mariadb(server) => {
                server.kill();
                server.start_again();
                server
            }
            Backend::Galera(cluster) => {
                cluster.nodes.remove(0).kill();
                &cluster.nodes[0]
            }
            Backend::Sqlite | Backend::Rabbitmq(_) => {
                panic!("there is no database server to be killed")
            }
        }
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let names = ["sqlite", "mariadb", "galera", "rabbitmq"];
    let name = names
        .into_iter()
        .find(|name| arguments.iter().any(|one| one == name));
    let name = name.unwrap_or("sqlite");
    let mut numbers = arguments.iter().filter_map(|one| one.parse().ok());
    let numbers = [1000, 60, 50, 1].map(|default| numbers.next().unwrap_or(default));
    measure(name, numbers, arguments.iter().any(|one| one == "faults"));
}

fn measure(name: &str, [hosts, seconds, instances, interval]: [u32; 4], has_faults: bool) {
    let site = Arc::new(Site::new());
    let _disk = has_faults.then(|| Disk::of(DISK_BYTES, &site.path("disk")));
    let mut backend = Backend::start(name, &site);
    let connection = backend.connection(&site);
    let mut lines = format!("[database]\nhistory_interval = 30\nconnection = {connection}\n");
    lines += &format!(
        "[decider]\nhttp_listen = {}\n[dashboard]\nhttp_listen = {}:8780\n",
        site.http_address(Daemon::Decider),
        site.ip
    );
    let mut to = format!("{}?format=compact", site.url());
    if let Backend::Rabbitmq(server) = &backend {
        lines += &format!("[DEFAULT]\ntransport_url = {}", server.url());
        to = "notifier://".to_owned();
    }
    let config = site.collector_config(&lines);
    let command = |name: &str, arguments: &str| {
        let mut command = Command::new("nice");
        let nice = unit_settings("Nice").find(|_| name == "ceilometer-collector-ha");
        command.args(["-n", nice.unwrap_or("0")]).arg(program(name));
        command.args(arguments.split_whitespace()).envs(allocator());
        command.arg("--config-file").arg(&config);
        command.current_dir(site.path(""));
        command
    };
    run(&mut command("ceilometer-collector-ha", "dbsync"));
    let collector = Process::start(
        &mut command("ceilometer-collector-ha", ""),
        &site.path("collector.log"),
    );
    site.wait_for_health(Daemon::Collector);

    let decider = Process::start(
        &mut command("compute-ha", "decide"),
        &site.path("decider.log"),
    );
    let dashboard = Process::start(&mut command("compute-ha", "serve"), &site.path("serve.log"));
    dashboard.wait_for_log("serving the dashboard");
    let page = format!("http://{}:8780/", site.ip);
    let _viewer = Process::start(
        Command::new("bash").args(["-c", VIEWER, "viewer", &page]),
        &site.path("viewer.log"),
    );

    let ramp = (f64::from(hosts) / HOSTS_STARTED_PER_SECOND).clamp(0.05, f64::from(seconds) / 4.0);
    let few = (hosts / 10).clamp(1, WATCHED);
    let simulate = format!(
        "simulate-fleet --publisher {to} --manifest manifest.json --hosts {hosts} --for {seconds} \
         --instances {instances} --interval {interval} --ramp {ramp} \
         --cut {few} --silent {few} --restart {few} --double {few} --lossy {few} --skewed {few}"
    );
    let length = Duration::from_secs(seconds.into());
    let mut fleet = Process::start(
        &mut command("compute-ha", &simulate),
        &site.path("fleet.log"),
    );
    let joining = Duration::from_secs_f64(ramp);
    let reader = std::thread::spawn(move || watch(&Secret::new(connection), few, joining, length));
    let middle = Instant::now() + length / 2;
    println!(
        "{name}, {hosts} hosts with {instances} instances, every {interval} s for {seconds} s"
    );
    let observed = Arc::clone(&site);
    let timeline = std::thread::spawn(move || timeline::print(&observed, length));
    if has_faults {
        inject_faults(&mut backend, &site, length / 20);
    }
    sleep(middle.saturating_duration_since(Instant::now()));
    let first_half = losses(&site);
    let pids = [
        vec![collector.pid()],
        backend.pids(),
        vec![fleet.pid()],
        vec![decider.pid()],
        vec![dashboard.pid()],
    ];
    let used = || {
        pids.each_ref()
            .map(|pids| pids.iter().copied().map(cpu_seconds).sum::<f64>())
    };
    let (before, since) = (used(), Instant::now());
    let seen = reader.join().unwrap();
    let (after, took) = (used(), since.elapsed().as_secs_f64());
    let cores = [0, 1, 2, 3, 4].map(|who| (after[who] - before[who]) / took);
    timeline.join().unwrap();
    while fleet.is_running() {
        sleep(POLL_INTERVAL);
    }

    println!(
        "  cores in the second half: collector {:.3}, servers {:.2}, simulation {:.2}, decider {:.2}, dashboard {:.2}",
        cores[0], cores[1], cores[2], cores[3], cores[4]
    );
    let [peak, now] = ["VmHWM", "VmRSS"].map(|which| collector.status(which) / 1024);
    println!("  collector's memory: {peak} MB at most, {now} MB in the end");
    let [of_decider, of_dashboard] = [&decider, &dashboard].map(|it| it.status("VmHWM") / 1024);
    println!("  decider's and dashboard's memory: {of_decider} and {of_dashboard} MB at most");
    println!("  {}\n  {seen}", fleet.log().lines().last().unwrap());
    println!(
        "  dropped in the first half: {first_half}; in all: {}",
        losses(&site)
    );
    if let Backend::Rabbitmq(server) = &backend {
        let waiting = server.queue_length(&format!("{TOPIC}.sample")).unwrap();
        println!("  the history of {waiting} messages still waits in the broker");
    }
    let verified = command("compute-ha", "simulate-fleet --verify manifest.json")
        .output()
        .unwrap();
    let verify_output = [verified.stdout, verified.stderr].concat();
    let verify_output = String::from_utf8_lossy(&verify_output);
    for line in verify_output
        .lines()
        .filter(|line| !line.starts_with("warning"))
    {
        println!("  {line}");
    }
}

/// The values of a setting in the collector's systemd unit.
fn unit_settings(name: &'static str) -> impl Iterator<Item = &'static str> {
    let unit = include_str!("../../packaging/systemd/ceilometer-collector-ha.service").lines();
    unit.filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
}

fn allocator() -> impl Iterator<Item = (&'static str, &'static str)> {
    let set = unit_settings("Environment").filter_map(|it| it.split_once('='));
    set.filter(|(name, _)| ["LD_PRELOAD", "MALLOC_CONF"].contains(name))
}

/// Injects the faults in sequence, with a pause before each.
fn inject_faults(backend: &mut Backend, site: &Site, pause: Duration) {
    sleep(pause);
    let server = backend.kill();
    sleep(pause);
    server.signal(Signal::SIGSTOP);
    sleep(FAULT);
    server.signal(Signal::SIGCONT);
    let Backend::Mariadb(server) = backend else {
        return;
    };
    sleep(pause);
    server.sql("SET GLOBAL read_only = ON");
    sleep(FAULT);
    server.sql("SET GLOBAL read_only = OFF");
    sleep(pause);
    let ballast = site.path("disk/ballast");
    fill(&ballast);
    // Allow time for InnoDB to use up the free space in its existing files.
    sleep(3 * FAULT);
    fs::remove_file(ballast).unwrap();
    server.start_if_it_ended();
}

/// Polls the current state of the first `hosts` hosts for `length`, and summarises the latency from a storage probe
/// until a reader sees its result. The collector's own histogram omits the time that a message waits unread.
#[tokio::main(flavor = "current_thread")]
async fn watch(connection: &Secret, hosts: u32, joining: Duration, length: Duration) -> String {
    let database = Database::open_read_only(connection).await.unwrap();
    let (joined, end) = (Instant::now() + joining, Instant::now() + length);
    let (mut last, mut lags, mut loss_lag) = (HashMap::new(), Vec::new(), 0_f64);
    let mut polls = tokio::time::interval(POLL_INTERVAL / hosts);
    polls.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for host in (1..=hosts).cycle().take_while(|_| Instant::now() < end) {
        polls.tick().await;
        // Skip this poll if the database is unavailable.
        let states = database.states_of(&format!("simulated-{host:05}")).await;
        let mut states = states.into_iter().flatten();
        let Some(state) = states.find(|it| it.meter == meters::STORAGE_CONNECTIVITY.name) else {
            continue;
        };
        let lag = clock::utc().seconds_since(state.observed_at);
        let (seq, volume) = last
            .insert(host, (state.seq, state.volume))
            .unwrap_or_default();
        if state.seq != seq {
            lags.push((lag, Instant::now() >= joined));
        }
        if state.volume < volume {
            loss_lag = loss_lag.max(lag);
        }
    }
    lags.sort_by(|a, b| a.0.total_cmp(&b.0));
    let summary = |lags: &[(f64, bool)]| {
        let [p50, p99] = [50, 99].map(|percent| lags[(lags.len() - 1) * percent / 100].0);
        format!(
            "{} readings after p50 {p50:.2} s, p99 {p99:.2} s",
            lags.len()
        )
    };
    let all = summary(&lags);
    lags.retain(|(_, has_joined)| *has_joined);
    format!(
        "a reader saw {all}; once all hosts had started, {}; the losses after {loss_lag:.2} s at most",
        summary(&lags)
    )
}

/// Summarises what the collector dropped because of overload.
fn losses(site: &Site) -> String {
    let [datagrams, history, states, errors] = [
        "datagrams_dropped_total{transport=\"udp\"}",
        "messages_dropped_total{reason=\"queue_full\"}",
        "messages_dropped_total{reason=\"state_lost\"}",
        "store_errors_total",
    ]
    .map(|series| site.metric(Daemon::Collector, series));
    format!(
        "{datagrams} datagrams, history of {history} readings, {states} states ({errors} transactions failed)"
    )
}

fn cpu_seconds(pid: u32) -> f64 {
    ticks(pid) as f64 / TICKS
}
