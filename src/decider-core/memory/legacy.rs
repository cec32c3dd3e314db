//! Converts the records of earlier releases. 0.3 and 0.4 lack a ledger, 0.3 kept some facts only in a message, and 0.6
//! counted a queued stop as harmful.
//!
//! These texts are part of that release's storage format. Do not update them when the current messages change.

use crate::{Entry, Goal, Hold, Incident, InstanceState, Phase, Queued, Stored};

const OFF_MESSAGES: [&str; 2] = [
    "reported power off while the host was running; checking again",
    "reports power off while the host is running",
];
const WITHHELD: &str = "not released by the storage fence";
const UNLISTED: &str = "the agent reported this guest, but Nova does not list it";
const NOT_REMOVED: &str = "failed to remove";

pub(crate) fn upgrade(stored: &mut Stored) {
    let records = stored.hosts.values_mut();
    for problem in records.flat_map(|it| it.device_problems.values_mut()) {
        problem.reports_off |= OFF_MESSAGES.contains(&problem.message.as_str());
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
            let mut messages = incident.needs.iter().map(|need| &need.message);
            blocklist.has_removal_failed |= messages.any(|it| it.starts_with(NOT_REMOVED));
        }
        for one in incident.instances.values_mut() {
            let is_planned = one.state == InstanceState::Planned;
            one.hold = one.hold.or(match one.detail.as_str() {
                UNLISTED => Some(Hold::Unlisted),
                text if is_planned && text.starts_with(WITHHELD) => Some(Hold::Withheld),
                _ => None,
            });
        }
    }
}

/// Builds the ledger from the instances that were running and those that had been stopped.
fn upgrade_ledger(incident: &mut Incident) {
    let (since, is_drain) = (incident.phase_since, incident.is_drain());
    let is_legacy = incident.ledger.is_empty() && incident.fenced_at.is_some() && !is_drain;
    for (id, one) in incident.instances.iter_mut().filter(|_| is_legacy) {
        let is_due = std::mem::take(&mut one.needs_start)
            || one.requested_at.is_some()
            || one.destination.is_some();
        let goal = match (std::mem::take(&mut one.is_cold), one.state) {
            (_, InstanceState::Deleted) => continue,
            (true, InstanceState::Recovered) => Goal::Off,
            (true, _) if one.requested_at.is_some() => Goal::Stop,
            (true, _) => Goal::Off,
            (false, InstanceState::Recovered) => Goal::Done,
            (false, _) if is_due => Goal::Start,
            // The next survey decides, unless the instance is in `running`.
            (false, _) => continue,
        };
        let entry = Entry {
            io_error_at: one.io_error_at.take(),
            ..Entry::new(goal, since)
        };
        incident.ledger.insert(id.clone(), entry);
    }
    let is_undisturbed = matches!(incident.phase, Phase::Failed | Phase::Fencing)
        && !std::mem::take(&mut incident.needs_starts);
    let goal = if is_undisturbed {
        Goal::Running
    } else {
        Goal::Start
    };
    for id in std::mem::take(&mut incident.running) {
        incident.ledger.entry(id).or_insert(Entry::new(goal, since));
    }
}
