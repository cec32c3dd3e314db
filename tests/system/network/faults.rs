//! Local faults of the agent. Each must be reported with its reason, must not look like a dead gateway, and must not
//! stop the heartbeat.

use std::fs;
use std::io::{Read, Write};
use std::process::{Command, Stdio};

use crate::support::one_node::{AgentConfig, Family, HOST, OneNode, verdict};
use crate::support::process::Process;
use crate::support::{program, query, run, sqlite3, volumes, wait_for, wait_until};
use nix::sys::signal::Signal;
use serde_json::Value;

/// Waits until `pollster` reports this failure reason, and then for three more heartbeats.
fn expect_failure(lab: &OneNode, pollster: &str, reason: &str) -> Value {
    let node = lab.wait_for_node(reason, |node| {
        node["failures"].as_array().is_some_and(|failures| {
            failures.iter().any(|failure| {
                failure["pollster"] == pollster && failure["reason"]["name"] == reason
            })
        })
    });
    lab.wait_for_rounds(3);
    node
}

fn assert_storage_never_lost(lab: &OneNode) {
    let zeros = lab
        .verdicts()
        .iter()
        .filter(|verdict| **verdict == 0.0)
        .count();
    assert_eq!(zeros, 0, "a local fault was reported as a storage loss");
}

/// Starts the agent as an unprivileged user.
fn unprivileged_agent(lab: &OneNode, wanted: &AgentConfig) -> Process {
    let config = lab.agent_config(wanted);
    fs::create_dir_all(lab.path("agent")).unwrap();
    run(Command::new("chown")
        .arg("-R")
        .arg("nobody")
        .arg(lab.path("agent")));
    run(Command::new("chmod").arg("a+rx").arg(lab.folder.path()));
    let mut command = lab.command("node", "setpriv".as_ref());
    command.args([
        "--reuid=nobody",
        "--regid=nogroup",
        "--clear-groups",
        "--bounding-set=-all",
    ]);
    command
        .arg("--inh-caps=-all")
        .arg(program("ceilometer-polling-ha"));
    Process::start(
        command.arg("--config-file").arg(config),
        &lab.path("agent.log"),
    )
}

#[test]
fn missing_icmp_permission_is_reported_until_granted() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    lab.inside("node", "sysctl -qw net.ipv4.ping_group_range='1 0'");
    let _agent = unprivileged_agent(&lab, &AgentConfig::new(&Family::V4.gateways()));
    let node = expect_failure(&lab, "storage_connectivity", "no_permission");
    assert_eq!(verdict(&node), "unknown");
    let ready = || lab.inside("node", "curl -s http://127.0.0.1:9180/readyz");
    let troubles = wait_for("the agent to report that it is not ready", || {
        Some(ready()).filter(|output| output.contains(": no_permission for "))
    });
    assert!(troubles.contains("grant CAP_NET_RAW"), "{troubles}");
    assert_eq!(lab.verdicts(), Vec::<f64>::new());

    // Permission granted at run time takes effect immediately.
    lab.inside(
        "node",
        "sysctl -qw net.ipv4.ping_group_range='0 2147483647'",
    );
    lab.wait_for_node("probes without privilege", |node| {
        verdict(node) == "reachable"
    });
    assert_eq!(ready(), "ok\n");
    assert_storage_never_lost(&lab);
}

#[test]
fn missing_gateway_configuration_is_reported() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let _agent = lab.agent(&AgentConfig::new(&[]));
    expect_failure(&lab, "storage_connectivity", "not_configured");
    assert_eq!(lab.verdicts(), Vec::<f64>::new());
}

#[test]
fn unresolvable_gateway_name_is_reported() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let _agent = lab.agent(&AgentConfig::new(&["gateway.invalid", "10.77.1.11"]));
    let node = expect_failure(&lab, "storage_gateway/gateway.invalid", "name_unresolved");
    assert_eq!(verdict(&node), "reachable", "the other one answers");
    assert_storage_never_lost(&lab);
}

