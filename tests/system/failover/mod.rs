//! Whole failovers: real agents, collectors, deciders, fence agents, Keystone and Nova. Nova's records are the judge.

pub(crate) mod hardware;
mod long;
pub(crate) mod region;

use self::region::{Region, Setup};

#[test]
fn the_instances_of_a_host_that_loses_power_are_evacuated() {
    let region = Region::start(Setup::default());
    region.lose_power("node-1");
    let incident = region.wait_for_state("node-1", "evacuated");
    assert_eq!(incident["verdict"], "failed_powered_off");
    region.assert_evacuated("node-1", &region.instances);
    region.assert_untouched("node-2");
    region.assert_untouched("node-3");
}
