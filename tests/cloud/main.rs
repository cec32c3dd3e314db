//! Fails over real guests on a real OpenStack cloud and verifies their disks. The lab is in `tests/real-cloud`.
// Test helpers may panic, like the tests themselves.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

mod lab;
mod long;
#[allow(dead_code, unreachable_pub)] // shared with the system tests
#[path = "../support/releases.rs"]
mod releases;

use self::lab::Lab;

#[test]
fn an_instance_with_a_port_and_a_volume_survives_a_pulled_power_cord() {
    let lab = Lab::up(&[]);
    lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    lab.run(&["fault", "power-cord", "node-1"]);
    lab.wait_for_state("evacuated");
    lab.verify(&["web"]);
}
