//! Tests that the Ceph fence holds when a host that was not dead returns, while its BMC stays dead.

use crate::lab::Lab;

/// Tries to write to Ceph from the node, with Nova's key. Returns the error if Ceph refuses.
fn try_write(lab: &Lab, node: &str) -> Result<(), String> {
    let write = "rados --id openstack --pool vms put probe /etc/hostname";
    let output = lab.attempt(&["on", node, "timeout", "60", "sh", "-c", write]);
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    output.status.success().then_some(()).ok_or(error)
}

#[track_caller]
fn assert_blocklisted(lab: &Lab, node: &str) {
    let error = try_write(lab, node).unwrap_err();
    assert!(error.contains("(108)"), "not ESHUTDOWN: {error}");
}

fn host_returns_after(fault: &str) {
    let lab = Lab::up(&[]);
    lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    try_write(&lab, "node-1").unwrap();
    lab.run(&["fault", "bmc-loss", "node-1"]);
    lab.run(&["fault", fault, "node-1"]);
    lab.wait_for_state("evacuated");

    // The old copy of the guest has a write in flight, which its QEMU now sends again.
    lab.run(&["repair", "node-1", "--except-bmc"]);
    lab.wait_for_state("fence_failed");
    assert_blocklisted(&lab, "node-1");
    lab.verify(&["web"]);

    lab.run(&["fault", "power-loss", "node-1"]);
    lab.run(&["power-on", "node-1"]);
    lab.wait_for_state("recovered");
    try_write(&lab, "node-1").unwrap();
    lab.verify(&["web"]);
}

#[test]
fn an_isolated_host_returns_and_cannot_write() {
    host_returns_after("isolate");
}

#[test]
fn a_frozen_host_returns_and_cannot_write() {
    host_returns_after("freeze");
}
