//! Tests a failover in which the host is fenced through the Ceph blocklist.

use serde_json::json;

use crate::decider::failover::region::{Region, Setup};
use crate::support::fence_devices::Behaviour;

#[test]
fn host_with_a_dead_bmc_is_blocklisted_evacuated_and_recovered() {
    let region = Region::start(Setup {
        options: "fence_timeout = 20",
        has_ceph: true,
        ..Setup::default()
    });
    let blocklist = || {
        region
            .ceph
            .as_ref()
            .unwrap()
            .admin(&["osd", "blocklist", "ls"])
    };
    region.bmcs["node-1"].behave(Behaviour::Hangs);
    region.lose_power("node-1");
    let id = region.wait_for_state("node-1", "evacuated")["id"].to_string();
    region.assert_evacuated("node-1", &region.instances);
    let entries = blocklist();
    let mut entries = Vec::from_iter(entries.lines().filter_map(|line| line.split(' ').next()));
    entries.sort_unstable();
    assert_eq!(entries, ["10.79.1.11:0/0", "10.79.2.11:0/0"]);
    let shown = region.compute_ha(&["incidents", &id]);
    let expected = json!({"cluster": "main", "addresses": ["10.79.1.11", "10.79.2.11"]});
    assert_eq!(shown["incident"]["blocklist"], expected);

    region.bmcs["node-1"].behave(Behaviour::Honest);
    region.compute_ha(&["recover", &id]);
    region.wait_for_state("node-1", "recovered");
    assert_eq!(blocklist().trim(), "");
    region.assert_in_service("node-1");
    let first_request = region.evacuations()[0].at;
    println!("{}", region.journal(first_request));
}
