//! Converts the stored records of earlier releases when a decider loads them.
//!
//! - 0.3 and 0.4 have no *ledger*, an incident's record of a goal for each guest, such as that it must be started. It
//!   is built from their flags.
//! - 0.3 kept some facts only in the text of a message. They are recovered by matching that text.

use crate::{Entry, Goal, Hold, Incident, Instance, InstanceState, Phase, Stored};

// These texts are part of the old storage format. Do not update them when the current messages change.
const OFF_MESSAGES: [&str; 2] = [
    "reported power off while the host was running; checking again",
    "reports power off while the host is running",
];
const WITHHELD_PREFIX: &str = "not released by the storage fence";
const UNLISTED_MESSAGE: &str = "the agent reported this guest, but Nova does not list it";
const REMOVAL_FAILED_PREFIX: &str = "failed to remove";

/// Fills in the fields that an earlier release did not store, from what it did store.
pub(crate) fn upgrade(stored: &mut Stored) {
    for record in stored.hosts.values_mut() {
        for problem in record.device_problems.values_mut() {
            problem.reports_off |= OFF_MESSAGES.contains(&problem.message.as_str());
        }
    }
    for incident in stored.incidents.values_mut() {
        upgrade_failover_goals(incident);
        upgrade_running_guests(incident);
        upgrade_drain(incident);
        upgrade_from_messages(incident);
    }
}

/// Derives the flags of a drain from how far it has come.
fn upgrade_drain(incident: &mut Incident) {
    let Some(drain) = &mut incident.drain else {
        return;
    };
    // A drain disables the host's Nova service before it moves any instance.
    let has_begun_to_move = drain.drained_at.is_some() || !incident.instances.is_empty();
    if has_begun_to_move {
        drain.was_disabled = true;
    }
    if incident.phase == Phase::Drained {
        drain.is_empty = true;
    }
}

/// Recovers the facts that were stored only as the text of a message.
fn upgrade_from_messages(incident: &mut Incident) {
    let reports_failed_removal = incident
        .needs
        .iter()
        .any(|need| need.message.starts_with(REMOVAL_FAILED_PREFIX));
    if reports_failed_removal && let Some(blocklist) = &mut incident.blocklist {
        blocklist.has_removal_failed = true;
    }
    for instance in incident.instances.values_mut() {
        if instance.hold.is_none() {
            instance.hold = hold_from_detail(instance);
        }
    }
}

/// Derives why an instance is not being evacuated from the message that an earlier release stored for it.
fn hold_from_detail(instance: &Instance) -> Option<Hold> {
    if instance.detail == UNLISTED_MESSAGE {
        Some(Hold::Unlisted)
    } else if instance.state == InstanceState::Planned
        && instance.detail.starts_with(WITHHELD_PREFIX)
    {
        Some(Hold::Withheld)
    } else {
        None
    }
}

/// Builds the ledger of a failover whose host is already fenced from the old flags of its instances, and clears those.
fn upgrade_failover_goals(incident: &mut Incident) {
    let is_legacy_failover =
        incident.ledger.is_empty() && incident.fenced_at.is_some() && !incident.is_drain();
    if !is_legacy_failover {
        return;
    }
    for (id, instance) in &mut incident.instances {
        if let Some(goal) = goal_from_old_flags(instance) {
            let entry = Entry {
                io_error_at: instance.io_error_at.take(),
                ..Entry::new(goal, incident.phase_since)
            };
            incident.ledger.insert(id.clone(), entry);
        }
        instance.needs_start = false;
        instance.is_cold = false;
    }
}

/// Returns the goal that an instance's old flags stand for; None if it is deleted, or the flags show no goal.
fn goal_from_old_flags(instance: &Instance) -> Option<Goal> {
    if instance.state == InstanceState::Deleted {
        return None;
    }
    let is_recovered = instance.state == InstanceState::Recovered;
    let was_evacuation_requested = instance.requested_at.is_some();
    // Release 0.4 stored `was_stopped` in this field.
    let was_stopped = instance.is_cold;
    if was_stopped {
        // An evacuation that is still under way may start the guest, which then has to be stopped again.
        let may_get_started = was_evacuation_requested && !is_recovered;
        Some(if may_get_started {
            Goal::Stop
        } else {
            Goal::Off
        })
    } else if is_recovered {
        Some(Goal::Done)
    } else if instance.needs_start || was_evacuation_requested || instance.destination.is_some() {
        Some(Goal::Start)
    } else {
        None
    }
}

/// Moves the old list of the guests that were running into the ledger. A guest that already has a goal keeps it.
fn upgrade_running_guests(incident: &mut Incident) {
    // A fence stops these guests. Before the fence they still run, unless the host has rebooted.
    let is_before_fence = matches!(incident.phase, Phase::Failed | Phase::Fencing);
    let has_rebooted = incident.needs_starts;
    let goal = if is_before_fence && !has_rebooted {
        Goal::Running
    } else {
        Goal::Start
    };
    if is_before_fence {
        incident.needs_starts = false;
    }
    let since = incident.phase_since;
    for id in std::mem::take(&mut incident.running) {
        incident.ledger.entry(id).or_insert(Entry::new(goal, since));
    }
}
