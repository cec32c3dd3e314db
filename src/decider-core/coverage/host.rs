//! Finds the conditions that would prevent a dead host from being fenced.
//!
//! This module runs the real gates on the host's simulated death, and translates the cause of each closed gate into a
//! finding for the report.

use ha_model::Name;

use super::failures::FenceWithoutBmc;
use super::reasons::{Finding, Reason};
use super::rehearsal::CaseBuilder;
use crate::judge::gates;
use crate::judge::verdict;
use crate::{
    Case, Cause, FenceImpact, Gate, GateReport, Host, Incident, MasakariClaim, Mode, Storage,
    Verdict,
};

/// Returns the findings about one host. They apply to all its instances.
pub(super) fn findings(builder: &CaseBuilder<'_>, name: &str, impact: FenceImpact) -> Vec<Finding> {
    let input = builder.input;
    let mut findings = Vec::new();
    if input.facts.decider.is_stopped {
        findings.push(Reason::StopFile.because("the stop file suspends all actions"));
    }
    if let Some(pause) = &input.state.stored.fleet.pause {
        findings.push(Reason::Paused.because(pause.describe()));
    }
    if let Some(service) = builder.services.get(name) {
        findings.extend(service.masakari.as_ref().map(masakari_finding));
    } else {
        let message = "no single nova-compute service has the host's name";
        findings.push(Reason::NoNovaService.because(message));
    }
    let Some(host) = input.facts.hosts.get(name).filter(|host| host.is_compute) else {
        findings.push(Reason::NoAgent.because("no compute agent reports under the host's name"));
        return findings;
    };
    // A host that has really failed needs no prediction. One that is only being drained can still die.
    if let Some(incident) = input.state.stored.incidents.get(name)
        && !incident.is_draining()
    {
        findings.push(open_incident(incident));
        return findings;
    }
    if input.policy.mode_of(&host.cluster) == Mode::Approve {
        findings.push(Reason::ApproveMode.because("the cluster is in approve mode"));
    }

    let case = builder.case_after_death(name, host, impact);
    findings.extend(no_incident_finding(&case));
    let closed = closed_gates(&case, Verdict::FailedDead);
    findings.extend(closed.iter().filter_map(|gate| gate_finding(&case, gate)));
    findings.extend(unusable_level_findings(&case));
    findings.extend(missing_level_finding(&case));
    findings.extend(broker_finding(&case));
    // The safeguards are installed with the first mode that acts.
    let is_observed = input.policy.mode_of(&host.cluster) == Mode::Observe;
    if !host.safeguards.prevents_autostart && !is_observed {
        let message = "the agent does not report that nothing starts guests when the host boots";
        findings.push(Reason::AutostartPossible.because(message));
    }
    if case.has_lost_an_observer() {
        let message = "an observer is silent, so a dead host gets the long grace period";
        findings.push(Reason::ObserverSilent.because(message));
    }

    // The remaining findings are about a host that keeps running, but loses its storage.
    if let Some(finding) = storage_unmonitored_finding(host) {
        findings.push(finding);
    } else {
        findings.extend(storage_approval_finding(&case, &closed));
    }
    if host.relies_on_ping() {
        let message = "the storage is only pinged, so a hung server goes unnoticed and filtered pings look like a loss";
        findings.push(Reason::PingOnly.because(message));
    }
    findings
}

fn masakari_finding(claim: &MasakariClaim) -> Finding {
    match claim {
        MasakariClaim::Segment(name) => Reason::Masakari.because(format!(
            "Masakari manages the host in its segment {}, so it is only observed",
            Name(name)
        )),
        MasakariClaim::Unread(error) => Reason::MasakariUnread.because(format!(
            "the catalog has Masakari, which has not shown whether it manages the host: {error}"
        )),
    }
}

pub(super) fn open_incident(incident: &Incident) -> Finding {
    let mut message = format!("incident {} is open ({})", incident.id, incident.state());
    if let Some(risk) = incident.boot_risks.iter().flatten().next() {
        message += &format!(", and the host must stay off: {}", risk.message);
    }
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
    let judgement = verdict::find(case);
    if judgement.verdict == Verdict::NotEvaluated {
        let message = format!("the host is not evaluated: {}", judgement.evidence);
        // An excuse, such as maintenance, means that the host is expected to go down.
        let reason = match case.host.excuse {
            Some(_) => Reason::Excused,
            None => Reason::AgentUntrusted,
        };
        return Some(reason.because(message));
    }
    if case.record.is_abandoned {
        return Some(Reason::Abandoned.because("the host's last incident was abandoned"));
    }
    None
}

