//! Tests the cold migrations of a drain, which the real cloud cannot run because its hosts have no SSH.

use super::stop;
use crate::decider::failover::region::{Region, Setup};

#[test]
fn stopped_instances_are_migrated_and_confirmed_on_request() {
    let region = Region::start(Setup::default());
    for id in &region.instances {
        stop(&region, id);
    }
    let report = region.compute_ha(&["drain", "node-1", "--stopped"]);
    assert_eq!(report["incident"]["state"], "drained", "{report:#}");
    for id in &region.instances {
        let server = region.lab.server(id);
        assert_eq!(server["status"], "SHUTOFF");
        assert_ne!(server["OS-EXT-SRV-ATTR:host"], "node-1");
        assert_eq!(region.lab.migrations(id), ["confirmed"]);
    }
}
