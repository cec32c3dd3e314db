//! Tests that each guest ends in the state that its owner wants.

use serde_json::{Value as Json, json};

use crate::lab::{Lab, items, wait_for};

/// Waits until Nova has the instance on another node than node-1, in this status. Returns that node.
fn wait_until_moved(lab: &Lab, id: &str, status: &str) -> String {
    wait_for(&format!("{id} to be {status} on another node"), || {
        let server = lab.server(id);
        let is_settled = server["status"] == status && server["OS-EXT-STS:task_state"].is_null();
        let node = server["OS-EXT-SRV-ATTR:host"].as_str();
        let node = node.filter(|it| is_settled && *it != "node-1");
        node.map(str::to_owned).ok_or(server.to_string())
    })
}

#[test]
fn an_owners_stop_is_honoured_and_a_guest_killed_after_its_evacuation_runs_again() {
    let lab = Lab::up(&[]);
    let [web, db] = lab.boot(["web:node-1:port,boot-volume", "db:node-1:port"]);
    lab.wait_until_protected("node-1");

    // A frozen node is fenced only after the grace period, so the stop reaches Nova before the evacuation.
    lab.run(&["fault", "freeze", "node-1"]);
    lab.act(&db, &json!({"os-stop": null}));
    let node = wait_until_moved(&lab, &web, "ACTIVE");
    wait_until_moved(&lab, &db, "SHUTOFF");
    lab.run(&["wait", "web"]);

    lab.run(&["fault", "qemu-crash", &node]);
    wait_for("a restart", || {
        let path = format!("GET compute /servers/{web}/os-instance-actions");
        let listed = lab.api(&path, &Json::Null);
        let is_restarted = items(&listed["instanceActions"])
            .any(|it| it["action"] == "reboot" || it["action"] == "start");
        is_restarted.then_some(()).ok_or(listed.to_string())
    });
    lab.verify(&["web"]);
    lab.recover();
    assert_eq!(lab.server(&web)["status"], "ACTIVE");
    assert_eq!(lab.server(&db)["status"], "SHUTOFF");
}

#[test]
fn a_guest_is_recovered_although_the_emptiest_target_has_no_network_agent() {
    let lab = Lab::up(&[]);
    let agent = "neutron-openvswitch-agent";
    lab.run(&["on", "node-3", "pkill", "--signal", "STOP", "--full", agent]);
    let [web, _] = lab.boot(["web:node-1:port,boot-volume", "other:node-2"]);
    lab.wait_until_protected("node-1");
    wait_for("Neutron to miss the agent", || {
        let listed = lab.api("GET network /v2.0/agents?host=node-3", &Json::Null);
        let is_dead = items(&listed["agents"]).any(|it| it["alive"] == false);
        is_dead.then_some(()).ok_or(listed.to_string())
    });

    lab.run(&["fault", "power-loss", "node-1"]);
    lab.wait_for_state("evacuated");
    let timeline = lab.query("incidents 1")["timeline"].to_string();
    let failures = [1, 2].map(|id| timeline.contains(&format!("migration {id} to node-3 failed")));
    assert_eq!(failures, [true, false], "{timeline}");
    assert_eq!(wait_until_moved(&lab, &web, "ACTIVE"), "node-2");
    lab.verify(&["web"]);
}
