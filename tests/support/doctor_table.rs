//! Checks the table that `compute-ha doctor` prints during an outage.

use std::process::Output;

/// Advice that sends the operator to a part that works, or repeats a step of the installation.
const WRONG_ADVICE: [&str; 7] = [
    "hung disk",
    "compute-ha-decider",
    "start ceilometer",
    "start an instance",
    "give the decider its rights",
    "--ceph-conf",
    "import-devices",
];

/// Asserts that `doctor` failed before its time limit, that its first line has one of `codes` and names `part`, and that
/// it gave no wrong advice. It must have run with `COLUMNS` wide enough for one line per finding.
#[track_caller]
pub(crate) fn assert_leads_with(output: &Output, codes: &[&str], part: &str) {
    let table = String::from_utf8_lossy(&output.stdout);
    assert_eq!(
        output.status.code(),
        Some(1),
        "doctor did not fail:\n{table}"
    );
    let first = table.lines().next().unwrap_or_default();
    let is_named = codes
        .iter()
        .any(|it| first.starts_with("fail  ") && first.ends_with(&format!("[{it}]")))
        && first.contains(part);
    assert!(
        is_named,
        "doctor does not lead with {codes:?} and {part}:\n{table}"
    );
    assert!(
        !table.contains("timed out after 20 s"),
        "a check ran into the time limit:\n{table}"
    );
    for advice in WRONG_ADVICE {
        assert!(
            !table.contains(advice),
            "doctor advises {advice:?}:\n{table}"
        );
    }
}
