//! Purges a fenced host's RPC queues, so that its nova-compute executes no old request when it returns.
//!
//! A queue is never deleted. A broker member that misses the deletion brings its old log back, and the host then
//! executes requests that it had finished long ago.
//!
//! A purge misses the requests that the broker has delivered to the dead host, until the broker gives that connection
//! up. So the queues are purged again and again, and only a *late* purge proves that a request is gone.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::UtcTime;

use crate::data::timer::after;
use crate::memory::purges::Purge;
use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Action, BLOCKED_MAX, EventKind, Incident, Phase, Queued, ROUTINE_INTERVAL, seconds};

/// How long after a host's death the broker may still hold a request for it. RabbitMQ needs up to three of Nova's
/// heartbeat timeouts, of 60 s by default, and release 4.3 another minute if the host has used a member that is dead.
pub(crate) const REDELIVERY_TIME: Duration = seconds(5 * 60);

impl Incident {
    /// When the latest fence was confirmed. The host's nova-compute has held no connection that began later.
    fn last_fenced_at(&self) -> Option<UtcTime> {
        self.fence.as_ref().map(|fence| fence.at).or(self.fenced_at)
    }

    /// The earliest time at which a purge removes every request.
    pub(crate) fn late_purge_time(&self) -> Option<UtcTime> {
        Some(after(self.last_fenced_at()?, REDELIVERY_TIME))
    }

    /// Since when the host is known to be off. A host that is only blocklisted may take requests at any time.
    fn off_since(&self) -> Option<UtcTime> {
        if self.is_storage_fenced() {
            return None;
        }
        self.fence.as_ref().map(|fence| fence.at)
    }
}

/// Whether an operator's purge could still miss a request that the broker holds for the dead host.
pub(crate) fn is_too_early_to_purge(turn: &Turn<'_>, incident: &Incident) -> bool {
    incident
        .last_fenced_at()
        .is_some_and(|at| !turn.timer.has_passed(at, REDELIVERY_TIME))
}

/// Whether the decider can make a late purge itself, and that purge is not overdue.
pub(crate) fn is_late_purge_expected(turn: &Turn<'_>, incident: &Incident) -> bool {
    let Some(off_since) = incident.off_since() else {
        return false;
    };
    let is_overdue = turn.timer.observed_for(off_since) >= REDELIVERY_TIME + BLOCKED_MAX
        && turn
            .memory
            .purges
            .has_been_needed_for(BLOCKED_MAX, turn.timer);
    purge_action(turn).is_some() && !is_overdue
}

/// Takes in the broker's answer. Call it before the phase can change, which forgets that answer.
pub(crate) fn apply_result(turn: &mut Turn<'_>, incident: &mut Incident) {
    let Some(action) = purge_action(turn) else {
        return;
    };
    let Some(ended) = turn.finished_attempt(&action) else {
        return;
    };
    let result = ended.result.clone();
    turn.memory.attempts.forget(&action);
    let was_failing = turn.memory.purges.is_failing();
    let purge = turn.memory.purges.on_ended(result.is_ok());
    match (result, purge) {
        (Ok(()), Some(purge)) => remove_requests(turn, incident, &purge),
        (Err(failure), _) if !was_failing => {
            let message = format!("the host's queues were not purged, which is retried: {failure}");
            turn.journal(EventKind::ActionFailed, message);
        }
        _ => {}
    }
}

/// Records that a purge has removed the requests for its departures, unless the host may have run meanwhile.
fn remove_requests(turn: &mut Turn<'_>, incident: &mut Incident, purge: &Purge) {
    let has_stayed_off = incident.off_since().is_some_and(|at| at <= purge.sent_at);
    if purge.departures.is_empty() || !has_stayed_off {
        return;
    }
    incident.on_requests_purged(&purge.departures);
    let message = "the host's queues hold no request for the instances that have left";
    turn.journal(EventKind::Instance, message);
}

/// Purges the queues after the fence, every `ROUTINE_INTERVAL` while it lasts, and before the host is switched on.
pub(crate) fn purge(turn: &mut Turn<'_>, incident: &Incident) {
    let now = turn.timer.now;
    let is_needed = !incident.is_queue_harmless();
    turn.memory.purges.set_needed(is_needed, now);

    // An incident from a backup must not cost a host that is in service its requests.
    let is_out_of_service = turn.is_fence_recent() || turn.services.is_forced_down(&turn.case.name);
    let (Some(fence), Some(action)) = (&incident.fence, purge_action(turn)) else {
        return;
    };
    let departures = departures_within_reach(turn, incident);
    if !is_out_of_service || (departures.is_empty() && may_await_resize(turn)) {
        return;
    }

    let occasion = if incident.phase == Phase::Recovering {
        fence.at.max(incident.phase_since)
    } else {
        fence.at
    };
    let purges = &turn.memory.purges;
    let is_new_occasion = purges.sent_at().is_none_or(|at| at < occasion)
        || (!departures.is_empty() && !purges.has_tried(&departures));
    let is_sent = if is_new_occasion {
        turn.send_effect(action, "purging the host's queues")
    } else {
        turn.timer.is_due(purges.sent_at(), ROUTINE_INTERVAL) && turn.repeat_effect(action)
    };
    if is_sent {
        turn.memory.purges.on_sent(Purge {
            sent_at: now,
            departures,
        });
    }
}

/// Returns the departures that may have a request, if a purge that is sent now would remove all of those.
fn departures_within_reach(turn: &Turn<'_>, incident: &Incident) -> BTreeMap<String, u64> {
    // A jump of the clock must not make a purge look late.
    let is_late = incident
        .off_since()
        .is_some_and(|at| turn.timer.observed_for(at) >= REDELIVERY_TIME);
    if !is_late {
        return BTreeMap::new();
    }
    incident
        .departures
        .iter()
        .filter(|(_, departure)| departure.queued != Queued::Nothing)
        .map(|(id, departure)| (id.clone(), departure.migration))
        .collect()
}

/// Whether the queues may hold the next step of a resize, which Nova would never send again.
fn may_await_resize(turn: &Turn<'_>) -> bool {
    turn.host_instances()
        .is_none_or(HostInstances::awaits_resize)
}

fn purge_action(turn: &Turn<'_>) -> Option<Action> {
    Some(Action::PurgeQueues {
        broker: turn.case.verified_broker()?.clone(),
        nova_host: turn.service()?.host.clone(),
    })
}
