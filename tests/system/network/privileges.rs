//! The agent's capabilities and scheduling policy, checked per thread in `/proc`.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::one_node::{AgentConfig, Family, HOST, OneNode, verdict};
use crate::support::process::Process;
use crate::support::{program, run, wait_for};

/// The `CAP_NET_RAW` bit of a capability set.
const NET_RAW: u64 = 1 << 13;
/// The `CAP_NET_ADMIN` bit, which an agent running as root keeps.
const NET_ADMIN: u64 = 1 << 12;
const SETS: [&str; 5] = ["CapInh:", "CapPrm:", "CapEff:", "CapBnd:", "CapAmb:"];

/// Reads a `/proc` file of each thread, skipping threads that exit meanwhile.
fn of_threads(process: &Process, file: &str) -> Vec<String> {
    let folder = format!("/proc/{}/task", process.pid());
    let threads = fs::read_dir(folder).unwrap();
    threads
        .filter_map(|thread| fs::read_to_string(thread.unwrap().path().join(file)).ok())
        .collect()
}

/// Returns each thread's name and the given capability set.
fn threads(process: &Process, set: &str) -> Vec<(String, u64)> {
    let field = |status: &str, name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().trim().to_owned()
    };
    let of = |status: String| {
        let set = u64::from_str_radix(&field(&status, set), 16).unwrap();
        (field(&status, "Name:"), set)
    };
    of_threads(process, "status").into_iter().map(of).collect()
}

fn allow_unprivileged_icmp(lab: &OneNode, is_allowed: bool) {
    let range = if is_allowed { "0 2147483647" } else { "1 0" };
    lab.inside(
        "node",
        &format!("sysctl -qw net.ipv4.ping_group_range='{range}'"),
    );
}

/// Runs as root, so the agent starts with all capabilities and must drop only `CAP_NET_RAW`.
#[test]
fn all_threads_drop_cap_net_raw_when_it_is_not_needed() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    allow_unprivileged_icmp(&lab, true);
    let wanted = AgentConfig::new(&Family::V4.gateways());
    let agent = lab.agent(&wanted);
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    for set in SETS {
        let threads = threads(&agent, set);
        assert!(threads.len() > 5, "{threads:?}");
        let with = |capability| threads.iter().filter(move |(_, set)| set & capability != 0);
        assert_eq!(with(NET_RAW).count(), 0, "{set} of {threads:?}");
        let is_kept_by_root = ["CapPrm:", "CapEff:"].contains(&set);
        assert!(!is_kept_by_root || with(NET_ADMIN).count() == threads.len());
    }
    agent.wait_for_log("dropped CAP_NET_RAW");

    // If `ping_group_range` is narrowed later, only a restart regains the capability.
    allow_unprivileged_icmp(&lab, false);
    wait_for("probes that need the capability", || {
        let failures = lab.failures();
        failures
            .iter()
            .any(|(_, reason)| reason == "no_permission")
            .then_some(())
    });
    assert!(agent.terminate().success());
    let _agent = lab.agent(&wanted);
    lab.wait_for_node("storage to be reached again", |node| {
        verdict(node) == "reachable"
    });
}

#[test]
fn cap_net_raw_is_kept_without_unprivileged_icmp_sockets() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    allow_unprivileged_icmp(&lab, false);
    let agent = lab.agent(&AgentConfig::new(&Family::V4.gateways()));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    let threads = threads(&agent, "CapEff:");
    assert!(
        threads.iter().all(|(_, set)| set & NET_RAW != 0),
        "{threads:?}"
    );
    agent.wait_for_log("keeping CAP_NET_RAW");
}

/// Parses a thread's name, scheduling policy and priority from its `stat` file.
fn scheduling(stat: &str) -> (String, u32, u32) {
    let (name, rest) = stat.split_once('(').unwrap().1.rsplit_once(") ").unwrap();
    let fields: Vec<&str> = rest.split_whitespace().collect();
    // Fields 41 and 40 of proc(5). The first two fields, pid and name, are already split off.
    let number = |at: usize| fields[at - 3].parse().unwrap();
    (name.to_owned(), number(41), number(40))
}

const SCHED_OTHER: u32 = 0;
const SCHED_RR: u32 = 2;

fn agent_with(
    lab: &OneNode,
    wanted: &AgentConfig,
    before: &[&str],
    options: &[(&str, String)],
) -> Process {
    let config = lab.agent_config(wanted);
    let mut command = lab.command("node", Path::new(before[0]));
    command
        .args(&before[1..])
        .arg(program("ceilometer-polling-ha"))
        .arg("--config-file")
        .arg(config)
        .envs(options.iter().map(|(name, value)| (name, value)));
    Process::start(&mut command, &lab.path("agent.log"))
}

