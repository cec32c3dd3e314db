//! The gates, all of which must be open before a failed host is fenced.

use std::time::Duration;

use super::case::{Case, EVIDENCE_AGE_MAX};
use crate::{
    Cause, CephClients, FenceImpact, Gate, GateReport, Mode, Opener, Power, ProbeResult, Verdict,
    seconds,
};

/// The function that evaluates a gate. It returns a description that includes the relevant numbers: `Ok` if the gate is
/// open, `Err` if it is closed. It must test first for the causes that an approval cannot override.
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

/// Fencing a host that still runs needs approval once it was fenced this many times within `FLAPPING_PERIOD`.
const FENCES_MAX: usize = 2;
pub(crate) const FLAPPING_PERIOD: Duration = seconds(24 * 3600);

/// Nova counts as unresponsive when its last service listing is older than this. The value equals two idle poll
/// intervals.
const LISTING_AGE_MAX: Duration = seconds(60);

struct Closed {
    cause: Cause,
    detail: String,
}

/// Closes a gate, with the cause's summary as the detail.
fn closed<T>(cause: Cause) -> Result<T, Closed> {
    closed_with(cause, cause.summary())
}

fn closed_with<T>(cause: Cause, detail: impl Into<String>) -> Result<T, Closed> {
    let detail = detail.into();
    Err(Closed { cause, detail })
}

pub(crate) fn check_all(case: &Case, verdict: Verdict) -> Vec<GateReport> {
    let report = |(gate, check): (Gate, Check)| {
        let (detail, cause) = match (check(case, verdict), case.approver()) {
            (Ok(detail), _) => (detail, None),
            (Err(closed), Some(by)) if closed.cause.remedy().is_none() => {
                (format!("{}; approved by {by}", closed.detail), None)
            }
            (Err(closed), _) => (closed.detail, Some(closed.cause)),
        };
        let (opened_by, remedy) = cause.map(|cause| remedy(case, cause)).unzip();
        GateReport {
            gate,
            is_open: cause.is_none(),
            detail,
            cause,
            opened_by,
            remedy: remedy.unwrap_or_default(),
        }
    };
    GATES.map(report).into()
}

fn remedy(case: &Case, cause: Cause) -> (Opener, String) {
    match (cause.remedy(), &case.incident) {
        (Some((opener, how)), _) => (opener, how.replace("HOST", &case.name)),
        (None, Some(it)) => (Opener::Approval, format!("compute-ha approve {}", it.id)),
        (None, None) => (Opener::Approval, "an operator's approval".to_owned()),
    }
}

fn startup(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    let held = case.timer().held(case.decider.continuous_since);
    let (have, need) = (held.as_secs(), case.policy.startup.as_secs());
    let mut detail = format!("{have} s of continuous evidence, {need} s required");
    if held < case.policy.startup {
        if verdict != Verdict::FailedPoweredOff {
            return closed_with(Cause::StartupPeriod, detail);
        }
        detail += "; the host is already off";
    }
    let failed_at = case.incident.as_ref().map(|incident| incident.failed_at);
    match failed_at.zip(case.auto_since) {
        Some((failed_at, auto_since)) if failed_at < auto_since => closed(Cause::FailedBeforeAuto),
        _ => Ok(detail),
    }
}

fn self_check(case: &Case, _: Verdict) -> Result<String, Closed> {
    let timer = case.timer();
    if let Some(cause) = case.inability() {
        return closed(cause);
    }
    let witnesses = case.peers.witnesses.iter().map(|witness| witness.read_at);
    let mut reads = witnesses.chain([case.host.read_at]);
    if reads.any(|read_at| timer.age(read_at) > EVIDENCE_AGE_MAX) {
        let detail = "the evidence about the host or a witness is more than 3 s old";
        return closed_with(Cause::StaleEvidence, detail);
    }
    if case.is_own_host() {
        return closed(Cause::OwnHost);
    }
    if !case.decider.has_nova {
        return closed(Cause::NoCredentials);
    }
    match (&case.nova.error, case.nova.listing) {
        (None, Some(listing)) if listing.is_recent(timer, LISTING_AGE_MAX) => Ok(format!(
            "lease held, evidence current, Nova answered {} s ago",
            timer.age(listing.at).as_secs()
        )),
        (error, _) => {
            let error = error.as_deref().unwrap_or("no answer yet");
            let detail = format!("OpenStack is unavailable: {error}");
            closed_with(Cause::OpenStackUnavailable, detail)
        }
    }
}

