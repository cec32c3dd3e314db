//! The verdict table: the first matching row wins.
//!
//! The table is not configurable, because the simulation results are valid only for this exact table.
//!
//! Each row is one function in [`ROWS`].

use std::time::Duration;

use ha_model::UtcTime;
use ha_model::storage_probe::backend;

use super::case::Case;
use crate::memory::storage_loss::LOST_ROUNDS;
use crate::{Excuse, Heartbeat, Power, Storage, Verdict, between, seconds};

/// How long a storage service or path must be lost before the loss counts. Hosts detect a hung storage server several
/// seconds apart, so without this wait the first host to notice would seem to have failed alone.
const NOTICE_PERIOD: Duration = seconds(10);

/// One row of the verdict table. If the row matches, it returns its verdict and the supporting evidence.
type Row = fn(&Case) -> Option<(Verdict, String)>;

/// Rows 1 to 9 of the table in `docs/reference/decider.md`. Row 10, `unknown`, applies if none of them matches.
const ROWS: [Row; 9] = [
    not_evaluated,
    storage_failed,
    shared_storage_outage,
    healthy_or_suspect,
    no_storage_reading,
    powered_off,
    dead,
    hung,
    agent_down,
];

/// The result of the table.
#[derive(Debug, Clone)]
pub(crate) struct Finding {
    pub(crate) row: u8,
    pub(crate) verdict: Verdict,
    pub(crate) evidence: String,
}

/// Returns the first row that matches the case.
pub(crate) fn find(case: &Case) -> Finding {
    for (row, evaluate) in (1..).zip(ROWS) {
        if let Some((verdict, evidence)) = evaluate(case) {
            return Finding {
                row,
                verdict,
                evidence,
            };
        }
    }
    Finding {
        row: 10,
        verdict: Verdict::Unknown,
        evidence: describe_silence(case),
    }
}

/// Matches a host that is expected to be down, or whose readings cannot be trusted.
fn not_evaluated(case: &Case) -> Option<(Verdict, String)> {
    let reason = match (case.host.excuse, &case.host.heartbeat) {
        (Some(Excuse::Maintenance), _) => "in maintenance".to_owned(),
        (Some(Excuse::Reboot), _) => "announced a reboot".to_owned(),
        (Some(Excuse::Poweroff), _) => "announced a power-off with no guest running".to_owned(),
        (None, Heartbeat::Unusable { reason }) => {
            format!("its readings cannot be trusted ({reason})")
        }
        (None, _) => return None,
    };
    Some((Verdict::NotEvaluated, reason))
}

/// Returns when the host lost its storage, if it still sends heartbeats and the loss is confirmed.
fn confirmed_loss_since(case: &Case) -> Option<UtcTime> {
    let Storage::Lost { since, rounds, .. } = case.host.storage else {
        return None;
    };
    let is_confirmed = case.host.is_alive() && why_loss_is_unconfirmed(case, rounds).is_none();
    is_confirmed.then_some(since)
}

/// Returns why `rounds` failed storage polls do not count as a loss; None if they do.
///
/// There may be too few of them, a storage service may respond although pings are lost, or the loss may be too recent
/// for other hosts to have noticed it too.
fn why_loss_is_unconfirmed(case: &Case, rounds: u32) -> Option<String> {
    if rounds < LOST_ROUNDS {
        return Some(format!("storage lost in {rounds} of {LOST_ROUNDS} polls"));
    }
    if let Some(service) = case.host.probe_contradicting_pings() {
        return Some(format!("pings are lost, but {} responds", service.address));
    }
    // `lost_storage` is empty if only pings have failed.
    let has_lost_service_or_path = !case.host.lost_storage.is_empty();
    if has_lost_service_or_path
        && let Some(lost_at) = case.failure_began_at()
        && case.timer().age(lost_at) < NOTICE_PERIOD
    {
        let lost_seconds = case.timer().age(lost_at).as_secs();
        let required_seconds = NOTICE_PERIOD.as_secs();
        return Some(format!(
            "storage lost for {lost_seconds} s; other hosts have {required_seconds} s to notice it too"
        ));
    }
    None
}

/// Describes the loss, with the failed services or path and the guests that confirm it.
fn describe_loss(case: &Case, since: UtcTime) -> String {
    let seconds = between(since, case.at).as_secs();
    let mut details = Vec::new();
    let has_lost_service_or_path = !case.host.lost_storage.is_empty();
    if has_lost_service_or_path && let Some(lost_backend) = &case.peers.lost_backend {
        // The host may have lost several storage systems. Only the one that the witnesses were chosen for is listed.
        for gateway in case.host.lost_gateways() {
            if backend(&gateway.address) == lost_backend.as_str() {
                details.push(gateway.address.clone());
            }
        }
    }
    if let Some(impact) = case.impact
        && impact.io_errors > 0
    {
        details.push(format!("guests with I/O errors: {}", impact.io_errors));
    }
    if details.is_empty() {
        format!("storage lost for {seconds} s")
    } else {
        format!("storage lost for {seconds} s ({})", details.join(", "))
    }
}

/// Matches a host that sends heartbeats and has lost storage that enough witnesses still reach.
fn storage_failed(case: &Case) -> Option<(Verdict, String)> {
    let since = confirmed_loss_since(case)?;
    let witnesses = &case.peers.witnesses;
    if witnesses.is_empty() || witnesses.len() < case.peers.witnesses_required {
        return None;
    }
    let names: Vec<&str> = witnesses
        .iter()
        .map(|witness| witness.host.as_str())
        .collect();
    let evidence = format!(
        "{}, but reachable from {}",
        describe_loss(case, since),
        names.join(" and ")
    );
    Some((Verdict::FailedStorage, evidence))
}

