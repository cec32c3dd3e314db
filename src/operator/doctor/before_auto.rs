//! Lists what still stands between the cloud and `auto` mode, in the order in which to do it.
//!
//! In `auto` mode, the decider fences and evacuates a failed host without an operator's approval. Each setup step is
//! judged from the findings of `compute-ha doctor`, which are identified by their codes.
//!
//! If a fault, such as an unavailable database, prevented the check of a step, the step is not listed, because it may
//! already be done. The list then asks the operator to run `doctor` again.

use ha_doctor::{CheckResult, Code, Finding};

use super::{Controller, notifications};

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

enum Progress {
    Done,
    /// The operator still has to take this step.
    Open,
    /// The findings do not show whether the step is done.
    Unknown,
}

/// One setup step, and the findings that show its progress.
struct Step {
    /// What the operator is told while the step is open.
    instruction: &'static str,
    /// The finding that shows that the step is done.
    done_if: Code,
    /// The findings that show that the step is open. They take precedence over `done_if`.
    open_if: &'static [Code],
    /// Decides the case in which none of those findings was reported. Normally, the step then counts as open. If this
    /// is set, the check may just not have run, so the progress is unknown.
    is_absence_inconclusive: bool,
}

impl Step {
    fn progress(&self, findings: &[Finding]) -> Progress {
        if has_any(findings, self.open_if) {
            Progress::Open
        } else if has_any(findings, &[self.done_if]) {
            Progress::Done
        } else if self.is_absence_inconclusive || is_database_unreadable(findings) {
            Progress::Unknown
        } else {
            Progress::Open
        }
    }
}

/// Returns the steps that the operator still has to take.
pub(super) fn steps(controller: &Controller, findings: &[Finding]) -> Vec<String> {
    let mut open = Vec::new();
    let mut has_unknown = false;
    for step in setup_steps(findings, controller.has_decider()) {
        match step.progress(findings) {
            Progress::Done => {}
            Progress::Open => open.push(step.instruction),
            Progress::Unknown => has_unknown = true,
        }
    }
    let has_failure = findings
        .iter()
        .any(|finding| finding.verdict == CheckResult::Fail);
    if has_unknown {
        open.push(
            "resolve the findings above, and run doctor again; some steps could not be checked",
        );
    } else if has_failure {
        open.push("resolve any check above that still fails");
    }
    if !controller.settings.decider.has_auto() {
        open.push(if notifications::has_listener(&controller.settings) {
            "rehearse with `compute-ha drill HOST` in approve mode, then set `[decider] mode = auto`"
        } else {
            "set up notifications (docs/guide/notifications.md), rehearse with `compute-ha drill HOST` in approve \
             mode, then set `[decider] mode = auto`"
        });
    }
    open.into_iter().map(str::to_owned).collect()
}

/// Returns the steps that findings can confirm, in the order in which to take them.
fn setup_steps(findings: &[Finding], has_decider: bool) -> [Step; 8] {
    let has = |code: Code| has_any(findings, &[code]);
    [
        Step {
            instruction: "create or migrate the database's tables",
            done_if: Code::schema_ok,
            open_if: &[Code::schema_outdated],
            // This release cannot judge a newer schema.
            is_absence_inconclusive: has(Code::schema_newer),
        },
        Step {
            instruction: "get every compute node to report without a problem; see `compute-ha status`",
            done_if: Code::hosts_ok,
            open_if: &[],
            is_absence_inconclusive: false,
        },
        Step {
            instruction: Code::auto_without_keys.remedy,
            done_if: Code::host_keys_ok,
            open_if: &[Code::host_keys_missing],
            // The keys exist, but no finding shows whether the hosts use them.
            is_absence_inconclusive: has(Code::key_file_ok),
        },
        Step {
            instruction: "get compute-ha-decider to run on two controllers",
            done_if: Code::decider_ok,
            open_if: &[],
            // Deciders are running, and a takeover may be in progress.
            is_absence_inconclusive: has(Code::decider_leaderless),
        },
        Step {
            instruction: "give the decider its rights in OpenStack with `compute-ha setup ADMIN_FILE`",
            done_if: Code::rights_ok,
            open_if: &[Code::rights_denied],
            // The decider tests its own rights, and may not have reported yet.
            is_absence_inconclusive: has_decider,
        },
        Step {
            instruction: Code::accounts_shared.remedy,
            done_if: Code::accounts_ok,
            open_if: &[Code::accounts_shared],
            is_absence_inconclusive: has(Code::accounts_unchecked),
        },
        Step {
            instruction: "give every host a verified fence device with `compute-ha import-devices FILE`",
            done_if: Code::device_checks_ok,
            open_if: &DEVICES_LACKING,
            // A devices file may be in place, and its devices not checked yet.
            is_absence_inconclusive: has(Code::devices_file_ok)
                || has(Code::devices_file_unchecked),
        },
        Step {
            instruction: "close the gaps that `compute-ha coverage` lists",
            done_if: Code::coverage_ok,
            open_if: &[Code::coverage_gaps],
            // The decider makes the coverage report, and may not have made one yet.
            is_absence_inconclusive: has_decider,
        },
    ]
}

/// Whether the database is down, or has the right schema and yet the hosts or the deciders could not be read.
fn is_database_unreadable(findings: &[Finding]) -> bool {
    let has = |code: Code| has_any(findings, &[code]);
    let is_down = has(Code::database_unavailable) || has(Code::database_unchecked);
    let has_failed_read = has(Code::hosts_unchecked) || has(Code::decider_unchecked);
    is_down || (has(Code::schema_ok) && has_failed_read)
}

/// Whether a finding with one of these codes was reported.
fn has_any(findings: &[Finding], codes: &[Code]) -> bool {
    findings.iter().any(|finding| finding.is_any(codes))
}
