//! The gates, all of which must be open before a failed host is fenced.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::case::{Case, EVIDENCE_AGE_MAX};
use super::explanation::{Gate, GateReport, Opener};
use super::facts::{ProbeResult, Storage};
use super::policy::Mode;
use super::records::Verdict;
use super::timer::seconds;

/// A gate returns its numbers, as an error if it is closed. Causes that an approval cannot override come first.
type Check = fn(&Case, Verdict) -> Result<String, Closed>;

const GATES: [(Gate, Check); 9] = [
    (Gate::Startup, startup),
    (Gate::SelfCheck, self_check),
    (Gate::Identity, identity),
    (Gate::MassFailure, mass_failure),
    (Gate::ConvergedRole, converged_role),
    (Gate::Flapping, flapping),
    (Gate::ForeignChange, foreign_change),
    (Gate::Benefit, benefit),
    (Gate::Operator, operator),
];

/// A host that was fenced this often within `FLAPPING_PERIOD` needs approval.
const FENCES_MAX: usize = 2;
pub(super) const FLAPPING_PERIOD: Duration = seconds(24 * 3600);

/// Nova counts as unresponsive when its last listing is older than this: two idle polls.
const LISTING_AGE_MAX: Duration = seconds(60);

struct Closed {
    opener: Opener,
    detail: String,
    remedy: String,
}

fn closed<T>(
    opener: Opener,
    detail: impl Into<String>,
    remedy: impl Into<String>,
) -> Result<T, Closed> {
    let (detail, remedy) = (detail.into(), remedy.into());
    Err(Closed {
        opener,
        detail,
        remedy,
    })
}

fn needs_approval<T>(case: &Case, detail: impl Into<String>) -> Result<T, Closed> {
    let remedy = match &case.incident {
        Some(incident) => format!("compute-ha approve {}", incident.id),
        None => "an operator's approval".to_owned(),
    };
    closed(Opener::Approval, detail, remedy)
}

pub(super) fn check_all(case: &Case, verdict: Verdict) -> Vec<GateReport> {
    let report = |(gate, check): (Gate, Check)| {
        let (detail, opened_by, remedy) = match (check(case, verdict), case.approval()) {
            (Ok(detail), _) => (detail, None, String::new()),
            (Err(closed), Some(approval)) if closed.opener == Opener::Approval => {
                let detail = format!("{}; approved by {}", closed.detail, approval.by);
                (detail, None, String::new())
            }
            (Err(closed), _) => (closed.detail, Some(closed.opener), closed.remedy),
        };
        let is_open = opened_by.is_none();
        GateReport {
            gate,
            is_open,
            detail,
            opened_by,
            remedy,
        }
    };
    GATES.map(report).into()
}

fn startup(case: &Case, _: Verdict) -> Result<String, Closed> {
    let held = case.timer().held(case.decider.continuous_since);
    let (have, need) = (held.as_secs(), case.policy.startup.as_secs());
    let detail = format!("{have} s of continuous evidence, {need} s required");
    if held < case.policy.startup {
        return closed(Opener::Waiting, detail, "more evidence");
    }
    let failed_at = case.incident.as_ref().map(|incident| incident.failed_at);
    match failed_at.zip(case.auto_since) {
        Some((failed_at, auto_since)) if failed_at < auto_since => {
            needs_approval(case, "the host failed before auto mode was enabled")
        }
        _ => Ok(detail),
    }
}

fn self_check(case: &Case, _: Verdict) -> Result<String, Closed> {
    let timer = case.timer();
    if let Some(reason) = case.inability() {
        return closed(Opener::Waiting, reason, "the decider keeps retrying");
    }
    let witnesses = case.peers.witnesses.iter().map(|witness| witness.read_at);
    let mut reads = witnesses.chain([case.host.read_at]);
    if reads.any(|read_at| timer.age(read_at) > EVIDENCE_AGE_MAX) {
        let detail = "the evidence about the host or a witness is more than 3 s old";
        return closed(Opener::Waiting, detail, "the next read of the database");
    }
    if case.is_own_host() {
        let remedy = "a decider on another host";
        return closed(Opener::Operator, "the decider runs on this host", remedy);
    }
    if !case.decider.has_nova {
        return without_nova();
    }
    match (&case.nova.error, case.nova.listing) {
        (None, Some(listing)) if listing.is_recent(timer, LISTING_AGE_MAX) => Ok(format!(
            "lease held, evidence current, Nova answered {} s ago",
            timer.age(listing.at).as_secs()
        )),
        (error, _) => {
            let error = error.as_deref().unwrap_or("no answer yet");
            let detail = format!("OpenStack is unavailable: {error}");
            closed(Opener::Waiting, detail, "an answer from Keystone and Nova")
        }
    }
}

