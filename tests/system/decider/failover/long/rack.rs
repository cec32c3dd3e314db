//! Fails three of seven hosts, each of which has a real Ceph client. All timings are the defaults.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::decider::failover::region::{Region, STEP_LIMIT, Setup};
use crate::support::fence_devices::Behaviour;
use crate::support::process::Process;
use crate::support::{wait_within, wall_clock};

const NODES: [&str; 7] = [
    "node-1", "node-2", "node-3", "node-4", "node-5", "node-6", "node-7",
];
const RACK: [&str; 3] = ["node-1", "node-2", "node-3"];
const SESSIONS_LIMIT: Duration = Duration::from_secs(600);

#[test]
fn a_rack_is_fenced_without_approval_only_if_its_ceph_clients_are_gone() {
    let region = Region::start(Setup {
        nodes: &NODES,
        has_default_times: true,
        has_ceph: true,

        ..Setup::default()
    });
    let others = region
        .lab
        .create_servers("small", ["node-2", "node-3", "node-4"]);
    others.iter().for_each(|id| region.wait_until_reported(id));
    let mut clients = start_clients(&region);
    lose_the_management_network(&region);

    let failed_at = wall_clock();
    for node in RACK {
        region.bmcs[node].behave(Behaviour::Hangs);
        region.lose_power(node);
        clients.remove(node);
    }
    wait_for_entries(&region, "phase: evacuated:", SESSIONS_LIMIT);
    region.assert_evacuated("node-1", &region.instances);
    region.assert_evacuated("node-2", &others[..1]);
    region.assert_evacuated("node-3", &others[1..2]);
    let journal = region.journal(failed_at);
    println!("{journal}");
    let (_, since_the_failure) = journal.rsplit_once("closed: cancelled").unwrap();
    assert!(!since_the_failure.contains("needs_operator"));

    for node in RACK {
        region.bmcs[node].behave(Behaviour::Honest);
        region.bmcs[node].set_power(true);
        region.hardware.machines().boot(node);
    }
    wait_for_entries(&region, "closed: recovered", SESSIONS_LIMIT);
    NODES
        .into_iter()
        .for_each(|node| region.assert_in_service(node));
}

fn start_clients(region: &Region) -> BTreeMap<&'static str, Process> {
    let start = |node| {
        let network = region.hardware.machines().cloud.network(node);
        (
            node,
            region.ceph.as_ref().unwrap().start_client(&network, node),
        )
    };
    NODES.map(start).into()
}

/// Two of the hosts also stop answering pings, so that only Ceph can tell them from dead ones. A monitor hangs
/// when their sessions would have ended.
fn lose_the_management_network(region: &Region) {
    let set_network = |state: &str, ignores_pings: u8| {
        let machines = region.hardware.machines();
        for node in RACK {
            machines
                .cloud
                .inside("switch", &format!("ip link set {node}-mg {state}"));
        }
        for node in &RACK[1..] {
            machines.cloud.inside(
                node,
                &format!("sysctl -w net.ipv4.icmp_echo_ignore_all={ignores_pings}"),
            );
        }
    };
    let control_nova =
        |action| RACK.map(|node| region.lab.control(action, &format!("nova-compute@{node}")));
    set_network("down", 1);
    control_nova("kill");
    wait_for_entries(region, "held: not fencing", SESSIONS_LIMIT);
    let ceph = region.ceph.as_ref().unwrap();
    ceph.monitors[1].process.signal(Signal::SIGSTOP);
    wait_for_entries(region, "needs_operator: approval", STEP_LIMIT);
    for node in RACK {
        wait_within(STEP_LIMIT, "a reading after the election", || {
            let report = region.compute_ha(&["explain", node]).to_string();
            report
                .contains("it still has Ceph sessions")
                .then_some(())
                .ok_or(report)
        });
    }
    ceph.monitors[1].process.signal(Signal::SIGCONT);
    set_network("up", 0);
    control_nova("start");
    wait_for_entries(region, "closed: cancelled", STEP_LIMIT);
    RACK.into_iter()
        .for_each(|node| region.assert_untouched(node));
    assert_eq!(ceph.admin(&["osd", "blocklist", "ls"]).trim(), "");
}

/// Waits until the journal has this entry for each host of the rack.
#[track_caller]
fn wait_for_entries(region: &Region, entry: &str, limit: Duration) {
    wait_within(limit, entry, || {
        let journal = region.journal(0.0);
        let missing = RACK
            .iter()
            .find(|node| !journal.contains(&format!("{node} {entry}")));
        missing.map_or(Ok(()), |node| Err(format!("none for {node}")))
    });
}
