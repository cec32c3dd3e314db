//! Tests a failover after all of Ceph's monitors were replaced under running guests, as the storage guide describes.

use std::fs;

use crate::lab::{Lab, items, wait_for};

const OLD: &str = "198.51.100.10";
const NEW: &str = "198.51.100.40";
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
const CONTROLLERS: [&str; 2] = ["ctl-1", "ctl-2"];

fn on_ceph(lab: &Lab, script: &str) -> String {
    lab.run(&["on", "ceph-1", "sh", "-ec", script])
}

fn replace_address(lab: &Lab, machine: &str, name: &str) {
    let path = lab.etc(machine, name);
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.contains(OLD), "{machine}: {name}");
    fs::write(&path, text.replace(OLD, NEW)).unwrap();
}

/// Waits until each node probes only this monitor, and reaches its storage.
#[track_caller]
fn wait_for_probes(lab: &Lab, monitor: &str) {
    let expected = format!("ceph://{monitor}:3300");
    wait_for(&expected, || {
        let status = lab.query("status");
        let ready = items(&status["hosts"]).filter(|host| {
            let probes = items(&host["gateways"]).filter(|probe| probe["stale"] != true);
            let addresses = probes.map(|probe| probe["address"].as_str().unwrap());
            host["storage"]["verdict"] == "reachable" && addresses.eq([expected.as_str()])
        });
        (ready.count() == NODES.len())
            .then_some(())
            .ok_or(format!("{status:#}"))
    });
}

fn replace_monitors(lab: &Lab) {
    on_ceph(
        lab,
        &format!(
            "ip address add {NEW}/24 dev storage
             ceph mon getmap -o /run/new.monmap
             ceph-mon --mkfs --id new --monmap /run/new.monmap --keyring /var/lib/ceph/first.keyring
             ceph-mon --id new --public-addr {NEW} </dev/null >/dev/null 2>&1"
        ),
    );
    wait_for("the new monitor to join", || {
        let quorum = on_ceph(lab, "ceph mon stat");
        quorum.contains("quorum 0,1").then_some(()).ok_or(quorum)
    });
    for machine in ["ceph-1"].into_iter().chain(CONTROLLERS).chain(NODES) {
        replace_address(lab, machine, "ceph/ceph.conf");
    }
    for node in NODES {
        lab.run(&["service", "restart", node, "agent"]);
    }
    on_ceph(lab, "ceph mon remove ceph-1");
    lab.run(&["service", "stop", "ceph-1", "ceph-mon"]);
    for controller in CONTROLLERS {
        replace_address(lab, controller, "ceilometer/decider/fence_devices.yaml");
    }
    lab.restart_deciders();
}

#[test]
fn guests_that_name_only_retired_monitors_stay_protected_and_are_recovered() {
    let lab = Lab::up(&[]);
    // The playbook's agents discover the monitors.
    for node in NODES {
        let options = "[compute]\nstorage_server_address =\n";
        lab.append(node, "ceilometer/ceilometer_ha.conf", options);
        lab.run(&["service", "restart", node, "agent"]);
    }
    let [web, db] = lab.boot(["web:node-1:port,data-volume", "db:node-1:port,boot-volume"]);
    wait_for_probes(&lab, OLD);
    lab.wait_until_protected("node-1");

    replace_monitors(&lab);
    let xml = lab.run(&["on", "node-1", "virsh", "dumpxml", &web]);
    assert!(xml.contains(OLD) && !xml.contains(NEW), "{xml}");
    wait_for_probes(&lab, NEW);
    let monitors = "SELECT count(*) FROM ha_decider_record WHERE name = 'node-1' AND record LIKE";
    wait_for("the decider to check the new monitors", || {
        let count = lab.sql(&format!(
            "{monitors} '%{NEW}%' AND record NOT LIKE '%{OLD}:%'"
        ));
        (count == "1").then_some(()).ok_or(count)
    });
    for id in [&web, &db] {
        lab.wait_for_coverage(id, "protected", &[]);
    }
    let losses =
        "SELECT count(*) FROM ha_change WHERE meter = 'storage_connectivity' AND volume = 0";
    assert_eq!(lab.sql(losses), "0");
    lab.verify(&["web", "db"]);

    // Without its BMC, the host can only be blocklisted, which must release both guests.
    lab.run(&["fault", "power-cord", "node-1"]);
    let incident = lab.wait_for_state("evacuated");
    assert_eq!(items(&incident["needs"]).count(), 0, "{incident:#}");
    lab.verify(&["web", "db"]);
    lab.run(&["repair", "node-1"]);
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_state("recovered");
    lab.verify(&["web", "db"]);
}
