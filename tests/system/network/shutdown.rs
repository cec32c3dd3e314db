//! `compute.shutdown`, with a script in place of `systemctl`. `tests/hosts` covers real reboots.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::support::one_node::{AgentConfig, OneNode};
use crate::support::process::Process;
use crate::support::{program, query, run, volumes, wait_for, wait_for_value};

/// Runs in the private mount namespace that `ip netns exec` creates.
const WITH_SYSTEMCTL: &str = r#"
mount -t tmpfs tmpfs /run; mkdir -p /run/systemd/system
mount -t tmpfs tmpfs /usr/local/sbin; install "$0" /usr/local/sbin/systemctl
exec "$@"
"#;

/// Starts an agent with one running instance, and waits until that is reported.
fn agent(lab: &OneNode, systemctl: &str) -> Process {
    fs::write(lab.path("systemctl"), format!("#!/bin/sh\n{systemctl}\n")).unwrap();
    let mut wanted = AgentConfig::new(&["10.77.1.11"]).compute("libvirt_uri = test:///default");
    wanted.meters = "[compute.heartbeat, instance.round]";
    let epoch = || {
        let sql = "SELECT epoch FROM ha_present WHERE meter = 'instance.round'";
        query(&lab.database(), sql)
    };
    let before = epoch();
    let mut command = lab.command("node", Path::new("sh"));
    command
        .args(["-ec", WITH_SYSTEMCTL])
        .arg(lab.path("systemctl"));
    command.arg(program("ceilometer-polling-ha"));
    command.arg("--config-file").arg(lab.agent_config(&wanted));
    let agent = Process::start(&mut command, &lab.path("agent.log"));
    wait_for("the instances", || (epoch() != before).then_some(()));
    agent
}

/// Waits until the newest reading is a shutdown announcement with this value and reason.
#[track_caller]
fn wait_for_announcement(lab: &OneNode, value: u8, reason: &str) {
    let sql = "SELECT meter, CAST(value AS INTEGER) AS value, metadata ->> 'reason' AS reason, \
               metadata ->> 'running_instances' AS running FROM ha_present ORDER BY epoch DESC, seq DESC LIMIT 1";
    let expected: Vec<Value> =
        vec![json!({"meter": "compute.shutdown", "value": value, "reason": reason, "running": 1})];
    wait_for_value("the announcement", &expected, || {
        query(&lab.database(), sql)
    });
}

#[test]
fn an_orderly_stop_is_announced_with_its_reason() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    for (systemctl, value, reason) in [
        ("true", 1, "stop"),
        ("echo 90 reboot.target start waiting", 2, "reboot"),
        ("exec sleep 600", 1, "stop"),
        ("echo 90 poweroff.target start waiting", 3, "poweroff"),
    ] {
        assert!(agent(&lab, systemctl).terminate().success());
        wait_for_announcement(&lab, value, reason);
    }
    assert_eq!(
        volumes(&lab.database(), "compute.shutdown"),
        [1.0, 2.0, 1.0, 3.0]
    );
}

#[test]
fn only_an_orderly_stop_is_announced_and_it_survives_packet_loss() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let killed = agent(&lab, "true");
    killed.signal(Signal::SIGHUP);
    lab.wait_for_rounds(1);
    killed.kill();
    let mut once = lab.command("node", &program("ceilometer-polling-ha"));
    run(once
        .args(["--once", "--publish", "--config-file"])
        .arg(lab.path("agent.conf")));
    let sql = "SELECT DISTINCT epoch FROM ha_seen";
    wait_for_value("both runs", &2, || query(&lab.database(), sql).len());

    // Drops the first two of every three announcements.
    let rule = "iptables -A INPUT -p udp -m string --algo bm --string compute.shutdown";
    lab.inside(
        "ctl",
        &format!("{rule} -m statistic --mode nth ! --every 3 --packet 2 -j DROP"),
    );
    let mut agent = agent(&lab, "echo 90 kexec.target start waiting");
    agent.signal(Signal::SIGINT);
    assert!(agent.wait().success());
    wait_for_announcement(&lab, 2, "reboot");
    assert_eq!(volumes(&lab.database(), "compute.shutdown"), [2.0]);
}
