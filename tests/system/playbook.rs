//! Runs the Python tests of the playbook. Whole deployments are tested in `tests/hosts` and `tests/cloud`.

use std::process::Command;

use crate::support::{program, run};

fn assert_passes(module: &str) {
    run(Command::new("/usr/bin/python3")
        .args(["-B", "-m", "unittest", module])
        .env("PROGRAMS", program("compute-ha").parent().unwrap())
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/playbook")));
}

#[test]
fn filters_choose_addresses_and_keep_what_belongs_to_skipped_hosts() {
    assert_passes("test_filters");
}

#[test]
fn the_playbook_and_the_packages_give_the_same_options() {
    assert_passes("test_defaults");
}

#[test]
fn a_host_gets_only_its_own_secrets_and_keeps_its_own_files() {
    assert_passes("test_configure");
}

#[test]
fn a_run_changes_the_rights_of_the_broker_account() {
    assert_passes("test_broker");
}

mod slow {
    use super::*;

    #[test]
    fn plays_check_the_databases_disks_and_certificates() {
        assert_passes("test_database");
    }

    #[test]
    fn the_boot_safeguards_follow_the_mode() {
        assert_passes("test_boot");
    }

    #[test]
    fn plays_follow_the_inventory_and_deploy_in_batches() {
        assert_passes("test_plays");
    }
}
