//! Converts the records of earlier releases. 0.3 and 0.4 lack a ledger, 0.3 kept some facts only in a message, and 0.6
//! counted a queued stop as harmful.
//!
//! These texts are part of that release's storage format. Do not update them when the current messages change.
//!
//! The *ledger* is an incident's record of a goal for each guest, such as that it must be started. A *hold* is the
//! reason why an instance's evacuation is not requested.

use crate::{Entry, Goal, Hold, Incident, Instance, InstanceState, Phase, Queued, Stored};

const OFF_MESSAGES: [&str; 2] = [
    "reported power off while the host was running; checking again",
    "reports power off while the host is running",
];
const WITHHELD: &str = "not released by the storage fence";
const UNLISTED: &str = "the agent reported this guest, but Nova does not list it";
const NOT_REMOVED: &str = "failed to remove";

/// Fills in the fields that an earlier release did not store, from what it did store.
pub(crate) fn upgrade(stored: &mut Stored) {
    for record in stored.hosts.values_mut() {
        for problem in record.device_problems.values_mut() {
            problem.reports_off |= OFF_MESSAGES.contains(&problem.message.as_str());
        }
    }
    for incident in stored.incidents.values_mut() {
        upgrade_ledger(incident);
        for departure in incident.departures.values_mut() {
            if matches!(&departure.queued, Queued::Request(action) if action == "stop") {
                departure.queued = Queued::Stop;
            }
        }
        if let Some(drain) = &mut incident.drain {
            drain.was_disabled |= drain.drained_at.is_some() || !incident.instances.is_empty();
            drain.is_empty |= incident.phase == Phase::Drained;
        }
        if let Some(blocklist) = &mut incident.blocklist {
            blocklist.has_removal_failed |= incident
                .needs
                .iter()
                .any(|need| need.message.starts_with(NOT_REMOVED));
        }
        for instance in incident.instances.values_mut() {
            if instance.hold.is_none() {
                instance.hold = hold_from_detail(instance);
            }
        }
    }
}

/// Derives why an instance is held back from the message that an earlier release stored for it.
fn hold_from_detail(instance: &Instance) -> Option<Hold> {
    if instance.detail == UNLISTED {
        Some(Hold::Unlisted)
    } else if instance.state == InstanceState::Planned && instance.detail.starts_with(WITHHELD) {
        Some(Hold::Withheld)
    } else {
        None
    }
}

/// Builds the ledger from the instances that were running and those that had been stopped.
fn upgrade_ledger(incident: &mut Incident) {
    let since = incident.phase_since;
    let is_legacy_failover =
        incident.ledger.is_empty() && incident.fenced_at.is_some() && !incident.is_drain();
    if is_legacy_failover {
        for (id, instance) in &mut incident.instances {
            if let Some(goal) = take_goal(instance) {
                let entry = Entry {
                    io_error_at: instance.io_error_at.take(),
                    ..Entry::new(goal, since)
                };
                incident.ledger.insert(id.clone(), entry);
            }
        }
    }

    // Before the fence, only a reboot has stopped the guests that were running.
    let goal = if matches!(incident.phase, Phase::Failed | Phase::Fencing) {
        let has_rebooted = std::mem::take(&mut incident.needs_starts);
        if has_rebooted {
            Goal::Start
        } else {
            Goal::Running
        }
    } else {
        Goal::Start
    };
    for id in std::mem::take(&mut incident.running) {
        incident.ledger.entry(id).or_insert(Entry::new(goal, since));
    }
}

/// Derives an instance's goal from its old flags, and clears them.
fn take_goal(instance: &mut Instance) -> Option<Goal> {
    let needs_start = std::mem::take(&mut instance.needs_start);
    // Release 0.4 stored `was_stopped` in this field.
    let was_stopped = std::mem::take(&mut instance.is_cold);
    let is_requested = instance.requested_at.is_some();
    match instance.state {
        InstanceState::Deleted => None,
        InstanceState::Recovered if was_stopped => Some(Goal::Off),
        InstanceState::Recovered => Some(Goal::Done),
        _ if was_stopped && is_requested => Some(Goal::Stop),
        _ if was_stopped => Some(Goal::Off),
        _ if needs_start || is_requested || instance.destination.is_some() => Some(Goal::Start),
        // The next survey decides, unless the instance is in `running`.
        _ => None,
    }
}
