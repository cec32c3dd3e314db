//! Enables reserved hosts for a failover that lacks room, and reserves them again if nothing landed there.
//!
//! As with InstanceHA, a host is reserved if its service is disabled with `reserved` in the reason.
//!
//! An incident stores a [`Reserve`] for each host that it has asked Nova to enable. It has no `enabled_at` until Nova
//! lists the host as enabled, and `is_released` is set once the incident has finished with that host.

use std::time::Duration;

use crate::memory::targets;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Hold, Incident, Instance, InstanceState as State, Phase, Reserve, Service, between,
    seconds,
};

/// The scheduler may reject a host for this long after Nova first lists it as enabled.
const SCHEDULER_LAG: Duration = seconds(5);

/// How long Nova may take to enable a reserved host before the next one is tried.
const ENABLE_TIMEOUT: Duration = seconds(60);

impl Reserve {
    /// Whether this reserved host is enabled, and the instance has had no chance to land on it. That is so if the
    /// instance entered its present state before the host was enabled, or less than `SCHEDULER_LAG` afterwards.
    pub(crate) fn is_untried_by(&self, instance: &Instance) -> bool {
        let Some(enabled_at) = self.enabled_at else {
            return false;
        };
        // This is zero if the host was enabled only after the instance's last attempt.
        let enabled_before_attempt = between(enabled_at, instance.since);
        !self.is_released && enabled_before_attempt < SCHEDULER_LAG
    }

    /// Whether the incident still waits for Nova to list the host as enabled.
    fn is_being_enabled(&self) -> bool {
        !self.is_released && self.enabled_at.is_none()
    }
}

impl Instance {
    pub(crate) fn lacks_room(&self) -> bool {
        self.state == State::NoCapacity || self.is_planned_with_hold(Some(Hold::NoTarget))
    }

    /// Whether the instance's evacuation is running or will be requested, so that it may still need a reserved host. A
    /// blocked instance counts too: an incident enables each reserved host only once, so it must not give one up early.
    fn is_being_placed(&self) -> bool {
        let is_waiting = self.state == State::Planned && !self.lacks_room();
        is_waiting || self.is_in_flight() || self.will_be_retried()
    }
}

/// Follows the reserved hosts that the incident has asked for, and enables another if instances still lack room.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    // Leave the reserved hosts alone while the incident counts as inherited from a previous leader. A delayed request
    // of that leader could still arrive, and undo what this one does.
    if turn.is_inherited || incident.closed.is_some() || !turn.may_act() {
        return;
    }
    // The list is taken out, because each reserve is updated while the whole incident is read.
    let mut reserves = std::mem::take(&mut incident.reserves);
    for reserve in reserves.iter_mut().filter(|reserve| !reserve.is_released) {
        advance_reserve(turn, incident, reserve);
    }
    // Enable one host at a time: the next only when the instances have tried the previous one.
    let needs_room =
        incident.phase == Phase::Evacuating && incident.any_instance(Instance::lacks_room);
    let may_still_help =
        |reserve: &Reserve| reserve.is_being_enabled() || has_yet_to_try(incident, reserve);
    if needs_room
        && !reserves.iter().any(may_still_help)
        && let Some(next) = enable_next(turn, &reserves)
    {
        reserves.push(next);
    }
    incident.reserves = reserves;
}

/// Whether an instance that lacks room has not been tried on this reserved host.
fn has_yet_to_try(incident: &Incident, reserve: &Reserve) -> bool {
    incident.any_instance(|instance| instance.lacks_room() && reserve.is_untried_by(instance))
}

/// Enables the best reserved host that has neither been `tried` nor has an incident of its own.
fn enable_next(turn: &mut Turn<'_>, tried: &[Reserve]) -> Option<Reserve> {
    let candidates = targets::matching_reserves(
        turn.services.reserves(),
        &turn.facts.hosts,
        &turn.case.host,
        turn.service()?,
    );
    let (name, service) = candidates.into_iter().find(|(name, _)| {
        tried.iter().all(|reserve| reserve.host != **name)
            && !turn.other_incidents.contains_key(*name)
    })?;
    turn.poll_services(Pace::URGENT);
    if !is_listing_fresh(turn) {
        // An older listing may show a host as reserved that no longer is.
        return None;
    }
    let reserve = Reserve {
        host: name.clone(),
        reason: service.disabled_reason.clone()?,
        requested_at: turn.timer.now,
        enabled_at: None,
        is_released: false,
    };
    let is_sent = enable_reserve(turn, &reserve, service);
    is_sent.then_some(reserve)
}

