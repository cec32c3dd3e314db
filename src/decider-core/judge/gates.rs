//! The gates, all of which must be open before a failed host is fenced.
//!
//! The verdict says whether a host has failed. Each gate then checks one reason not to fence it anyway, such as too
//! many failures at once. An operator's approval overrides some of these reasons, but not all.
//!
//! Each `check_` function returns `Ok` with a description if its gate is open, and `Err` with a [`Cause`] if it is
//! closed.

use std::time::Duration;

use super::case::{Case, EVIDENCE_AGE_MAX};
use crate::{
    Announcement, BOOT_TIME, Cause, CephClients, CrashKind, FenceImpact, Gate, GateReport, History,
    Mode, Opener, Power, ProbeResult, Verdict, seconds,
};

/// The function that evaluates a gate. It returns a description that includes the relevant numbers: `Ok` if the gate is
/// open, `Err` if it is closed. It must test first for the causes that an approval cannot override.
type Check = fn(&Case, Verdict) -> Result<String, Closed>;

/// Each gate with the function that evaluates it, in the order in which they are reported.
const GATES: [(Gate, Check); 9] = [
    (Gate::Startup, check_startup),
    (Gate::SelfCheck, check_decider),
    (Gate::Identity, check_identity),
    (Gate::MassFailure, check_mass_failure),
    (Gate::ConvergedRole, check_converged_role),
    (Gate::Flapping, check_flapping),
    (Gate::ForeignChange, check_foreign_change),
    (Gate::Benefit, check_benefit),
    (Gate::Operator, check_operator),
];

/// Fencing a host that still runs needs approval once it was fenced this many times within `FLAPPING_PERIOD`.
const FENCES_MAX: usize = 2;
/// How long a past fence counts for the gate `flapping`.
pub(crate) const FLAPPING_PERIOD: Duration = seconds(24 * 3600);

/// Nova counts as unresponsive when its last service listing is older than this. The value equals two idle poll
/// intervals.
const LISTING_AGE_MAX: Duration = seconds(60);

/// Why a gate is closed.
struct Closed {
    cause: Cause,
    detail: String,
}

/// Closes a gate, with the cause's summary as the detail.
fn closed<T>(cause: Cause) -> Result<T, Closed> {
    closed_with(cause, cause.summary())
}

/// Closes a gate, with a detail of its own.
fn closed_with<T>(cause: Cause, detail: impl Into<String>) -> Result<T, Closed> {
    let detail = detail.into();
    Err(Closed { cause, detail })
}

/// Evaluates every gate, also those after the first closed one.
pub(crate) fn check_all(case: &Case, verdict: Verdict) -> Vec<GateReport> {
    GATES
        .into_iter()
        .map(|(gate, check)| report_gate(case, gate, check(case, verdict)))
        .collect()
}

/// Applies any approval to the result of a gate's check, and describes the gate.
fn report_gate(case: &Case, gate: Gate, result: Result<String, Closed>) -> GateReport {
    let open = |detail| GateReport {
        gate,
        is_open: true,
        detail,
        cause: None,
        opened_by: None,
        remedy: String::new(),
    };
    let Closed { cause, detail } = match result {
        Ok(detail) => return open(detail),
        Err(closed) => closed,
    };
    // A cause with a remedy of its own, such as missing credentials, must really be fixed. Every other cause only asks
    // for a decision, so an approval opens the gate.
    if cause.remedy().is_none()
        && let Some(approver) = case.approver()
    {
        return open(format!("{detail}; approved by {approver}"));
    }
    let (opener, remedy) = opener_and_remedy(case, cause);
    GateReport {
        gate,
        is_open: false,
        detail,
        cause: Some(cause),
        opened_by: Some(opener),
        remedy,
    }
}

/// Returns what opens a gate that is closed for `cause`, and the instruction for the operator.
fn opener_and_remedy(case: &Case, cause: Cause) -> (Opener, String) {
    match (cause.remedy(), &case.incident) {
        (Some((opener, how)), _) => (opener, how.replace("HOST", &case.name)),
        (None, Some(incident)) => (
            Opener::Approval,
            format!("compute-ha approve {}", incident.id),
        ),
        (None, None) => (Opener::Approval, "an operator's approval".to_owned()),
    }
}

