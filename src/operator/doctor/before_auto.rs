//! Lists what still stands between the cloud and `auto` mode, in the order in which to do it.
//!
//! A step that a fault kept from being checked is not listed, because it may well be done. The list then asks for
//! another run instead.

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
    Open,
    Unknown,
}

pub(super) fn steps(controller: &Controller, diagnoses: &[Diagnosis]) -> Vec<String> {
    let has = |codes: &[Code]| diagnoses.iter().any(|it| it.is_any(codes));
    let is_unreadable = has(&[Code::database_unavailable, Code::database_unchecked])
        || has(&[Code::schema_ok]) && has(&[Code::hosts_unchecked, Code::decider_unchecked]);
    // Without any finding about a step, it is open unless `is_uncertain` explains the lack.
    let progress = |done: Code, open: &[Code], is_uncertain: bool| match (has(open), has(&[done])) {
        (false, true) => Progress::Done,
        (false, false) if is_uncertain || is_unreadable => Progress::Unknown,
        _ => Progress::Open,
    };
    let has_decider = controller.has_decider();
    let steps = [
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
    ];
    let open = steps.iter().filter(|(it, _)| *it == Progress::Open);
    let mut open = Vec::from_iter(open.map(|(_, step)| *step));
    if steps.iter().any(|(it, _)| *it == Progress::Unknown) {
        open.push(
            "resolve the findings above, and run doctor again; some steps could not be checked",
        );
    } else if diagnoses
        .iter()
        .any(|it| it.finding.verdict == CheckResult::Fail)
    {
        open.push("resolve any check above that still fails");
    }
    if !controller.settings.decider.has_auto() {
        open.push("rehearse with `compute-ha drill HOST` in approve mode, then set `[decider] mode = auto`");
    }
    open.into_iter().map(str::to_owned).collect()
}
