//! Asks the fence devices for their power state, which switches nothing.
//!
//! The leader checks them only hourly, so its results would miss a device that has just failed.
//!
//! If one level fails, another verified level that answers is the host's fallback.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ha_decider::journal::{Journal, Ticket};
use ha_decider_core::{HostRecord, Order};
use ha_doctor::runner::{Findings, OVERALL_TIMEOUT};
use ha_doctor::{Code, Finding};
use ha_fence::{DevicesFile, Fencer};
use ha_model::Resolved;
use ha_status::FleetView;
use ha_support::clock;
use ha_support::text::counted;
use tokio::time::Instant;

use super::Controller;

/// Timeout for one level's power state.
const STATUS_TIMEOUT: Duration = Duration::from_secs(12);
/// How long the levels are asked, counted from the command's start. It is three seconds less than the command's overall
/// timeout, so that the answers received by then are still reported.
const ASKING_TIME: Duration = OVERALL_TIMEOUT.saturating_sub(Duration::from_secs(3));
/// Timeout for asking the leader to repeat its own check.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of levels asked at once. Each takes a Python process, and a controller has other work.
const PARALLEL_MAX: usize = 16;

/// One level's answer.
struct Answer<'a> {
    /// The host, as the devices file spells it.
    host: &'a str,
    level: &'a str,
    /// Why the level did not report a power state, or `None` if it did.
    error: Option<String>,
    /// How and why the level was too slow.
    slowness: Option<String>,
}

/// Asks every fence level for its power state, except in `observe` mode, where no device is contacted. If the devices
/// file cannot be loaded, `fence_file` reports that.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    let settings = &controller.settings.decider;
    if !settings.may_act() {
        return;
    }
    let path = settings.fence_devices_file.as_deref();
    let Some(file) = path.and_then(|path| DevicesFile::load(path).ok()) else {
        return;
    };
    let fencer = Fencer::new(
        &file,
        file.host_names(),
        STATUS_TIMEOUT.min(settings.fence_timeout),
    );
    let devices = fencer.devices();
    let mut levels = Vec::new();
    for (host, device) in &devices {
        for level in &device.levels {
            levels.push((host.as_str(), level.as_str()));
        }
    }
    let deadline = Instant::from_std(controller.started + ASKING_TIME);
    let (answers, (fleet, records)) = controller.runtime.block_on(async {
        tokio::join!(
            ask_levels(&fencer, &levels, deadline),
            read_stored_state(controller, deadline)
        )
    });
    let outdated = hosts_with_outdated_record(&answers, fleet, &records);
    findings.extend(judge_answers(answers, levels.len(), fleet, &records));
    // The leader would otherwise keep its outdated results until its next hourly check.
    if !outdated.is_empty() {
        controller
            .runtime
            .block_on(request_check(controller, outdated));
    }
}

/// Reads the monitored hosts, and the leader's records of its own device checks. Whatever cannot be read before the
/// deadline is left empty, and the answers are judged without it.
async fn read_stored_state(
    controller: &Controller,
    deadline: Instant,
) -> (Option<&FleetView>, BTreeMap<String, HostRecord>) {
    let read = async { tokio::join!(controller.fleet(), read_host_records(controller)) };
    match tokio::time::timeout_at(deadline, read).await {
        Ok((fleet, records)) => (fleet.ok(), records.unwrap_or_default()),
        Err(_) => (None, BTreeMap::new()),
    }
}

/// Asks each `(host, level)` for its power state, and returns the answers that arrive before the deadline.
async fn ask_levels<'a>(
    fencer: &Fencer,
    levels: &[(&'a str, &'a str)],
    deadline: Instant,
) -> Vec<Answer<'a>> {
    stream::iter(levels)
        .map(|&(host, level)| async move {
            let began = clock::now();
            let failure = fencer.power_status(host, level).await.err();
            Answer {
                host,
                level,
                error: failure.map(|failure| failure.message),
                slowness: fencer.slowness(host, level, clock::now() - began),
            }
        })
        .buffer_unordered(PARALLEL_MAX)
        .take_until(tokio::time::sleep_until(deadline))
        .collect()
        .await
}

