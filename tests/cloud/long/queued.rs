//! Tests that a returning host executes no request for a guest that was evacuated from it.

use serde_json::{Value as Json, json};

use super::tenant::{host_of, protected_cloud, volume_of, volume_status, wait_until_back};
use crate::lab::{Lab, items, wait_for};

/// The journal entry of a confirmed power-off.
const POWERED_OFF: &str = "reported off twice";

/// The host that has executed the instance's first request of this kind.
fn executor_of(lab: &Lab, kind: &str, id: &str) -> Option<String> {
    let path = format!("GET compute /servers/{id}/os-instance-actions");
    let listed = lab.api(&path, &Json::Null);
    let action = items(&listed["instanceActions"])
        .filter(|it| it["action"] == kind)
        .last();
    let request = action.unwrap()["request_id"].as_str().unwrap();
    let details = lab.api(&format!("{path}/{request}"), &Json::Null);
    let mut hosts = items(&details["instanceAction"]["events"]).map(|it| &it["host"]);
    hosts.next().map(|host| host.as_str().unwrap().to_owned())
}

fn stop(lab: &Lab, id: &str) {
    lab.act(id, &json!({"os-stop": null}));
    lab.wait_for_status(id, "SHUTOFF");
}

/// Asserts that the decider has left the host off, and that `recover` is refused for this reason.
#[track_caller]
fn assert_kept_off(lab: &Lab, reason: &str) {
    let output = lab.attempt(&["on", "ctl-1", "compute-ha", "recover", "1"]);
    let refusal = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && refusal.contains(reason),
        "{output:?}"
    );
    print!("{refusal}");
    lab.wait_for_state("queued_request");
    assert_eq!(lab.event_time("bmc-on", "node-1"), None);
}

/// Starts the stopped guest just after its node has failed, and waits until it writes on another node.
fn fail_with_a_queued_start(lab: &Lab, web: &str, fault: &str) {
    lab.run(&["fault", fault, "node-1"]);
    lab.act(web, &json!({"os-start": null}));
    lab.wait_for_entries("1 of 1 instances recovered", 1);
    lab.verify(&["web"]);
}

/// Starts a cloud whose deciders have no usable broker, and evacuates a guest whose start waits in node-1's queue.
fn evacuate_with_a_queued_start(broker: &str, fault: &str) -> (Lab, String) {
    let lab = Lab::up(&["--broker", broker]);
    // The lab's probation would end before nova-compute has started.
    lab.configure_deciders("recovery_probation = 60\nreturn_fenced_after = 30");
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    let coverage = lab.query("coverage --host node-1").to_string();
    assert!(coverage.contains("broker_unverified"), "{coverage}");
    stop(&lab, &web);
    fail_with_a_queued_start(&lab, &web, fault);
    assert_kept_off(&lab, "the start of web");
    (lab, web)
}

/// Checks that the node takes a new instance, and that it has not executed the start.
fn assert_start_is_gone(lab: &Lab, web: &str) {
    // The node takes its requests in order, so an old start would precede this build.
    lab.boot(["new:node-1"]);
    lab.verify(&["web", "new"]);
    assert_eq!(executor_of(lab, "start", web), None);
}

/// Follows the runbook.
fn delete_the_queue_and_recover(lab: &Lab) {
    let rabbitmqctl = "/usr/lib/rabbitmq/bin/rabbitmqctl";
    let deletion = lab.run(&["on", "ctl-1", rabbitmqctl, "delete_queue", "compute.node-1"]);
    print!("{deletion}");
    lab.run_command("recover 1 --queue-purged");
    lab.wait_for_state("recovered");
}