/// Closes the calling gate until Nova's service list is available.
fn require_listing(case: &Case) -> Result<(), Closed> {
    match (case.decider.has_nova, case.nova.listing) {
        (false, _) => closed(Cause::NoCredentials),
        (true, None) => closed_with(Cause::AwaitingNova, "no service list yet"),
        (true, Some(_)) => Ok(()),
    }
}

fn identity(case: &Case, _: Verdict) -> Result<String, Closed> {
    let levels = &case.devices.levels;
    // A storage level counts only if the operator has chosen to list it alone.
    let (verified, all) = match case.devices.sole_storage() {
        Some(level) => (case.record.is_verified(&level.id, &case.host).into(), 1),
        None => (case.levels().count(), levels.len()),
    };
    if all == 0 {
        return closed(Cause::NoFenceDevice);
    }
    let problems = case.record.device_problems.iter();
    let problems = problems.map(|(level, problem)| format!("; {level}: {}", problem.message));
    let problems = String::from_iter(problems);
    let detail = format!("{verified} of {all} fence levels verified{problems}");
    if verified == 0 {
        return if levels.iter().filter(|it| case.record.is_wrong(it)).count() == all {
            closed_with(Cause::WrongFenceDevice, detail)
        } else {
            closed_with(Cause::IdentityUnverified, detail)
        };
    }
    require_listing(case)?;
    match &case.nova.history {
        Some(history) => Ok(format!("Nova service {}; {detail}", history.service.host)),
        None => closed(Cause::NoNovaService),
    }
}

fn mass_failure(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    let remark = case.ceph_clients.remark();
    if case.exceeds_power_off_limit() {
        let count = case.decider.powered_off.len();
        let detail = format!("this decider has powered off {count} hosts within an hour{remark}");
        return closed_until_ceph_answers(case, Cause::PowerOffLimit, detail);
    }
    let peers = &case.peers;
    let failed = peers.failed.saturating_sub(peers.failed_earlier);
    let size = peers.cluster_size.saturating_sub(peers.failed_earlier);
    let allowed = case.policy.failures_allowed(size);
    let detail =
        format!("{failed} of {size} hosts failed or were fenced recently, {allowed} allowed");
    // A dead rack must not use up the hourly limit in the minute before Ceph exempts it.
    let would_exhaust_limit = failed > 1
        && failed >= case.policy.power_offs_per_hour as usize
        && verdict == Verdict::FailedDead
        && case.ceph_clients == CephClients::Awaited;
    if failed <= allowed && !would_exhaust_limit {
        return Ok(detail);
    }
    let is_minority = 2 * failed < size;
    if !is_minority || !is_dead(verdict) {
        return closed_with(Cause::MassFailure, detail);
    }
    if case.ceph_clients.has_no_session() {
        Ok(detail + remark)
    } else {
        closed_until_ceph_answers(case, Cause::MassFailure, detail + remark)
    }
}

/// Closes a gate that Ceph's sessions could open. No approval is asked for while they may still end.
fn closed_until_ceph_answers<T>(case: &Case, cause: Cause, detail: String) -> Result<T, Closed> {
    if case.ceph_clients == CephClients::Awaited
        && case.approver().is_none()
        && case.mode() != Mode::Approve
    {
        closed_with(Cause::AwaitingCeph, detail)
    } else {
        closed_with(cause, detail)
    }
}

fn converged_role(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    match &case.peers.role_down {
        _ if case.host.roles.is_empty() => Ok("the host has no storage or control role".to_owned()),
        _ if verdict == Verdict::FailedPoweredOff => Ok("the host is already off".to_owned()),
        _ if verdict == Verdict::FailedDead => {
            Ok("the host answers on no network, so it is in no quorum".to_owned())
        }
        Some((role, other)) => {
            let detail = format!("{other}, another {role} node, is down");
            closed_with(Cause::RoleDown, detail)
        }
        None => Ok(format!(
            "no other {} node is down",
            case.host.roles.join(" or ")
        )),
    }
}