/// The gate `startup`: the decider needs continuous evidence for the startup period, unless the host is off. The gate
/// is also closed if the host failed before `auto` mode was enabled.
fn check_startup(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    let evidence_for = case.timer().observed_for(case.decider.continuous_since);
    let evidence_seconds = evidence_for.as_secs();
    let required_seconds = case.policy.startup.as_secs();
    let mut detail =
        format!("{evidence_seconds} s of continuous evidence, {required_seconds} s required");
    if evidence_for < case.policy.startup {
        if verdict != Verdict::FailedPoweredOff {
            return closed_with(Cause::StartupPeriod, detail);
        }
        detail += "; the host is already off";
    }
    if let Some(incident) = &case.incident
        && let Some(auto_since) = case.auto_since
        && incident.failed_at < auto_since
    {
        return closed(Cause::FailedBeforeAuto);
    }
    Ok(detail)
}

/// The gate `self_check`: the decider needs the lease, current evidence and a recent answer from Nova, and must not run
/// on the failed host.
fn check_decider(case: &Case, _: Verdict) -> Result<String, Closed> {
    let timer = case.timer();
    if let Some(cause) = case.reason_not_to_act() {
        return closed(cause);
    }
    let is_stale = |read_at| timer.age(read_at) > EVIDENCE_AGE_MAX;
    let witnesses = &case.peers.witnesses;
    if is_stale(case.host.read_at) || witnesses.iter().any(|witness| is_stale(witness.read_at)) {
        let detail = "the evidence about the host or a witness is more than 3 s old";
        return closed_with(Cause::StaleEvidence, detail);
    }
    if case.is_own_host() {
        return closed(Cause::OwnHost);
    }
    if !case.decider.has_nova {
        return closed(Cause::NoCredentials);
    }
    if case.nova.error.is_none()
        && let Some(listing) = case.nova.listing
        && listing.is_recent(timer, LISTING_AGE_MAX)
    {
        return Ok(format!(
            "lease held, evidence current, Nova answered {} s ago",
            timer.age(listing.at).as_secs()
        ));
    }
    let error = case.nova.error.as_deref().unwrap_or("no answer yet");
    let detail = format!("OpenStack is unavailable: {error}");
    closed_with(Cause::OpenStackUnavailable, detail)
}

/// Closes the calling gate until Nova's service list is available.
fn require_listing(case: &Case) -> Result<(), Closed> {
    if !case.decider.has_nova {
        return closed(Cause::NoCredentials);
    }
    if case.nova.listing.is_none() {
        return closed_with(Cause::AwaitingNova, "no service list yet");
    }
    Ok(())
}