#[test]
fn guests_and_host_return_whatever_the_owners_ask_of_a_frozen_host() {
    let (lab, [started, rebuilt, resized, detached, deleted, migrated]) = protected_cloud(
        &[],
        [
            "started:node-1:port,boot-volume",
            "rebuilt:node-1:port,data-volume",
            "resized:node-1:port,boot-volume",
            "detached:node-1:port,data-volume",
            "deleted:node-1:port",
            "migrated:node-1:port,boot-volume",
        ],
    );
    let volume = volume_of(&lab, &detached);
    let image = lab.server(&rebuilt)["image"]["id"].take();
    stop(&lab, &started);

    // Nova refuses most of these once it takes the host for down, which would fail the test.
    lab.run(&["fault", "freeze", "node-1"]);
    lab.act(&started, &json!({"os-start": null}));
    lab.act(&rebuilt, &json!({"rebuild": {"imageRef": image}}));
    lab.act(&resized, &json!({"resize": {"flavorRef": "small"}}));
    lab.api(
        &format!("DELETE compute /servers/{detached}/os-volume_attachments/{volume}"),
        &Json::Null,
    );
    lab.api(&format!("DELETE compute /servers/{deleted}"), &Json::Null);
    lab.act(
        &migrated,
        &json!({"os-migrateLive": {"host": null, "block_migration": "auto"}}),
    );
    assert_eq!(lab.event_time("bmc-off", "node-1"), None);

    wait_until_back(&lab);
    print!(
        "{}",
        lab.run(&["on", "ctl-1", "compute-ha", "incidents", "1"])
    );
    lab.boot(["new:node-1"]);
    for id in [&started, &rebuilt, &resized, &detached, &migrated] {
        lab.wait_for_status(id, "ACTIVE");
    }
    lab.verify(&[
        "started", "rebuilt", "resized", "detached", "migrated", "new",
    ]);
    assert_eq!(executor_of(&lab, "start", &started), None);
    assert_eq!(volume_status(&lab, &volume), "in-use");
    let listed = lab.api("GET compute /servers?all_tenants=1", &Json::Null);
    assert!(!listed.to_string().contains(&deleted), "{listed}");
    assert_ne!(host_of(&lab, &started), "node-1");
}

#[test]
fn a_host_stays_off_until_the_broker_that_was_down_during_its_fence_is_back() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    stop(&lab, &web);
    lab.run(&["broker", "unreachable"]);
    fail_with_a_queued_start(&lab, &web, "freeze");
    assert_kept_off(&lab, "has not confirmed the deletion");

    lab.run(&["broker", "reachable"]);
    wait_until_back(&lab);
    assert_start_is_gone(&lab, &web);
}

#[test]
fn a_host_stays_off_if_the_deciders_have_the_wrong_virtual_host() {
    let (lab, web) = evacuate_with_a_queued_start("wrong-vhost", "freeze");
    delete_the_queue_and_recover(&lab);
    assert_start_is_gone(&lab, &web);
}

#[test]
fn a_queued_start_runs_neither_after_recover_nor_after_the_power_button() {
    let (lab, web) = evacuate_with_a_queued_start("no-account", "power-loss");
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_entries(POWERED_OFF, 2);
    lab.wait_for_entries("1 of 1 instances recovered", 2);
    delete_the_queue_and_recover(&lab);
    assert_start_is_gone(&lab, &web);
}

#[test]
fn a_queued_start_does_not_run_when_a_pulled_cord_is_plugged_in() {
    let (lab, web) = evacuate_with_a_queued_start("no-account", "power-cord");
    lab.run(&["repair", "node-1"]);
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_entries(POWERED_OFF, 1);
    lab.wait_for_entries("the host is off, and", 1);
    delete_the_queue_and_recover(&lab);
    assert_start_is_gone(&lab, &web);
}

#[test]
fn a_queued_start_cannot_write_while_no_decider_runs() {
    let (lab, web) = evacuate_with_a_queued_start("no-account", "power-loss");
    lab.wait_for_entries("blocklisting", 1);
    for controller in ["ctl-1", "ctl-2"] {
        lab.run(&["service", "stop", controller, "decider"]);
    }
    lab.run(&["power-on", "node-1"]);
    wait_for("node-1 to take the start", || {
        executor_of(&lab, "start", &web).ok_or(String::new())
    });
    lab.verify(&["web"]);

    for controller in ["ctl-1", "ctl-2"] {
        lab.run(&["service", "start", controller, "decider"]);
    }
    // The new leader only knows that the host had to stay off.
    lab.wait_for_entries(POWERED_OFF, 2);
    lab.wait_for_entries("1 of 1 instances recovered", 2);
    delete_the_queue_and_recover(&lab);
    lab.boot(["new:node-1"]);
    lab.verify(&["web", "new"]);
}