/// Matches a host that has lost storage, but has too few witnesses for the previous row.
fn shared_storage_outage(case: &Case) -> Option<(Verdict, String)> {
    let since = confirmed_loss_since(case)?;
    let loss = describe_loss(case, since);
    let witness_count = case.peers.witnesses.len();
    let required = case.peers.witnesses_required;
    let evidence = format!("{loss}; {witness_count} of {required} required witnesses reach it");
    Some((Verdict::SharedStorageOutage, evidence))
}

/// Matches a host that sends heartbeats, and whose storage is reachable or does not count as lost yet.
fn healthy_or_suspect(case: &Case) -> Option<(Verdict, String)> {
    if !case.host.is_alive() {
        return None;
    }
    match case.host.storage {
        Storage::Reachable { .. } => Some((Verdict::Healthy, "storage reachable".to_owned())),
        Storage::Lost { rounds, .. } => {
            // A confirmed loss has matched one of the two previous rows.
            why_loss_is_unconfirmed(case, rounds).map(|why| (Verdict::Suspect, why))
        }
        Storage::Unknown => None,
    }
}

/// Matches every remaining host that sends heartbeats, so the later rows see only silent hosts.
fn no_storage_reading(case: &Case) -> Option<(Verdict, String)> {
    if !case.host.is_alive() {
        return None;
    }
    let evidence = "heartbeats arrive, but there is no storage reading";
    Some((Verdict::Unknown, evidence.to_owned()))
}

/// Matches a host whose fence device reports off. A host that answers pings never matches, regardless of what its BMC
/// reports.
fn powered_off(case: &Case) -> Option<(Verdict, String)> {
    let is_off = case.power == Some(Power::Off) && !case.host.answers_pings();
    is_off.then(|| (Verdict::FailedPoweredOff, describe_silence(case)))
}

/// Matches a host that is unreachable and whose Nova service has stopped reporting, or whose BMC has recorded
/// its crash.
///
/// One observer is enough for this verdict. If only one of two required observers confirms it, a later check asks an
/// operator to approve the fence.
fn dead(case: &Case) -> Option<(Verdict, String)> {
    let is_reported_unreachable = !case.unreachable_since().is_empty();
    if !is_reported_unreachable || case.host.answers_pings() {
        return None;
    }
    // Without Nova credentials the pings alone decide, so that `observe` mode can record the failure. The decider's
    // self-check then prevents a fence.
    let cannot_ask_nova = !case.decider.has_nova;
    let is_dead = cannot_ask_nova
        || case.is_service_stale(case.stale_period())
        || case.proven_crash().is_some();
    is_dead.then(|| (Verdict::FailedDead, describe_silence(case)))
}

/// Matches a silent host that answers pings, and whose Nova service has been stale for `hung_after`.
fn hung(case: &Case) -> Option<(Verdict, String)> {
    let period = case.policy.hung_after.max(case.stale_period());
    let is_hung = case.host.answers_pings() && case.is_service_stale(period);
    is_hung.then(|| (Verdict::Hung, describe_silence(case)))
}

/// Matches a silent host whose Nova service still reports.
fn agent_down(case: &Case) -> Option<(Verdict, String)> {
    is_service_alive(case).then(|| (Verdict::AgentDown, describe_silence(case)))
}

/// Whether the host's Nova service has reported since its agent fell silent, and still reports.
fn is_service_alive(case: &Case) -> bool {
    let Some(report) = case.nova.report() else {
        return false;
    };
    // The report's exact time is unknown. `report.after` is the last poll of Nova's services that did not show it.
    let reported_no_earlier_than = report.after.sent_at;
    let has_reported_since_failure = case
        .failure_began_at()
        .is_none_or(|failed_at| reported_no_earlier_than >= failed_at);
    let still_reports = case
        .time_without_nova_report()
        .is_none_or(|no_report_for| no_report_for < case.stale_period());
    has_reported_since_failure && still_reports
}

/// Describes all the evidence about a silent host.
fn describe_silence(case: &Case) -> String {
    let since = case.failure_began_at().unwrap_or(case.at);
    let seconds = between(since, case.at).as_secs();
    let mut parts = vec![format!("silent for {seconds} s"), describe_probes(case)];
    if let Some(power) = case.power {
        parts.push(format!("its fence device reports power {power}"));
    }
    if let Some(crash) = case.proven_crash() {
        parts.push(crash.describe().to_owned());
    }
    parts.extend(describe_service(case));
    parts.join("; ")
}

/// Describes what the observers' pings show about the host.
fn describe_probes(case: &Case) -> String {
    let unreachable_count = case.unreachable_since().len();
    let observer_count = case.host.probes.len();
    if case.host.answers_pings() {
        "answers pings".to_owned()
    } else if observer_count == 0 {
        "no observer probes it".to_owned()
    } else if unreachable_count == 0 {
        "no observer has confirmed it yet".to_owned()
    } else {
        format!("unreachable from {unreachable_count} of {observer_count} observers")
    }
}

/// Describes the reports of the host's Nova service; None if they show nothing yet.
fn describe_service(case: &Case) -> Option<String> {
    let no_report_for = case.time_without_nova_report()?;
    let seconds = no_report_for.as_secs();
    // `is_service_stale` blames the host only while other hosts' services keep reporting.
    let are_others_silent_too =
        no_report_for >= case.stale_period() && !case.is_service_stale(case.stale_period());
    let silence = format!("no report to Nova for {seconds} s");
    if is_service_alive(case) {
        Some(format!("its Nova service reported about {seconds} s ago"))
    } else if are_others_silent_too {
        Some(format!("{silence}, but none from other hosts either"))
    } else if no_report_for > case.report_interval() {
        Some(silence)
    } else {
        None
    }
}