/// Whether Nova's list of services is recent, shows all of the decider's changes, and includes the failed host.
fn is_listing_fresh(turn: &Turn<'_>) -> bool {
    turn.fresh_service().is_some()
}

/// Asks Nova to enable the reserved host's service. Returns whether the request was sent in this step.
fn enable_reserve(turn: &mut Turn<'_>, reserve: &Reserve, service: &Service) -> bool {
    let service = service.id.clone();
    let what = format!("enabling the reserved host {}", reserve.host);
    turn.send_effect_with_retries(Action::Enable { service }, &what)
}

/// Takes one step for a reserved host that the incident has asked for. It first waits until Nova shows the host as
/// enabled. If an instance lands there, the host stays enabled; if it is no longer needed, it is reserved again. Either
/// way, `is_released` is set in the end, which means that the incident has finished with the host.
fn advance_reserve(turn: &mut Turn<'_>, incident: &Incident, reserve: &mut Reserve) {
    let Some(service) = turn.services.of(&reserve.host) else {
        // The service is gone, unless Nova has not been asked yet.
        reserve.is_released = turn.services.listing.is_some();
        return;
    };
    let has_received_instance = all_instances(turn, incident)
        .any(|instance| instance.destination.as_ref() == Some(&service.host));
    // A host that has failed is left to its own incident.
    if has_received_instance || !service.is_up {
        reserve.is_released = true;
        return;
    }
    let was_seen_enabled = reserve.enabled_at.is_some();
    if was_seen_enabled && is_still_needed(turn, incident, reserve) {
        return;
    }

    // The host has yet to be enabled, or is no longer needed. Both take a fresh listing.
    let age = turn.timer.age(reserve.requested_at);
    turn.poll_services(Pace::following(age));
    if !is_listing_fresh(turn) {
        return;
    }
    if !was_seen_enabled {
        await_enabled(turn, reserve, service);
    } else if service.is_enabled {
        reserve_again(turn, reserve, service);
    } else {
        // It is reserved again, or someone else has disabled it.
        reserve.is_released = true;
    }
}

/// The instances of all open incidents. Any of them may land on a host that this incident has enabled.
fn all_instances<'a>(
    turn: &'a Turn<'_>,
    incident: &'a Incident,
) -> impl Iterator<Item = &'a Instance> {
    let incidents = turn.other_incidents.values().chain([incident]);
    incidents.flat_map(|incident| incident.instances.values())
}

/// Whether the incident is still evacuating, and some instance may yet land on the reserved host.
fn is_still_needed(turn: &Turn<'_>, incident: &Incident, reserve: &Reserve) -> bool {
    if incident.phase != Phase::Evacuating {
        return false;
    }
    all_instances(turn, incident).any(Instance::is_being_placed)
        || has_yet_to_try(incident, reserve)
}

/// Repeats the request until Nova lists the host as enabled, for up to `ENABLE_TIMEOUT`.
fn await_enabled(turn: &mut Turn<'_>, reserve: &mut Reserve, service: &Service) {
    let is_in_time = turn.timer.observed_for(reserve.requested_at) < ENABLE_TIMEOUT;
    if service.is_enabled {
        reserve.enabled_at = Some(turn.timer.now);
    } else if service.is_reserved() && is_in_time {
        enable_reserve(turn, reserve, service);
    } else {
        // It is no longer a reserved host, or Nova has not enabled it in time.
        reserve.is_released = true;
    }
}

/// Asks Nova to disable the service with its original reason.
fn reserve_again(turn: &mut Turn<'_>, reserve: &Reserve, service: &Service) {
    let action = Action::Disable {
        service: service.id.clone(),
        reason: reserve.reason.clone(),
    };
    let what = format!(
        "reserving {} again, since nothing landed there",
        reserve.host
    );
    turn.send_effect_with_retries(action, &what);
}