#[test]
fn named_gateway_is_probed_at_its_last_known_address() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    // `ip netns exec` mounts the files in /etc/netns/NAME over those in /etc.
    let etc = lab.private_etc("node");
    fs::write(
        etc.join("hosts"),
        "127.0.0.1 localhost\n10.77.1.11 gateway.example\n",
    )
    .unwrap();
    let agent = lab.agent(&AgentConfig::new(&["gateway.example"]));
    lab.wait_for_node("the named gateway", |node| verdict(node) == "reachable");
    // The first round may have come before the first lookup.
    let failures = || volumes(&lab.database(), "pollster.failed");
    let at_first = failures();
    // The last known address is kept when the name stops resolving.
    fs::write(etc.join("hosts"), "127.0.0.1 localhost\n").unwrap();
    lab.silence("gw1", true);
    let node = lab.wait_for_node("the named gateway to be lost", |node| {
        verdict(node) == "lost"
    });

    // The address also survives an agent restart.
    let epoch = |node: &Value| node["heartbeat"]["epoch"].as_u64().unwrap();
    let before = epoch(&node);
    wait_for("its address on the disk", || {
        let remembered = fs::read_to_string(lab.path("agent/agent.json")).ok()?;
        remembered.contains("10.77.1.11").then_some(())
    });
    agent.kill();
    let _agent = lab.agent(&AgentConfig::new(&["gateway.example"]));
    lab.wait_for_node("it to be lost still", |node| {
        epoch(node) > before && verdict(node) == "lost"
    });
    assert_eq!(failures(), at_first, "its address is known");
}

#[test]
fn descriptor_exhaustion_is_not_a_storage_loss() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let agent = lab.agent(&AgentConfig::new(&Family::V4.gateways()));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    // Open descriptors remain usable, but no new ones can be opened.
    let pid = agent.pid();
    run(Command::new("prlimit").args(["--pid", &pid.to_string(), "--nofile=4:4096"]));
    expect_failure(&lab, "storage_connectivity", "descriptor_limit");
    run(Command::new("prlimit").args(["--pid", &pid.to_string(), "--nofile=1024:4096"]));
    lab.wait_for_node("storage to be reached again", |node| {
        verdict(node) == "reachable"
    });
    assert_storage_never_lost(&lab);
}

fn assert_local_block_is_reported(family: Family) {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let _agent = lab.agent(&AgentConfig::new(&family.gateways()));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    let (iptables, icmp, request) = (family.iptables(), family.icmp(), family.echo_request());
    lab.inside(
        "node",
        &format!("{iptables} -A OUTPUT -o st0 -p {icmp} {request} -j DROP"),
    );
    expect_failure(&lab, "storage_connectivity", "output_blocked");

    // A full local transmit queue also blocks the probes.
    lab.inside("node", &format!("{iptables} -F OUTPUT"));
    lab.wait_for_node("storage to be reached again", |node| {
        verdict(node) == "reachable"
    });
    lab.inside("node", "tc qdisc add dev st0 root bfifo limit 1");
    expect_failure(&lab, "storage_connectivity", "no_buffers");
    assert_storage_never_lost(&lab);
}

#[test]
fn local_firewall_or_full_queue_is_not_a_storage_loss_v4() {
    assert_local_block_is_reported(Family::V4);
}

#[test]
fn local_firewall_or_full_queue_is_not_a_storage_loss_v6() {
    assert_local_block_is_reported(Family::V6);
}

#[test]
fn nonexistent_source_address_is_not_a_storage_loss() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let wanted =
        AgentConfig::new(&Family::V4.gateways()).compute("storage_source_address = 10.77.1.99");
    let _agent = lab.agent(&wanted);
    expect_failure(&lab, "storage_connectivity", "path_never_seen");
    assert_eq!(lab.verdicts(), Vec::<f64>::new());
}

/// The age of the newest heartbeat by the database's clock.
fn heartbeat_age(lab: &OneNode) -> Option<f64> {
    lab.node()?["heartbeat"]["age_seconds"].as_f64()
}

/// If the process is paused during a round, the round's results are discarded, regardless of any replies.
#[test]
fn process_pause_during_a_round_discards_its_results() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let [first, _] = Family::V4.gateways();
    let mut wanted = AgentConfig::new(&[first]).compute("ping_count = 1\nping_timeout = 3");
    wanted.interval = "4";
    let agent = lab.agent(&wanted);
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    // Drop the next round's only probe, so that the round waits for three seconds.
    lab.inside(
        "gw1",
        "iptables -A INPUT -p icmp --icmp-type echo-request -j DROP",
    );
    wait_for("a round's probe", || {
        let rules = lab.inside("gw1", "iptables -nvxL INPUT");
        let dropped = rules.lines().last()?.split_whitespace().next()?;
        (dropped != "0").then_some(())
    });
    agent.signal(Signal::SIGSTOP);
    wait_for("the round's time to be over", || {
        heartbeat_age(&lab).filter(|age| *age > 4.5)
    });
    lab.inside("gw1", "iptables -F INPUT");
    agent.signal(Signal::SIGCONT);
    wait_for("the round to be void", || {
        let (failed, reason) = lab.failures().pop()?;
        let expected = format!("{HOST}/storage_connectivity");
        (failed == expected && reason == "timers_late").then_some(())
    });
    assert_storage_never_lost(&lab);
}