fn without_nova<T>() -> Result<T, Closed> {
    let remedy = "OpenStack credentials in clouds.yaml";
    closed(Opener::Configuration, "Nova is not configured", remedy)
}

/// Closes a gate that needs Nova's service list until there is one.
fn require_listing(case: &Case) -> Result<(), Closed> {
    match (case.decider.has_nova, case.nova.listing) {
        (false, _) => without_nova(),
        (true, None) => closed(
            Opener::Waiting,
            "no service list yet",
            "an answer from Nova",
        ),
        (true, Some(_)) => Ok(()),
    }
}

fn identity(case: &Case, _: Verdict) -> Result<String, Closed> {
    let (verified, all) = (case.levels().count(), case.devices.levels.len());
    if all == 0 {
        let remedy = "an entry in the fence devices file";
        return closed(
            Opener::Configuration,
            "no fence device is configured",
            remedy,
        );
    }
    let problems = case.record.device_problems.iter();
    let problems = problems.map(|(level, problem)| format!("; {level}: {}", problem.message));
    let detail = format!(
        "{verified} of {all} fence levels verified{}",
        String::from_iter(problems)
    );
    if verified == 0 {
        let remedy = match case
            .devices
            .levels
            .iter()
            .all(|level| case.record.is_wrong(level))
        {
            true => "a corrected entry in the fence devices file".to_owned(),
            false => format!(
                "a matching system UUID, or compute-ha confirm-identity {}",
                case.name
            ),
        };
        return closed(Opener::Operator, detail, remedy);
    }
    require_listing(case)?;
    match &case.nova.history {
        Some(history) => Ok(format!("Nova service {}; {detail}", history.service.host)),
        None => {
            let detail = "no single nova-compute service matches the agent's name";
            closed(
                Opener::Operator,
                detail,
                "the same host name in the agent and in Nova, and a working database in its cell",
            )
        }
    }
}