/// Returns the hosts for which the leader's last check differs from these answers.
fn hosts_with_outdated_record(
    answers: &[Answer<'_>],
    fleet: Option<&FleetView>,
    records: &BTreeMap<String, HostRecord>,
) -> Vec<String> {
    let mut outdated = Vec::new();
    for answer in answers {
        let host = identify_host(answer.host, fleet).name;
        let Some(record) = records.get(host) else {
            continue;
        };
        let had_problem = record.device_problems.contains_key(answer.level);
        let has_problem_now = answer.error.is_some();
        if had_problem != has_problem_now {
            outdated.push(host.to_owned());
        }
    }
    outdated
}

/// Asks the leader to check these hosts now. If the request fails, its next regular check finds the same.
async fn request_check(controller: &Controller, hosts: Vec<String>) {
    let Ok(journal) = controller.decider_journal() else {
        return;
    };
    let request = async {
        // Queue the order in the name of `doctor`, with an empty reason, and do not wait for the response.
        let _ = journal
            .submit(
                Ticket::random(),
                "doctor",
                "",
                Order::CheckDevices { hosts },
            )
            .await;
        journal.close().await;
    };
    let _ = tokio::time::timeout(REQUEST_TIMEOUT, request).await;
}

/// Reads the results of the leader's own device checks. Returns `None` on an error, which the database check reports.
/// No level is then known to be verified, so none counts as a fallback.
async fn read_host_records(controller: &Controller) -> Option<BTreeMap<String, HostRecord>> {
    let journal = Journal::new(&controller.settings.database.connection).ok()?;
    let records = journal.host_records().await;
    journal.close().await;
    records.ok()
}

/// Reports each level that failed, and counts those that answered or ran out of time.
fn judge_answers(
    mut answers: Vec<Answer<'_>>,
    level_count: usize,
    fleet: Option<&FleetView>,
    records: &BTreeMap<String, HostRecord>,
) -> Vec<Finding> {
    answers.sort_by_key(|answer| (answer.host, answer.level));
    let mut findings = Vec::new();
    for host_answers in answers.chunk_by(|a, b| a.host == b.host) {
        findings.extend(judge_failed_levels(host_answers, fleet, records));
    }
    let working = answers
        .iter()
        .filter(|answer| answer.error.is_none())
        .count();
    if working > 0 {
        let found = format!(
            "{working} of {} reported the power state just now",
            counted(level_count, "level")
        );
        findings.push(Code::devices_answer.found(found));
    }
    let unanswered = level_count - answers.len();
    if unanswered > 0 {
        let why = format!(
            "no time was left for {unanswered} of {}",
            counted(level_count, "level")
        );
        findings.push(Code::devices_unchecked.found(why));
    }
    findings
}

/// Reports the failed and the slow levels among the answers of one host. A failure is only a warning if the host has a fallback, or
/// if the decider would not fence the host anyway.
fn judge_failed_levels(
    answers: &[Answer<'_>],
    fleet: Option<&FleetView>,
    records: &BTreeMap<String, HostRecord>,
) -> Vec<Finding> {
    let Some(first) = answers.first() else {
        return Vec::new();
    };
    let host = identify_host(first.host, fleet);
    let is_verified = |level: &str| {
        records
            .get(host.name)
            .is_some_and(|record| record.verified.contains_key(level))
    };
    let has_fallback = answers
        .iter()
        .any(|answer| answer.error.is_none() && is_verified(answer.level));

    let mut findings = Vec::new();
    for answer in answers {
        let subject = format!("{}: {}", host.name, answer.level);
        let finding = match (&answer.error, &answer.slowness) {
            (None, None) => continue,
            (None, Some(slowness)) => Code::device_slow.found(format!("{subject} {slowness}")),
            (Some(error), slowness) => {
                let mut found = format!("{subject} does not report its power state: {error}");
                if let Some(slowness) = slowness {
                    found += &format!("; it {slowness}");
                }
                Code::device_unavailable
                    .found(found)
                    .tolerated_if(has_fallback)
            }
        };
        let finding = finding.of_hosts(&[host.name.to_owned()]);
        findings.push(finding.tolerated_if(host.is_exempt));
    }
    findings
}

/// The host that an entry of the devices file refers to.
struct IdentifiedHost<'a> {
    /// The name that the host's agent reports or, if that is unknown, the name in the file.
    name: &'a str,
    /// Whether the host is exempt from fencing, because it is in maintenance or matches no single agent.
    is_exempt: bool,
}

/// Looks up a name from the devices file among the monitored hosts.
fn identify_host<'a>(name: &'a str, fleet: Option<&'a FleetView>) -> IdentifiedHost<'a> {
    let Some(fleet) = fleet else {
        // The hosts could not be read, so assume that this one may need fencing.
        return IdentifiedHost {
            name,
            is_exempt: false,
        };
    };
    let Resolved::Host(host) = fleet.resolve(name) else {
        // The name matches no agent, or several.
        return IdentifiedHost {
            name,
            is_exempt: true,
        };
    };
    let details = fleet.host_details.get(host);
    IdentifiedHost {
        name: host,
        is_exempt: details.is_some_and(|details| details.maintenance.is_some()),
    }
}

#[cfg(test)]
mod tests {
    use ha_doctor::CheckResult::{Fail, Pass, Warn};
    use ha_model::UtcTime;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_verified_level_that_answers_is_a_fallback_and_unasked_levels_do_not_pass() {
        for (verified, verdict) in [("pdu", Warn), ("bmc", Fail)] {
            let record = json!({"verified": {verified: {"at": UtcTime::from_unix_micros(0)}}});
            let records = [("a".to_owned(), serde_json::from_value(record).unwrap())].into();
            let answers = [("bmc", Some("timed out".to_owned())), ("pdu", None)];
            let answers = answers.map(|(level, error)| Answer {
                host: "a",
                level,
                error,
                slowness: None,
            });
            let findings: Vec<_> = judge_answers(answers.into(), 3, None, &records)
                .into_iter()
                .map(Finding::with_failover_enabled)
                .collect();
            let found: Vec<_> = findings
                .iter()
                .map(|finding| (&*finding.code, finding.verdict))
                .collect();
            assert_eq!(
                found,
                [
                    ("device_unavailable", verdict),
                    ("devices_answer", Pass),
                    ("devices_unchecked", Warn)
                ]
            );
        }
    }
}
