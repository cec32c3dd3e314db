//! Tests operational events that affect more than one host.

use std::time::Duration;

use ha_support::clock;
use serde_json::{Value as Json, json};

use crate::lab::{Lab, items, wait_for};

const SWITCH_REBOOT: Duration = Duration::from_secs(180);

/// Waits until the first `count` incidents are cancelled, and returns their journal entries.
fn await_closed(lab: &Lab, count: usize) -> Vec<Json> {
    let timeline = |id| {
        wait_for("a closed incident", || {
            let mut report = lab.query(&format!("incidents {id}"));
            let is_closed = report["incident"]["state"] == "cancelled";
            let state = report.to_string();
            is_closed.then(|| report["timeline"].take()).ok_or(state)
        })
    };
    let timelines = Vec::from_iter((1..=count).map(timeline));
    timelines.iter().flat_map(items).cloned().collect()
}

#[test]
fn network_switch_reboot_does_not_cause_fencing() {
    let lab = Lab::up(&[]);
    lab.boot(["web:node-1:port,boot-volume", "db:node-2:port"]);
    lab.wait_until_protected("node-1");
    let began = clock::now();
    for node in ["node-1", "node-2"] {
        lab.run(&["fault", "isolate", node]);
    }
    wait_for("the switch to be back", || {
        let report = lab.query("explain node-1");
        let is_due = clock::now() >= began + SWITCH_REBOOT;
        let is_failed = report["assessment"]["verdict"] == "failed_dead";
        (is_due && is_failed)
            .then_some(())
            .ok_or(report.to_string())
    });
    for node in ["node-1", "node-2"] {
        lab.run(&["repair", node]);
    }
    let entries = await_closed(&lab, 2);
    // With only three nodes, the mass failure gate would also have blocked fencing. Check that it was not needed,
    // because the grace period never expired.
    let has = |kind: &str| entries.iter().any(|it| it["kind"] == kind);
    assert!(has("wait") && !has("held"), "{entries:#?}");
    lab.verify(&["web", "db"]);
}

#[test]
fn guests_run_again_after_a_site_power_failure() {
    let lab = Lab::up(&[]);
    let [_, _, cold] = lab.boot([
        "web:node-1:port,boot-volume",
        "db:node-2:port",
        "cold:node-1",
    ]);
    lab.act(&cold, &json!({"os-stop": null}));
    lab.wait_for_status(&cold, "SHUTOFF");
    lab.wait_until_protected("node-1");
    let machines = ["ctl-2", "ctl-1", "node-1", "node-2", "node-3"];
    for machine in machines {
        lab.run(&["fault", "power-loss", machine]);
    }
    // The lab's Ceph keeps its data in memory, so freeze it instead of powering it off.
    lab.run(&["fault", "freeze", "ceph-1"]);
    for machine in machines.into_iter().rev() {
        lab.run(&["power-on", machine]);
    }
    lab.run(&["repair", "ceph-1"]);
    await_closed(&lab, 2);
    lab.verify(&["web", "db"]);
    assert_eq!(lab.server(&cold)["status"], "SHUTOFF");
}

#[test]
fn node_is_evacuated_when_a_controller_fails_at_the_same_time() {
    let lab = Lab::up(&[]);
    lab.configure_deciders("domain_grace_period = 90");
    lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    lab.run(&["fault", "power-loss", "ctl-2"]);
    // Freeze the node instead of powering it off. If its BMC reported it as off, it could be fenced without any
    // observer's evidence.
    lab.run(&["fault", "freeze", "node-1"]);
    lab.wait_for_state("evacuated");
    lab.verify(&["web"]);
}
