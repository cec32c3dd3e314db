//! Measures what an idle fleet writes in the topology that the playbook deploys: three controllers, each with a
//! collector, an observer and a decider, on two networks, with a row-based binary log.
//!
//! `CEILOMETER_HA_PROGRAMS` selects the daemons of another release. The simulated hosts are always this one's.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};

use crate::Run;
use crate::binary_log;
use crate::controllers::{COLLECTOR, command, with_cores};
use crate::support::loopback::{Daemon, Loopback};
use crate::support::mariadb::Server;
use crate::support::process::Process;
use crate::support::{rabbitmq, run};

const CONTROLLERS: usize = 3;
const FIRST_PORT: usize = 4953;
/// Time in which the slowest readings of every host settle, after the last one has started.
const WARM_UP: Duration = Duration::from_secs(130);
const HOSTS_STARTED_PER_SECOND: u32 = 10;
const OUTAGE: Duration = Duration::from_secs(120);
/// The time reserved for the faults.
const FAULTS: Duration = Duration::from_secs(300);
const SERVER: [&str; 5] = [
    "--log-bin=binlog",
    "--binlog-format=ROW",
    "--server-id=1",
    "--innodb-buffer-pool-size=512M",
    "--innodb-log-file-size=256M",
];
const NOT_UP: &str =
    "SELECT count(*) FROM ha_present WHERE meter = 'storage_connectivity' AND verdict <> 'up'";

/// `format` is that of the hosts' datagrams. They send none if the backend is `rabbitmq`.
pub(super) fn measure(fleet: Run, format: &str, is_lossy: bool, has_outage: bool) {
    isolate_network(is_lossy);
    let sites = Vec::from_iter((0..CONTROLLERS).map(|_| Loopback::new()));
    let directory = sites[0].path("database");
    fs::create_dir_all(&directory).unwrap();
    let mut server = Server::start_in(&directory, &SERVER);
    let broker = (fleet.backend == "rabbitmq").then(rabbitmq::Server::start);
    let transport_url = broker
        .as_ref()
        .map(|broker| format!("transport_url = {}", broker.url()))
        .unwrap_or_default();
    let configs = Vec::from_iter(sites.iter().enumerate().map(|(number, site)| {
        site.collector_config(&format!(
            "udp_address = 0.0.0.0\nudp_port = {}\n[DEFAULT]\nhost = ctl-{number}\n{transport_url}\n[decider]\nhttp_listen = {}\n\
             [database]\nconnection = {}\nhistory_interval = 30\nsparse_history = true",
            FIRST_PORT + number,
            site.http_address(Daemon::Decider),
            server.url()
        ))
    }));
    run(&mut command(COLLECTOR, "dbsync", &configs[0]));
    let start = |name, arguments, log| {
        let all = sites.iter().zip(&configs);
        Vec::from_iter(all.map(|(site, config)| {
            Process::start(&mut command(name, arguments, config), &site.path(log))
        }))
    };
    let mut collectors = start(COLLECTOR, "", "collector.log");
    sites
        .iter()
        .for_each(|site| site.wait_for_health(Daemon::Collector));
    let deciders = start("compute-ha", "decide", "decider.log");

    let (ramp, length) = (
        fleet.hosts.div_ceil(HOSTS_STARTED_PER_SECOND),
        Duration::from_secs(fleet.seconds.into()),
    );
    let settled = Duration::from_secs(ramp.into()) + WARM_UP;
    let off = if is_lossy { 5 } else { 0 };
    let options = format!(
        "simulate-fleet {} --complete --observers {CONTROLLERS} --ramp {ramp} --for {} --silent {off} --faults-after {}",
        fleet.fleet(),
        (settled + length + FAULTS).as_secs(),
        ramp + 10
    );
    let paths = (0..CONTROLLERS).flat_map(|number| {
        [1, 2].map(|network| {
            format!(
                "--publisher=udp://127.{network}.0.1:{}?format={format}",
                FIRST_PORT + number
            )
        })
    });
    let publishers: Vec<String> = match broker {
        Some(_) => vec!["--publisher=notifier://".to_owned()],
        None => paths.collect(),
    };
    let mut simulation = Command::new(env!("CARGO_BIN_EXE_compute-ha"));
    simulation
        .args(options.split(' '))
        .args(publishers)
        .arg("--config-file")
        .arg(&configs[0]);
    let simulation = Process::start(&mut simulation, &sites[0].path("fleet.log"));
    let started_at = Instant::now();
    sleep(Duration::from_secs(ramp.into()));
    time_until_current(&server, u64::from(fleet.hosts) - off);
    sleep(settled.saturating_sub(started_at.elapsed()));
    print_state("after the start", &sites, &collectors, &deciders);

    let pids = |processes: &[Process]| Vec::from_iter(processes.iter().map(Process::pid));
    let groups = [
        vec![server.pid()],
        pids(&collectors),
        pids(&deciders),
        vec![simulation.pid()],
    ];
    server.sql("FLUSH BINARY LOGS");
    let first = server.sql("SHOW MASTER STATUS").remove(0);
    let (before, began) = (counters(&server), Instant::now());
    let ((), cores) = with_cores(&groups, || sleep(length));
    server.sql("FLUSH BINARY LOGS");
    let (after, host_seconds) = (
        counters(&server),
        f64::from(fleet.hosts) * began.elapsed().as_secs_f64(),
    );
    let [updates, inserts, deletes, bytes] =
        std::array::from_fn(|it| (after[it] - before[it]) / host_seconds);
    println!(
        "  per host and second: {updates:.2} row updates, {inserts:.2} inserts, {deletes:.2} deletes, {bytes:.0} B of binary log"
    );
    println!(
        "  hosts that are not up: {} ({off} are off)",
        server.number(NOT_UP)
    );
    // Listing a larger log would take gigabytes of memory.
    if bytes * host_seconds < 5e8 {
        binary_log::print_profile(&server, &first, began.elapsed());
    }
    println!(
        "  cores: server {:.3}, collectors {:.3}, deciders {:.3}, simulation {:.2}",
        cores[0], cores[1], cores[2], cores[3]
    );
    print_state("after the run", &sites, &collectors, &deciders);
    if has_outage {
        interrupt(&mut server, &mut collectors, off);
        print_state("after the faults", &sites[1..], &collectors, &deciders);
    }
}

