//! Tests that with OVN a port leaves a dead chassis, and stays with its guest when that chassis returns.

use std::time::Duration;

use serde_json::Value as Json;

use crate::lab::Lab;

/// A longer time without an answer means that the returning host has claimed the port.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Fails `node-1` with this fault, returns it, and checks that its guest answers throughout the return.
fn fail_over_and_return(fault: &str) {
    let lab = Lab::up(&["--ovn"]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    let ports = lab.api(
        &format!("GET network /v2.0/ports?device_id={web}"),
        &Json::Null,
    );
    let mac = ports["ports"][0]["mac_address"].as_str().unwrap();
    lab.wait_until_protected("node-1");

    lab.run(&["fault", fault, "node-1"]);
    lab.wait_for_state("evacuated");
    lab.verify(&["web"]);

    lab.run(&["repair", "node-1"]);
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_state("recovered");
    lab.verify(&["web"]);
    let returned_at = lab.event_time("power-on", "node-1").unwrap();
    let silence = lab.longest_silence(mac, returned_at);
    assert!(silence < SILENCE_MAX, "no answer for {silence:?}");
}

#[test]
fn a_guest_answers_after_a_power_loss_and_while_its_old_host_returns() {
    fail_over_and_return("power-loss");
}

#[test]
fn a_guest_answers_after_a_pulled_cord_and_while_its_old_host_returns() {
    fail_over_and_return("power-cord");
}
