//! Derives whether a fenced host should have power.
//!
//! | the host | is on if |
//! |---|---|
//! | boots by itself | nothing is a reason to keep it off |
//! | was switched off by the decider | the same, and a guest needs it or `return_fenced_after` has passed |
//! | was found off | the same, and a guest needs it and `return_stranded_after` has passed |
//!
//! The reasons are an open evacuation, a copy that could start, a disk that the boot could delete, and an
//! operator's word. `booting` watches the host from there.

use std::time::Duration;

use super::shared_directory;
use crate::fence::fencing;
use crate::guests::connections;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{
    Entry, Goal, Guest, Hold, Incident, Instance, InstanceState, Migration, Phase, Power, between,
    seconds,
};

/// How long a power-on waits for a guest that may be about to leave: for a reserved host to make room, or for a
/// migration's destination to list its guests. Nothing is evacuated during the boot.
const PLACING_WAIT: Duration = seconds(75);

impl Incident {
    /// Whether the host is returning without a command, so that the decider may also end that return.
    pub(crate) fn is_returning_by_itself(&self) -> bool {
        self.phase == Phase::Recovering && self.tried_return_at == Some(self.phase_since)
    }

    /// Whether a guest that should run has not left the host.
    pub(crate) fn has_waiting_guests(&self) -> bool {
        self.ledger
            .iter()
            .any(|(id, it)| it.goal == Goal::Start && !self.has_moved(id))
    }
}

impl Instance {
    /// Whether no other host can take the instance for now.
    pub(crate) fn is_stranded(&self) -> bool {
        match self.state {
            InstanceState::Ineligible
            | InstanceState::OptedOut
            | InstanceState::NoCapacity
            | InstanceState::Refused => true,
            InstanceState::Failed => !self.will_be_retried(),
            InstanceState::Planned => matches!(self.hold, Some(Hold::NoTarget | Hold::Repeated)),
            _ => false,
        }
    }
}

/// Updates [`Incident::is_boot_safe`] and [`Incident::must_stay_off`], if Nova has answered.
pub(crate) fn assess_boot(turn: &Turn<'_>, incident: &mut Incident) {
    if let Some(host_instances) = turn.host_instances() {
        incident.is_boot_safe = is_boot_safe(turn, incident, host_instances);
        incident.must_stay_off =
            !incident.is_boot_safe && firm_blocker(turn, incident, host_instances).is_some();
    }
}

/// Records when the host was found off, and whether Nova has evacuated it.
pub(crate) fn track(turn: &mut Turn<'_>, incident: &mut Incident) {
    if let Some(host_instances) = turn.host_instances() {
        turn.memory.is_evacuated = !host_instances.is_cleaned_up();
    }
    // A new leader has not seen the BMC fail, but that is why the host was blocklisted.
    let is_new_leader = turn.memory.since == turn.timer.now;
    turn.memory.was_unpowered |=
        is_new_leader && incident.is_storage_fenced() && !turn.case.host.responds();
    match turn.case.power {
        Some(Power::Off) if incident.phase != Phase::Recovering => {
            incident.found_off_at.get_or_insert(turn.timer.now);
        }
        Some(Power::On) => {
            incident.found_off_at = None;
            // Someone may have switched the host on just before the `off` arrived.
            incident.is_switched_off |= turn.is_powering_off();
        }
        _ if turn.case.host.is_alive() => incident.found_off_at = None,
        _ => {}
    }
}

/// Whether a fenced host shows that it is starting, or has started.
pub(crate) fn is_starting(turn: &Turn<'_>, incident: &Incident) -> bool {
    if !incident.is_storage_fenced() || turn.case.host.is_alive() {
        return fencing::evidence_of_running(turn, incident).is_some();
    }
    // A blocklisted host may have been running all along, so instances that can leave do not wait for its boot.
    let can_leave = |it: &Instance| it.is_held_by(None) || it.is_held_by(Some(Hold::Withheld));
    turn.memory.powered_at.is_some()
        && !incident.instances.is_empty()
        && !incident.any_instance(can_leave)
}

/// Lets a fenced host that is starting recover, unless it must be off. Returns whether it does.
pub(crate) fn leave_on(turn: &mut Turn<'_>, incident: &mut Incident) -> bool {
    // A host that someone has returned to service has nothing to recover from.
    let is_out_of_service = incident.phase == Phase::Fenced
        || turn.service().is_none()
        || turn.services.is_forced_down(&turn.case.name);
    assess_boot(turn, incident);
    let may_stay_on = incident.drill.is_none()
        && is_out_of_service
        && incident.is_boot_safe
        && !runs_old_boot(turn, incident)
        && !runs_stray_guest(turn, incident)
        && turn.case.misplaced == 0;
    if may_stay_on {
        (incident.fence, incident.is_switched_off) = (None, false);
        // The host may be running on only some of its outlets.
        incident
            .levels_off
            .retain(|it| turn.case.devices.external.contains(it));
        begin_return(
            turn,
            incident,
            "the host is starting, and nothing requires it to be off",
        );
    }
    may_stay_on
}

