//! Tests that a returning host executes no request for a guest that was evacuated from it.

use std::thread;

use ha_support::clock;
use serde_json::{Value as Json, json};

use super::requests::{HOLD, accepted_at, assert_nothing_ran_twice, send, starts_on, stop};
use super::tenant::{
    host_of, print_incident, protected_cloud, volume_of, volume_status, wait_until_back,
};
use crate::lab::{Lab, wait_for};

/// The journal entry of a confirmed power-off.
const POWERED_OFF: &str = "reported off twice";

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
    assert_eq!(starts_on(lab, "node-1", web), [""; 0]);
}

/// Waits until node-1 has been off for so long that the broker has taken back what its nova-compute held.
fn wait_for_hold(lab: &Lab) {
    let events = ["power-loss", "power-cord", "bmc-off"];
    let times = events.map(|event| lab.event_time(event, "node-1"));
    let off_since = times.into_iter().flatten().max().unwrap();
    wait_for("the host to be off for long enough", || {
        let off_for = clock::wall() - off_since;
        (off_for >= HOLD)
            .then_some(())
            .ok_or(format!("{off_for:?}"))
    });
}

/// Follows the runbook.
fn purge_the_queues_and_recover(lab: &Lab) {
    wait_for_hold(lab);
    // The decider counts from its confirmation of the power-off, which is a little later.
    wait_for("the purge to count", || {
        for queue in ["compute.node-1", "compute-alt.node-1"] {
            print!("{}", lab.run(&["rabbitmqctl", "purge_queue", queue]));
        }
        let output = lab.attempt(&[
            "on",
            "ctl-1",
            "compute-ha",
            "recover",
            "1",
            "--queue-purged",
        ]);
        output
            .status
            .success()
            .then_some(())
            .ok_or(format!("{output:?}"))
    });
    lab.wait_for_state("recovered");
}

/// Freezes node-1, and sends a different request for each of its six guests.
fn ask_a_frozen_host(options: &[&str]) {
    let (lab, ids) = protected_cloud(
        options,
        [
            "started:node-1:port,boot-volume",
            "rebuilt:node-1:port,data-volume",
            "resized:node-1:port,boot-volume",
            "detached:node-1:port,data-volume",
            "deleted:node-1:port",
            "migrated:node-1:port,boot-volume",
        ],
    );
    let ids = ids.each_ref().map(String::as_str);
    let [started, rebuilt, resized, detached, deleted, migrated] = ids;
    let volume = volume_of(&lab, detached);
    let image = lab.server(rebuilt)["image"]["id"].take();
    stop(&lab, started);

    lab.run(&["fault", "freeze", "node-1"]);
    let failed_at = lab.event_time("freeze", "node-1").unwrap();
    let act = |id: &str, body: Json| send(&lab, "POST", &format!("/servers/{id}/action"), &body);
    let delete = |path: &str| send(&lab, "DELETE", &format!("/servers/{path}"), &Json::Null);
    // All at once, because each may wait for a dead member of the broker until after the fence.
    thread::scope(|scope| {
        scope.spawn(|| act(started, json!({"os-start": null})));
        scope.spawn(|| act(rebuilt, json!({"rebuild": {"imageRef": image}})));
        scope.spawn(|| act(resized, json!({"resize": {"flavorRef": "small"}})));
        scope.spawn(|| delete(&format!("{detached}/os-volume_attachments/{volume}")));
        scope.spawn(|| delete(deleted));
        let migration = json!({"os-migrateLive": {"host": null, "block_migration": "auto"}});
        act(migrated, migration);
    });

    wait_until_back(&lab);
    print_incident(&lab);
    let fenced_at = lab.event_time("bmc-off", "node-1").unwrap();
    let kinds = [
        "start",
        "rebuild",
        "resize",
        "detach_volume",
        "delete",
        "live-migration",
    ];
    for (kind, id) in kinds.into_iter().zip(ids) {
        let accepted_at = accepted_at(&lab, kind, id, failed_at);
        let is_in_time = accepted_at.is_some_and(|time| time < fenced_at);
        assert!(
            is_in_time,
            "Nova did not accept the {kind} before the fence"
        );
    }
    lab.boot(["new:node-1"]);
    for id in [started, rebuilt, resized, detached, migrated] {
        lab.wait_for_status(id, "ACTIVE");
    }
    lab.verify(&[
        "started", "rebuilt", "resized", "detached", "migrated", "new",
    ]);
    assert_nothing_ran_twice(&lab, &ids);
    assert_eq!(starts_on(&lab, "node-1", started), [""; 0]);
    assert_eq!(volume_status(&lab, &volume), "in-use");
    let listed = lab.api("GET compute /servers?all_tenants=1", &Json::Null);
    assert!(!listed.to_string().contains(deleted), "{listed}");
    assert_ne!(host_of(&lab, started), "node-1");
    let mut calls = lab.notifications();
    calls.retain(|event| event["kind"] == "needs_operator");
    assert!(calls.is_empty(), "{calls:#?}");
}

