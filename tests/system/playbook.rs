//! Runs the Python tests of the playbook. Whole deployments are tested in `tests/hosts` and `tests/cloud`.

use std::process::Command;

use crate::support::run;

fn assert_passes(module: &str) {
    run(Command::new("/usr/bin/python3")
        .args(["-B", "-m", "unittest", module])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/playbook")));
}

#[test]
fn filters_choose_addresses_and_keep_what_belongs_to_skipped_hosts() {
    assert_passes("test_filters");
}

mod slow {
    use super::*;

    #[test]
    fn plays_follow_the_inventory_and_deploy_in_batches() {
        assert_passes("test_plays");
    }
}
