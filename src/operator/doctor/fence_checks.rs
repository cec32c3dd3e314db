//! Reports the stored results of the decider's device checks and identity verification.
//!
//! The leading decider regularly checks that each level works. It also verifies that the level controls that very host,
//! and never uses a level that is unverified.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::HostRecord;
use ha_doctor::{Code, Finding, some_of};
use ha_model::UtcTime;
use ha_support::text::counted;

/// Maximum number of hosts named in one finding.
const NAMES_SHOWN: usize = 5;

/// Age at which a check result is considered stale. Checks run hourly, so this age means that two checks were missed.
const STALE_SECONDS: f64 = 3.0 * 3600.0;

/// Derives findings from the records that the decider keeps for each host, by host name.
pub(super) fn findings(
    records: &BTreeMap<String, HostRecord>,
    has_devices_file: bool,
    now: UtcTime,
) -> Vec<Finding> {
    // Ignore old results, because a record remains after its host or its entry in the fence devices file is removed.
    let is_current = |at: UtcTime| now.seconds_since(at) < STALE_SECONDS;
    let current: Vec<_> = records
        .iter()
        .filter(|(_, record)| record.checked_at.is_some_and(is_current))
        .collect();
    if current.is_empty() {
        // Without a devices file, there is nothing to check.
        return if has_devices_file {
            vec![Code::device_checks_stale.found("none was checked in the last 3 hours")]
        } else {
            Vec::new()
        };
    }

    let mut findings = Vec::new();
    for (host, record) in &current {
        findings.extend(judge_device_problems(host, record));
    }
    if findings.is_empty() {
        let hosts = counted(current.len(), "host");
        findings.push(Code::device_checks_ok.found(format!("the latest checks of {hosts} passed")));
    }
    findings.push(judge_verification(&current));
    findings
}

/// Reports the problems of a host's fence devices. A problem is a failure if the host cannot be fenced or if a device
/// controls another machine. Any other problem is a warning.
fn judge_device_problems(host: &str, record: &HostRecord) -> Vec<Finding> {
    // The host can still be fenced if one of its verified levels has no problem.
    let has_fallback = record
        .verified
        .keys()
        .any(|level| !record.device_problems.contains_key(level));
    let findings = record.device_problems.iter().map(|(level, problem)| {
        let found = format!("{host}: {level}: {}", problem.message);
        let finding = if problem.is_wrong_device {
            Code::device_wrong.found(found)
        } else {
            Code::device_check_failed
                .found(found)
                .tolerated_if(has_fallback)
        };
        finding.of_hosts(&[host.to_owned()])
    });
    findings.collect()
}

/// Reports whether every fence level of these hosts is verified.
fn judge_verification(records: &[(&String, &HostRecord)]) -> Finding {
    let unverified_hosts: Vec<String> = records
        .iter()
        .filter(|(_, record)| has_unverified_level(record))
        .map(|(host, _)| (*host).clone())
        .collect();
    if unverified_hosts.is_empty() {
        let hosts = counted(records.len(), "host");
        return Code::levels_verified.found(format!("all levels of {hosts} are verified"));
    }
    let names = some_of(&unverified_hosts, NAMES_SHOWN);
    let found = format!("unverified levels, which are never used, on {names}");
    Code::levels_unverified
        .found(found)
        .of_hosts(&unverified_hosts)
}

fn has_unverified_level(record: &HostRecord) -> bool {
    // `checked` lists the fence level IDs, followed by the host's system UUID. Only the level IDs contain `#`.
    let mut level_ids = record.checked.iter().filter(|entry| entry.contains('#'));
    level_ids.any(|level| !record.verified.contains_key(level))
}
