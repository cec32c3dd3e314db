//! Tests that a host returns by itself only if the decider has switched it off, or it has lost its mains.

use std::time::Duration;

use ha_support::clock;
use serde_json::Value as Json;

use super::tenant::{SETTINGS, wait_until_recovered};
use crate::lab::{Lab, NODES, wait_for, wait_within};

const TWENTY_MINUTES: Duration = Duration::from_secs(20 * 60);

/// Returns the message with which the webhook is told that the host has been evacuated.
fn evacuated_message(lab: &Lab, host: &str, incident: usize) -> String {
    wait_for("the notification of the evacuation", || {
        let events = lab.notifications();
        let mut evacuations = events.iter().filter(|event| event["kind"] == "evacuated");
        let event = evacuations.nth(incident - 1);
        assert!(
            event.is_none_or(|event| event["host"] == host),
            "{events:#?}"
        );
        let message = event.map(|event| event["message"].as_str().unwrap().to_owned());
        message.ok_or(format!("{events:#?}"))
    })
}

fn assert_is_announced(lab: &Lab, host: &str, incident: usize) {
    let message = evacuated_message(lab, host, incident);
    assert!(message.contains("will be switched on at"), "{message}");
}

fn delete(lab: &Lab, id: &str) {
    lab.api(&format!("DELETE compute /servers/{id}"), &Json::Null);
    wait_for("the deletion", || {
        let servers = lab.api("GET compute /servers?all_tenants=1", &Json::Null);
        let is_listed = servers.to_string().contains(id);
        (!is_listed).then_some(()).ok_or(servers.to_string())
    });
}

#[test]
fn a_host_that_a_person_has_switched_off_stays_off_while_others_return() {
    let lab = Lab::up(&[]);
    lab.configure_deciders(SETTINGS);
    let [first, second, _] = lab.boot([
        "first:node-1:port",
        "second:node-2:port",
        "third:node-3:port",
    ]);
    for node in NODES {
        lab.wait_until_protected(node);
    }

    lab.run(&["fault", "switched-off", "node-1"]);
    let switched_off_at = clock::wall();
    let message = evacuated_message(&lab, "node-1", 1);
    assert!(message.starts_with("evacuated: 1 of 1"), "{message}");
    assert!(message.contains("stays off"), "{message}");
    assert!(message.contains("`compute-ha recover 1`"), "{message}");
    lab.verify(&["first"]);
    // A guest's third evacuation within an hour would need approval.
    delete(&lab, &first);

    lab.run(&["fault", "power-cord", "node-2"]);
    assert_is_announced(&lab, "node-2", 2);
    lab.run(&["repair", "node-2"]);
    wait_until_recovered(&lab, 2);
    lab.verify(&["second"]);
    delete(&lab, &second);

    lab.run(&["fault", "freeze", "node-3"]);
    assert_is_announced(&lab, "node-3", 3);
    wait_until_recovered(&lab, 3);

    lab.wait_until_protected("node-2");
    lab.run(&["fault", "power-loss", "node-2"]);
    assert_is_announced(&lab, "node-2", 4);
    wait_until_recovered(&lab, 4);
    lab.verify(&["third"]);

    wait_within(TWENTY_MINUTES, "twenty minutes to pass", || {
        let off_for = clock::wall() - switched_off_at;
        (off_for >= TWENTY_MINUTES)
            .then_some(())
            .ok_or(format!("{off_for:?}"))
    });
    assert_eq!(lab.event_time("bmc-on", "node-1"), None);
    let events = lab.notifications();
    for event in &events {
        println!("{event}");
    }
    assert!(events.iter().all(|event| event["kind"] != "needs_operator"));
    let status = lab.attempt(&["on", "ctl-1", "compute-ha", "status"]).stdout;
    print!("{}", String::from_utf8_lossy(&status));

    lab.run(&["on", "ctl-1", "compute-ha", "recover", "1"]);
    wait_until_recovered(&lab, 1);
}
