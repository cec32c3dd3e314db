//! Runs the tests of the soak's plans and oracles, which are written in Python and need no cloud.

use std::process::Command;

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real-cloud/test_soak.py");

#[test]
fn the_soaks_oracles_notice_each_kind_of_breach() {
    let output = Command::new("python3")
        .args(["-B", TESTS])
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{report}");
}