impl Case {
    /// How often the host was fenced within the last day.
    pub(crate) fn recent_fences(&self) -> usize {
        let fences = self.record.fences.iter();
        fences
            .filter(|fence| self.timer().is_within(fence.at, FLAPPING_PERIOD))
            .count()
    }
}

/// Whether the verdict rules out that a fence stops a working guest.
fn is_dead(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::FailedDead | Verdict::FailedPoweredOff)
}

fn flapping(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    let count = case.recent_fences();
    let detail = format!("{count} of {FENCES_MAX} automatic fences used in 24 h");
    if count < FENCES_MAX {
        Ok(detail)
    } else if is_dead(verdict) {
        Ok(format!(
            "fenced {count} times in 24 h, but the host is dead"
        ))
    } else {
        closed_with(Cause::Flapping, detail)
    }
}

fn foreign_change(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    require_listing(case)?;
    let Some(history) = &case.nova.history else {
        return Ok("the host has no Nova service".to_owned());
    };
    let (service, incident) = (&history.service, case.incident.as_ref());
    if service.is_forced_down && !incident.is_some_and(|incident| incident.has_forced_down) {
        return closed(Cause::ForcedDown);
    }
    if service.is_open() || incident.is_some_and(|it| service.is_disabled_for(it.id)) {
        return Ok("no one else disabled its Nova service or forced it down".to_owned());
    }
    let reason = service.disabled_reason.as_deref();
    let reason = reason.unwrap_or("no reason given");
    let failed_at = incident.map(|it| it.failed_at).or(case.trouble_since());
    // A drill must disable the service itself, so a service that someone else disabled always blocks a drill.
    if verdict == Verdict::Drill || failed_at.is_some_and(|at| history.disabled_no_later > Some(at))
    {
        let detail = format!("{} ({reason})", Cause::Disabled.summary());
        return closed_with(Cause::Disabled, detail);
    }
    Ok(format!(
        "its Nova service was disabled before any failure ({reason})"
    ))
}

fn benefit(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    require_listing(case)?;
    let Some(impact) = case.impact else {
        return closed_with(Cause::AwaitingNova, "its instances have not been listed");
    };
    // Fencing a host that is already off does no harm, so it need not wait for the permission test. Each evacuation
    // request waits for that test anyway.
    let is_off = verdict == Verdict::FailedPoweredOff;
    if impact.is_unchecked && !is_off {
        let detail = "the rights that its instances need have not been tested";
        return closed_with(Cause::AwaitingNova, detail);
    }
    let (recoverable, targets) = (impact.recoverable, case.nova.targets);
    let mut detail = format!(
        "{recoverable} of {} instances can be evacuated; target hosts: {targets}",
        impact.instances
    );
    if case.nova.reserves > 0 {
        detail += &format!("; reserved hosts: {}", case.nova.reserves);
    }
    if impact.without_rights > 0 {
        detail += &format!("; without proven rights: {}", impact.without_rights);
    }
    match recoverable {
        // Until the fence, its last report of a migrating guest would block that guest's evacuation.
        _ if impact.incoming > 0
            && (verdict != Verdict::FailedStorage || impact.unaffected == 0) =>
        {
            Ok(format!("{detail}; a migration to it was cut short"))
        }
        _ if (recoverable == impact.stopped || targets + case.nova.reserves == 0)
            && is_power_cycle_due(case, verdict, impact) =>
        {
            Ok(format!(
                "{detail}; the host is powered on again for waiting guests"
            ))
        }
        0 if impact.without_rights > 0 => closed_with(Cause::MissingRights, detail),
        _ if targets + case.nova.reserves == 0 && recoverable > 0 => {
            closed_with(Cause::NoTarget, detail)
        }
        0 => closed_with(Cause::NothingEvacuable, detail),
        _ if impact.stopped == recoverable && !is_off => {
            closed_with(Cause::NothingRunning, format!("{detail}; none was running"))
        }
        _ if verdict == Verdict::FailedStorage => weigh_storage_failure(case, impact, detail),
        _ => Ok(detail),
    }
}