/// Steps only the agent's wall clock, using libfaketime.
#[test]
fn clock_set_back_an_hour_does_not_affect_verdicts() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let config = lab.agent_config(&AgentConfig::new(&Family::V4.gateways()));
    let offset = lab.path("offset");
    fs::write(&offset, "+0\n").unwrap();
    let mut command = lab.command("node", "env".as_ref());
    let library = run(Command::new("sh").args(["-c", "ls /usr/lib/*/faketime/libfaketimeMT.so.1"]));
    command.arg(format!("LD_PRELOAD={}", library.trim()));
    command.arg(format!("FAKETIME_TIMESTAMP_FILE={}", offset.display()));
    command.args(["FAKETIME_NO_CACHE=1", "DONT_FAKE_MONOTONIC=1"]);
    command
        .arg(program("ceilometer-polling-ha"))
        .arg("--config-file")
        .arg(&config);
    let agent = Process::start(&mut command, &lab.path("agent.log"));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");

    fs::write(&offset, "-3600\n").unwrap();
    let sql = "SELECT min(timestamp) < datetime('now', '-30 minutes') AS is_back FROM sample";
    wait_for("readings stamped an hour ago", || {
        (query(&lab.database(), sql)[0]["is_back"] == 1).then_some(())
    });
    lab.wait_for_rounds(3);
    let node = lab.node().unwrap();
    assert_eq!(
        verdict(&node),
        "reachable",
        "order is by epoch and sequence, age by the database's clock"
    );
    assert_storage_never_lost(&lab);
    assert_eq!(lab.failures(), []);

    // The epoch still increases on a restart while the clock is an hour behind.
    let epochs = || {
        query(
            &lab.database(),
            "SELECT max(epoch) AS epoch FROM ha_observer",
        )[0]["epoch"]
            .as_u64()
            .unwrap()
    };
    let before = epochs();
    agent.kill();
    let _agent = Process::start(&mut command, &lab.path("agent.log"));
    wait_for("a greater epoch", || (epochs() > before).then_some(()));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");

    // A real loss is still detected.
    lab.silence("gw1", true);
    lab.silence("gw2", true);
    lab.wait_for_node("storage to be lost", |node| verdict(node) == "lost");
    assert!(!volumes(&lab.database(), "compute.heartbeat").is_empty());
}

/// Makes every DNS lookup in a namespace wait for a server that never answers.
fn hang_the_resolver(lab: &OneNode, namespace: &str) {
    let etc = lab.private_etc(namespace);
    fs::write(
        etc.join("resolv.conf"),
        "nameserver 10.77.2.1\noptions timeout:30 attempts:5\n",
    )
    .unwrap();
    fs::write(etc.join("nsswitch.conf"), "hosts: dns\n").unwrap();
    lab.inside("ctl", "iptables -A INPUT -p udp --dport 53 -j DROP");
}

/// Returns the sum of a metric's series whose labels contain `label`.
fn metric(lab: &OneNode, namespace: &str, port: u16, name: &str, label: &str) -> f64 {
    let metrics = lab.inside(
        namespace,
        &format!("curl -s http://127.0.0.1:{port}/metrics"),
    );
    metrics
        .lines()
        .filter(|line| line.starts_with(name) && line.contains(label))
        .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
        .sum()
}

#[test]
fn a_resolver_that_hangs_delays_no_round() {
    let lab = OneNode::new();
    hang_the_resolver(&lab, "node");
    let _collector = lab.collector();
    let agent = lab.agent(&AgentConfig::new(&["gateway.example", "10.77.1.11"]));
    let node = expect_failure(&lab, "storage_gateway/gateway.example", "name_unresolved");
    assert_eq!(verdict(&node), "reachable", "the other one is probed");
    let missed = metric(&lab, "node", 9180, "ceilometer_ha_rounds_missed_total", "");
    assert_eq!(missed, 0.0, "rounds missed");
    assert_storage_never_lost(&lab);
    assert!(agent.terminate().success());
}

