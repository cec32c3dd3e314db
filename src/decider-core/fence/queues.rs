//! Deletes a fenced host's RPC queues, so that its nova-compute executes no old request when it returns.
//!
//! Nova's later requests for the host have no route and are dropped, until nova-compute declares its queues again. It
//! does so only after it has removed the evacuated guests. For a host that is off, one deletion is therefore enough.

use std::time::Duration;

use ha_model::UtcTime;

use crate::turn::Turn;
use crate::{Action, Incident, Phase, Timer, seconds};

/// How long the evacuations wait for the deletion. Only the host's return depends on it.
const DELETION_WAIT: Duration = seconds(5);

impl Incident {
    /// Whether the deletion that follows the first fence is outstanding, and still worth waiting for.
    pub(crate) fn awaits_queue_deletion(&self, timer: Timer) -> bool {
        let is_recent = |due_at: UtcTime| timer.age(due_at) < DELETION_WAIT;
        !self.are_queues_deleted && self.queues_due_at.is_some_and(is_recent)
    }
}

/// Makes a deletion due, if the host has a verified broker.
pub(crate) fn require_deletion(turn: &Turn<'_>, incident: &mut Incident) {
    if turn.case.verified_broker().is_some() {
        incident.require_queue_deletion(turn.timer.now);
    }
}

/// Records a deletion that the broker has confirmed. Call it before the phase can change, which forgets the reply.
pub(crate) fn apply_result(turn: &mut Turn<'_>, incident: &mut Incident) {
    let Some(due_at) = incident.queues_due_at else {
        return;
    };
    if let Some(action) = deletion(turn)
        && let Some(ended) = turn.finished_attempt(&action)
        && ended.result.is_ok()
    {
        if ended.sent_at >= due_at {
            incident.note_queues_deleted();
        }
        turn.memory.attempts.forget(&action);
    }
}

/// Sends the deletion that is due, and repeats it for as long as it matters.
pub(crate) fn delete(turn: &mut Turn<'_>, incident: &mut Incident) {
    // The host is starting or back, and its queue holds only requests for its own instances.
    let is_needless = incident.fence.is_none() && incident.departures.is_empty();
    if is_needless || incident.phase == Phase::Releasing {
        incident.cancel_queue_deletion();
    }
    // An incident from a backup must not cost a host that is in service its requests.
    let is_out_of_service = turn.is_fence_recent() || turn.services.is_forced_down(&turn.case.name);
    if incident.queues_due_at.is_some()
        && is_out_of_service
        && let Some(action) = deletion(turn)
    {
        turn.send_effect_with_retries(action, "deleting the host's queues");
    }
}

fn deletion(turn: &Turn<'_>) -> Option<Action> {
    Some(Action::DeleteQueues {
        broker: turn.case.verified_broker()?.clone(),
        nova_host: turn.service()?.host.clone(),
    })
}
