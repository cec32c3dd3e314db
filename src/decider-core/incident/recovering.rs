//! The `recovering` phase: powers a fenced host on and waits until its storage has been stable for the probation
//! period.

use std::time::Duration;

use crate::fence::{fencing, unblocking};
use crate::guests::{instance_needs, ledger, reconciler};
use crate::host::wanted;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{
    FencedBy, Goal, Guest, Incident, Instance, InstanceState, Migration, NeedCode, Phase, Storage,
    backoff, seconds,
};

/// How long a host may take to boot before an operator is notified.
pub(crate) const BOOT_TIMEOUT: Duration = seconds(30 * 60);

/// Timeout for the decider's automatic attempt to bring a host back. The host is then fenced again and the evacuation
/// resumes.
const RETURN_TIMEOUT: Duration = seconds(15 * 60);

impl Incident {
    /// Whether the decider is trying to bring the host back for instances that can run nowhere else.
    pub(crate) fn is_returning_stranded(&self) -> bool {
        self.phase == Phase::Recovering && self.tried_return_at == Some(self.phase_since)
    }
}

/// Powers the host on if all remaining instances can run on no other host. This is tried only once per incident.
pub(crate) fn return_if_stranded(turn: &mut Turn<'_>, incident: &mut Incident) {
    // Skip a fence that an operator confirmed, because that operator may be working on the machine.
    let fence = incident
        .fence
        .as_ref()
        .filter(|it| matches!(it.by, FencedBy::Level(_)));
    let delay = fence.zip(turn.case.policy.return_stranded_after);
    let is_due = delay.is_some_and(|(fence, delay)| turn.timer.held(fence.at) >= delay)
        && incident.phase == Phase::Evacuating
        && incident.tried_return_at.is_none()
        && incident.is_queue_harmless()
        && turn.case.host.excuse.is_none()
        && turn.may_act();
    let is_stranded = |it: &Instance| it.state == InstanceState::Ineligible || it.lacks_room();
    let left = || incident.instances.values().filter(|one| !one.is_settled());
    let is_wanted = incident
        .instances
        .iter()
        .any(|(id, one)| !one.is_settled() && incident.goal(id) == Some(Goal::Start));
    if !is_due || !is_wanted || !left().all(is_stranded) {
        return;
    }
    if turn
        .fresh_host_instances()
        .is_some_and(|it| power_on_blocker(incident, it).is_none())
        && !would_start_copies(turn, incident)
    {
        incident.tried_return_at = Some(turn.timer.now);
        let why = "the remaining instances can run nowhere else";
        turn.enter(incident, Phase::Recovering, why);
    }
}

/// Whether libvirt may start a guest on boot that has been evacuated. The decider then does not power the host on by
/// itself. A blocklist keeps such a guest from writing.
pub(crate) fn would_start_copies(turn: &mut Turn<'_>, incident: &Incident) -> bool {
    let is_copy = |it: &Guest| {
        it.host == incident.host && it.starts_on_boot && incident.has_moved(&it.instance)
    };
    let would_start = incident.blocklist.is_none()
        && turn
            .memory
            .survey()
            .is_none_or(|it| it.guests.iter().any(is_copy));
    if would_start {
        turn.wait("the host stays off, since libvirt may start evacuated guests when it boots");
    }
    would_start
}

