//! Follows docs/guide/masakari.md beside the real Masakari: a host fails before the switch, after it, and after the way
//! back.

use serde_json::{Value as Json, json};

use crate::lab::{Lab, items, wait_for};

fn host_of(lab: &Lab, id: &str) -> String {
    lab.server(id)["OS-EXT-SRV-ATTR:host"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn set_segment(lab: &Lab, is_enabled: bool) {
    let segments = lab.api("GET instance-ha /segments", &Json::Null);
    let id = segments["segments"][0]["uuid"].as_str().unwrap();
    lab.api(
        &format!("PUT instance-ha /segments/{id}"),
        &json!({"segment": {"enabled": is_enabled}}),
    );
}

/// Waits until the leader only observes the node, or until it would act on it.
fn wait_for_mode(lab: &Lab, node: &str, mode: &str) {
    wait_for(mode, || {
        let report = lab.query(&format!("explain {node}"));
        (report["assessment"]["mode"] == mode)
            .then_some(())
            .ok_or(report.to_string())
    });
}

/// Cuts the power of the instance's host, tells Masakari as its monitor would, and returns the host once the guest runs.
fn fail_host(lab: &Lab, id: &str, mode: &str) -> String {
    let node = host_of(lab, id);
    wait_for_mode(lab, &node, mode);
    lab.wait_for_gates(&node);
    lab.run(&["fault", "power-loss", &node]);
    lab.run(&["masakari", "notify", &node]);
    wait_for("the evacuation", || {
        (host_of(lab, id) != node)
            .then_some(())
            .ok_or(String::new())
    });
    lab.run(&["wait", "web"]);
    node
}

/// Lets Masakari recover the instance, checks that the decider has only watched, and returns the host to service.
fn fail_under_masakari(lab: &Lab, id: &str, incident: u64) {
    let node = fail_host(lab, id, "observe");
    lab.run(&["power-on", &node]);
    let record = lab.wait_for_incident(incident, "cancelled");
    let text = lab.run(&["on", "ctl-1", "compute-ha", "incidents", &node]);
    print!("{text}");
    assert!(
        record["would_fence_at"].is_string() && text.contains("sooner"),
        "{text}"
    );
    assert!(
        record["instances"][0]["downtime_seconds"].is_f64(),
        "{record}"
    );
    let actions =
        format!("SELECT message FROM ha_journal WHERE kind = 'action' AND incident = {incident}");
    assert_eq!(lab.sql(&actions), "");
    lab.run(&["masakari", "end-maintenance", &node]);
    lab.set_service(&node, "enabled");
}

#[test]
fn a_segment_is_switched_over_and_back_and_each_failure_gets_one_evacuation() {
    let lab = Lab::up(&[]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    // This only shortens the test. Nova needs 60 s to find the service down.
    lab.append(
        "ctl-1",
        "masakari/masakari.conf",
        "[DEFAULT]\nwait_period_after_service_update = 20\n",
    );
    lab.run(&["masakari", "start"]);
    lab.restart_deciders();
    fail_under_masakari(&lab, &web, 1);

    set_segment(&lab, false);
    let node = fail_host(&lab, &web, "auto");
    lab.wait_for_incident(2, "evacuated");
    lab.run_command(&format!("recover {node}"));
    lab.wait_for_incident(2, "recovered");

    set_segment(&lab, true);
    fail_under_masakari(&lab, &web, 3);

    let history = lab.api(
        &format!("GET compute /servers/{web}/os-instance-actions"),
        &Json::Null,
    );
    let evacuations =
        items(&history["instanceActions"]).filter(|action| action["action"] == "evacuate");
    let users: Vec<_> = evacuations.map(|action| &action["user_id"]).collect();
    assert!(
        users.len() == 3 && users[0] == users[2] && users[0] != users[1],
        "{history:#}"
    );
    lab.verify(&["web"]);
}