/// The gate `identity`: the host needs a verified fence level, and a Nova service that matches its agent's name.
fn check_identity(case: &Case, _: Verdict) -> Result<String, Closed> {
    let LevelCounts {
        configured,
        verified,
    } = count_levels(case);
    if configured == 0 {
        return closed(Cause::NoFenceDevice);
    }
    let mut detail = format!("{verified} of {configured} fence levels verified");
    for (level, problem) in &case.record.device_problems {
        detail += &format!("; {level}: {}", problem.message);
    }
    if verified == 0 {
        let power_levels = case.devices.levels.iter();
        let wrong = power_levels.filter(|level| case.record.is_wrong(level));
        return if wrong.count() == configured {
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

struct LevelCounts {
    configured: usize,
    verified: usize,
}

/// Counts the host's power levels. A storage level (a Ceph blocklist) counts only if it is the host's only level.
fn count_levels(case: &Case) -> LevelCounts {
    match case.devices.sole_storage() {
        Some(level) => LevelCounts {
            configured: 1,
            verified: usize::from(case.record.is_verified(&level.id, &case.host)),
        },
        None => LevelCounts {
            configured: case.devices.levels.len(),
            verified: case.levels().count(),
        },
    }
}

/// The gate `mass_failure`: closed at the hourly limit of power-offs, or if too many hosts of the cluster have failed.
fn check_mass_failure(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    let ceph_remark = case.ceph_clients.remark();
    if case.exceeds_power_off_limit() {
        let count = case.hourly_count();
        let detail =
            format!("the deciders have powered off {count} hosts within an hour{ceph_remark}");
        return closed_until_ceph_answers(case, Cause::PowerOffLimit, detail);
    }
    // Hosts that failed long before this one do not share its cause, so they count neither as failed nor as in service.
    let peers = &case.peers;
    let failed = peers.failed.saturating_sub(peers.failed_earlier);
    let size = peers.cluster_size.saturating_sub(peers.failed_earlier);
    let allowed = case.policy.failures_allowed(size);
    let detail =
        format!("{failed} of {size} hosts failed or were fenced recently, {allowed} allowed");
    if failed <= allowed && !must_spare_power_off_limit(case, verdict, failed) {
        return Ok(detail);
    }
    // The gate would be closed now. Ended Ceph sessions can still open it, because they are independent evidence of the
    // failure. That applies only if fewer than half of the hosts have failed.
    let is_minority = 2 * failed < size;
    if !is_minority {
        return closed_with(Cause::MassFailure, detail);
    }
    // A host that still runs may have guests that work without a session.
    let is_proven = case.ceph_clients == CephClients::Gone
        || (is_dead_or_off(verdict) && case.ceph_clients.has_no_session());
    if is_proven {
        Ok(detail + ceph_remark)
    } else {
        closed_until_ceph_answers(case, Cause::MassFailure, detail + ceph_remark)
    }
}

/// Whether the fence should wait for the host's Ceph sessions to end, after which it no longer counts against the
/// hourly limit of power-offs. When a rack dies, fencing all its `failed` hosts at once could otherwise use up that
/// limit.
fn must_spare_power_off_limit(case: &Case, verdict: Verdict, failed: usize) -> bool {
    let would_exhaust_limit = failed > 1 && failed >= case.policy.power_offs_per_hour as usize;
    let is_dead_and_awaits_ceph =
        verdict == Verdict::FailedDead && case.ceph_clients == CephClients::Awaited;
    would_exhaust_limit && is_dead_and_awaits_ceph
}

/// Closes a gate that would open if the host's Ceph sessions ended.
///
/// While they may still time out, the cause is `AwaitingCeph`, so that no operator is asked for an approval that may
/// soon be needless. The given `cause` applies once that wait is over, if the fence is already approved, or in
/// `approve` mode.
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

/// The gate `converged_role`: closed if the host may still be part of a quorum, and another host with its role is down.
fn check_converged_role(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    if case.host.roles.is_empty() {
        return Ok("the host has no storage or control role".to_owned());
    }
    if verdict == Verdict::FailedPoweredOff {
        return Ok("the host is already off".to_owned());
    }
    if verdict == Verdict::FailedDead {
        return Ok("the host answers on no network, so it is in no quorum".to_owned());
    }
    if let Some((role, other)) = &case.peers.role_down {
        let detail = format!("{other}, another {role} node, is down");
        return closed_with(Cause::RoleDown, detail);
    }
    let roles = case.host.roles.join(" or ");
    Ok(format!("no other {roles} node is down"))
}

impl Case {
    /// How often the host was fenced within the last day.
    fn recent_fences(&self) -> usize {
        self.record
            .fences
            .iter()
            .filter(|fence| self.timer().is_within(fence.at, FLAPPING_PERIOD))
            .count()
    }
}

/// Whether the verdict rules out that a fence stops a working guest.
fn is_dead_or_off(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::FailedDead | Verdict::FailedPoweredOff)
}

/// The gate `flapping`: closed if the host was fenced `FENCES_MAX` times within `FLAPPING_PERIOD`, unless it is dead or
/// off.
fn check_flapping(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    let count = case.recent_fences();
    let detail = format!("{count} of {FENCES_MAX} automatic fences used in 24 h");
    if count < FENCES_MAX {
        Ok(detail)
    } else if is_dead_or_off(verdict) {
        Ok(format!(
            "fenced {count} times in 24 h, but the host is dead"
        ))
    } else {
        closed_with(Cause::Flapping, detail)
    }
}

/// The gate `foreign_change`: closed if someone else has forced the host's Nova service down, or may have disabled it
/// after the failure began.
fn check_foreign_change(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    require_listing(case)?;
    let Some(history) = &case.nova.history else {
        return Ok("the host has no Nova service".to_owned());
    };
    let service = &history.service;
    let incident = case.incident.as_ref();
    let is_forced_down_by_us = incident.is_some_and(|incident| incident.has_forced_down);
    if service.is_forced_down && !is_forced_down_by_us {
        return closed(Cause::ForcedDown);
    }
    if service.is_enabled_or_auto_disabled()
        || incident.is_some_and(|incident| service.is_disabled_for(incident.id))
    {
        return Ok("no one else disabled its Nova service or forced it down".to_owned());
    }
    let reason = service
        .disabled_reason
        .as_deref()
        .unwrap_or("no reason given");
    // A drill must disable the service itself, so a service that someone else disabled always blocks a drill.
    if verdict == Verdict::Drill || may_be_disabled_after_failure(case, history) {
        let detail = format!("{} ({reason})", Cause::Disabled.summary());
        return closed_with(Cause::Disabled, detail);
    }
    Ok(format!(
        "its Nova service was disabled before any failure ({reason})"
    ))
}

impl Case {
    pub(crate) fn was_disabled_before_failure(&self) -> bool {
        self.nova.history.as_ref().is_some_and(|history| {
            !history.service.is_enabled_or_auto_disabled()
                && !may_be_disabled_after_failure(self, history)
        })
    }
}

/// Whether the service may have been disabled after the failure began, so that someone may be working on the host. Only
/// an upper bound for that time is known.
fn may_be_disabled_after_failure(case: &Case, history: &History) -> bool {
    let failed_at = match &case.incident {
        Some(incident) => Some(incident.failed_at),
        None => case.failure_began_at(),
    };
    match (history.disabled_no_later, failed_at) {
        (Some(disabled_no_later), Some(failed_at)) => disabled_no_later > failed_at,
        _ => false,
    }
}

/// The gate `benefit`: closed unless the fence helps some guest, by an evacuation, by a power cycle, or by ending a
/// migration for which another incident waits.
fn check_benefit(case: &Case, verdict: Verdict) -> Result<String, Closed> {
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
    let detail = describe_impact(case, impact);
    if unblocks_other_incident(verdict, impact) {
        return Ok(format!("{detail}; a migration to it was cut short"));
    }
    // If an evacuation gets no guest running, the fence can still help as the first half of a power cycle, after which
    // the guests start on this host.
    if case.is_evacuation_futile() && is_power_cycle_due(case, verdict, impact) {
        return Ok(format!("{detail}; guests wait for the host's next boot"));
    }
    check_evacuation_helps(case, verdict, impact, detail)
}

/// Whether the fence lets another failed host's guest be evacuated, and stops no guest that still works.
///
/// That guest was being migrated to this host. This host's last report of it blocks its evacuation until this host is
/// fenced.
fn unblocks_other_incident(verdict: Verdict, impact: FenceImpact) -> bool {
    let stops_working_guests = verdict == Verdict::FailedStorage && impact.unaffected > 0;
    impact.incoming > 0 && !stops_working_guests
}

impl Case {
    /// Whether another host is enabled and may have room, or is a reserve that can be enabled.
    fn has_target(&self) -> bool {
        (self.nova.targets > 0 && !self.nova.lacks_room) || self.nova.reserves > 0
    }

    /// Whether the host's instances are known, and an evacuation would get none of its guests running.
    pub(super) fn is_evacuation_futile(&self) -> bool {
        self.impact
            .is_some_and(|impact| impact.recoverable_to_run() == 0 || !self.has_target())
    }

    /// Whether the host's first fence level reports power, or does not answer and has another level behind it.
    pub(crate) fn can_be_cycled(&self) -> bool {
        match self.power {
            Some(power) => power == Power::On,
            None => self.levels().count() > 1,
        }
    }

    /// Whether the silent host has announced a reboot, or seems to boot.
    pub(crate) fn is_booting(&self, verdict: Verdict) -> bool {
        self.host.announcement == Some(Announcement::Reboot) || self.seems_to_boot(verdict)
    }

    /// Whether the host is dead with its power on, and has regained its power, has been reset, or is among the last
    /// to return after most hosts were down.
    pub(super) fn seems_to_boot(&self, verdict: Verdict) -> bool {
        let was_reset = self
            .proven_crash()
            .is_some_and(|kind| kind != CrashKind::Panic);
        let have_most_returned =
            self.peers.is_widespread && 2 * self.peers.failed < self.peers.cluster_size;
        verdict == Verdict::FailedDead
            && self.power == Some(Power::On)
            && (self.powered_at.is_some() || was_reset || have_most_returned)
    }
}

/// Closes the gate `benefit` unless evacuating the host's instances is possible and worth the fence.
fn check_evacuation_helps(
    case: &Case,
    verdict: Verdict,
    impact: FenceImpact,
    detail: String,
) -> Result<String, Closed> {
    if impact.recoverable == 0 {
        let cause = if impact.awaiting_services > 0 {
            Cause::OpenStackUnavailable
        } else if impact.without_rights > 0 {
            Cause::MissingRights
        } else {
            Cause::NothingEvacuable
        };
        return closed_with(cause, detail);
    }
    if !case.has_target() {
        return closed_with(Cause::NoTarget, detail);
    }
    // Moving only stopped instances does not justify cutting a host's power. If the host is already off, the fence
    // costs nothing, so they are moved.
    if impact.recoverable_to_run() == 0 && verdict != Verdict::FailedPoweredOff {
        return closed_with(Cause::NothingRunning, format!("{detail}; none was running"));
    }
    if verdict == Verdict::FailedStorage {
        return weigh_storage_failure(case, impact, detail);
    }
    Ok(detail)
}

impl FenceImpact {
    /// The number of instances that can be evacuated, and should run afterwards.
    pub(crate) fn recoverable_to_run(self) -> usize {
        self.recoverable.saturating_sub(self.stopped)
    }
}

fn describe_impact(case: &Case, impact: FenceImpact) -> String {
    let mut detail = format!(
        "{} of {} instances can be evacuated; target hosts: {}",
        impact.recoverable, impact.instances, case.nova.targets
    );
    if case.nova.reserves > 0 {
        detail += &format!("; reserved hosts: {}", case.nova.reserves);
    }
    if case.nova.lacks_room {
        detail += "; none has room";
    }
    if impact.without_rights > 0 {
        detail += &format!("; without the rights: {}", impact.without_rights);
    }
    if impact.awaiting_services > 0 {
        let count = impact.awaiting_services;
        detail += &format!("; waiting for an OpenStack service: {count}");
    }
    detail
}

/// Whether the host should be fenced and switched on again, for guests that wait for it.
///
/// A host that is off is available at once. One that is silent with its power on may be booting, so it gets the boot
/// time. It is left alone if it is known to be booting, or has no guest that should run.
fn is_power_cycle_due(case: &Case, verdict: Verdict, impact: FenceImpact) -> bool {
    let is_shut_down = case.host.announcement == Some(Announcement::Poweroff);
    if verdict == Verdict::FailedPoweredOff {
        let is_needed = impact.wanted > 0 || case.peers.is_room_needed;
        return is_needed && !is_shut_down;
    }
    let is_down_with_power =
        matches!(verdict, Verdict::FailedDead | Verdict::Hung) && case.can_be_cycled();
    let is_left_alone = is_shut_down || case.is_booting(verdict) || impact.never_stop > 0;
    let has_had_time_to_boot = case
        .failure_began_at()
        .is_some_and(|since| case.timer().observed_for(since) >= BOOT_TIME);
    is_down_with_power && impact.wanted > 0 && !is_left_alone && has_had_time_to_boot
}

/// Weighs the benefit of a fence after a storage failure against its cost: the fence also stops guests that may still
/// be working.
fn weigh_storage_failure(
    case: &Case,
    impact: FenceImpact,
    detail: String,
) -> Result<String, Closed> {
    // `independent` instances do not need the lost storage, so an evacuation does not rescue them.
    let rescued = impact
        .recoverable_to_run()
        .saturating_sub(impact.independent);
    if impact.unaffected == 0 {
        if rescued == 0 {
            let detail = format!("{detail}; none needs the lost storage");
            return closed_with(Cause::NothingAffected, detail);
        }
        return Ok(detail);
    }
    let mut detail = format!(
        "{detail}; running guests that may not need the lost storage: {}",
        impact.unaffected
    );
    if impact.never_stop > 0 {
        detail += &format!(", of which {} must never be stopped", impact.never_stop);
    } else if rescued > impact.unaffected {
        // The fence does more good than harm, so an operator gets only a limited time to decide.
        let failed_for = case
            .timer()
            .observed_for(case.failure_began_at().unwrap_or(case.at));
        let time_to_decide = case.policy.grace + case.policy.benefit_wait;
        let wait = time_to_decide.saturating_sub(failed_for);
        if wait.is_zero() {
            return Ok(format!("{detail}; more are recovered than stopped"));
        }
        let seconds_rounded_up = wait.as_secs() + 1;
        detail += &format!("; proceeds without approval in {seconds_rounded_up} s");
    }
    closed_with(Cause::UnaffectedGuests, detail)
}

/// The gate `operator`: closed by the stop file, a pause or `approve` mode, if the host may still be working, or if
/// its readings could be forged.
fn check_operator(case: &Case, verdict: Verdict) -> Result<String, Closed> {
    if case.decider.is_stopped {
        return closed(Cause::StopFile);
    }
    if let Some(pause) = &case.pause {
        return closed_with(Cause::Paused, pause.describe());
    }
    check_host_cannot_be_working(case, verdict)?;
    if case.host.uses_shared_secret {
        return closed(Cause::SharedSecret);
    }
    match case.mode() {
        Mode::Approve => closed(Cause::ApproveMode),
        Mode::Observe | Mode::Auto if case.ceph_clients == CephClients::Gone => Ok(format!(
            "the mode and the evidence need no approval{}",
            case.ceph_clients.remark()
        )),
        Mode::Observe | Mode::Auto => Ok("the mode and the evidence need no approval".to_owned()),
    }
}

/// Fails if the host may still be working, so that its fence needs approval.
fn check_host_cannot_be_working(case: &Case, verdict: Verdict) -> Result<(), Closed> {
    match verdict {
        Verdict::FailedPoweredOff => Ok(()),
        Verdict::FailedStorage if case.devices.sole_storage().is_some() => {
            closed(Cause::NoPowerLevel)
        }
        Verdict::FailedStorage => Ok(()),
        Verdict::FailedDead | Verdict::Hung if case.host.is_agent_stopped => {
            closed(Cause::AgentStopped)
        }
        Verdict::FailedDead => check_dead(case),
        Verdict::Hung => check_hung(case),
        _ => check_suspected_duplicates(case),
    }
}

/// Fails if a host that looks dead may still be working: too few observers confirm the failure, it still has a Ceph
/// session, or no observer finds it unreachable on the storage network.
fn check_dead(case: &Case) -> Result<(), Closed> {
    let observers = case.unreachable_since().len();
    let required = case.observers_required();
    // An observer that is silent itself does not contradict the other. The host gets the long grace period instead.
    if observers < required && !case.has_lost_an_observer() {
        let detail =
            format!("only {observers} of {required} required observers confirm the failure");
        return closed_with(Cause::TooFewObservers, detail);
    }
    if case.has_live_ceph_client() {
        return closed(Cause::CephClientAlive);
    }
    let is_unreachable_on_storage = case.host.probes.iter().any(|probe| {
        matches!(
            probe.result,
            ProbeResult::Down {
                on_storage: true,
                ..
            }
        )
    });
    if !is_unreachable_on_storage {
        return closed(Cause::NoStorageObserver);
    }
    Ok(())
}

/// Checks a host whose verdict is not a failure. Such a host is fenced only because it may run guests that belong
/// elsewhere. Closes the gate while that is only suspected, and no second copy has been seen running.
fn check_suspected_duplicates(case: &Case) -> Result<(), Closed> {
    if case.has_duplicates() && !case.has_second_copy() {
        return closed(Cause::CopyUnseen);
    }
    Ok(())
}

/// Fails unless the hung host is gone from Ceph, or `fence_hung_hosts` is set and a storage level is not its only
/// level.
fn check_hung(case: &Case) -> Result<(), Closed> {
    // Every guest had a Ceph session and all have ended, so the guests have stopped working. The fence then needs no
    // approval, even if the host has no power level.
    if case.ceph_clients == CephClients::Gone {
        return Ok(());
    }
    let can_only_blocklist = case.devices.sole_storage().is_some();
    if case.policy.fence_hung_hosts && !can_only_blocklist {
        return Ok(());
    }
    let cause = if can_only_blocklist {
        Cause::NoPowerLevel
    } else {
        Cause::Hung
    };
    let detail = format!("{}{}", cause.summary(), case.ceph_clients.remark());
    closed_until_ceph_answers(case, cause, detail)
}
