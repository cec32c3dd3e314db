//! Tests that a guest whose disk is in a shared instances directory keeps it when its old host returns.
//!
//! A starting nova-compute deletes the directory of an evacuated instance unless the new host sees that directory too.

use std::fs;

use ha_support::clock;

use super::tenant::{
    THREE_MINUTES, assert_answers_within, host_of, protected_cloud, wait_until_back,
};
use crate::lab::{Lab, items, wait_for};

/// Starts a cloud, and returns it once the guest has survived this fault of node-1.
fn fail_over(fault: &str, return_after: u32) -> (Lab, String) {
    let (lab, [web]) = protected_cloud(&["--shared-directory"], ["web:node-1:port,data-volume"]);
    lab.configure_deciders(&format!("return_fenced_after = {return_after}"));
    lab.wait_for_gates("node-1");
    lab.run(&["fault", fault, "node-1"]);
    assert_answers_within(&lab, &[&web], clock::wall(), THREE_MINUTES);
    lab.wait_for_state("evacuated");
    (lab, web)
}

/// Waits until the node's agent has listed its guests twice more, so that a whole report is newer than this call.
fn wait_for_two_lists(lab: &Lab, node: &str) {
    let latest = format!(
        "SELECT now - age * 1000000 FROM ha_present, ha_clock WHERE meter = 'instance.round' AND host = '{node}'"
    );
    let read = |query: &str| lab.sql(query).parse::<f64>().unwrap();
    for _ in 0..2 {
        let now = read("SELECT now FROM ha_clock");
        wait_for("a new list", || {
            let listed_at = read(&latest);
            if listed_at > now {
                Ok(())
            } else {
                Err(listed_at.to_string())
            }
        });
    }
}

#[test]
fn a_disk_in_a_shared_directory_survives_a_failover_and_the_return_of_its_host() {
    let (lab, web) = fail_over("freeze", 30);
    wait_until_back(&lab);
    assert_ne!(host_of(&lab, &web), "node-1");
    lab.verify(&["web"]);
}

#[test]
fn the_old_host_stays_off_while_the_new_one_has_lost_the_shared_directory() {
    // The host must not return before the mount is lost.
    let (lab, web) = fail_over("power-loss", 0);
    let target = host_of(&lab, &web);
    // With the playbook's dependency, nova-compute would stop together with the mount.
    let dependency = "systemd/system/nova-compute.service.d/ceilometer-ha.conf";
    fs::remove_file(lab.etc(&target, dependency)).unwrap();
    lab.run(&["fault", "mount-loss", &target]);
    wait_for_two_lists(&lab, &target);
    lab.run(&["power-on", "node-1"]);
    let pressed_at = lab.event_time("power-on", "node-1").unwrap();
    let disk = lab.shared_disk(&web);
    wait_for("node-1 to be kept off", || {
        assert!(disk.exists(), "node-1 has deleted the running guest's disk");
        let incident = lab.query("incidents 1")["incident"].take();
        let is_stalled = items(&incident["needs"]).any(|need| need["code"] == "recovery_stalled");
        let is_off = lab.event_time("bmc-off", "node-1") > Some(pressed_at);
        if is_stalled && is_off && incident["phase"] != "fencing" {
            Ok(())
        } else {
            Err(incident.to_string())
        }
    });
    let output = lab.attempt(&["on", "ctl-1", "compute-ha", "recover", "1"]);
    let refusal = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && refusal.contains(&target),
        "{output:?}"
    );
    print!("{refusal}");
    lab.verify(&["web"]);
    assert_eq!(lab.event_time("bmc-on", "node-1"), None);

    lab.configure_deciders("return_fenced_after = 30");
    lab.run(&["repair", &target]);
    wait_until_back(&lab);
    lab.verify(&["web"]);
}
