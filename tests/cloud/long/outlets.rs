//! Tests fencing a node with two power supplies on one PDU.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::lab::{Lab, items};

#[path = "../../support/pdu.rs"]
mod pdu;

#[test]
fn a_node_on_two_outlets_is_fenced_only_when_both_are_off() {
    let lab = Lab::up(&[]);
    lab.run(&["service", "stop", "ctl-2", "decider"]);
    let directory = lab.etc("ctl-1", "ceilometer/pdu");
    fs::create_dir(&directory).unwrap();
    fs::set_permissions(&directory, Permissions::from_mode(0o777)).unwrap();
    let device = pdu::install(&directory, Path::new("/etc/ceilometer/pdu"), "2,3");
    let path = lab.etc("ctl-1", "ceilometer/decider/fence_devices.yaml");
    let text = fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once("{template: ipmi, ip: ").unwrap();
    let (bmc, after) = rest.split_once("}\n      - ceph: main").unwrap();
    fs::write(&path, format!("{before}{device}{after}")).unwrap();
    // This hook uses the BMC to simulate the power cabling. The node stays powered while at least one outlet is on.
    let wiring = format!(
        "if [ -e off-2 ] && [ -e off-3 ]; then state=off; else state=on; fi\n\
         ipmitool -I lanplus -C 3 -H {bmc} -U fencer -P fencer chassis power $state\n"
    );
    fs::write(directory.join("changed"), wiring).unwrap();
    lab.run(&["service", "restart", "ctl-1", "decider"]);
    lab.boot(["web:node-1:port,boot-volume"]);
    lab.run_command("confirm-identity node-1 --reason cabling");
    lab.wait_until_protected("node-1");

    fs::write(directory.join("stuck-3"), "").unwrap();
    lab.run(&["fault", "isolate", "node-1"]);
    let incident = lab.wait_for_state("fence_failed");
    assert!(directory.join("off-2").exists() && !directory.join("off-3").exists());
    assert!(incident["fenced_at"].is_null(), "{incident:#}");
    assert_eq!(items(&lab.query("status")["incidents"]).count(), 1);

    fs::remove_file(directory.join("stuck-3")).unwrap();
    lab.wait_for_state("evacuated");
    assert!(directory.join("off-3").exists());
    lab.verify(&["web"]);
}
