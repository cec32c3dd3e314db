//! Runs a few episodes of the soak on each kind of cloud. `tests/real-cloud/SOAK.md` describes them.

use crate::lab::Lab;

/// Runs two episodes, so that the second meets the leftovers of the first.
#[track_caller]
fn soak(options: &[&str], first_seed: &str) {
    let lab = Lab::up(&[&["--for-soak"], options].concat());
    let report = lab.run(&["soak", "--seed", first_seed, "--episodes", "2"]);
    print!("{report}");
    assert!(report.contains("2 of 2 episodes passed"), "{report}");
}

#[test]
fn random_faults_break_no_promise_with_open_vswitch() {
    soak(&[], "1");
}

#[test]
fn random_faults_break_no_promise_with_ovn() {
    soak(&["--ovn"], "1");
}

#[test]
fn random_faults_break_no_promise_on_converged_nodes() {
    soak(&["--converged"], "1");
}
