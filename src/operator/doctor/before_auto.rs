//! Lists what still stands between the cloud and `auto` mode, in the order in which to do it.
//!
//! If a fault, such as an unavailable database, prevented the check of a step, the step is not listed, because it may
//! already be done. The list then asks the operator to run `doctor` again.

use ha_doctor::{CheckResult, Code, Diagnosis};

use super::Controller;

/// The findings that show that some host lacks a verified fence device.
const DEVICES_LACKING: [Code; 7] = [
    Code::levels_unverified,
    Code::device_wrong,
    Code::devices_file_invalid,
    Code::devices_file_missing,
    Code::level_defective,
    Code::devices_entry_missing,
    Code::devices_entry_unmatched,
];

#[derive(PartialEq)]
enum Progress {
    Done,
    /// The operator still has to take this step.
    Open,
    /// The findings do not show whether the step is done.
    Unknown,
}

/// Returns the steps that the operator still has to take.
pub(super) fn steps(controller: &Controller, diagnoses: &[Diagnosis]) -> Vec<String> {
    let steps = checked_steps(diagnoses, controller.has_decider());
    let mut open: Vec<&str> = steps
        .iter()
        .filter(|(progress, _)| *progress == Progress::Open)
        .map(|(_, step)| *step)
        .collect();
    let has_unknown = steps
        .iter()
        .any(|(progress, _)| *progress == Progress::Unknown);
    let has_failure = diagnoses
        .iter()
        .any(|diagnosis| diagnosis.finding.verdict == CheckResult::Fail);
    if has_unknown {
        open.push(
            "resolve the findings above, and run doctor again; some steps could not be checked",
        );
    } else if has_failure {
        open.push("resolve any check above that still fails");
    }
    if !controller.settings.decider.has_auto() {
        open.push("rehearse with `compute-ha drill HOST` in approve mode, then set `[decider] mode = auto`");
    }
    open.into_iter().map(str::to_owned).collect()
}

/// Returns each step that the findings can confirm, with its progress.
fn checked_steps(diagnoses: &[Diagnosis], has_decider: bool) -> [(Progress, &'static str); 8] {
    let has = |codes: &[Code]| diagnoses.iter().any(|diagnosis| diagnosis.is_any(codes));
    let is_database_down = has(&[Code::database_unavailable, Code::database_unchecked]);
    // The schema is fine, and yet the hosts or the deciders could not be read.
    let has_failed_read =
        has(&[Code::schema_ok]) && has(&[Code::hosts_unchecked, Code::decider_unchecked]);
    let is_unreadable = is_database_down || has_failed_read;
    // Judges one step from the findings. The arguments are the finding that shows that the step is done, the findings
    // that show that it is not, and whether its check may have been prevented. The last matters only if none of those
    // findings was reported: the step is then unknown, instead of open.
    let progress = |done: Code, open: &[Code], is_uncertain: bool| {
        if has(open) {
            Progress::Open
        } else if has(&[done]) {
            Progress::Done
        } else if is_uncertain || is_unreadable {
            // The step has no finding, but a fault may have prevented its check.
            Progress::Unknown
        } else {
            Progress::Open
        }
    };
    // Each entry is a step's progress, and the instruction that is shown while the step is open.
    [
        (
            progress(
                Code::schema_ok,
                &[Code::schema_outdated],
                has(&[Code::schema_newer]),
            ),
            "create or migrate the database's tables",
        ),
        (
            progress(Code::hosts_ok, &[], false),
            "get every compute node to report without a problem; see `compute-ha status`",
        ),
        (
            progress(
                Code::host_keys_ok,
                &[Code::host_keys_missing],
                has(&[Code::key_file_ok]),
            ),
            Code::auto_without_keys.remedy,
        ),
        (
            progress(Code::decider_ok, &[], has(&[Code::decider_leaderless])),
            "get compute-ha-decider to run on two controllers",
        ),
        (
            progress(Code::rights_ok, &[Code::rights_denied], has_decider),
            "give the decider its rights in OpenStack with `compute-ha setup ADMIN_FILE`",
        ),
        (
            progress(
                Code::accounts_ok,
                &[Code::accounts_shared],
                has(&[Code::accounts_unchecked]),
            ),
            Code::accounts_shared.remedy,
        ),
        (
            progress(
                Code::device_checks_ok,
                &DEVICES_LACKING,
                has(&[Code::devices_file_ok, Code::devices_file_unchecked]),
            ),
            "give every host a verified fence device with `compute-ha import-devices FILE`",
        ),
        (
            progress(Code::coverage_ok, &[Code::coverage_gaps], has_decider),
            "close the gaps that `compute-ha coverage` lists",
        ),
    ]
}
