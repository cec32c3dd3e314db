//! Tests what the person on call reads: the messages during a failure, and the timeline after it.

use std::fs;

use super::tenant::{SETTINGS, wait_until_recovered};
use crate::lab::{Lab, wait_for};

const GUESTS: [&str; 2] = ["project accounting: ledger", "project tenant: web"];

/// Waits for a notification that contains `part`, and returns the texts of all notifications about the host.
fn wait_for_text(lab: &Lab, host: &str, part: &str) -> Vec<String> {
    wait_for(part, || {
        let events = lab.notifications();
        let events = events.iter().filter(|event| event["host"] == host);
        let mut texts =
            Vec::from_iter(events.map(|event| event["text"].as_str().unwrap().to_owned()));
        texts.dedup();
        if texts.iter().any(|text| text.contains(part)) {
            Ok(texts)
        } else {
            Err(texts.join("\n\n"))
        }
    })
}

#[track_caller]
fn assert_in_order(text: &str, parts: &[&str]) {
    let mut rest = text;
    for part in parts {
        let found = rest.split_once(part);
        rest = found
            .unwrap_or_else(|| panic!("no {part:?} in its place in {text}"))
            .1;
    }
}

/// Leaves the BMC as node-2's only fence.
fn remove_ceph_fence(lab: &Lab) {
    for controller in ["ctl-1", "ctl-2"] {
        let path = lab.etc(controller, "ceilometer/decider/fence_devices.yaml");
        let text = fs::read_to_string(&path).unwrap();
        let (before, rest) = text.split_once("  node-2:").unwrap();
        let rest = rest.replacen("\n      - ceph: main", "", 1);
        fs::write(&path, format!("{before}  node-2:{rest}")).unwrap();
    }
}

#[test]
fn messages_say_who_is_affected_and_whether_to_act_and_one_timeline_has_the_story() {
    let lab = Lab::up(&[]);
    remove_ceph_fence(&lab);
    lab.boot(["web:node-1:port", "ledger:node-1:second-project"]);
    lab.configure_deciders(&format!(
        "{SETTINGS}\ncloud_name = lab\ndashboard_url = https://ha.example.org"
    ));
    // Both guests must land on node-2, for the second failure.
    lab.set_service("node-3", "disabled");
    lab.wait_until_protected("node-1");

    lab.run(&["fault", "power-loss", "node-1"]);
    wait_until_recovered(&lab, 1);
    lab.verify(&["web", "ledger"]);
    lab.set_service("node-3", "enabled");

    lab.run_command("maintenance node-2 --until 1h --reason cabling");
    lab.run_command("maintenance node-2 --end");
    lab.wait_until_protected("node-2");
    lab.run_command("pause --until 1h --reason switches");
    lab.run(&["fault", "power-cord", "node-2"]);
    wait_for_text(&lab, "node-2", "compute-ha approve 2");
    lab.run_command("approve 2");
    let unfenceable = wait_for_text(&lab, "node-2", "compute-ha confirm-off 2");
    lab.run_command("confirm-off 2 --reason unplugged");
    wait_for_text(&lab, "node-2", "has been evacuated");
    lab.verify(&["web", "ledger"]);

    for event in lab.notifications() {
        println!("{}\n", event["text"].as_str().unwrap());
    }
    let command = "on ctl-1 compute-ha incidents 2 --format markdown";
    let story = lab.run(&Vec::from_iter(command.split(' ')));
    println!("{story}");

    let recovered = wait_for_text(&lab, "node-1", "has been evacuated");
    assert!(recovered.len() <= 2, "{recovered:#?}");
    for text in &recovered {
        assert!(text.starts_with("[compute-ha] No action needed"), "{text}");
        assert_in_order(text, &["Cloud lab", GUESTS[0], GUESTS[1], "/incidents/1"]);
    }
    let call = unfenceable.last().unwrap();
    assert!(call.starts_with("[compute-ha] ACT NOW"), "{call}");
    assert_in_order(call, &GUESTS);
    assert_in_order(
        &story,
        &[
            "cabling",
            "switches",
            "first evidence",
            "delivered to webhook",
            "approved",
            "unplugged",
            "runs again on",
        ],
    );
}
