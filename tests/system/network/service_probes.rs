//! Service probes against real NFS, iSCSI and Ceph servers that are frozen, killed, firewalled or cut off.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::support::ceph::Ceph;
use crate::support::one_node::{AgentConfig, OneNode, gateway_status, verdict};
use crate::support::process::Process;
use crate::support::storage_servers::{Iscsi, Nfs};
use crate::support::{
    LIMIT, first_zero_after, query, wait_for, wait_for_value, wait_within, wall_clock,
};

const GATEWAY: &str = "10.77.1.11";
const NFS: &str = "nfs://10.77.1.11:2049";
const DROP_PINGS: &str = "INPUT -p icmp -j DROP";

/// Returns the `lost_storage` metadata of the newest storage verdict. Returns null if that metadata is absent, and
/// `"up"` if storage is reachable.
pub(super) fn lost_storage(lab: &OneNode) -> Value {
    let sql = "SELECT s.volume, r.resource_metadata AS metadata FROM sample s \
        JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id \
        WHERE m.name = 'storage_connectivity' ORDER BY s.timestamp DESC LIMIT 1";
    let Some(row) = query(&lab.database(), sql).pop() else {
        return json!("no verdict");
    };
    let metadata: Value = serde_json::from_str(row["metadata"].as_str().unwrap()).unwrap();
    match row["volume"].as_f64() {
        Some(1.0) => json!("up"),
        _ => metadata["lost_storage"].clone(),
    }
}

/// Waits until these probes respond and the storage is reachable.
#[track_caller]
pub(super) fn wait_until_up(lab: &OneNode, names: &[&str]) {
    lab.wait_for_node("the probes to respond", |node| {
        let mut statuses = names.iter().map(|name| gateway_status(node, name));
        verdict(node) == "reachable" && statuses.all(|status| status == "answered")
    });
}

/// Injects a fault and waits until `lost_storage` equals `lost`. Prints the time until the first storage-lost verdict
/// was stored.
#[track_caller]
pub(super) fn expect_loss(lab: &OneNode, what: &str, lost: &Value, fault: impl FnOnce()) {
    let since = wall_clock();
    fault();
    wait_for_value(what, lost, || lost_storage(lab));
    let stored = query(&lab.database(), &first_zero_after(since))[0]["at"].as_f64();
    println!("{what}: reported after {:.1} s", stored.unwrap() - since);
}

/// Checks that probing logs nothing on the server, and then freezes, firewalls and kills it.
fn survive_faults(lab: &OneNode, server: &Process, name: &str, lost: &Value) -> Process {
    let agent = lab.agent(&AgentConfig::new(&[GATEWAY, name]));
    wait_until_up(lab, &[name]);
    let log = server.log();
    lab.wait_for_rounds(4);
    // Ceph logs unrelated activity all the time, so look only for lines that contain the node's address.
    let logged = server.log().split_off(log.len());
    let is_quiet = if name.starts_with("ceph") {
        !logged.contains("10.77.1.2:")
    } else {
        logged.is_empty()
    };
    assert!(is_quiet, "probes must not fill the server's log: {logged}");

    expect_loss(lab, "frozen", lost, || server.signal(Signal::SIGSTOP));
    agent.wait_for_log("connected, but no reply");
    assert_eq!(gateway_status(&lab.node().unwrap(), GATEWAY), "answered");
    server.signal(Signal::SIGCONT);
    wait_until_up(lab, &[name]);

    let firewall = |action: &str| {
        lab.inside("gw1", &format!("iptables {action} INPUT -p tcp -j DROP"));
        lab.inside("gw1", &format!("ip6tables {action} INPUT -p tcp -j DROP"));
    };
    expect_loss(lab, "firewalled", lost, || firewall("-A"));
    firewall("-D");
    wait_until_up(lab, &[name]);

    expect_loss(lab, "killed", lost, || server.signal(Signal::SIGKILL));
    agent.wait_for_log("connection refused");
    agent
}

