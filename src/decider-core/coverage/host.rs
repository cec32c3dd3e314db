//! Finds the conditions that would prevent a dead host from being fenced.
//!
//! A *gate* is a safety check that must be open before the decider fences a host. This module runs the real gates on
//! the host's simulated death, and translates the cause of each closed gate into a finding for the report. A *level* is
//! one way to fence the host, such as its BMC, its PDU outlets or Ceph's blocklist. A level is *verified* once it is
//! known to belong to this host.

use super::failures::WithoutBmc;
use super::reasons::{Finding, Reason};
use super::rehearsal::Rehearsal;
use crate::judge::gates;
use crate::judge::verdict;
use crate::{Case, Cause, FenceImpact, Gate, GateReport, Host, Incident, Mode, Storage, Verdict};

/// Returns the findings about one host. They apply to all its instances.
pub(super) fn findings(rehearsal: &Rehearsal<'_>, name: &str, impact: FenceImpact) -> Vec<Finding> {
    let input = rehearsal.input;
    let mut findings = Vec::new();
    if input.facts.decider.is_stopped {
        findings.push(Reason::StopFile.because("the stop file suspends all actions"));
    }
    if !rehearsal.services.contains_key(name) {
        let message = "no single nova-compute service has the host's name";
        findings.push(Reason::NoNovaService.because(message));
    }
    let Some(host) = input.facts.hosts.get(name).filter(|host| host.is_compute) else {
        findings.push(Reason::NoAgent.because("no compute agent reports under the host's name"));
        return findings;
    };
    let incident = input.state.stored.incidents.get(name);
    if let Some(incident) = incident.filter(|incident| !incident.is_draining()) {
        findings.push(open_incident(incident));
        return findings;
    }
    if input.policy.mode_of(&host.cluster) == Mode::Approve {
        findings.push(Reason::ApproveMode.because("the cluster is in approve mode"));
    }
    let case = rehearsal.case_after_death(name, host, impact);
    findings.extend(no_incident_finding(&case));
    let closed = closed_gates(&case, Verdict::FailedDead);
    findings.extend(closed.iter().filter_map(|gate| gate_finding(&case, gate)));
    findings.extend(unusable_levels(&case));
    findings.extend(limits_of_levels(&case));
    if case.has_lost_an_observer() {
        let message = "an observer is silent, so a dead host gets the long grace period";
        findings.push(Reason::ObserverSilent.because(message));
    }
    findings.extend(storage_failure_finding(&case, host, &closed));
    if host.relies_on_ping() {
        let message = "the storage is only pinged, so a hung server goes unnoticed and filtered pings look like a loss";
        findings.push(Reason::PingOnly.because(message));
    }
    findings
}

pub(super) fn open_incident(incident: &Incident) -> Finding {
    let message = format!("incident {} is open ({})", incident.id, incident.state());
    Reason::OpenIncident.because(message)
}

/// Returns the findings of the gates that are closed for a dead host.
pub(super) fn gate_findings(case: &Case) -> Vec<Finding> {
    let closed = closed_gates(case, Verdict::FailedDead);
    closed
        .iter()
        .filter_map(|gate| gate_finding(case, gate))
        .collect()
}

fn closed_gates(case: &Case, verdict: Verdict) -> Vec<GateReport> {
    let mut gates = gates::check_all(case, verdict);
    gates.retain(|gate| !gate.is_open);
    gates
}

/// Returns a finding if no incident would be opened when the host dies.
fn no_incident_finding(case: &Case) -> Option<Finding> {
    let matched_row = verdict::find(case);
    let message = format!("the host is not evaluated: {}", matched_row.evidence);
    match (matched_row.verdict, case.host.excuse) {
        (Verdict::NotEvaluated, Some(_)) => Some(Reason::Excused.because(message)),
        (Verdict::NotEvaluated, None) => Some(Reason::AgentUntrusted.because(message)),
        _ if case.record.is_abandoned => {
            Some(Reason::Abandoned.because("the host's last incident was abandoned"))
        }
        _ => None,
    }
}

