//! Asks the fence devices for their power state, which switches nothing.
//!
//! The leader checks them only hourly, so its results would miss a device that has just failed.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ha_decider::journal::{Journal, Ticket};
use ha_decider_core::{HostRecord, Order};
use ha_doctor::runner::{Findings, OVERALL_TIMEOUT};
use ha_doctor::{Code, Diagnosis};
use ha_fence::{DevicesFile, Fencer};
use ha_model::Resolved;
use ha_status::FleetStatus;
use ha_support::text::counted;

use super::Controller;

/// Timeout for one level's power state.
const STATUS_TIMEOUT: Duration = Duration::from_secs(12);
/// The time for asking all levels. It ends before the overall timeout, so that the results so far are reported.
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
    error: Option<String>,
}

/// No device is contacted in `observe` mode. Another check reports a devices file that cannot be loaded.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    let settings = &controller.settings.decider;
    let path = settings
        .fence_devices_file
        .as_deref()
        .filter(|_| settings.may_act());
    let Some(file) = path.and_then(|path| DevicesFile::load(path).ok()) else {
        return;
    };
    let fencer = Fencer::new(
        &file,
        file.host_names(),
        STATUS_TIMEOUT.min(settings.fence_timeout),
    );
    let devices = fencer.devices();
    let levels = devices
        .iter()
        .flat_map(|(host, it)| it.levels.iter().map(move |level| (&**host, &**level)));
    let levels = Vec::from_iter(levels);
    let deadline = (controller.started + ASKING_TIME).into();
    let (answers, known) = controller.runtime.block_on(async {
        let ask = async |&(host, level)| {
            let error = fencer.power_status(host, level).await.err();
            Answer {
                host,
                level,
                error: error.map(|it| it.message),
            }
        };
        let answers = stream::iter(&levels)
            .map(ask)
            .buffer_unordered(PARALLEL_MAX);
        let answers = answers.take_until(tokio::time::sleep_until(deadline));
        let known = async { tokio::join!(controller.fleet(), records(controller)) };
        tokio::join!(
            answers.collect::<Vec<_>>(),
            tokio::time::timeout_at(deadline, known)
        )
    });
    let (fleet, records) = known.unwrap_or_default();
    let records = records.unwrap_or_default();
    let outdated = outdated_hosts(&answers, fleet, &records);
    findings.extend(judge(answers, levels.len(), fleet, &records));
    if !outdated.is_empty() {
        controller
            .runtime
            .block_on(request_check(controller, outdated));
    }
}

/// Returns the hosts for which the leader's last check differs from these answers.
fn outdated_hosts(
    answers: &[Answer<'_>],
    fleet: Option<&FleetStatus>,
    records: &BTreeMap<String, HostRecord>,
) -> Vec<String> {
    let outdated = answers.iter().filter_map(|answer| {
        let (host, _) = identify(answer.host, fleet);
        let has_problem = records
            .get(host)?
            .device_problems
            .contains_key(answer.level);
        (has_problem != answer.error.is_some()).then(|| host.to_owned())
    });
    outdated.collect()
}

/// Asks the leader to check these hosts now. If the request fails, its next regular check finds the same.
async fn request_check(controller: &Controller, hosts: Vec<String>) {
    let Ok(journal) = Journal::new(&controller.settings.database.connection) else {
        return;
    };
    let request = async {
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

/// The database check reports a failure. Without records, no level counts as a fallback.
async fn records(controller: &Controller) -> Option<BTreeMap<String, HostRecord>> {
    let journal = Journal::new(&controller.settings.database.connection).ok()?;
    let records = journal.host_records().await;
    journal.close().await;
    records.ok()
}

fn judge(
    mut answers: Vec<Answer<'_>>,
    levels: usize,
    fleet: Option<&FleetStatus>,
    records: &BTreeMap<String, HostRecord>,
) -> Vec<Diagnosis> {
    answers.sort_by_key(|it| (it.host, it.level));
    let mut diagnoses = Vec::new();
    for of_host in answers.chunk_by(|a, b| a.host == b.host) {
        let [first, ..] = of_host else { continue };
        let (host, is_exempt) = identify(first.host, fleet);
        let is_verified = |level| {
            records
                .get(host)
                .is_some_and(|it| it.verified.contains_key(level))
        };
        let has_fallback = of_host
            .iter()
            .any(|it| it.error.is_none() && is_verified(it.level));
        diagnoses.extend(of_host.iter().filter_map(|it| {
            let found = format!(
                "{host}: {} does not report its power state: {}",
                it.level,
                it.error.as_ref()?
            );
            let diagnosis = Code::device_unavailable
                .found(found)
                .of_hosts(&[host.to_owned()]);
            Some(diagnosis.tolerated_if(has_fallback || is_exempt))
        }));
    }
    if let working @ 1.. = answers.len() - diagnoses.len() {
        let found = format!(
            "{working} of {} reported the power state just now",
            counted(levels, "level")
        );
        diagnoses.push(Code::devices_answer.found(found));
    }
    if let left @ 1.. = levels - answers.len() {
        let why = format!(
            "no time was left for {left} of {}",
            counted(levels, "level")
        );
        diagnoses.push(Code::devices_unchecked.found(why));
    }
    diagnoses
}

/// Returns the name that the host's agent reports, and whether the decider would leave the host alone anyway.
fn identify<'a>(name: &'a str, fleet: Option<&'a FleetStatus>) -> (&'a str, bool) {
    match fleet.map(|it| (it, it.resolve(name))) {
        Some((fleet, Resolved::Host(host))) => {
            let details = fleet.host_details.get(host);
            (host, details.is_some_and(|it| it.maintenance.is_some()))
        }
        Some(_) => (name, true),
        None => (name, false),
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
            });
            let diagnoses = judge(answers.into(), 3, None, &records).into_iter();
            let diagnoses = Vec::from_iter(diagnoses.map(Diagnosis::with_failover_enabled));
            let found = Vec::from_iter(diagnoses.iter().map(|it| (&*it.code, it.finding.verdict)));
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
