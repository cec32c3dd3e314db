//! Tests encrypted volumes, target hosts with different storage, and guests that cannot write.

use std::fs;

use serde_json::{Value as Json, json};

use super::rights::assert_each_missing_rule_is_reported;
use crate::lab::{Lab, items, wait_for};

const BARBICAN_POLICY: &str = include_str!("../../../packaging/policies/barbican-policy.yaml");

fn use_local_disks(lab: &Lab, node: &str) {
    lab.append(node, "nova/nova.conf", "[libvirt]\nimages_type = qcow2\n");
    lab.run(&["service", "restart", node, "nova-compute"]);
}

/// Sets the Ceph client's monitor capabilities. Without `profile rbd`, a client cannot break a dead client's lock.
fn set_monitor_caps(lab: &Lab, caps: &str) {
    let command = ["on", "ceph-1", "ceph", "auth", "caps", "client.openstack"];
    lab.run(
        &[
            &command[..],
            &["mon", caps, "osd", "profile rbd", "mgr", "profile rbd"],
        ]
        .concat(),
    );
}

#[test]
fn encrypted_guest_moves_to_matching_storage_and_io_errors_are_reported() {
    let lab = Lab::up(&["--barbican"]);
    use_local_disks(&lab, "node-2");
    let [id] = lab.boot(["web:node-1:port,encrypted-volume,config-drive"]);
    lab.wait_for_coverage(&id, "unprotected", &["missing_right"]);
    fs::write(lab.etc("ctl-1", "barbican/policy.yaml"), BARBICAN_POLICY).unwrap();
    lab.run(&["credential", "restricted", "key-reader"]);
    lab.wait_for_coverage(&id, "protected", &["targets_differ"]);
    lab.set_service("node-3", "disabled");
    lab.wait_for_coverage(&id, "unprotected", &["no_storage_target"]);
    lab.set_service("node-3", "enabled");
    lab.wait_until_protected("node-1");

    set_monitor_caps(&lab, "allow r");
    lab.run(&["fault", "power-loss", "node-1"]);
    let incident = lab.wait_for_state("not_running");
    assert!(
        incident["needs"]
            .to_string()
            .contains("on node-3, with I/O errors"),
        "{incident}"
    );
    wait_for("the errors in the status", || {
        let problems = lab.query("status")["problems"].take();
        let matches =
            items(&problems).any(|it| it["host"] == "node-3" && it["kind"] == "instance_trouble");
        matches.then_some(()).ok_or(problems.to_string())
    });
    set_monitor_caps(&lab, "profile rbd");
    lab.act(&id, &json!({"reboot": {"type": "HARD"}}));
    lab.recover();
    lab.verify(&["web"]);
}

#[test]
fn recovery_is_blocked_after_an_evacuation_replaced_a_disk() {
    let lab = Lab::up(&["--credential", "evacuator"]);
    // The agent reads a copy of Nova's configuration that goes stale.
    let original = lab.etc("node-2", "nova/nova.conf");
    fs::copy(original, lab.etc("node-2", "nova/stale.conf")).unwrap();
    let option = "[compute]\nnova_config_files = /etc/nova/stale.conf\n";
    lab.append("node-2", "ceilometer/ceilometer_ha.conf", option);
    lab.run(&["service", "restart", "node-2", "agent"]);
    use_local_disks(&lab, "node-2");
    lab.set_service("node-3", "disabled");
    let [id] = lab.boot(["web:node-1"]);
    lab.wait_until_protected("node-1");
    lab.run(&["fault", "power-loss", "node-1"]);
    lab.wait_for_state("disk_replaced");
    assert_eq!(lab.query("recover 1"), Json::Null);
    let original = format!("vms/{id}_disk");
    lab.run(&["on", "ceph-1", "rbd", "copy", &original, "vms/saved"]);
    lab.run_command("recover 1 --accept-disks");
    lab.wait_for_state("recovered");

    // The guest now has a local disk, which an evacuation can only rebuild from its image.
    lab.run(&["reset-product"]);
    lab.wait_for_coverage(&id, "unprotected", &["local_disk"]);
    lab.configure_deciders("evacuate_local_disks = true");
    lab.wait_for_coverage(&id, "protected", &["disk_outside_ceph", "disk_rebuilt"]);
    assert_each_missing_rule_is_reported(&lab, "glance");
}