#[test]
fn a_publisher_that_hangs_delays_no_round_and_no_other_publisher() {
    let lab = OneNode::new();
    hang_the_resolver(&lab, "node");
    let _collector = lab.collector();
    let mut wanted = AgentConfig::new(&Family::V4.gateways());
    wanted.publishers = vec![
        "udp://collector.example:4953".into(),
        "udp://10.77.2.1:4953".into(),
    ];
    let _agent = lab.agent(&wanted);
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    lab.wait_for_rounds(3);
    let missed = metric(&lab, "node", 9180, "ceilometer_ha_rounds_missed_total", "");
    assert_eq!(missed, 0.0, "rounds missed");
    let published = "ceilometer_ha_readings_published_total";
    assert_eq!(
        metric(&lab, "node", 9180, published, "collector.example"),
        0.0,
        "the first one still waits for its name"
    );
}

/// A FIFO makes opening the state file block forever, as a hung disk would.
#[test]
fn hung_disk_does_not_block_startup() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    fs::create_dir_all(lab.path("agent")).unwrap();
    run(Command::new("mkfifo").arg(lab.path("agent/agent.json")));
    let agent = lab.agent(&AgentConfig::new(&Family::V4.gateways()));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    agent.wait_for_log("state file unavailable");
    assert!(agent.terminate().success());
}

/// The agent's stderr is a full pipe that is never read.
#[test]
fn blocked_stderr_does_not_delay_polling() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let config = lab.agent_config(&AgentConfig::new(&Family::V4.gateways()));
    let mut command = lab.command("node", "sh".as_ref());
    let fifo = lab.path("fifo");
    let fill = "head -c 65536 /dev/zero >&3";
    command.arg("-ec").arg(format!(
        "mkfifo {0}; exec 3<>{0}; {fill}; exec {1} --config-file {2} 2>&3",
        fifo.display(),
        program("ceilometer-polling-ha").display(),
        config.display()
    ));
    let agent = Process::start(&mut command, &lab.path("agent.log"));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    lab.wait_for_rounds(3);
    assert!(agent.terminate().success());
}

/// Another process holds the database lock for longer than the busy timeout.
#[test]
fn collector_keeps_receiving_and_loses_no_readings_while_database_is_locked() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let agent = lab.agent(&AgentConfig::new(&Family::V4.gateways()));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");

    let mut holder = sqlite3(&lab.database())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = holder.stdin.take().unwrap();
    writeln!(lines, "BEGIN IMMEDIATE;\nSELECT 'held';").unwrap();
    let mut output = [0; 4];
    holder
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut output)
        .unwrap();
    assert_eq!(&output, b"held");
    let received = |lab: &OneNode| metric(lab, "ctl", 9181, "ceilometer_ha_datagrams_total", "");
    let before = received(&lab);
    wait_for("a batch that could not be stored", || {
        (metric(&lab, "ctl", 9181, "ceilometer_ha_store_errors_total", "") > 0.0).then_some(())
    });
    assert!(
        received(&lab) > before + 5.0,
        "datagrams came in all the while"
    );
    writeln!(lines, "COMMIT;").unwrap();
    drop(lines);
    holder.wait().unwrap();

    // Every sequence number that the agent assigned is stored exactly once.
    assert!(agent.terminate().success());
    let sql = "SELECT (SELECT count(*) FROM sample) AS stored, (SELECT max(seq) FROM ha_observer) AS numbered";
    wait_for("all of it to be stored", || {
        let rows = query(&lab.database(), sql);
        (rows[0]["stored"] == rows[0]["numbered"]).then_some(())
    });
}

mod slow {
    use super::*;

