//! Tests a failover on three nodes that also run Ceph, the database and the deciders.

use serde_json::Value as Json;

use crate::lab::{Lab, wait_for};

/// Waits until a command on the machine prints all of these texts.
#[track_caller]
fn wait_for_output(lab: &Lab, machine: &str, command: &[&str], texts: &[&str]) {
    wait_for(&format!("{command:?} to print {texts:?}"), || {
        let output = lab.attempt(&[&["on", machine], command].concat());
        let output = String::from_utf8_lossy(&output.stdout).into_owned();
        let has_all = texts.iter().all(|it| output.contains(it));
        has_all.then_some(()).ok_or(output)
    });
}

#[track_caller]
pub(super) fn wait_for_row(lab: &Lab, node: &str, query: &str, texts: &[&str]) {
    wait_for_output(lab, node, &["mariadb", "ceilometer", "-Ne", query], texts);
}

#[test]
fn the_node_with_the_leading_decider_monitor_and_database_loses_its_power_cord() {
    let lab = Lab::up(&["--converged"]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    let others = ["node-2", "node-3"];
    for node in others {
        lab.run(&["service", "stop", node, "decider"]);
    }
    wait_for_row(&lab, "node-1", "SELECT host FROM ha_lease", &["node-1"]);
    for node in others {
        lab.run(&["service", "start", node, "decider"]);
    }
    lab.wait_for_coverage(&web, "protected", &[]);
    let quorum = lab.run(&["on", "ceph-1", "ceph", "quorum_status", "--format=json"]);
    let quorum: Json = serde_json::from_str(&quorum).unwrap();
    assert_eq!(quorum["quorum_leader_name"], "node-1");
    let commits = "SELECT variable_value = 0 FROM information_schema.global_status \
                   WHERE variable_name = 'wsrep_local_commits'";
    for node in others {
        wait_for_row(&lab, node, commits, &["1"]);
    }

    lab.run(&["fault", "power-cord", "node-1"]);
    lab.run(&["api-outage", "45"]);
    lab.wait_for_state("evacuated");
    lab.verify(&["web"]);
    print!(
        "{}",
        lab.run(&["on", "ctl-1", "compute-ha", "incidents", "1"])
    );

    lab.run(&["repair", "node-1"]);
    lab.recover();
    wait_for_output(&lab, "ceph-1", &["ceph", "health"], &["HEALTH_OK"]);
    let status =
        "SHOW STATUS WHERE variable_name IN ('wsrep_cluster_size', 'wsrep_local_state_comment')";
    wait_for_row(&lab, "node-1", status, &["size\t3", "Synced"]);
    let blocklist = lab.run(&["on", "ceph-1", "ceph", "osd", "blocklist", "ls"]);
    assert!(!blocklist.contains("198.51.100.21:0/0"), "{blocklist}");
    lab.verify(&["web"]);
}