#[test]
fn only_probe_heartbeat_and_publisher_threads_are_realtime() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let (plugin, seen) = (lab.path("plugin"), lab.path("seen"));
    let text = "#!/bin/sh\ncat /proc/self/stat >\"$1\"; echo OK\n";
    fs::write(&plugin, text).unwrap();
    fs::write(&seen, "").unwrap();
    run(Command::new("chmod")
        .arg("a+rwx")
        .args([&plugin, &seen])
        .arg(lab.folder.path()));
    let mut wanted = AgentConfig::new(&Family::V4.gateways());
    wanted.meters = "[storage_connectivity, compute.heartbeat, hypervisor.connectivity, seen]";
    let plugins = format!("seen nagios {} {}", plugin.display(), seen.display());
    let agent = agent_with(
        &lab,
        &wanted,
        &["env"],
        &[("OS_PLUGINS__POLLSTER", plugins)],
    );
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    let child = wait_for("the plug-in to have run", || {
        Some(fs::read_to_string(&seen).unwrap()).filter(|stat| stat.ends_with('\n'))
    });
    assert_eq!(scheduling(&child).1, SCHED_OTHER, "{child}");

    let threads = of_threads(&agent, "stat");
    let threads: Vec<_> = threads.iter().map(|stat| scheduling(stat)).collect();
    let (first, others): (Vec<_>, Vec<_>) = threads
        .iter()
        .partition(|(_, policy, _)| *policy == SCHED_RR);
    let mut names: Vec<&str> = first.iter().map(|(name, _, _)| name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(
        names,
        ["poll heartbeat", "poll storage_co", "publish udp://1"]
    );
    assert!(
        first.iter().all(|(_, _, priority)| *priority == 1),
        "{first:?}"
    );
    assert!(
        others.iter().all(|(_, policy, _)| *policy == SCHED_OTHER),
        "{others:?}"
    );
    // Children of real-time threads revert to normal scheduling.
    let is_round_robin = |stat: &&String| scheduling(stat).1 == SCHED_RR;
    for stat in of_threads(&agent, "stat").iter().filter(is_round_robin) {
        let thread = stat.split(' ').next().unwrap();
        let policy = run(Command::new("chrt").args(["--pid", thread]));
        assert!(policy.contains("SCHED_RESET_ON_FORK"), "{policy}");
    }
    // `RLIMIT_RTTIME` stops a runaway real-time thread from occupying a core forever.
    let limits = fs::read_to_string(format!("/proc/{}/limits", agent.pid())).unwrap();
    let line = limits
        .lines()
        .find(|line| line.starts_with("Max realtime timeout"));
    assert!(line.unwrap().contains(" 10000000 "), "{limits}");
}

/// Runs without `CAP_SYS_NICE` and with an `RLIMIT_RTPRIO` of 0.
#[test]
fn agent_runs_without_realtime_permission_and_logs_it_once() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let before = [
        "capsh",
        "--drop=cap_sys_nice",
        "--",
        "-c",
        "ulimit -r 0; exec \"$0\" \"$@\"",
    ];
    let agent = agent_with(
        &lab,
        &AgentConfig::new(&Family::V4.gateways()),
        &before,
        &[],
    );
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    let threads = of_threads(&agent, "stat");
    assert!(threads.iter().all(|stat| scheduling(stat).1 == SCHED_OTHER));
    agent.wait_for_log("run at normal priority");
    assert_eq!(
        agent.log().matches("run at normal priority").count(),
        1,
        "{}",
        agent.log()
    );
}

/// Busy-loop processes, pinned to the first core so that other tests are not affected.
struct Busy(Vec<Process>);

impl Busy {
    const LOOPS: usize = 4;

    fn new(lab: &OneNode) -> Self {
        let start = |_| {
            let mut command = Command::new("taskset");
            // Limit their CPU time, in case the test fails to kill them.
            command.args(["-c", "0", "nice", "-n", "-20", "prlimit", "--cpu=20"]);
            command.args(["sh", "-c", "while :; do :; done"]);
            Process::start(&mut command, &lab.path("busy.log"))
        };
        Busy((0..Self::LOOPS).map(start).collect())
    }
}

#[test]
fn realtime_rounds_stay_on_time_on_a_saturated_core() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let late = || {
        let failures = lab.failures();
        failures.contains(&(
            format!("{HOST}/storage_connectivity"),
            "timers_late".to_owned(),
        ))
    };
    // Silence one gateway, because a fully answered round ends before it can be late.
    lab.silence("gw2", true);
    for is_realtime in [true, false] {
        let options = [("OS_DEFAULT__REALTIME_SCHEDULING", is_realtime.to_string())];
        let wanted = AgentConfig::new(&Family::V4.gateways());
        let _agent = agent_with(&lab, &wanted, &["taskset", "-c", "0"], &options);
        lab.wait_for_rounds(2);
        let busy = Busy::new(&lab);
        if is_realtime {
            lab.wait_for_rounds(4);
            assert!(!late(), "a round was late despite real-time priority");
        } else {
            wait_for("a round that is late", || late().then_some(()));
        }
        let metrics = lab.inside("node", "curl -s http://127.0.0.1:9180/metrics");
        let of_storage = |line: &&str| line.contains("round_lateness") && line.contains("storage");
        println!("real-time:{is_realtime}, {} loops", busy.0.len());
        metrics
            .lines()
            .filter(of_storage)
            .for_each(|line| println!("{line}"));
    }
    let zeros = lab
        .verdicts()
        .iter()
        .filter(|verdict| **verdict == 0.0)
        .count();
    assert_eq!(zeros, 0);
}
