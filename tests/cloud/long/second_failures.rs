//! Tests what follows a first failover: an owner's queued stop, a reboot in a maintenance, and a second failure.

use ha_support::clock;
use serde_json::json;

use super::tenant::{
    THREE_MINUTES, assert_answers_within, host_of, protected_cloud, wait_until_back,
};
use crate::lab::Lab;

#[test]
fn a_queued_stop_keeps_neither_the_host_off_nor_its_guest_down() {
    let (lab, [web, other]) =
        protected_cloud(&[], ["web:node-1:port,boot-volume", "other:node-1:port"]);
    // The owner's start must precede the host's return.
    lab.configure_deciders("return_fenced_after = 0");
    lab.wait_for_gates("node-1");
    lab.run(&["fault", "freeze", "node-1"]);
    lab.act(&web, &json!({"os-stop": null}));
    lab.wait_for_state("evacuated");
    lab.wait_for_status(&web, "SHUTOFF");
    lab.act(&web, &json!({"os-start": null}));
    lab.wait_for_status(&web, "ACTIVE");

    lab.run(&["power-on", "node-1"]);
    lab.wait_for_entries("starting web", 1);
    assert_answers_within(&lab, &[&web, &other], clock::wall(), THREE_MINUTES);
    wait_until_back(&lab);
    assert_eq!(lab.server(&web)["status"], "ACTIVE");
    assert_ne!(host_of(&lab, &web), "node-1");
    lab.verify(&["web", "other"]);
}

#[test]
fn guests_that_a_reboot_stops_in_a_maintenance_start_when_it_ends() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    lab.run_command("maintenance node-1 --until 1h --reason firmware");
    lab.run(&["fault", "power-loss", "node-1"]);
    lab.run(&["power-on", "node-1"]);
    let incident = lab.wait_for_state("not_running");
    assert!(incident.to_string().contains("maintenance"), "{incident:#}");
    assert_eq!(lab.server(&web)["status"], "SHUTOFF");

    let ended_at = clock::wall();
    lab.run_command("maintenance node-1 --end");
    assert_answers_within(&lab, &[&web], ended_at, THREE_MINUTES);
    lab.wait_for_state("cancelled");
    lab.verify(&["web"]);

    fail_twice_and_repair(&lab, &web);
}

/// Freezes node-1 twice. After the second failover, a technician presses its button.
fn fail_twice_and_repair(lab: &Lab, web: &str) {
    lab.run(&["fault", "freeze", "node-1"]);
    lab.wait_for_incident(2, "recovered");
    let [second] = lab.boot(["second:node-1:port"]);
    lab.wait_until_protected("node-1");
    lab.configure_deciders("return_fenced_after = 0");

    lab.run(&["fault", "freeze", "node-1"]);
    lab.wait_for_incident(3, "evacuated");
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_incident(3, "recovered");
    let timeline = lab.query("incidents 3").to_string();
    assert_eq!(timeline.matches("\"powering off").count(), 1, "{timeline}");
    assert_answers_within(lab, &[web, &second], clock::wall(), THREE_MINUTES);
    lab.verify(&["web", "second"]);
}
