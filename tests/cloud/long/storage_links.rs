//! Tests that a node is fenced for a cut storage link, but not for a firewall that drops only new connections.

use std::time::Duration;

use ha_support::clock;

use crate::lab::{Lab, wait_within};

const NEW_CONNECTIONS: [&str; 2] = [
    "OUTPUT ! -o lo -p tcp --syn -j DROP",
    "OUTPUT ! -o lo -p icmp --icmp-type echo-request -j DROP",
];

/// Twice the decider's longest grace period.
const FIREWALLED_FOR: Duration = Duration::from_secs(600);

fn shell(lab: &Lab, line: &str) {
    lab.run(&["on", "node-1", "sh", "-c", line]);
}

/// Cuts the link, and follows the failure until the node is back.
fn recover_from_a_cut(lab: &Lab, id: &str, incident: u64) {
    lab.run(&["fault", "storage-cut", "node-1"]);
    lab.wait_for_incident(incident, "evacuated");
    let cut_at = lab.event_time("storage-cut", "node-1").unwrap();
    let requested_at = lab.event_time("evacuate", id).unwrap();
    println!("evacuation requested after {:.1?}", requested_at - cut_at);
    lab.run(&["repair", "node-1"]);
    lab.wait_for_incident(incident, "recovered");
}

fn protected_cloud() -> (Lab, String) {
    let lab = Lab::up(&[]);
    lab.configure_deciders("return_fenced_after = 20");
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    (lab, web)
}

#[test]
fn a_node_that_cannot_open_connections_stays_on_and_is_reported() {
    let (lab, web) = protected_cloud();
    for rule in NEW_CONNECTIONS {
        shell(&lab, &format!("iptables -A {rule}"));
    }
    let since = clock::now();
    let incident = lab.wait_for_state("needs_operator");
    println!("reported after {:.0?}: {incident}", clock::now() - since);
    wait_within(FIREWALLED_FOR * 2, "the firewall to have lasted", || {
        assert_eq!(lab.event_time("bmc-off", "node-1"), None);
        let elapsed = clock::now() - since;
        (elapsed >= FIREWALLED_FOR)
            .then_some(())
            .ok_or(format!("{elapsed:?}"))
    });
    lab.verify(&["web"]);

    for rule in NEW_CONNECTIONS {
        shell(&lab, &format!("iptables -D {rule}"));
    }
    lab.wait_for_state("recovered");
    lab.wait_until_protected("node-1");
    recover_from_a_cut(&lab, &web, 2);
    lab.verify(&["web"]);
}

#[test]
fn an_idle_guest_is_recovered_from_a_cut_link() {
    let (lab, web) = protected_cloud();
    // QEMU then passes on one sector in eight minutes, so Ceph sees only keepalives.
    shell(
        &lab,
        &format!("virsh blkdeviotune {web} vda --live --total-bytes-sec 1"),
    );
    recover_from_a_cut(&lab, &web, 1);
    lab.verify(&["web"]);
}
