//! Hangs a node after the quick start, first without and then with its guest.

use std::time::Duration;

use ha_support::clock;

use super::quick_start::protected_cloud;
use super::{assert_contains, command, host_of, query, wait_for_incident, wait_without_a_person};
use crate::lab::wait_within;

const OBSERVED_FOR: Duration = Duration::from_secs(15 * 60);

#[test]
fn a_hung_node_is_fenced_only_if_its_guest_hangs_too() {
    let (lab, web) = protected_cloud();
    lab.run(&["fault", "daemons-hang", "node-1"]);
    let until = clock::now() + OBSERVED_FOR;
    wait_within(2 * OBSERVED_FOR, "the end of the observation", || {
        let incident = query(&lab, "incidents 1")["incident"].take();
        assert!(
            incident.is_null() || incident["phase"] == "failed",
            "{incident:#}"
        );
        (clock::now() >= until)
            .then_some(())
            .ok_or_else(String::new)
    });
    assert_eq!(
        wait_for_incident(&lab, "node-1", "needs_operator")["verdict"],
        "hung"
    );
    assert_contains(
        &query(&lab, "explain node-1").to_string(),
        &["it still has Ceph sessions"],
    );
    println!("{}", command(&lab, "explain node-1"));
    lab.verify(&["web"]);
    assert_eq!(host_of(&lab, &web), "node-1");
    lab.run(&["repair", "node-1"]);
    wait_for_incident(&lab, "node-1", "cancelled");

    lab.run(&["fault", "hang", "node-1"]);
    wait_without_a_person(&lab, 2, "evacuated");
    lab.verify(&["web"]);
    println!(
        "web did not write for {:.0} s",
        lab.pause_at_migration(&web)
    );
    wait_without_a_person(&lab, 2, "recovered");
    lab.verify(&["web"]);
    print!("{}", command(&lab, "incidents 2"));
}