/// Maps a closed gate to a finding. Returns None if its cause does not belong in the host's row.
#[deny(clippy::wildcard_enum_match_arm)]
fn gate_finding(case: &Case, gate: &GateReport) -> Option<Finding> {
    let detail = gate.detail.as_str();
    Some(match gate.cause? {
        Cause::OwnHost => {
            Reason::OwnHost.because("the only decider runs on this host and never fences it")
        }
        Cause::NoFenceDevice => Reason::NoFenceDevice.because(detail),
        Cause::WrongFenceDevice => Reason::WrongFenceDevice.because(detail),
        // A device that fails its check cannot be verified, so report the failure as the root cause.
        Cause::IdentityUnverified if have_all_levels_failed_check(case) => {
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
        Cause::SharedSecret => Reason::SharedSecret.because(detail),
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
        | Cause::Paused
        | Cause::MasakariUnread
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

/// Whether every level that could fence the host on its own has failed its last check.
fn have_all_levels_failed_check(case: &Case) -> bool {
    let sole_storage = case.devices.sole_storage().map(|level| &level.id);
    let mut levels = case.devices.levels.iter().chain(sole_storage);
    levels.all(|level| case.record.device_problems.contains_key(level))
}

/// Returns a finding for each level that is unverified or has failed its check. No gate reports these once one level is
/// verified.
fn unusable_level_findings(case: &Case) -> Vec<Finding> {
    let problems = &case.record.device_problems;
    let is_verified = |level: &str| case.record.is_verified(level, &case.host);
    // `levels` lists the verified power levels. Ceph's blocklist counts only for a host without any power level.
    let mut verified: Vec<&String> = case.levels().collect();
    if let Some(blocklist) = case.devices.sole_storage()
        && is_verified(&blocklist.id)
    {
        verified.push(&blocklist.id);
    }
    // Without a verified level, the identity gate has the finding.
    if verified.is_empty() {
        return Vec::new();
    }

    // While one verified level works, the host can be fenced, and the findings are only warnings.
    let can_be_fenced = verified.iter().any(|level| !problems.contains_key(*level));
    let reason = if can_be_fenced {
        Reason::FenceLevelUnusable
    } else {
        Reason::FenceDeviceFailing
    };
    let mut findings = Vec::new();
    for level in case.devices.all_levels() {
        if let Some(problem) = problems.get(level) {
            findings.push(reason.because(format!("{level} failed its check: {}", problem.message)));
        } else if !is_verified(level) {
            findings.push(reason.because(format!("{level} is not verified")));
        }
    }
    findings
}

/// Returns a finding if only Ceph's blocklist or only the BMC can fence the host. Neither handles every failure.
fn missing_level_finding(case: &Case) -> Option<Finding> {
    if case.devices.sole_storage().is_some() {
        return Some(Reason::CephFenceOnly.because(
            "only the Ceph blocklist can fence the host, so a loss of storage would need approval, and an \
             evacuated guest's old copy may keep its IP address",
        ));
    }
    let has_working_power_level = case
        .levels()
        .any(|level| !case.record.device_problems.contains_key(level));
    let without_bmc = FenceWithoutBmc::find(&case.host, &case.devices, &case.record);
    if has_working_power_level && without_bmc == FenceWithoutBmc::Nothing {
        let message = "if the host's BMC loses power with it, nothing can confirm a fence";
        return Some(Reason::BmcOnly.because(message));
    }
    None
}

/// Returns a finding if the host's fence may be unable to purge its queues.
fn broker_finding(case: &Case) -> Option<Finding> {
    let cause = if case.decider.brokers.is_empty() {
        "no broker is configured"
    } else if let Some(problem) = &case.record.broker_problem {
        problem
    } else if case.verified_broker().is_none() {
        "its queue has not been found yet"
    } else {
        return None;
    };
    Some(Reason::BrokerUnverified.because(format!(
        "the decider may be unable to purge the host's queue, and a request in it would then keep the host off: {cause}"
    )))
}

/// Returns a finding if a loss of the host's storage would go unnoticed. `host` is the real evidence.
fn storage_unmonitored_finding(host: &Host) -> Option<Finding> {
    let is_silence_expected = host.is_agent_stopped || host.excuse.is_some();
    if host.is_silent() && !is_silence_expected {
        let message = "the agent is silent, so a loss of storage would go unnoticed";
        return Some(Reason::AgentSilent.because(message));
    }
    if host.is_alive() && host.storage == Storage::Unknown {
        let message = "the agent has no storage reading, so a loss of storage would go unnoticed";
        return Some(Reason::NoStorageReading.because(message));
    }
    None
}

/// Returns a finding if the fence would need approval after a loss of storage, for a reason that does not apply to the
/// host's death.
fn storage_approval_finding(case: &Case, closed_for_death: &[GateReport]) -> Option<Finding> {
    let closed_for_storage = closed_gates(case, Verdict::FailedStorage);
    let role_gate = closed_for_storage
        .iter()
        .find(|gate| gate.cause == Some(Cause::RoleDown));
    if let Some(gate) = role_gate {
        let message = format!("a loss of storage would need approval: {}", gate.detail);
        return Some(Reason::ConvergedRole.because(message));
    }
    let is_benefit_gate = |report: &GateReport| report.gate == Gate::Benefit;
    let lacks_benefit_after_death = closed_for_death.iter().any(is_benefit_gate);
    let lacks_benefit_after_storage_loss = closed_for_storage.iter().any(is_benefit_gate);
    if lacks_benefit_after_storage_loss && !lacks_benefit_after_death {
        let message = "a loss of storage would need approval, because fencing stops guests that may not need it";
        return Some(Reason::UnaffectedGuests.because(message));
    }
    None
}