#[test]
fn responding_service_overrides_failed_pings_but_a_cut_cable_is_a_loss() {
    let lab = OneNode::new();
    let (_collector, nfs) = (lab.collector(), Nfs::start(&lab.network("gw1")));
    // The interval is so long that only the lost pings can trigger a probe.
    let config = AgentConfig::new(&[GATEWAY, NFS]).compute("storage_probe_interval = 600");
    let _agent = lab.agent(&config);
    wait_until_up(&lab, &[NFS]);

    lab.inside("gw1", &format!("iptables -A {DROP_PINGS}"));
    lab.wait_for_node("lost pings", |it| gateway_status(it, GATEWAY) == "silent");
    lab.wait_for_rounds(2);
    nfs.process.signal(Signal::SIGSTOP);
    lab.wait_for_rounds(2);
    nfs.process.signal(Signal::SIGCONT);
    lab.wait_for_rounds(3);
    assert!(!lab.verdicts().contains(&0.0), "{:?}", lab.verdicts());

    let cable = |state: &str| drop(lab.inside("switch", &format!("ip link set gw1 {state}")));
    let everything = json!(["*", "nfs:10.77.1.11:"]);
    expect_loss(&lab, "cut with ICMP dropped", &everything, || cable("down"));
    cable("up");
    lab.inside("gw1", &format!("iptables -D {DROP_PINGS}"));
    wait_until_up(&lab, &[GATEWAY, NFS]);

    // The first round with failed pings already reports storage as lost. Replies that the service sent before that
    // round do not override the pings.
    let since = wall_clock();
    expect_loss(&lab, "cut", &everything, || cable("down"));
    let first = |meter: &str, condition: &str| {
        let sql = format!(
            "SELECT min(s.timestamp) AS at FROM sample s JOIN meter m ON m.id = s.meter_id \
             WHERE m.name = '{meter}' AND s.volume {condition} \
             AND (julianday(s.timestamp) - 2440587.5) * 86400.0 > {since}"
        );
        query(&lab.database(), &sql)[0]["at"].clone()
    };
    let lost_pings = first("storage_gateway.status", "> 0");
    assert_eq!(first("storage_connectivity", "= 0"), lost_pings);
}

#[test]
fn storage_is_not_lost_while_only_new_connections_fail() {
    let lab = OneNode::new();
    let (_collector, _nfs) = (lab.collector(), Nfs::start(&lab.network("gw1")));
    let _agent = lab.agent(&AgentConfig::new(&[GATEWAY, NFS]));
    wait_until_up(&lab, &[GATEWAY, NFS]);

    // No client uses the server, so the only established connection is the agent's own.
    lab.inside("gw1", "iptables -A INPUT -p tcp --syn -j DROP");
    lab.inside("gw1", &format!("iptables -A {DROP_PINGS}"));
    let failure = (
        "node-1/storage_connectivity".to_owned(),
        "only_probes_fail".to_owned(),
    );
    wait_for("the doubt", || {
        lab.failures().contains(&failure).then_some(())
    });
    lab.wait_for_node("an unknown state", |node| verdict(node) == "unknown");

    let verdicts = lab.verdicts().len();
    lab.inside("switch", "ip link set gw1 down");
    wait_within(LIMIT * 2, "the loss", || {
        let is_lost = lab.verdicts()[verdicts..].contains(&0.0);
        is_lost.then_some(()).ok_or_else(String::new)
    });
}

/// Runs a server that echoes what it receives on this port.
fn echo_server(lab: &OneNode, namespace: &str, port: &str) -> Process {
    let mut command = lab.command(namespace, "busybox".as_ref());
    command.args(["nc", "-ll", "-p", port, "-e", "cat"]);
    let server = Process::start(&mut command, &lab.path(&format!("{namespace}-echo.log")));
    wait_for("the server to listen", || {
        let listeners = lab.inside(namespace, "ss -ltn");
        listeners.contains(port).then_some(())
    });
    server
}

/// Runs a process of this user on the node that keeps exchanging data with the OSD port of `gw2`.
fn osd_client(lab: &OneNode, user: &str) -> Process {
    let script = "exec 3<>/dev/tcp/10.77.1.12/6804; echo connected; \
                  while echo >&3 && read -r <&3; do sleep 0.1; done";
    let mut command = lab.command("node", "setpriv".as_ref());
    command.args(["--reuid", user, "bash", "-ec", script]);
    let client = Process::start(&mut command, &lab.path(&format!("client-{user}.log")));
    client.wait_for_log("connected");
    client
}

#[test]
fn heartbeats_between_osds_hide_no_loss_but_a_guests_traffic_counts() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let _own_osd = echo_server(&lab, "node", "6800");
    let _neighbour = echo_server(&lab, "gw2", "6804");
    let _heartbeats = osd_client(&lab, "0");
    let _agent = lab.agent(&AgentConfig::new(&[GATEWAY]));
    wait_until_up(&lab, &[GATEWAY]);

    lab.inside("switch", "ip link set gw1 down");
    // Traffic overrules the probes from the second failed round on.
    wait_for("five verdicts of a loss", || {
        lab.verdicts().ends_with(&[0.0; 5]).then_some(())
    });
    assert_eq!(lab.failures(), []);

    let _guest = osd_client(&lab, "65534");
    lab.wait_for_node("an unknown state", |node| verdict(node) == "unknown");
}

#[test]
fn service_probe_without_pings_detects_a_cut_cable_and_an_indirect_route() {
    let lab = OneNode::new();
    let (_collector, _target) = (lab.collector(), Iscsi::start(&lab.network("gw1")));
    let name = "tcp://10.77.1.11:3260";
    let _agent = lab.agent(&AgentConfig::new(&[name]));
    wait_until_up(&lab, &[name]);
    let cable = |state: &str| drop(lab.inside("switch", &format!("ip link set gw1 {state}")));
    expect_loss(&lab, "cut", &json!(["*"]), || cable("down"));
    cable("up");
    wait_until_up(&lab, &[name]);

    lab.default_route_over_management();
    lab.inside("node", "ip link set st0 down");
    lab.wait_for_node("the detour", |node| {
        gateway_status(node, name) == "came_around" && verdict(node) == "lost"
    });
}

