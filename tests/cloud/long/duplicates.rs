//! Tests that a second copy of a guest costs its host the power, and that nothing else does.

use serde_json::json;

use crate::lab::{Lab, items, wait_for};

const CONFIGURATION: &str = "ceilometer/ceilometer_ha.conf";

/// The journal's entries about duplicates, one on each line.
fn entries(lab: &Lab) -> String {
    lab.sql("SELECT host, message FROM ha_journal WHERE kind = 'duplicate'")
}

/// Waits until every node has listed its guests three more times, which is more than a fence takes.
fn wait_for_three_lists(lab: &Lab) {
    let oldest =
        "SELECT min(now - age * 1000000) FROM ha_present, ha_clock WHERE meter = 'instance.round'";
    let read = |query: &str| lab.sql(query).parse::<f64>().unwrap();
    for _ in 0..3 {
        let now = read("SELECT now FROM ha_clock");
        wait_for("new lists", || {
            let listed_at = read(oldest);
            (listed_at > now).then_some(()).ok_or(listed_at.to_string())
        });
    }
}

#[test]
fn a_second_copy_is_fenced_but_no_live_migration_or_cloned_agent() {
    let lab = Lab::up(&[]);
    let [web, _] = lab.boot(["web:node-1:port,boot-volume", "db:node-3:port"]);
    lab.wait_until_protected("node-3");

    for host in ["node-2", "node-1", "node-3", "node-2", "node-3", "node-1"] {
        lab.act(
            &web,
            &json!({"os-migrateLive": {"host": host, "block_migration": "auto"}}),
        );
        lab.wait_for_status(&web, "ACTIVE");
        assert_eq!(lab.server(&web)["OS-EXT-SRV-ATTR:host"], host);
    }
    assert_eq!(entries(&lab), "");

    let original = std::fs::read_to_string(lab.etc("node-2", CONFIGURATION)).unwrap();
    lab.append(
        "node-2",
        CONFIGURATION,
        "[compute]\nlibvirt_uri = qemu+tcp://node-1/system\n",
    );
    lab.run(&["service", "restart", "node-2", "agent"]);
    wait_for_three_lists(&lab);
    let journalled = entries(&lab);
    assert!(
        journalled.contains("the agent of node-2 reads the libvirt of node-1"),
        "{journalled}"
    );
    assert_eq!(items(&lab.query("status")["incidents"]).count(), 0);
    std::fs::write(lab.etc("node-2", CONFIGURATION), original).unwrap();
    lab.run(&["service", "restart", "node-2", "agent"]);
    lab.verify(&["web", "db"]);

    // The copy has no disk, so that the original can be verified.
    let copy = format!(
        "<domain type='qemu'><name>copy</name><uuid>{web}</uuid><memory unit='MiB'>16</memory>\
         <os><type>hvm</type></os></domain>"
    );
    let create = "echo \"$0\" | virsh create /dev/stdin";
    lab.run(&["on", "node-3", "sh", "-c", create, &copy]);
    assert_eq!(lab.wait_for_state("evacuated")["host"], "node-3");
    let journalled = entries(&lab);
    assert!(
        journalled.ends_with("runs on both node-1 and node-3; Nova has it on node-1"),
        "{journalled}"
    );
    lab.recover();
    assert_eq!(lab.server(&web)["OS-EXT-SRV-ATTR:host"], "node-1");
    lab.verify(&["web", "db"]);
}