/// Prints how long it takes from now until the storage of this many hosts is known to be up.
fn time_until_current(server: &Server, hosts: u64) {
    let began = Instant::now();
    let up = loop {
        let up = server.number(&NOT_UP.replace("<>", "="));
        if up >= hosts || began.elapsed() > OUTAGE {
            break up;
        }
        sleep(Duration::from_secs(2));
    };
    let seconds = began.elapsed().as_secs();
    println!("  {up} hosts are current {seconds} s after the last one has started");
}

/// Moves this process into a network of its own, in which the collectors may bind every address.
fn isolate_network(is_lossy: bool) {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    run(Command::new("ip").args(["link", "set", "lo", "up"]));
    if is_lossy {
        // The simulated hosts and observers, but not the collectors' own heartbeats.
        let rule = "-A INPUT -p udp -m iprange --src-range 127.63.255.0-127.127.255.255 \
                    -m statistic --mode random --probability 0.01 -j DROP";
        run(Command::new("iptables").args(rule.split_whitespace()));
    }
}

fn print_state(when: &str, sites: &[Loopback], collectors: &[Process], deciders: &[Process]) {
    let memory = |processes: &[Process]| {
        processes
            .iter()
            .map(|it| it.status("VmHWM") / 1024)
            .max()
            .unwrap()
    };
    let [datagrams, readings]: [u64; 2] = [
        "datagrams_dropped_total{transport=\"udp\"}",
        "messages_dropped_total{reason=\"queue_full\"}",
    ]
    .map(|series| {
        sites
            .iter()
            .map(|it| it.metric(Daemon::Collector, series))
            .sum()
    });
    println!(
        "  {when}: peak memory of collectors {} MB, of deciders {} MB; dropped so far: {datagrams} datagrams, {readings} readings",
        memory(collectors),
        memory(deciders)
    );
}

/// Kills the first collector, and then the database server.
fn interrupt(server: &mut Server, collectors: &mut Vec<Process>, off: u64) {
    collectors.remove(0).kill();
    let (began, mut worst) = (Instant::now(), 0);
    while began.elapsed() < Duration::from_secs(15) {
        worst = worst.max(server.number(NOT_UP).saturating_sub(off));
        sleep(Duration::from_millis(250));
    }
    println!("  hosts unknown after a collector was killed: at most {worst}");
    server.kill();
    sleep(OUTAGE);
    server.start_again();
    let began = Instant::now();
    while server.number(NOT_UP) > off && began.elapsed() < OUTAGE {
        sleep(Duration::from_secs(1));
    }
    let (took, left) = (
        began.elapsed().as_secs_f64(),
        server.number(NOT_UP).saturating_sub(off),
    );
    println!(
        "  {took:.0} s after a database outage of {} s, {left} hosts are not current",
        OUTAGE.as_secs()
    );
}

/// The server's counters of updated, inserted and deleted rows, and the size of its binary log.
fn counters(server: &Server) -> [f64; 4] {
    let status = |name| {
        server.number(&format!("SELECT variable_value FROM information_schema.global_status WHERE variable_name = '{name}'")) as f64
    };
    [
        "Handler_update",
        "Handler_write",
        "Handler_delete",
        "Binlog_bytes_written",
    ]
    .map(status)
}
