//! Tests when the agent opens and closes the watchdog, using a dummy device for speed. `tests/hosts/watchdog.rs` uses a
//! real watchdog on a machine that is reset.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ha_support::clock;

use crate::support::one_node::{AgentConfig, Family, OneNode, verdict};
use crate::support::process::Process;
use crate::support::rabbitmq::Server;
use crate::support::{program, query, relay, run, wait_for, wait_until};

const RESET_AFTER: Duration = Duration::from_secs(10);

/// A script that fakes a watchdog's sysfs attributes for device 1:3, within one mount namespace.
const FAKE_SYSFS: &str = "mount -t tmpfs none /sys/dev/char
mkdir /sys/dev/char/1:3
cd /sys/dev/char/1:3
echo 60 >timeout; echo 0 >nowayout; echo inactive >state; echo Idle >identity
cd /
exec \"$0\" \"$@\"";

/// Starts an agent on the lab's node with this watchdog device.
fn agent(lab: &OneNode, device: &Path) -> Process {
    agent_with(lab, device, &AgentConfig::new(&Family::V4.gateways()), "")
}

/// Like [`agent`], with a custom configuration and message broker URL.
fn agent_with(lab: &OneNode, device: &Path, wanted: &AgentConfig, broker: &str) -> Process {
    let config = lab.agent_config(wanted);
    let mut command = lab.command("node", "sh".as_ref());
    command
        .args(["-ec", FAKE_SYSFS])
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

/// Creates a device node equivalent to /dev/null, under its own name.
fn idle_device(lab: &OneNode) -> PathBuf {
    let device = lab.path("watchdog");
    run(Command::new("mknod").arg(&device).args(["c", "1", "3"]));
    device
}

fn is_open(agent: &Process, device: &Path) -> bool {
    let open = fs::read_dir(format!("/proc/{}/fd", agent.pid())).unwrap();
    open.filter_map(|fd| fs::read_link(fd.unwrap().path()).ok())
        .any(|file| file == device)
}

/// Starts an agent and waits until self-fencing is ready. Returns the agent and its watchdog device.
fn ready_agent(lab: &OneNode) -> (Process, PathBuf) {
    let device = idle_device(lab);
    let agent = agent(lab, &device);
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    wait_until_ready(lab);
    (agent, device)
}

/// Waits until the agent has reached its storage and all publisher destinations.
fn wait_until_ready(lab: &OneNode) {
    let needed = [
        "ceilometer_ha_self_fencing_ready 1\n",
        "ceilometer_ha_storage_reachable{source=\"ha_source\"} 1\n",
    ];
    wait_until("storage and destinations to be reached", || {
        let metrics = lab.inside("node", "curl -s http://127.0.0.1:9180/metrics || true");
        let is_ready = needed.iter().all(|line| metrics.contains(line));
        is_ready.then_some(()).ok_or(metrics)
    });
}

/// Isolates a node that has already lost storage, and waits for the watchdog to open. Then reconnects the node and
/// waits for the watchdog to close.
fn cut_off(lab: &OneNode, agent: &Process, device: &Path) {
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
fn watchdog_opens_after_isolation_and_closes_on_reconnection() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let (agent, device) = ready_agent(&lab);
    let sql = "SELECT DISTINCT value FROM metadata_int WHERE meta_key = 'self_fencing'";
    assert_eq!(query(&lab.database(), sql)[0]["value"], 70);

    // The node loses storage but still reaches the collector.
    lab.inside("node", "ip link set st0 down");
    lab.wait_for_node("the loss to be known", |node| verdict(node) == "lost");
    cut_off(&lab, &agent, &device);
    wait_until("the cancellation to be logged", || match agent.log() {
        log if log.contains("self-fencing cancelled") => Ok(()),
        log => Err(log),
    });
    lab.wait_for_node("the node to report again", |node| verdict(node) == "lost");
}

/// The node publishes only to the broker. After the network is cut, the broker connection counts as alive until the
/// publisher's broker timeout expires.
#[test]
fn losing_storage_and_the_broker_starts_the_watchdog() {
    let (lab, server) = (OneNode::new(), Server::start());
    let device = idle_device(&lab);
    let (port, local) = (server.port(), format!("127.0.0.1:{}", server.port()));
    let remote = format!("{}:5672", Family::V4.controller_mgmt());
    relay::open(&lab.network("ctl"), remote.parse().unwrap(), port);
    let broker = server.url().replace(&local, &remote);
    let mut wanted = AgentConfig::new(&Family::V4.gateways());
    wanted.publishers = vec!["notifier://".to_owned()];
    let agent = agent_with(&lab, &device, &wanted, &broker);
    wait_until_ready(&lab);
    lab.inside("node", "ip link set st0 down");
    cut_off(&lab, &agent, &device);
}

#[test]
fn missing_watchdog_is_reported_and_polling_continues() {
    let lab = OneNode::new();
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

mod slow {
    use super::*;

    /// An ICMP filter makes all of the node's pings fail, just like isolation.
    #[test]
    fn icmp_filter_does_not_start_the_watchdog_but_a_dead_switch_does() {
        let lab = OneNode::new();
        let _collector = lab.collector();
        let (agent, device) = ready_agent(&lab);
        lab.inside("node", "iptables -A INPUT -p icmp -j DROP");
        lab.wait_for_node("the loss to be known", |node| verdict(node) == "lost");
        let rounds = usize::try_from(RESET_AFTER.as_secs()).unwrap() + 4;
        lab.wait_for_rounds(rounds);
        let log = agent.log();
        assert!(!log.contains("self-fencing pending"), "{log}");

        // The link stays up, but the peer stops answering ARP. Flush the neighbour cache, which would otherwise stay
        // valid for half a minute.
        lab.inside("ctl", "ip link set mg0 arp off");
        lab.inside("node", "ip neigh flush dev mg0");
        wait_for("the watchdog to be opened", || {
            is_open(&agent, &device).then_some(())
        });
    }
}
