//! Checks each storage service and path, using the agent's own probes.

use ha_doctor::{Code, Diagnosis};
use ha_model::storage_probe::ProbeKind;
use ha_model::{FailReason, GatewayStatus};

use super::Node;
use crate::pollsters::Context;
use crate::pollsters::storage::io_probe::{self, ReadResult};
use crate::pollsters::storage::probes::Probes;
use crate::pollsters::storage::probes::verdict::ProbeReport;

/// Runs every probe once, as the agent's user if possible: root can read files that the agent cannot.
pub(super) fn run(node: &Node, context: &Context) -> Vec<ProbeReport> {
    let settings = &node.configuration.settings;
    let probe_once =
        || Probes::new(context, &settings.storage_probes, &settings.unused_services).once();
    if let Ok(user) = &node.user
        && let Ok(reports) = user.run_as(probe_once)
    {
        return reports;
    }
    probe_once()
}

/// Returns the storage that backs the entries of `storage_paths`. Paths that the agent has never read are probed first.
pub(super) fn storage_of_paths(node: &Node) -> Vec<String> {
    let settings = &node.configuration.settings.storage_probes;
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
pub(super) fn finding(probe: &ProbeReport) -> Diagnosis {
    diagnose_probe(probe).about(&probe.name)
}

/// Chooses the code, message and advice for a probe's result.
fn diagnose_probe(probe: &ProbeReport) -> Diagnosis {
    let is_path = ProbeKind::of(&probe.name) == ProbeKind::Path;
    let error = probe.error.as_deref().unwrap_or_default();
    let outage = if is_path {
        Code::path_down
    } else {
        Code::service_down
    };
    match probe.result.verdict {
        Ok(result) if result.is_up() => {
            let millis = result.rtt.unwrap_or_default().as_secs_f64() * 1000.0;
            let found = format!("responded in {millis:.2} ms");
            if probe.is_local && is_path {
                Code::path_is_local.found(format!("{found}, but it is on a local disk"))
            } else {
                Code::probe_ok.found(found)
            }
        }
        verdict if probe.is_unused => {
            let reason = verdict.err().map(|reason| reason.words());
            let error = probe.error.as_deref().or(reason).unwrap_or_default();
            let found = format!("{error}; no instance on this node is known to use this cluster");
            Code::unused_service_down.found(found)
        }
        Ok(result) if result.status == GatewayStatus::CameAround => {
            outage.found(error).advising(result.status.advice())
        }
        Ok(_) => outage.found(error),
        Err(FailReason::NeverAnswered) => {
            let found = format!("{error}; it has never responded to this node");
            let advice = format!("check the entry for a typing error, and {}", outage.remedy);
            Code::probe_never_answered.found(found).advising(advice)
        }
        // A single probe has this reason if it has not produced a result in time.
        Err(FailReason::NoQuorum) => Code::probe_unchecked.found(error).advising(outage.remedy),
        Err(_) if is_path => Code::path_unusable.found(error),
        Err(FailReason::OutputBlocked) => Code::service_blocked.found(error),
        Err(reason) => {
            let found = probe.error.as_deref().unwrap_or(reason.words());
            Code::gateway_unusable
                .found(found)
                .advising(reason.advice())
        }
    }
}