#[test]
fn guests_and_host_return_whatever_the_owners_ask_of_a_frozen_host() {
    ask_a_frozen_host(&[]);
}

#[test]
fn guests_and_host_return_whatever_the_owners_ask_of_a_frozen_broker_member() {
    ask_a_frozen_host(&["--converged"]);
}

#[test]
fn a_host_stays_off_until_the_broker_that_was_down_during_its_fence_is_back() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    stop(&lab, &web);
    lab.run(&["broker", "unreachable"]);
    fail_with_a_queued_start(&lab, &web, "freeze");
    wait_for_hold(&lab);
    let incident = lab.query("incidents 1")["incident"].take();
    assert_eq!(incident["needs"], json!([]), "{incident:#}");
    lab.wait_for_state("queued_request");
    assert_eq!(lab.event_time("bmc-on", "node-1"), None);

    lab.run(&["broker", "reachable"]);
    wait_until_back(&lab);
    assert_start_is_gone(&lab, &web);
}

#[test]
fn an_account_that_cannot_purge_counts_as_none() {
    let (lab, web) = evacuate_with_a_queued_start("account-0.8", "freeze");
    let findings = lab.attempt(&["on", "ctl-1", "compute-ha", "doctor"]).stdout;
    let findings = String::from_utf8_lossy(&findings);
    assert!(findings.contains("set_permissions"), "{findings}");
    purge_the_queues_and_recover(&lab);
    assert_start_is_gone(&lab, &web);
}

#[test]
fn a_host_stays_off_if_the_deciders_have_the_wrong_virtual_host() {
    let (lab, web) = evacuate_with_a_queued_start("wrong-vhost", "freeze");
    purge_the_queues_and_recover(&lab);
    assert_start_is_gone(&lab, &web);
}

#[test]
fn a_queued_start_runs_neither_after_recover_nor_after_the_power_button() {
    let (lab, web) = evacuate_with_a_queued_start("no-account", "power-loss");
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_entries(POWERED_OFF, 2);
    lab.wait_for_entries("1 of 1 instances recovered", 2);
    purge_the_queues_and_recover(&lab);
    assert_start_is_gone(&lab, &web);
}

#[test]
fn a_queued_start_does_not_run_when_a_pulled_cord_is_plugged_in() {
    let (lab, web) = evacuate_with_a_queued_start("no-account", "power-cord");
    lab.run(&["repair", "node-1"]);
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_entries(POWERED_OFF, 1);
    lab.wait_for_entries("the host is off, and", 1);
    purge_the_queues_and_recover(&lab);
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
        starts_on(&lab, "node-1", &web).pop().ok_or(String::new())
    });
    lab.verify(&["web"]);

    for controller in ["ctl-1", "ctl-2"] {
        lab.run(&["service", "start", controller, "decider"]);
    }
    // The new leader only knows that the host had to stay off.
    lab.wait_for_entries(POWERED_OFF, 2);
    lab.wait_for_entries("1 of 1 instances recovered", 2);
    purge_the_queues_and_recover(&lab);
    lab.boot(["new:node-1"]);
    lab.verify(&["web", "new"]);
}
