//! Measures the resource use of an idle agent that probes storage services and paths, including its I/O probe process.
//! Also measures the CPU time that a probe costs each storage server. Needs root.
//!
//! `cargo bench --bench probes -- 120` measures for 120 s; the default is 60.

// A benchmark reads the clock and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    missing_docs
)]

#[path = "../tests/support/mod.rs"]
mod support;

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;
use std::{env, fs};

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use support::ceph::Ceph;
use support::one_node::{AgentConfig, OneNode, verdict};
use support::process::Process;
use support::storage_servers::{HangingMount, Iscsi, Nfs};
use support::{program, run, volumes};

const AGENT: &str = "ceilometer-polling-ha";
const ENTRIES: [&str; 5] = [
    "10.77.1.11",
    "10.77.1.12",
    "nfs://10.77.1.11",
    "iscsi://10.77.1.11",
    "ceph://10.77.1.12",
];

fn main() {
    let seconds: u64 = env::args().find_map(|word| word.parse().ok()).unwrap_or(60);
    let lab = OneNode::new();
    let _mount = HangingMount::at(&lab.path("mnt"));
    let nfs = Nfs::start(&lab.network("gw1"));
    let target = Iscsi::start(&lab.network("gw1"));
    let ceph = Ceph::monitors_only(&[(lab.network("gw2"), "10.77.1.12")]);
    let _collector = lab.collector();
    let start = |config: &AgentConfig| {
        let mut command = lab.command("node", &program(AGENT));
        command.arg("--config-file").arg(lab.agent_config(config));
        let agent = Process::start(&mut command, &lab.path("agent.log"));
        lab.wait_for_rounds(5);
        lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
        agent
    };
    let servers = [&nfs.process, &target.process, &ceph.monitors[0].process];

    let path = format!("storage_paths = {}", lab.path("mnt/probe").display());
    let agent = start(&AgentConfig::new(&ENTRIES).compute(&path));
    let helper = run(Command::new("pgrep").args(["--parent", &agent.pid().to_string()]));
    let pids = [agent.pid(), helper.trim().parse().unwrap()];
    let used = cpu_seconds_during(pids, seconds);
    println!("at rest with two gateways, three services and one path:");
    for ((name, pid), used) in ["agent", "I/O probe process"].iter().zip(pids).zip(used) {
        let [resident, share, anonymous] =
            ["Rss:", "Pss:", "Anonymous:"].map(|key| megabytes(pid, key));
        let percent = used / seconds as f64 * 100.0;
        println!(
            "  {name}: {percent:.3} % of a core, {resident:.1} MB resident, {share:.1} MB proportional, {anonymous:.1} MB private"
        );
    }
    drop(agent);

    let idle = cpu_seconds_during(servers.map(Process::pid), 10);
    let mut config = AgentConfig::new(&ENTRIES).compute("storage_probe_interval = 0.01");
    config.interval = "0.1";
    let _agent = start(&config);
    let (logged, rounds) = (servers.map(|it| it.log().lines().count()), || {
        volumes(&lab.database(), "storage_connectivity").len()
    });
    let before = rounds();
    let busy = cpu_seconds_during(servers.map(Process::pid), 10);
    let probes = rounds() - before;
    for (index, name) in ["NFS-Ganesha", "tgt", "ceph-mon"].iter().enumerate() {
        let millis = (busy[index] - idle[index]) / probes as f64 * 1000.0;
        let lines = servers[index].log().lines().count() - logged[index];
        println!(
            "{name}: {millis:.2} ms of CPU per probe, {lines} log lines during {probes} probes"
        );
    }
}

fn cpu_seconds_during<const N: usize>(pids: [u32; N], seconds: u64) -> [f64; N] {
    let used = |pid: u32| {
        let clock = clock_getcpuclockid(Pid::from_raw(pid.try_into().unwrap())).unwrap();
        Duration::from(clock.now().unwrap()).as_secs_f64()
    };
    let before = pids.map(used);
    sleep(Duration::from_secs(seconds));
    std::array::from_fn(|index| used(pids[index]) - before[index])
}

fn megabytes(pid: u32, key: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(key));
    let kilobytes = line.unwrap().split_whitespace().next().unwrap();
    kilobytes.parse::<f64>().unwrap() / 1024.0
}