#[test]
fn service_is_lost_only_if_it_responded_before_even_in_an_earlier_run() {
    let lab = OneNode::new();
    fs::write(lab.private_etc("node").join("hosts"), "10.77.1.11 filer\n").unwrap();
    let (_collector, nfs) = (lab.collector(), Nfs::start(&lab.network("gw1")));
    let (name, wrong) = ("nfs://filer:2049", "iscsi://10.77.1.11:2049");
    let config = AgentConfig::new(&[GATEWAY, name, wrong]).compute("storage_probe_timeout = 3");
    let agent = lab.agent(&config);
    let has_failed = |name: &str, reason: &str| {
        let failure = (format!("node-1/storage_gateway/{name}"), reason.to_owned());
        wait_for(reason, || lab.failures().contains(&failure).then_some(()));
    };
    has_failed(wrong, "never_answered");
    wait_until_up(&lab, &[name]);

    // A local routing rule blocks the probe, which must not count as a failure of the server.
    lab.inside("node", "ip rule add prohibit ipproto tcp");
    has_failed(name, "output_blocked");
    lab.inside("node", "ip rule del prohibit ipproto tcp");
    assert!(!lab.verdicts().contains(&0.0), "{:?}", lab.verdicts());

    assert!(agent.terminate().success());
    nfs.process.signal(Signal::SIGSTOP);
    let before = lab.verdicts().len();
    let _agent = lab.agent(&config);
    let lost = json!(["nfs:10.77.1.11:", "nfs:filer:"]);
    wait_for_value("the loss", &lost, || lost_storage(&lab));
    assert!(!lab.verdicts()[before..].contains(&1.0));
}

mod slow {
    use super::*;

    #[test]
    fn a_frozen_firewalled_or_killed_nfs_server_is_lost() {
        let lab = OneNode::new();
        let (_collector, mut nfs) = (lab.collector(), Nfs::start(&lab.network("gw1")));
        let _agent = survive_faults(&lab, &nfs.process, NFS, &json!(["nfs:10.77.1.11:"]));
        nfs.restart();
        wait_until_up(&lab, &[NFS]);
    }

    #[test]
    fn a_frozen_firewalled_or_killed_iscsi_target_is_lost() {
        let lab = OneNode::new();
        let (_collector, mut target) = (lab.collector(), Iscsi::start(&lab.network("gw1")));
        let name = "iscsi://[fd77:1::11]:3260";
        let _agent = survive_faults(&lab, &target.process, name, &json!(["iscsi:"]));
        target.restart();
        // A target that demands authentication for discovery still responds.
        target.admin("--mode account --op new --user u --password 0123456789ab");
        target.admin("--mode account --op bind --user u");
        lab.wait_for_rounds(3);
        wait_until_up(&lab, &[name]);
    }

    #[test]
    fn a_frozen_firewalled_or_killed_ceph_monitor_is_lost() {
        let lab = OneNode::new();
        let ceph = Ceph::monitors_only(&[(lab.network("gw1"), GATEWAY)]);
        let (_collector, monitor) = (lab.collector(), &ceph.monitors[0].process);
        survive_faults(&lab, monitor, "ceph://10.77.1.11:3300", &json!(["rbd:"]));
    }

    #[test]
    fn majority_quorum_detects_the_loss_of_ceph_quorum() {
        let lab = OneNode::new();
        // The third monitor runs on the node itself, as in a converged cluster.
        let places = [
            ("gw1", GATEWAY),
            ("gw2", "10.77.1.12"),
            ("node", "10.77.1.2"),
        ];
        let ceph = Ceph::monitors_only(&places.map(|(namespace, ip)| (lab.network(namespace), ip)));
        let [first, second, local] = places.map(|(_, ip)| format!("ceph://{ip}:3300"));
        let mon_host = format!("ceph://{}", ceph.mon_host());
        let config = AgentConfig::new(&[GATEWAY, &mon_host]).compute("storage_quorum = majority");
        let (_collector, _agent) = (lab.collector(), lab.agent(&config));
        wait_until_up(&lab, &[&first, &second, &local]);

        let stop = |index: usize| ceph.monitors[index].process.signal(Signal::SIGSTOP);
        stop(2);
        lab.wait_for_node("one loss", |it| gateway_status(it, &local) == "silent");
        assert!(!lab.verdicts().contains(&0.0), "{:?}", lab.verdicts());
        expect_loss(&lab, "two of three frozen", &json!(["rbd:"]), || stop(1));
        // The last monitor has lost quorum but still sends its banner, so its probe succeeds.
        assert_eq!(gateway_status(&lab.node().unwrap(), &first), "answered");
    }
}