fn mass_failure(case: &Case, _: Verdict) -> Result<String, Closed> {
    let (failed, size) = (case.peers.failed, case.peers.cluster_size);
    let [hosts, percent] = [
        case.policy.mass_failure_hosts,
        case.policy.mass_failure_percent,
    ]
    .map(|limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let below_half = size.saturating_sub(1) / 2;
    let allowed = hosts
        .max(size.saturating_mul(percent) / 100)
        .min(below_half)
        .max(1);
    let detail =
        format!("{failed} of {size} hosts failed or were fenced recently, {allowed} allowed");
    match failed > allowed {
        true => needs_approval(case, detail),
        false => Ok(detail),
    }
}

fn converged_role(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    match &case.peers.role_down {
        _ if case.host.roles.is_empty() => Ok("the host has no storage or control role".to_owned()),
        _ if verdict == Verdict::FailedPoweredOff => Ok("the host is already off".to_owned()),
        Some((role, other)) => {
            needs_approval(case, format!("{other}, another {role} node, is down"))
        }
        None => Ok(format!(
            "no other {} node is down",
            case.host.roles.join(" or ")
        )),
    }
}

fn flapping(case: &Case, _: Verdict) -> Result<String, Closed> {
    let fences = case.record.fences.iter();
    let count = fences
        .filter(|fence| case.timer().is_within(fence.at, FLAPPING_PERIOD))
        .count();
    let detail = format!("{count} of {FENCES_MAX} automatic fences used in 24 h");
    match count >= FENCES_MAX {
        true => needs_approval(case, detail),
        false => Ok(detail),
    }
}

fn foreign_change(case: &Case, _: Verdict) -> Result<String, Closed> {
    require_listing(case)?;
    let Some(service) = case.nova.history.as_ref().map(|history| &history.service) else {
        return Ok("the host has no Nova service".to_owned());
    };
    let incident = case.incident.as_ref();
    if service.is_forced_down && !incident.is_some_and(|incident| incident.has_forced_down) {
        return needs_approval(case, "someone else forced its Nova service down");
    }
    if !service.is_open() && !incident.is_some_and(|incident| service.is_disabled_for(incident.id))
    {
        let reason = service
            .disabled_reason
            .as_deref()
            .unwrap_or("no reason given");
        return needs_approval(
            case,
            format!("someone else disabled its Nova service ({reason})"),
        );
    }
    Ok("no one else disabled its Nova service or forced it down".to_owned())
}

fn benefit(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    require_listing(case)?;
    let Some(stakes) = case.stakes else {
        return closed(
            Opener::Waiting,
            "its instances have not been listed",
            "an answer from Nova",
        );
    };
    // A host that is off loses nothing by the fence, and each request waits for the test anyway.
    if stakes.is_unchecked && verdict != Verdict::FailedPoweredOff {
        let detail = "the rights that its instances need have not been tested";
        return closed(Opener::Waiting, detail, "an answer from Nova");
    }
    let (recoverable, targets) = (stakes.recoverable, case.nova.targets);
    let mut detail = format!(
        "{recoverable} of {} instances can be evacuated; target hosts: {targets}",
        stakes.instances
    );
    if stakes.without_rights > 0 {
        detail += &format!("; without proven rights: {}", stakes.without_rights);
    }
    if recoverable == 0 || targets == 0 {
        return needs_approval(case, detail);
    }
    let rescued = recoverable.saturating_sub(stakes.independent);
    if verdict != Verdict::FailedStorage || (stakes.unaffected == 0 && rescued > 0) {
        return Ok(detail);
    }
    if stakes.unaffected == 0 {
        return needs_approval(case, format!("{detail}; none needs the lost storage"));
    }
    let detail = format!(
        "{detail}; running guests that may not need the lost storage: {}",
        stakes.unaffected
    );
    if stakes.never_stop > 0 {
        return needs_approval(
            case,
            format!(
                "{detail}, of which {} must never be stopped",
                stakes.never_stop
            ),
        );
    }
    if rescued <= stakes.unaffected {
        return needs_approval(case, detail);
    }
    let held = case.timer().held(case.trouble_since().unwrap_or(case.at));
    match (case.policy.grace + case.policy.benefit_wait).saturating_sub(held) {
        Duration::ZERO => Ok(format!("{detail}; more are recovered than stopped")),
        wait => needs_approval(
            case,
            format!(
                "{detail}; proceeds without approval in {} s",
                wait.as_secs() + 1
            ),
        ),
    }
}

fn operator(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    if case.decider.is_stopped {
        return closed(
            Opener::Operator,
            "the stop file exists",
            "removing the stop file",
        );
    }
    match doubt(case, verdict) {
        Some(doubt) => needs_approval(case, doubt),
        None if case.mode() == Mode::Approve => {
            needs_approval(case, "the cluster is in approve mode")
        }
        None => Ok("no approval is required".to_owned()),
    }
}

/// Why the evidence for a verdict is too weak to act on without approval.
fn doubt(case: &Case, verdict: Verdict) -> Option<String> {
    let is_on_storage = |result| {
        matches!(
            result,
            ProbeResult::Down {
                on_storage: true,
                ..
            }
        )
    };
    let (observers, required) = (
        case.unreachable_since().len(),
        case.peers.observers_required.max(1),
    );
    let doubt = match verdict {
        Verdict::FailedStorage => match case.host.storage {
            Storage::Lost {
                is_doubtful: true, ..
            } => "its readings still arrive over the storage network, so ICMP may be filtered",
            _ => return None,
        },
        _ if !verdict.is_failure() => return None,
        _ if case.host.is_agent_stopped => "its agent was stopped on purpose",
        Verdict::Hung if !case.policy.fence_hung_hosts => {
            "the host is silent but answers pings: it is hung, or only its management network is down"
        }
        Verdict::FailedDead if observers < required => {
            return Some(format!(
                "only {observers} of {required} required observers confirm the failure"
            ));
        }
        Verdict::FailedDead
            if !case
                .host
                .probes
                .iter()
                .any(|probe| is_on_storage(probe.result)) =>
        {
            "no observer probes the host on the storage network"
        }
        _ => return None,
    };
    Some(doubt.to_owned())
}