/// Returns why the decider's own attempt to bring the host back should end, so that the evacuation continues.
fn end_of_attempt(turn: &Turn<'_>, incident: &Incident) -> Option<&'static str> {
    let host = &turn.case.host;
    let has_new_target = turn
        .memory
        .targets
        .is_some_and(|it| turn.case.nova.targets > it);
    let can_move =
        incident.any_instance(|it| it.is_held_by(None) || has_new_target && it.lacks_room());
    if turn.timer.age(incident.phase_since) >= RETURN_TIMEOUT && !host.is_healthy() {
        Some("the host has not come back")
    } else {
        (can_move && !host.is_alive() && !turn.requests.has_effect(&incident.host))
            .then_some("the host has not come back yet, and its instances may now run elsewhere")
    }
}

/// Returns the reason why the host must stay off, if any. When nova-compute starts, it destroys the local guests that
/// it believes were evacuated.
pub(crate) fn power_on_blocker(
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    let instances = || incident.instances.values();
    let describe = |row: &Migration| format!("migration {} of {}", row.id, row.instance);
    if let Some(row) = host_instances.open_evacuation() {
        return Some(format!("{} is {}", describe(row), row.status));
    }
    if let Some(Instance { name, .. }) = instances().find(|one| one.is_in_flight()) {
        return Some(format!("the evacuation of {name} is in progress"));
    }
    if let Some(Instance { name, .. }) = instances().find(|one| one.may_have_left_a_disk()) {
        return Some(format!(
            "{name} is not known to have kept its disks, and the host would delete the originals; see --accept-disks"
        ));
    }
    if let Some(requests) = incident.queued_requests() {
        return Some(requests);
    }
    let floor = incident.migration_floor.unwrap_or(0);
    let may_have_copy = |row: &&Migration| {
        let id = &row.instance;
        match incident.instances.get(id) {
            _ if row.status != "failed" || row.id < host_instances.last_evacuation_of(id) => false,
            Some(one) if one.state == InstanceState::Failed => {
                !host_instances.has_no_copy(id, one.since)
            }
            Some(one) if one.state == InstanceState::Deleted => false,
            // Nova may have recorded the successful retry in an earlier migration record.
            Some(one) if one.state == InstanceState::Recovered && row.id <= one.given_up => false,
            _ => row.id > floor,
        }
    };
    let row = host_instances.evacuations().find(may_have_copy)?;
    Some(format!("{} failed, and a copy may run", describe(row)))
}

/// Powers the host on and waits for its probation period to pass.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.age(incident.phase_since);
    if incident.is_returning_stranded() {
        if let Some(why) = end_of_attempt(turn, incident) {
            return fencing::repeat(turn, incident, why);
        }
        instance_needs::list(turn, incident);
    }
    let pace = Pace::Urgent(backoff(waited).min(seconds(10)));
    ledger::survey(turn, Some(incident), pace);
    reconciler::advance(turn, incident);
    let host_instances = turn.fresh_host_instances();
    let blocker = host_instances.map(|host_instances| power_on_blocker(incident, host_instances));
    let is_cleaned = host_instances.map(HostInstances::is_cleaned_up);
    let is_safe = blocker == Some(None) && incident.is_queue_harmless();
    // The host was powered on before the request was known, and its nova-compute has not started yet.
    let is_exposed =
        incident.fence.is_none() && incident.blocklist.is_none() && is_cleaned == Some(false);
    if let Some(requests) = incident.queued_requests().filter(|_| is_exposed) {
        return fencing::repeat(turn, incident, &requests);
    }
    match &blocker {
        Some(Some(blocker)) if incident.fence.is_some() => {
            let why = format!("not powering on: {blocker}");
            return turn.enter(incident, Phase::Evacuating, &why);
        }
        _ if is_safe && turn.may_act() => wanted::power_on(turn, incident),
        _ => {}
    }
    let is_stable = matches!(turn.case.host.storage, Storage::Reachable { since }
        if turn.case.host.is_alive() && turn.timer.held(since) >= turn.case.policy.recovery_probation);
    let is_new_boot = incident.boot_id.is_none() || turn.has_rebooted(incident.boot_id.as_ref());
    let is_overdue = waited >= BOOT_TIMEOUT;
    if let Some(stall) = unblocking::lift(turn, incident, is_stable || is_overdue, is_safe) {
        return turn.need(NeedCode::RecoveryStalled, stall);
    }
    let stall = match (is_stable, is_new_boot, is_cleaned) {
        (true, true, Some(true)) if incident.blocklist.is_some() => return,
        (true, true, Some(true)) if incident.levels_off.is_empty() => {
            incident.fence = None;
            let why = "the host has booted and its storage is stable";
            return turn.enter(incident, Phase::Releasing, why);
        }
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
