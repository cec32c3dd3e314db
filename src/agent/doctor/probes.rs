//! Checks each storage service and path, using the agent's own probes.

use std::time::Duration;

use ha_doctor::{Code, Finding};
use ha_model::storage_probe::{ProbeKind, server};
use ha_model::{FailReason, GatewayStatus};

use super::Node;
use crate::pollsters::Context;
use crate::pollsters::storage::io_probe::{self, ReadResult};
use crate::pollsters::storage::probes::Probes;
use crate::pollsters::storage::probes::verdict::ProbeReport;

/// Runs every probe once, as the agent's user if possible: root can read files that the agent cannot.
pub(super) fn run(node: &Node, context: &Context) -> Vec<ProbeReport> {
    let probe_once = || Probes::new(context).once();
    if let Ok(user) = &node.user
        && let Ok(reports) = user.run_as(probe_once)
    {
        return reports;
    }
    probe_once()
}

/// Returns the storage that backs the entries of `storage_paths`, such as `nfs:filer:/nova`. It is taken from the
/// agent's saved state, or else found by reading the path now.
pub(super) fn storage_of_paths(node: &Node) -> Vec<String> {
    let settings = &node.configuration.settings.compute;
    let mut disks = Vec::new();
    for path in &settings.storage_paths {
        let name = format!("{}{path}", ProbeKind::Path.prefix());
        if let Some(location) = node.memory.path_location(&name) {
            disks.extend(location.disks);
        } else if let ReadResult::Done(_, location) =
            io_probe::read(path.as_ref(), settings.storage_probe_timeout)
        {
            disks.extend(location.disks);
        }
    }
    disks
}

/// The finding for one service or path.
pub(super) fn finding(node: &Node, probe: &ProbeReport) -> Finding {
    let finding = unlisted_monitor(node, probe).unwrap_or_else(|| diagnose_probe(probe));
    finding.about(&probe.name)
}

/// Returns a finding if a Ceph monitor responds that a `ceph.conf` lacks. One that is silent may have been retired.
fn unlisted_monitor(node: &Node, probe: &ProbeReport) -> Option<Finding> {
    let file = node.unlisted_monitors.get(server(&probe.name)?)?;
    let responds = probe.result.verdict.is_ok_and(|result| result.is_up());
    (responds && ProbeKind::of(&probe.name) == ProbeKind::Ceph).then(|| {
        Code::monitor_unlisted.found(format!(
            "this monitor responds, but {} lacks it, so no guest can be evacuated here while the listed ones are down",
            file.display()
        ))
    })
}

/// Chooses the code, message and advice for a probe's result.
fn diagnose_probe(probe: &ProbeReport) -> Finding {
    match probe.result.verdict {
        Ok(result) if result.is_up() => diagnose_success(probe, result.rtt.unwrap_or_default()),
        _ if probe.is_unused => diagnose_unused_service(probe),
        Ok(result) => diagnose_outage(probe, result.status),
        Err(reason) => diagnose_inconclusive(probe, reason),
    }
}

fn diagnose_success(probe: &ProbeReport, response_time: Duration) -> Finding {
    let millis = response_time.as_secs_f64() * 1000.0;
    let found = format!("responded in {millis:.2} ms");
    // A local disk keeps working in a storage outage, so a probe of it cannot detect one.
    if probe.is_local && is_path_probe(probe) {
        Code::path_is_local.found(format!("{found}, but it is on a local disk"))
    } else {
        Code::probe_ok.found(found)
    }
}

/// Returns the finding for a failed probe of a service that only the instances of other hosts use.
fn diagnose_unused_service(probe: &ProbeReport) -> Finding {
    let error = match (probe.error.as_deref(), probe.result.verdict) {
        (Some(error), _) => error,
        (None, Err(reason)) => reason.words(),
        (None, Ok(_)) => "",
    };
    let found = format!("{error}; no instance on this node is known to use this cluster");
    Code::unused_service_down.found(found)
}

/// Returns the finding for a service or path that is down.
fn diagnose_outage(probe: &ProbeReport, status: GatewayStatus) -> Finding {
    let error = probe.error.as_deref().unwrap_or_default();
    let finding = outage_code(probe).found(error);
    // `CameAround` means that the traffic bypasses the storage network, so the advice must be about the route.
    if status == GatewayStatus::CameAround {
        finding.advising(status.advice())
    } else {
        finding
    }
}

/// Returns the finding for a probe that shows neither that its target is up, nor that it is down.
fn diagnose_inconclusive(probe: &ProbeReport, reason: FailReason) -> Finding {
    let error = probe.error.as_deref().unwrap_or_default();
    let outage_remedy = outage_code(probe).remedy;
    match reason {
        FailReason::NeverAnswered => {
            let found = format!("{error}; it has never responded to this node");
            let advice = format!("check the entry for a typing error, and {outage_remedy}");
            Code::probe_never_answered.found(found).advising(advice)
        }
        // For a single probe, `NoQuorum` means that it has not produced a result in time.
        FailReason::NoQuorum => Code::probe_unchecked.found(error).advising(outage_remedy),
        _ if is_path_probe(probe) => Code::path_unusable.found(error),
        FailReason::OutputBlocked => Code::service_blocked.found(error),
        _ => {
            let found = probe.error.as_deref().unwrap_or(reason.words());
            Code::gateway_unusable
                .found(found)
                .advising(reason.advice())
        }
    }
}

fn outage_code(probe: &ProbeReport) -> Code {
    if is_path_probe(probe) {
        Code::path_down
    } else {
        Code::service_down
    }
}

fn is_path_probe(probe: &ProbeReport) -> bool {
    ProbeKind::of(&probe.name) == ProbeKind::Path
}