/// Whether guests wait for a host that has had the time to come back by itself, and that its BMC can restart.
fn is_power_cycle_due(case: &Case, verdict: Verdict, impact: FenceImpact) -> bool {
    let Some(return_after) = case.policy.return_stranded_after else {
        return false;
    };
    if impact.wanted == 0 && !case.peers.is_room_needed {
        return false;
    }
    let wait = match (verdict, case.power) {
        (Verdict::FailedPoweredOff, _) => return_after,
        (Verdict::FailedDead | Verdict::Hung, Some(Power::On)) if impact.never_stop == 0 => {
            case.policy.domain_grace
        }
        _ => return false,
    };
    case.trouble_since()
        .max(case.powered_at)
        .is_some_and(|since| case.timer().held(since) >= wait)
}

/// Weighs the benefit of a fence after a storage failure against its cost: the fence also stops guests that may still
/// be working.
fn weigh_storage_failure(
    case: &Case,
    impact: FenceImpact,
    detail: String,
) -> Result<String, Closed> {
    let rescued = impact
        .recoverable
        .saturating_sub(impact.independent + impact.stopped);
    match (impact.unaffected, rescued) {
        (0, 0) => {
            let detail = format!("{detail}; none needs the lost storage");
            return closed_with(Cause::NothingAffected, detail);
        }
        (0, _) => return Ok(detail),
        _ => {}
    }
    let mut detail = format!(
        "{detail}; running guests that may not need the lost storage: {}",
        impact.unaffected
    );
    if impact.never_stop > 0 {
        detail += &format!(", of which {} must never be stopped", impact.never_stop);
    } else if rescued > impact.unaffected {
        let held = case.timer().held(case.trouble_since().unwrap_or(case.at));
        let wait = (case.policy.grace + case.policy.benefit_wait).saturating_sub(held);
        if wait.is_zero() {
            return Ok(format!("{detail}; more are recovered than stopped"));
        }
        detail += &format!("; proceeds without approval in {} s", wait.as_secs() + 1);
    }
    closed_with(Cause::UnaffectedGuests, detail)
}

fn operator(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    if case.decider.is_stopped {
        return closed(Cause::StopFile);
    }
    check_evidence(case, verdict)?;
    match case.mode() {
        Mode::Approve => closed(Cause::ApproveMode),
        Mode::Observe | Mode::Auto if case.ceph_clients == CephClients::Gone => Ok(format!(
            "no approval is required{}",
            case.ceph_clients.remark()
        )),
        Mode::Observe | Mode::Auto => Ok("no approval is required".to_owned()),
    }
}

/// Fails if the evidence for a verdict is too weak to act on without approval.
fn check_evidence(case: &Case, verdict: Verdict) -> Result<(), Closed> {
    let (observers, required) = (case.unreachable_since().len(), case.observers_required());
    let is_probed_on_storage = case
        .host
        .probes
        .iter()
        .any(|it| matches!(it.result, ProbeResult::Down { on_storage, .. } if on_storage));
    match verdict {
        Verdict::FailedStorage if case.devices.sole_storage().is_some() => {
            closed(Cause::NoPowerLevel)
        }
        Verdict::FailedStorage if case.host.may_have_filtered_pings() => {
            closed(Cause::PingsFiltered)
        }
        Verdict::FailedStorage | Verdict::FailedPoweredOff => Ok(()),
        _ if !verdict.is_failure() && case.has_duplicates() && !case.has_second_copy() => {
            closed(Cause::CopyUnseen)
        }
        _ if !verdict.is_failure() => Ok(()),
        _ if case.host.is_agent_stopped => closed(Cause::AgentStopped),
        Verdict::Hung => check_hung(case),
        Verdict::FailedDead if observers < required && !case.has_lost_an_observer() => {
            let detail =
                format!("only {observers} of {required} required observers confirm the failure");
            closed_with(Cause::TooFewObservers, detail)
        }
        Verdict::FailedDead if case.has_live_ceph_client() => closed(Cause::CephClientAlive),
        Verdict::FailedDead if !is_probed_on_storage => closed(Cause::NoStorageObserver),
        _ => Ok(()),
    }
}

fn check_hung(case: &Case) -> Result<(), Closed> {
    let cause = match case.devices.sole_storage() {
        _ if case.ceph_clients == CephClients::Gone => return Ok(()),
        Some(_) => Cause::NoPowerLevel,
        None if case.policy.fence_hung_hosts => return Ok(()),
        None => Cause::Hung,
    };
    let detail = format!("{}{}", cause.summary(), case.ceph_clients.remark());
    closed_until_ceph_answers(case, cause, detail)
}