/// Whether the host reports from the boot in which it was fenced, and so may still have its old guests.
pub(crate) fn runs_old_boot(turn: &Turn<'_>, incident: &Incident) -> bool {
    // A blocklisted host may have rebooted before its entries were restored.
    let is_repaired = turn.case.host.is_healthy()
        && incident
            .blocklist
            .as_ref()
            .is_some_and(|it| turn.has_rebooted(it.boot_id.as_ref()));
    turn.case.host.is_alive() && !turn.has_booted_since_fence(incident) && !is_repaired
}

/// Begins to power a fenced host on if it is wanted, and nothing requires it to be off.
pub(crate) fn return_if_wanted(turn: &mut Turn<'_>, incident: &mut Incident) {
    if !incident.is_evacuating() || !turn.may_act() || turn.case.host.excuse.is_some() {
        return;
    }
    let is_scheduled = has_rested(turn, incident, turn.case.policy.auto_recover_after);
    let demand = demand(turn, incident);
    let Some(host_instances) = turn
        .host_instances()
        .filter(|_| is_scheduled || demand.is_some())
    else {
        return;
    };
    if starts_copies(incident, host_instances) {
        turn.wait(
            "the host stays off, since libvirt may start guests of other hosts when it boots",
        );
    }
    match demand {
        _ if !is_boot_safe(turn, incident, host_instances) => {}
        Some(why) => begin_return(turn, incident, why),
        None => turn.enter(incident, Phase::Recovering, "automatic recovery is due"),
    }
}

fn begin_return(turn: &mut Turn<'_>, incident: &mut Incident, why: &str) {
    incident.returns += 1;
    incident.tried_return_at = Some(turn.timer.now);
    turn.enter(incident, Phase::Recovering, why);
}

fn has_rested(turn: &Turn<'_>, incident: &Incident, period: Option<Duration>) -> bool {
    incident.phase == Phase::Evacuated
        && period.is_some_and(|it| turn.timer.held(incident.phase_since) >= it)
}

