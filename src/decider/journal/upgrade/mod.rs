//! Parses the stored records of hosts and incidents, and converts those of earlier releases.
//!
//! - 0.3 and 0.4 have no ledger. It is built from their flags.
//! - 0.3 kept some facts only in the text of a message. They are recovered by matching that text.
//! - 0.4 marked the decider's own maintenance in the drain, and not in the host's record.
//! - 0.8 read no action history if it meant to delete the host's queues, and did not record why a host is off.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{
    Entry, Goal, Hold, HostRecord, Incident, Instance, InstanceState, OffCause, Phase, Queued,
    Stored, Verdict, Write,
};
use ha_model::UtcTime;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

// These texts are part of the old storage format. Do not update them when the current messages change.
const OFF_MESSAGES: [&str; 2] = [
    "reported power off while the host was running; checking again",
    "reports power off while the host is running",
];
const WITHHELD_PREFIX: &str = "not released by the storage fence";
const UNLISTED_MESSAGE: &str = "the agent reported this guest, but Nova does not list it";
const REMOVAL_FAILED_PREFIX: &str = "failed to remove";

/// An incident in today's form.
pub(super) struct ParsedIncident {
    pub(super) incident: Incident,
    is_converted: bool,
    has_set_maintenance: bool,
}

/// The fields that only the incidents of earlier releases use.
#[derive(Default, Deserialize)]
#[serde(default)]
struct OldIncident {
    /// Every later record has it.
    ledger: Option<IgnoredAny>,
    /// The guests that were running when the host failed.
    running: BTreeSet<String>,
    /// Whether a reboot has stopped those guests.
    needs_starts: bool,
    drain: Option<OldDrain>,
    instances: BTreeMap<String, OldInstance>,
    /// Present while a deletion of the host's queues was outstanding.
    queues_due_at: Option<IgnoredAny>,
    #[serde(rename = "off_cause", deserialize_with = "is_present")]
    has_off_cause: bool,
}

/// Unlike an `Option`, this tells a field that is null from a missing one.
fn is_present<'de, D: Deserializer<'de>>(field: D) -> Result<bool, D::Error> {
    IgnoredAny::deserialize(field).map(|_| true)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OldDrain {
    has_set_maintenance: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OldInstance {
    needs_start: bool,
    was_stopped: bool,
    io_error_at: Option<UtcTime>,
}

pub(super) fn parse_host(json: &str) -> serde_json::Result<HostRecord> {
    let mut record: HostRecord = serde_json::from_str(json)?;
    for problem in record.device_problems.values_mut() {
        problem.reports_off |= OFF_MESSAGES.contains(&problem.message.as_str());
    }
    Ok(record)
}

pub(super) fn parse_incident(json: &str) -> serde_json::Result<ParsedIncident> {
    let mut incident: Incident = serde_json::from_str(json)?;
    let old: OldIncident = serde_json::from_str(json)?;
    let lacks_ledger = old.ledger.is_none();
    if lacks_ledger {
        upgrade_failover_goals(&mut incident, &old);
        upgrade_running_guests(&mut incident, &old);
        upgrade_drain(&mut incident);
        upgrade_from_messages(&mut incident);
    }
    let has_unread_departures = old.queues_due_at.is_some();
    if has_unread_departures {
        for departure in incident.departures.values_mut() {
            departure.queued = Queued::Unknown;
        }
    }
    let lacks_off_cause = !old.has_off_cause && was_switched_off_while_running(&incident);
    if lacks_off_cause {
        incident.off_cause = Some(OffCause::Fence);
    }
    Ok(ParsedIncident {
        incident,
        is_converted: lacks_ledger || has_unread_departures || lacks_off_cause,
        has_set_maintenance: old.drain.is_some_and(|drain| drain.has_set_maintenance),
    })
}

impl ParsedIncident {
    /// Adds the open incident to `stored`, and returns the records that its conversion has changed.
    pub(super) fn add_to(self, stored: &mut Stored) -> Vec<Write> {
        let host = self.incident.host.clone();
        let mut writes = Vec::new();
        if self.has_set_maintenance {
            let record = stored.hosts.entry(host.clone()).or_default();
            record.has_maintenance = true;
            writes.push(Write::Host(host, Box::new(record.clone())));
        }
        if self.is_converted || self.has_set_maintenance {
            writes.push(Write::Incident(Box::new(self.incident.clone())));
        }
        stored.apply(Write::Incident(Box::new(self.incident)));
        writes
    }
}

/// Whether the decider has sent `off` to a host that it had not found off, and has not switched it on since.
fn was_switched_off_while_running(incident: &Incident) -> bool {
    // A return is counted when it begins, which is before its `on`.
    let is_first_fence =
        incident.returns == 0 || (incident.returns == 1 && incident.phase == Phase::Recovering);
    !incident.levels_off.is_empty()
        && incident.verdict != Verdict::FailedPoweredOff
        && is_first_fence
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
    if reports_failed_removal {
        incident.on_blocklist_removal_failed();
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

/// Builds the ledger of a failover whose host is already fenced from the old flags of its instances.
fn upgrade_failover_goals(incident: &mut Incident, old: &OldIncident) {
    if incident.fenced_at.is_none() || incident.is_drain() {
        return;
    }
    for (id, flags) in &old.instances {
        let Some(instance) = incident.instances.get_mut(id) else {
            continue;
        };
        if let Some(goal) = goal_from_old_flags(instance, flags) {
            let entry = Entry {
                io_error_at: flags.io_error_at,
                ..Entry::new(goal, incident.phase_since)
            };
            incident.ledger.insert(id.clone(), entry);
        }
        // It is stored as `was_stopped`, which today has a meaning only in a drain.
        instance.is_cold = false;
    }
}

/// Returns the goal that an instance's old flags stand for; None if it is deleted, or the flags show no goal.
fn goal_from_old_flags(instance: &Instance, flags: &OldInstance) -> Option<Goal> {
    if instance.state == InstanceState::Deleted {
        return None;
    }
    let is_recovered = instance.state == InstanceState::Recovered;
    let was_evacuation_requested = instance.requested_at.is_some();
    if flags.was_stopped {
        // An evacuation that is still under way may start the guest, which then has to be stopped again.
        let may_get_started = was_evacuation_requested && !is_recovered;
        Some(if may_get_started {
            Goal::Stop
        } else {
            Goal::Off
        })
    } else if is_recovered {
        Some(Goal::Done)
    } else if flags.needs_start || was_evacuation_requested || instance.destination.is_some() {
        Some(Goal::Start)
    } else {
        None
    }
}

/// Moves the old list of the guests that were running into the ledger. A guest that already has a goal keeps it.
fn upgrade_running_guests(incident: &mut Incident, old: &OldIncident) {
    // A fence stops these guests. Before the fence they still run, unless the host has rebooted.
    let is_before_fence = matches!(incident.phase, Phase::Failed | Phase::Fencing);
    let has_rebooted = old.needs_starts;
    let goal = if is_before_fence && !has_rebooted {
        Goal::Running
    } else {
        Goal::Start
    };
    let entry = Entry::new(goal, incident.phase_since);
    for id in &old.running {
        incident.ledger.entry(id.clone()).or_insert(entry.clone());
    }
}

#[cfg(test)]
mod tests;
