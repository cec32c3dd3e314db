//! Tests that a returning host does not execute a start for a guest that was evacuated from it.

use serde_json::{Value as Json, json};

use crate::lab::{Lab, items, wait_for};

/// The journal entry of a confirmed power-off.
const POWERED_OFF: &str = "reported off twice";

/// Starts a stopped instance just after its node has failed, and waits until it writes on another node.
fn evacuate_with_a_queued_start(lab: &Lab, fault: &str) -> String {
    // The lab's probation would end before nova-compute has started.
    lab.configure_deciders("recovery_probation = 60");
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    lab.act(&web, &json!({"os-stop": null}));
    lab.wait_for_status(&web, "SHUTOFF");
    lab.run(&["fault", fault, "node-1"]);
    lab.act(&web, &json!({"os-start": null}));
    lab.wait_for_entries("1 of 1 instances recovered", 1);
    lab.verify(&["web"]);

    let output = lab.attempt(&["on", "ctl-1", "compute-ha", "recover", "1"]);
    let refusal = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && refusal.contains("the start of web"),
        "{output:?}"
    );
    print!("{refusal}");
    lab.wait_for_state("queued_request");
    web
}

/// The host that has executed the owner's start, which is the instance's first.
fn executor_of_the_start(lab: &Lab, id: &str) -> Option<String> {
    let path = format!("GET compute /servers/{id}/os-instance-actions");
    let listed = lab.api(&path, &Json::Null);
    let start = items(&listed["instanceActions"])
        .filter(|it| it["action"] == "start")
        .last();
    let request = start.unwrap()["request_id"].as_str().unwrap();
    let details = lab.api(&format!("{path}/{request}"), &Json::Null);
    let mut hosts = items(&details["instanceAction"]["events"]).map(|it| &it["host"]);
    hosts.next().map(|host| host.as_str().unwrap().to_owned())
}

/// Follows the runbook, and checks that the node takes a new instance and the old one has lost nothing.
fn delete_the_queue_and_recover(lab: &Lab) {
    let rabbitmqctl = "/usr/lib/rabbitmq/bin/rabbitmqctl";
    let deletion = lab.run(&["on", "ctl-1", rabbitmqctl, "delete_queue", "compute.node-1"]);
    print!("{deletion}");
    lab.run_command("recover 1 --queue-purged");
    lab.wait_for_state("recovered");
    // The node takes its requests in order, so an old start would precede this build.
    lab.boot(["new:node-1"]);
    lab.verify(&["web", "new"]);
}

#[test]
fn a_queued_start_runs_neither_after_recover_nor_after_the_power_button() {
    let lab = Lab::up(&[]);
    let web = evacuate_with_a_queued_start(&lab, "power-loss");
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_entries(POWERED_OFF, 2);
    lab.wait_for_entries("1 of 1 instances recovered", 2);
    delete_the_queue_and_recover(&lab);
    assert_eq!(executor_of_the_start(&lab, &web), None);
}

#[test]
fn a_queued_start_does_not_run_when_a_pulled_cord_is_plugged_in() {
    let lab = Lab::up(&[]);
    let web = evacuate_with_a_queued_start(&lab, "power-cord");
    lab.run(&["repair", "node-1"]);
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_entries(POWERED_OFF, 1);
    lab.wait_for_entries("the host is off, and", 1);
    delete_the_queue_and_recover(&lab);
    assert_eq!(executor_of_the_start(&lab, &web), None);
}

#[test]
fn a_queued_start_cannot_write_while_no_decider_runs() {
    let lab = Lab::up(&[]);
    let web = evacuate_with_a_queued_start(&lab, "power-loss");
    lab.wait_for_entries("blocklisting", 1);
    for controller in ["ctl-1", "ctl-2"] {
        lab.run(&["service", "stop", controller, "decider"]);
    }
    lab.run(&["power-on", "node-1"]);
    wait_for("node-1 to take the start", || {
        executor_of_the_start(&lab, &web).ok_or(String::new())
    });
    lab.verify(&["web"]);

    for controller in ["ctl-1", "ctl-2"] {
        lab.run(&["service", "start", controller, "decider"]);
    }
    // The new leader only knows that the host had to stay off. The queue is now empty, so `recover` needs no option.
    lab.wait_for_entries(POWERED_OFF, 2);
    lab.wait_for_entries("1 of 1 instances recovered", 2);
    lab.recover();
    lab.boot(["new:node-1"]);
    lab.verify(&["web", "new"]);
}