/// Returns why a host that is off should be powered on now.
fn demand(turn: &Turn<'_>, incident: &Incident) -> Option<&'static str> {
    let (policy, fence) = (&turn.case.policy, incident.fence.as_ref()?);
    // An operator who has confirmed the fence may be working on the machine.
    if incident.is_confirmed_by_operator()
        || incident.is_storage_fenced()
            && (turn.case.power != Some(Power::Off) || turn.is_powering_off())
    {
        return None;
    }
    // The wait counts from the fence, unless the host was found off after it, or a gate has delayed it.
    let found_off_at = incident
        .found_off_at
        .filter(|at| *at > fence.at || between(*at, fence.at) > fencing::CONFIRM_TIMEOUT);
    let off_for = turn.timer.held(found_off_at.unwrap_or(fence.at));
    let is_available = policy
        .return_stranded_after
        .is_some_and(|wait| incident.is_switched_off || off_for >= wait)
        && !is_still_placing(turn, incident);
    let is_routine = incident.is_switched_off && policy.auto_recover_after.is_none();
    // An instance whose volumes have left gains nothing from its host, and can only be evacuated.
    let needs_its_host = |(id, instance): (&String, &Instance)| {
        instance.is_stranded() && connections::can_start_at_home(turn, id)
    };
    if is_available && incident.waiting_instances().any(needs_its_host) {
        Some("the remaining instances can run nowhere else")
    } else if is_available && incident.phase == Phase::Evacuated && is_room_needed(turn, incident) {
        Some("the guests of another host need room")
    } else {
        (is_routine && has_rested(turn, incident, policy.return_fenced_after))
            .then_some("automatic recovery is due")
    }
}

/// Whether a guest that should run may be about to leave.
fn is_still_placing(turn: &Turn<'_>, incident: &Incident) -> bool {
    let has_reserve = turn.case.nova.reserves > 0 || !incident.reserves.is_empty();
    let awaits_reserve = has_reserve && turn.timer.age(incident.changed_at()) < PLACING_WAIT;
    let is_just_fenced = incident
        .fence
        .as_ref()
        .is_some_and(|fence| turn.timer.age(fence.at) < PLACING_WAIT);
    let is_outdated = incident.phase == Phase::Evacuating && turn.fresh_host_instances().is_none();
    is_outdated
        || incident.waiting_instances().any(|(_, instance)| {
            instance.is_held_by(None)
                || instance.will_be_retried()
                || (awaits_reserve && instance.lacks_room())
                || (is_just_fenced && instance.is_held_by(Some(Hold::Busy)))
        })
}

/// Whether another failed host of this cluster and cell has guests for which there is no room, and this host
/// would take instances after its return.
pub(crate) fn is_room_needed(turn: &Turn<'_>, incident: &Incident) -> bool {
    let would_be_enabled = turn
        .service()
        .is_some_and(|service| service.is_enabled || service.is_disabled_for(incident.id));
    if !would_be_enabled {
        return false;
    }
    let own = &turn.case.host;
    turn.other_incidents.values().any(|other| {
        let host = turn.facts.hosts.get(&other.host);
        let is_peer = host.is_some_and(|it| {
            !it.is_healthy() && it.cluster == own.cluster && it.hosting.cell == own.hosting.cell
        });
        let has_no_target = other.phase == Phase::Failed
            && turn.case.nova.targets == 0
            && other.ledger.values().any(Entry::should_run);
        is_peer
            && turn.case.nova.reserves == 0
            && (has_no_target || other.waiting_instances().any(|(_, it)| it.lacks_room()))
    })
}

/// Whether the host can boot without an operator's judgement.
fn is_boot_safe(turn: &Turn<'_>, incident: &Incident, host_instances: HostInstances<'_>) -> bool {
    let may_arrive = |instance: &Instance| {
        let was_repeated = instance.unanswered_target.is_some() && instance.destination.is_none();
        instance.state == InstanceState::Unanswered || was_repeated
    };
    power_on_blocker(turn, incident, host_instances).is_none()
        && incident.is_queue_harmless()
        && !starts_copies(incident, host_instances)
        && !incident.any_instance(may_arrive)
}

/// Whether libvirt may start a guest on boot whose instance has left.
pub(crate) fn starts_copies(incident: &Incident, host_instances: HostInstances<'_>) -> bool {
    stray_domains(incident, host_instances).any(|guest| guest.starts_on_boot)
}

/// Whether the host has booted since its fence, is still out of service, and runs a guest whose instance has left. That
/// guest need not run anywhere else yet: its next start would add the second writer.
pub(crate) fn runs_stray_guest(turn: &Turn<'_>, incident: &Incident) -> bool {
    let Some((host_instances, fenced_at)) = turn.fresh_host_instances().zip(incident.fenced_at)
    else {
        return false;
    };
    let has_started =
        |guest: &Guest| guest.is_current && guest.is_active() && guest.since > fenced_at;
    turn.has_booted_since_fence(incident)
        && turn.services.is_forced_down(&turn.case.name)
        && stray_domains(incident, host_instances).any(has_started)
}

/// The host's domains whose instance has left. A blocklist keeps the guests that it has released from writing.
fn stray_domains<'a>(
    incident: &Incident,
    host_instances: HostInstances<'a>,
) -> impl Iterator<Item = &'a Guest> {
    host_instances.own_guests().filter(move |guest| {
        let server = host_instances.server(&guest.instance);
        let has_left = incident.has_moved(&guest.instance)
            || incident.departures.contains_key(&guest.instance)
            || server.is_some_and(|server| !host_instances.is_here(server));
        let blocklist = incident.blocklist.as_ref();
        has_left && !blocklist.is_some_and(|blocklist| blocklist.covers(server, Some(guest)))
    })
}

/// Returns the reason why the host must stay off, if any. When nova-compute starts, it destroys the local guests that
/// it believes were evacuated.
pub(crate) fn power_on_blocker(
    turn: &Turn<'_>,
    incident: &Incident,
    host_instances: HostInstances<'_>,
) -> Option<String> {
    firm_blocker(turn, incident, host_instances).or_else(|| missing_assurance(incident))
}

/// Returns a reason to keep the host off that an option of `recover` lifts.
fn missing_assurance(incident: &Incident) -> Option<String> {
    let mut instances = incident.instances.values();
    match instances.find(|instance| instance.may_have_left_a_disk()) {
        Some(Instance { name, .. }) => Some(format!(
            "{name} is not known to have kept its disks, and the host would delete the originals; see --accept-disks"
        )),
        None => incident.queued_requests(),
    }
}

/// Returns a reason to keep the host off that no command lifts.
fn firm_blocker(
    turn: &Turn<'_>,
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
    if let Some(hazard) = shared_directory::hazard(turn, incident, host_instances) {
        return Some(hazard.description);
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
            // An evacuation is given up only without a copy. Nova may record its retry in an earlier migration.
            Some(one) if row.id <= one.given_up => false,
            _ => row.id > floor,
        }
    };
    let row = host_instances.evacuations().find(may_have_copy)?;
    Some(format!("{} failed, and a copy may run", describe(row)))
}
