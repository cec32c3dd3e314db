//! The `recovering` phase: powers a fenced host on and waits until its storage has been stable for the probation
//! period. A host on which guests wait moves on as soon as it is healthy, and spends its probation in `releasing`.

use std::time::Duration;

use super::power::power_on_blocker;
use super::{booting, shared_directory};
use crate::fence::{fencing, storage_fence, unblocking};
use crate::guests::{instance_needs, ledger, reconciler};
use crate::host::wanted;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{Incident, NeedCode, Phase, backoff, seconds};

/// How long a host may take to boot before an operator is notified.
pub(crate) const BOOT_TIMEOUT: Duration = seconds(30 * 60);

/// Powers the host on and waits for its probation period to pass.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.age(incident.phase_since);
    let was_returned = incident.has_forced_down
        && turn.has_rebooted(incident.boot_id.as_ref())
        && turn
            .fresh_service()
            .is_some_and(|it| !it.is_forced_down && !it.is_disabled_for(incident.id));
    if was_returned && (turn.case.host.is_silent() || turn.finding.verdict.is_failure()) {
        // The incident comes from a backup, or someone has returned the host by hand.
        (incident.fence, incident.blocklist, incident.levels_off) = (None, None, Vec::new());
        return turn.fail_again(
            incident,
            "the host was back in service, and has failed again",
        );
    }
    if incident.is_returning_by_itself() {
        if incident.fence.is_some() && turn.case.host.excuse.is_some() {
            return turn.enter(
                incident,
                Phase::Evacuating,
                "not powering on: the host is in maintenance",
            );
        }
        if let Some(why) = booting::interruption(turn, incident) {
            return fencing::repeat(turn, incident, &why);
        }
        // Until nova-compute has cleaned up, only the entries may stand between an old guest and its disks.
        let has_old_guests = turn.host_instances().is_some_and(|it| {
            !it.is_cleaned_up()
                && it
                    .own_guests()
                    .any(|guest| incident.has_moved(&guest.instance))
        });
        if let Some(blocklist) = incident.blocklist.as_ref().filter(|_| has_old_guests) {
            turn.poll_blocklist(&blocklist.cluster, Pace::Urgent(seconds(10)));
            if storage_fence::restore_entries(turn, incident) {
                return;
            }
        }
        instance_needs::list(turn, incident);
    }

    let pace = Pace::Urgent(backoff(waited).min(seconds(10)));
    ledger::survey(turn, Some(incident), pace);
    let host_instances = turn.fresh_host_instances();
    if let Some(host_instances) = host_instances {
        // An owner can start an instance before the probation has ended.
        ledger::enter_guests(turn, incident, host_instances);
    }
    reconciler::advance(turn, incident);
    let blocker =
        host_instances.map(|host_instances| power_on_blocker(turn, incident, host_instances));
    let is_cleaned = host_instances.map(HostInstances::is_cleaned_up);
    let is_safe = blocker == Some(None) && incident.is_queue_harmless();
    // The host was powered on before the request was known, and its nova-compute has not started yet.
    let is_exposed =
        incident.fence.is_none() && incident.blocklist.is_none() && is_cleaned == Some(false);
    if let Some(requests) = incident.queued_requests().filter(|_| is_exposed) {
        return fencing::repeat(turn, incident, &requests);
    }
    // A blocklist does not protect a shared directory.
    let hazard =
        host_instances.and_then(|surveyed| shared_directory::hazard(turn, incident, surveyed));
    if let Some(hazard) = hazard
        && incident.fence.is_none()
    {
        return fencing::repeat(turn, incident, &hazard.description);
    }
    match &blocker {
        Some(Some(blocker)) if incident.fence.is_some() => {
            let why = format!("not powering on: {blocker}");
            return turn.enter(incident, Phase::Evacuating, &why);
        }
        _ if turn.is_in_repair(incident) => {
            return turn.wait("the host's maintenance has not ended");
        }
        _ if is_safe && turn.may_act() => wanted::power_on(turn, incident),
        _ => {}
    }
    let is_stable = turn.has_passed_probation();
    let is_new_boot = incident.boot_id.is_none() || turn.has_rebooted(incident.boot_id.as_ref());
    let extension = turn.probation() - turn.case.policy.recovery_probation;
    let is_overdue = waited >= BOOT_TIMEOUT + extension;
    if let Some(stall) = unblocking::lift(turn, incident, is_stable || is_overdue, is_safe) {
        return turn.need(NeedCode::RecoveryStalled, stall);
    }
    let is_back = turn.case.host.is_healthy()
        && is_new_boot
        && incident.blocklist.is_none()
        && incident.levels_off.is_empty();
    let is_needed = incident.fence.is_none()
        && incident.has_waiting_guests()
        && host_instances.is_some_and(HostInstances::has_no_old_guest);
    if is_back && (is_needed || is_stable && is_cleaned == Some(true)) {
        (incident.fence, incident.is_on_probation) = (None, !is_stable);
        let why = if is_stable {
            "the host has booted and its storage is stable"
        } else {
            "the host has booted, and its guests need not wait for its probation"
        };
        return turn.enter(incident, Phase::Releasing, why);
    }
    let stall = match (is_stable, is_new_boot, is_cleaned) {
        (true, true, Some(true)) if incident.blocklist.is_some() => return,

        (true, false, _) => {
            "the host has not rebooted since it failed, so it may still run evacuated guests; reboot it"
        }
        (true, true, Some(false)) => {
            "nova-compute has not cleaned up the evacuated guests; restart it"
        }
        _ if is_overdue => "the host is not back with stable storage; check its power and console",
        _ if incident.has_need(NeedCode::RecoveryStalled) && is_stable => {
            "Nova does not list the host's migrations; check Nova"
        }
        _ => return turn.wait("the host has to boot and pass its probation"),
    };
    turn.need(NeedCode::RecoveryStalled, stall);
}

impl Turn<'_> {
    /// Whether a maintenance holds up a return that no operator has ordered.
    pub(crate) fn is_in_repair(&self, incident: &Incident) -> bool {
        incident.is_returning_by_itself() && self.case.host.is_in_maintenance()
    }
}
