//! When an agent opens the watchdog of its node and when it closes it, quickly and without a watchdog: a device that
//! does nothing stands in its place. `tests/hosts/watchdog.rs` has a real one, in a machine that is reset.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::support::lab::{AgentConfig, Family, Lab, verdict};
use crate::support::process::Process;
use crate::support::rabbitmq::Server;
use crate::support::{program, query, relay, run, wait_for, wait_until};
use ceilometer_ha::clock;

const RESET_AFTER: Duration = Duration::from_secs(10);

/// What the kernel would tell of a watchdog, told of the device 1:3 to those in one mount namespace.
const TELL: &str = "mount -t tmpfs none /sys/dev/char
mkdir /sys/dev/char/1:3
cd /sys/dev/char/1:3
echo 60 >timeout; echo 0 >nowayout; echo inactive >state; echo Idle >identity
cd /
exec \"$0\" \"$@\"";

/// An agent on the lab's node that may reset it by this device.
fn agent(lab: &Lab, device: &Path) -> Process {
    agent_with(lab, device, &AgentConfig::new(&Family::V4.gateways()), "")
}

/// The same with other publishers, and where the message broker is.
fn agent_with(lab: &Lab, device: &Path, wanted: &AgentConfig, broker: &str) -> Process {
    let config = lab.agent_config(wanted);
    let mut command = lab.command("node", "sh".as_ref());
    command
        .args(["-ec", TELL])
        .arg(program("ceilometer-polling-ha"))
        .arg("--config-file")
        .arg(config)
        .env("OS_DEFAULT__TRANSPORT_URL", broker)
        .env("OS_SELF_FENCING__WATCHDOG_DEVICE", device)
        .env(
            "OS_SELF_FENCING__RESET_AFTER",
            RESET_AFTER.as_secs().to_string(),
        );
    Process::start(&mut command, &lab.path("agent.log"))
}

/// The same device as /dev/null, by a name of its own.
fn idle_device(lab: &Lab) -> PathBuf {
    let device = lab.path("watchdog");
    run(Command::new("mknod").arg(&device).args(["c", "1", "3"]));
    device
}

fn is_open(agent: &Process, device: &Path) -> bool {
    let open = fs::read_dir(format!("/proc/{}/fd", agent.pid())).unwrap();
    open.filter_map(|fd| fs::read_link(fd.unwrap().path()).ok())
        .any(|file| file == device)
}

/// A node that knows its storage and its way to report, and its agent.
fn watched(lab: &Lab) -> (Process, PathBuf) {
    let device = idle_device(lab);
    let agent = agent(lab, &device);
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    wait_until_ready(lab);
    (agent, device)
}

/// Waits until the agent has reached its storage and knows who answers at the other ends of its ways.
fn wait_until_ready(lab: &Lab) {
    let needed = [
        "ceilometer_ha_self_fencing_ready 1\n",
        "ceilometer_ha_storage_reachable{source=\"ha_source\"} 1\n",
    ];
    wait_until("storage and ways to be known", || {
        let metrics = lab.inside("node", "curl -s http://127.0.0.1:9180/metrics || true");
        let is_ready = needed.iter().all(|line| metrics.contains(line));
        is_ready.then_some(()).ok_or(metrics)
    });
}

/// Cuts a node without its storage off from all others for as long as it takes to open the watchdog, which is
/// closed when the way is back.
fn cut_off(lab: &Lab, agent: &Process, device: &Path) {
    let cut = clock::now();
    lab.inside("node", "ip link set mg0 down");
    wait_for("the watchdog to be opened", || {
        is_open(agent, device).then_some(())
    });
    let took = clock::now() - cut;
    assert!(took >= RESET_AFTER, "after {took:?}");
    lab.inside("node", "ip link set mg0 up");
    wait_for("the watchdog to be closed", || {
        (!is_open(agent, device)).then_some(())
    });
}

#[test]
fn the_watchdog_is_opened_when_all_is_lost_for_long_enough_and_closed_when_a_way_is_back() {
    let lab = Lab::new();
    let _collector = lab.collector();
    let (agent, device) = watched(&lab);
    let sql = "SELECT DISTINCT value FROM metadata_int WHERE meta_key = 'self_fencing'";
    assert_eq!(query(&lab.database(), sql)[0]["value"], 70);

    // Without its storage, but heard.
    lab.inside("node", "ip link set st0 down");
    lab.wait_for_node("the loss to be known", |node| verdict(node) == "lost");
    cut_off(&lab, &agent, &device);
    wait_until("it to be said", || match agent.log() {
        log if log.contains("self-fencing cancelled") => Ok(()),
        log => Err(log),
    });
    lab.wait_for_node("the node to be heard again", |node| verdict(node) == "lost");
}

/// To the node's probes a filter for pings looks as if all was lost.
#[test]
fn who_filters_pings_resets_nobody_and_a_dead_switch_does() {
    let lab = Lab::new();
    let _collector = lab.collector();
    let (agent, device) = watched(&lab);
    lab.inside("node", "iptables -A INPUT -p icmp -j DROP");
    lab.wait_for_node("the loss to be known", |node| verdict(node) == "lost");
    let rounds = usize::try_from(RESET_AFTER.as_secs()).unwrap() + 4;
    lab.wait_for_rounds(rounds);
    let log = agent.log();
    assert!(!log.contains("self-fencing pending"), "{log}");

    // The link stays up, and nobody at its other end answers any more. What the kernel knows of him it would
    // believe for half a minute.
    lab.inside("ctl", "ip link set mg0 arp off");
    lab.inside("node", "ip neigh flush dev mg0");
    wait_for("the watchdog to be opened", || {
        is_open(&agent, &device).then_some(())
    });
}

/// Its connection is the only evidence, and outlives the cable by what the publisher grants a broker.
#[test]
fn a_broker_that_is_cut_off_is_no_way_to_report() {
    let (lab, server) = (Lab::new(), Server::start());
    let device = idle_device(&lab);
    let (port, here) = (server.port(), format!("127.0.0.1:{}", server.port()));
    let there = format!("{}:5672", Family::V4.controller_mgmt());
    relay::open(&lab.network("ctl"), there.parse().unwrap(), port);
    let broker = server.url().replace(&here, &there);
    let mut wanted = AgentConfig::new(&Family::V4.gateways());
    wanted.publishers = vec!["notifier://".to_owned()];
    let agent = agent_with(&lab, &device, &wanted, &broker);
    wait_until_ready(&lab);
    lab.inside("node", "ip link set st0 down");
    cut_off(&lab, &agent, &device);
}

#[test]
fn a_node_that_cannot_reset_itself_says_so_and_is_watched() {
    let lab = Lab::new();
    let _collector = lab.collector();
    let _agent = agent(&lab, &lab.path("missing"));
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    let ready = lab.inside("node", "curl -s http://127.0.0.1:9180/readyz");
    assert!(
        ready.contains("self-fencing is unavailable: ") && ready.contains("missing does not exist"),
        "{ready}"
    );
    let sql = "SELECT count(*) AS n FROM metadata_int WHERE meta_key = 'self_fencing'";
    assert_eq!(query(&lab.database(), sql)[0]["n"], 0);
}
