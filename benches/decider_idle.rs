//! Measures the CPU time and memory of `compute-ha decide` while `simulate-fleet` feeds a real collector.
//!
//! `cargo bench --bench decider_idle -- mariadb 1000 60 1` runs 1,000 hosts for 60 s, each reporting every second; the
//! default is `sqlite 1000 60 1`. With `outage`, a second measurement follows in which all hosts but two stop
//! reporting.

// A benchmark reads the clock and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    missing_docs
)]

#[path = "../tests/support/mod.rs"]
mod support;

use std::env;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use support::loopback::{Daemon, Loopback};
use support::mariadb::Server;
use support::process::{Process, ticks};
use support::{program, run, wait_within};

/// The kernel counts CPU time in hundredths of a second.
const TICKS_PER_SECOND: f64 = 100.0;

/// Timeout for the fleet to reach an expected verdict.
const SETTLE_LIMIT: Duration = Duration::from_secs(120);

fn main() {
    let arguments = Vec::from_iter(env::args());
    let has = |word: &str| arguments.iter().any(|argument| argument == word);
    let mut numbers = arguments.iter().filter_map(|word| word.parse().ok());
    let [hosts, seconds, interval]: [u64; 3] =
        [1000, 60, 1].map(|default| numbers.next().unwrap_or(default));

    let site = Loopback::new();
    let server = has("mariadb").then(|| Server::start_with(&["--innodb-buffer-pool-size=256M"]));
    let mut lines = format!(
        "[decider]\nhttp_listen = {}\n[database]\nhistory_interval = 30\n",
        site.http_address(Daemon::Decider)
    );
    lines.extend(server.iter().map(|it| format!("connection = {}", it.url())));
    let config = site.collector_config(&lines);
    let command = |name: &str, arguments: &str| {
        let mut command = Command::new(program(name));
        command.args(arguments.split_whitespace());
        command.arg("--config-file").arg(&config);
        command
    };
    let start = |name: &str, arguments: &str, log: &str| {
        Process::start(&mut command(name, arguments), &site.path(log))
    };
    let simulate = |hosts: u64| {
        let arguments = format!("simulate-fleet --hosts {hosts} --interval {interval} --for 86400");
        start("compute-ha", &arguments, "fleet.log")
    };
    run(&mut command("ceilometer-collector-ha", "dbsync"));
    let _collector = start("ceilometer-collector-ha", "", "collector.log");
    site.wait_for_health(Daemon::Collector);
    let fleet = simulate(hosts);
    let decider = start("compute-ha", "decide", "decider.log");
    site.wait_for_health(Daemon::Decider);

    let engine = if has("mariadb") { "MariaDB" } else { "SQLite" };
    println!("{hosts} hosts on {engine}, {seconds} s each");
    wait_for_verdict(&site, "healthy", hosts);
    measure("idle", &site, &decider, seconds);
    if has("outage") {
        drop(fleet);
        let _survivors = simulate(2);
        let began = Instant::now();
        wait_for_verdict(&site, "unknown", hosts - 2);
        println!(
            "all silent hosts were evaluated after {:.1?}",
            began.elapsed()
        );
        measure("outage", &site, &decider, seconds);
    }
}

fn wait_for_verdict(site: &Loopback, verdict: &str, hosts: u64) {
    let series = format!("decider_hosts{{verdict=\"{verdict}\"}}");
    wait_within(SETTLE_LIMIT, &series, || {
        match site.metric(Daemon::Decider, &series) {
            found if found == hosts => Ok(()),
            found => Err(format!("{found} of {hosts} hosts")),
        }
    });
}

fn measure(label: &str, site: &Loopback, decider: &Process, seconds: u64) {
    let read = || {
        let scrape = site.scrape(Daemon::Decider);
        let value = |series: &str| -> f64 {
            let prefix = format!("ceilometer_ha_decider_{series} ");
            let value = scrape.lines().find_map(|line| line.strip_prefix(&prefix));
            value.unwrap().parse().unwrap()
        };
        [
            ticks(decider.pid()) as f64 / TICKS_PER_SECOND,
            value("pass_duration_seconds_count"),
            value("pass_duration_seconds_sum"),
            value("pass_duration_seconds_bucket{le=\"1\"}"),
            value("host_reads_total"),
        ]
    };
    let (before, began) = (read(), Instant::now());
    sleep(Duration::from_secs(seconds));
    let (after, elapsed) = (read(), began.elapsed().as_secs_f64());
    let [cpu, passes, pass_time, fast, reads] = std::array::from_fn(|n| after[n] - before[n]);
    let megabytes = |name| decider.status(name) as f64 * 1024.0 / 1e6;
    println!(
        "{label}: {:.3} cores, {:.0} MB resident (peak {:.0} MB); {passes} passes of {:.1} ms and {:.0} hosts on \
         average, {} longer than 1 s",
        cpu / elapsed,
        megabytes("VmRSS"),
        megabytes("VmHWM"),
        pass_time * 1e3 / passes,
        reads / passes,
        passes - fast,
    );
}