/// Maps a closed gate to a finding.
#[deny(clippy::wildcard_enum_match_arm)]
fn gate_finding(case: &Case, gate: &GateReport) -> Option<Finding> {
    let sole_storage = case.devices.sole_storage().map(|level| &level.id);
    let mut levels = case.devices.levels.iter().chain(sole_storage);
    // Whether every level that could fence the host has failed its last check. The host's identity is then unverified
    // because of the devices, which is reported as such.
    let has_only_problems = levels.all(|level| case.record.device_problems.contains_key(level));
    let detail = gate.detail.as_str();
    Some(match gate.cause? {
        Cause::OwnHost => {
            Reason::OwnHost.because("the only decider runs on this host and never fences it")
        }
        Cause::NoFenceDevice => Reason::NoFenceDevice.because(detail),
        Cause::WrongFenceDevice => Reason::WrongFenceDevice.because(detail),
        Cause::IdentityUnverified if has_only_problems => {
            Reason::FenceDeviceFailing.because(detail)
        }
        Cause::IdentityUnverified => Reason::IdentityUnverified.because(detail),
        Cause::PowerOffLimit => Reason::PowerOffLimit.because(detail),
        Cause::MassFailure => Reason::MassFailure.because(format!("with this one, {detail}")),
        Cause::Flapping => Reason::Flapping.because(detail),
        Cause::ForcedDown => Reason::DisabledInNova.because(detail),
        // The gate `Benefit` checks that a fence would help the guests, and reports only its first objection. If there
        // is no host to evacuate to, report that instead, since it matters more.
        _ if gate.gate == Gate::Benefit && case.nova.targets + case.nova.reserves == 0 => {
            Reason::NoTargetHost.because("no other compute host is up and enabled in its cell")
        }
        cause @ Cause::NothingRunning => Reason::NothingRunning.because(cause.summary()),
        Cause::AgentStopped => Reason::AgentStopped.because(detail),
        Cause::TooFewObservers => {
            let observers = case.unreachable_since().len();
            let required = case.observers_required();
            let message = format!("{observers} of {required} required observers probe the host");
            Reason::TooFewObservers.because(message)
        }
        Cause::NoStorageObserver => Reason::NoStorageObserver.because(detail),
        // These end by themselves, or are reported for the whole cloud.
        Cause::StartupPeriod
        | Cause::NoLease
        | Cause::Unsettled
        | Cause::StaleEvidence
        | Cause::NoCredentials
        | Cause::OpenStackUnavailable
        | Cause::AwaitingNova
        | Cause::AwaitingCeph
        | Cause::StopFile => return None,
        // A separate finding reports these.
        Cause::NoNovaService
        | Cause::MissingRights
        | Cause::NothingEvacuable
        | Cause::NoTarget
        | Cause::ApproveMode => return None,
        // These do not apply to a host that dies now.
        Cause::FailedBeforeAuto
        | Cause::RoleDown
        | Cause::Disabled
        | Cause::NothingAffected
        | Cause::UnaffectedGuests
        | Cause::PingsFiltered
        | Cause::Hung
        | Cause::CephClientAlive
        | Cause::CopyUnseen
        | Cause::NoPowerLevel => return None,
    })
}

/// Reports unusable fence levels. The identity gate opens once one level is verified, but the fence fails unless a
/// verified level still works.
fn unusable_levels(case: &Case) -> Vec<Finding> {
    let problems = &case.record.device_problems;
    let sole_storage = case
        .devices
        .sole_storage()
        .map(|level| &level.id)
        .filter(|level| case.record.is_verified(level, &case.host));
    let verified = || case.levels().chain(sole_storage);
    // Without a verified level, the identity gate has the finding.
    if verified().next().is_none() {
        return Vec::new();
    }
    let reason = if verified().all(|level| problems.contains_key(level)) {
        Reason::FenceDeviceFailing
    } else {
        Reason::FenceLevelUnusable
    };
    let describe = |level: &String| match problems.get(level) {
        Some(problem) => Some(format!("{level} failed its check: {}", problem.message)),
        None if case.record.is_verified(level, &case.host) => None,
        None => Some(format!("{level} is not verified")),
    };
    let messages = case.devices.all_levels().filter_map(describe);
    messages.map(|message| reason.because(message)).collect()
}

/// Returns a finding if the host's fence levels cannot handle every kind of failure.
fn limits_of_levels(case: &Case) -> Option<Finding> {
    if case.devices.sole_storage().is_some() {
        return Some(Reason::CephFenceOnly.because(
            "only the Ceph blocklist can fence the host, so a loss of storage would need approval, and an \
             evacuated guest's old copy may keep its IP address",
        ));
    }
    let means = WithoutBmc::of(&case.host, &case.devices, &case.record);
    let has_bmc = case
        .levels()
        .any(|level| !case.record.device_problems.contains_key(level));
    let message = "if the host's BMC loses power with it, nothing can confirm a fence";
    let has_only_bmc = has_bmc && means == WithoutBmc::Nothing;
    has_only_bmc.then(|| Reason::BmcOnly.because(message))
}

/// Returns a finding if the host is less well protected against a loss of storage than against dying. `host` is its
/// real state, whereas `case` is its simulated death. `closed` are the gates that are closed for that death.
fn storage_failure_finding(case: &Case, host: &Host, closed: &[GateReport]) -> Option<Finding> {
    let has_benefit =
        |closed: &[GateReport]| closed.iter().all(|report| report.gate != Gate::Benefit);
    let for_storage = closed_gates(case, Verdict::FailedStorage);
    let role_gate = for_storage
        .iter()
        .find(|report| report.cause == Some(Cause::RoleDown));
    if host.is_silent() && !host.is_agent_stopped && host.excuse.is_none() {
        let message = "the agent is silent, so a loss of storage would go unnoticed";
        Some(Reason::AgentSilent.because(message))
    } else if host.is_alive() && host.storage == Storage::Unknown {
        let message = "the agent has no storage reading, so a loss of storage would go unnoticed";
        Some(Reason::NoStorageReading.because(message))
    } else if let Some(gate) = role_gate {
        let message = format!("a loss of storage would need approval: {}", gate.detail);
        Some(Reason::ConvergedRole.because(message))
    } else if has_benefit(closed) && !has_benefit(&for_storage) {
        let message = "a loss of storage would need approval, because fencing stops guests that may not need it";
        Some(Reason::UnaffectedGuests.because(message))
    } else {
        None
    }
}