    #[test]
    fn paused_agent_is_not_a_storage_loss() {
        let lab = OneNode::new();
        let _collector = lab.collector();
        let agent = lab.agent(&AgentConfig::new(&Family::V4.gateways()));
        lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
        // Repeat, so that the pauses hit different phases of a round.
        for _ in 0..3 {
            agent.signal(Signal::SIGSTOP);
            wait_for("five seconds without a heartbeat", || {
                heartbeat_age(&lab).filter(|age| *age > 5.0)
            });
            let node = lab.wait_for_node("it to be silent", |node| {
                node["storage"]["reason"] == "silent"
            });
            assert_eq!(verdict(&node), "unknown", "and not lost");
            agent.signal(Signal::SIGCONT);
            lab.wait_for_node("storage to be reached again", |node| {
                verdict(node) == "reachable"
            });
            lab.wait_for_rounds(2);
        }
        assert_storage_never_lost(&lab);
        agent.wait_for_log("rounds skipped");
        let metrics = lab.inside("node", "curl -s http://127.0.0.1:9180/metrics");
        let missed = metrics
            .lines()
            .find(|line| {
                line.starts_with("ceilometer_ha_rounds_missed_total") && line.contains("storage")
            })
            .unwrap();
        assert!(
            missed.rsplit(' ').next().unwrap().parse::<f64>().unwrap() >= 9.0,
            "{missed}"
        );
    }

    /// A cgroup (v1 or v2, as available) that limits a process to a thousandth of a core.
    struct Starved {
        folder: std::path::PathBuf,
    }

    impl Starved {
        fn new(pid: u32) -> Self {
            let name = format!("ceilometer-ha-test-{pid}");
            let v1 = std::path::Path::new("/sys/fs/cgroup/cpu");
            let folder = if v1.is_dir() {
                v1.join(name)
            } else {
                std::path::Path::new("/sys/fs/cgroup").join(name)
            };
            fs::create_dir(&folder).expect("make a control group");
            if v1.is_dir() {
                fs::write(folder.join("cpu.cfs_period_us"), "1000000").unwrap();
                fs::write(folder.join("cpu.cfs_quota_us"), "1000").unwrap();
            } else {
                fs::write(folder.join("cpu.max"), "1000 1000000")
                    .expect("limit the control group's CPU");
            }
            fs::write(folder.join("cgroup.procs"), pid.to_string()).unwrap();
            Starved { folder }
        }

        fn end(&self) {
            for pid in fs::read_to_string(self.folder.join("cgroup.procs"))
                .unwrap()
                .lines()
            {
                fs::write(self.folder.parent().unwrap().join("cgroup.procs"), pid).unwrap();
            }
        }
    }

    impl Drop for Starved {
        fn drop(&mut self) {
            self.end();
            let _ = fs::remove_dir(&self.folder);
        }
    }

    #[test]
    fn cpu_starvation_is_not_a_storage_loss() {
        let lab = OneNode::new();
        let _collector = lab.collector();
        // CPU quotas do not apply to real-time threads.
        let ordinary = "[DEFAULT]\nrealtime_scheduling = false";
        let agent = lab.agent(&AgentConfig::new(&Family::V4.gateways()).compute(ordinary));
        lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
        // Silence one gateway, because a fully answered round ends before it can be late.
        lab.silence("gw2", true);
        let starved = Starved::new(agent.pid());
        wait_for("rounds that ran late", || {
            lab.failures()
                .contains(&(
                    format!("{HOST}/storage_connectivity"),
                    "timers_late".to_owned(),
                ))
                .then_some(())
        });
        lab.wait_for_rounds(2);
        starved.end();
        lab.wait_for_node("storage to be reached again", |node| {
            verdict(node) == "reachable"
        });
        assert_storage_never_lost(&lab);
    }

    /// Uses the default ICMP rate limit of one error per second. A closed port gives "connection refused", and a
    /// missing host "no route to host".
    #[test]
    fn readyz_reports_an_unreachable_collector_until_it_recovers() {
        let lab = OneNode::new();
        lab.inside("ctl", "sysctl -qw net.ipv4.icmp_ratelimit=1000");
        let _agent = lab.agent(&AgentConfig {
            interval: "0.25",
            ..AgentConfig::new(&Family::V4.gateways())
        });
        let expect_unready = |error: &str| {
            wait_until(error, || {
                let troubles = lab.inside("node", "curl -s http://127.0.0.1:9180/readyz || true");
                let is_reported =
                    troubles.contains("has been unreachable") && troubles.contains(error);
                is_reported.then_some(()).ok_or(troubles)
            });
        };
        expect_unready("Connection refused");
        let _collector = lab.collector();
        wait_for("the agent to be ready", || {
            (lab.inside("node", "curl -s http://127.0.0.1:9180/readyz") == "ok\n").then_some(())
        });
        lab.inside("ctl", "ip addr del 10.77.2.1/24 dev mg0");
        lab.inside("node", "ip neigh flush dev mg0");
        expect_unready("No route to host");
    }
}
