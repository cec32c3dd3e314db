//! Combines a journal entry with its incident's current state and pending decision.
//!
//! The remedy of a notification is the `compute-ha` command that the operator should run next.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::{Incident, Mode, Need, NeedCode, NextCommand, Phase, Policy};

use super::cursor::message_code;
use super::urgency;
use crate::journal::Entry;
use crate::notify::{Event, Kind, OutageTotals, Remedy};

/// Returns the mode of the incident's cluster, or the default mode if there is no incident.
pub(super) fn mode_of(incident: Option<&Incident>, policy: &Policy) -> Mode {
    incident.map_or(policy.mode, |incident| policy.mode_of(&incident.cluster))
}

/// Builds the notification event for a journal entry, without its guests. Only an open incident gets a remedy.
pub(super) fn describe(
    entry: Entry,
    kind: Kind,
    incident: Option<&Incident>,
    policy: &Policy,
    dashboard_url: Option<&str>,
) -> Event {
    let remedy = match incident {
        Some(incident) if incident.closed.is_none() => choose_remedy(&entry, kind, incident),
        _ => None,
    };
    let mode = mode_of(incident, policy);
    let (severity, action) = urgency::of(kind, message_code(&entry), incident, mode);
    let is_about_incident = !matches!(kind, Kind::Crash | Kind::Duplicate);
    let next = incident
        .and_then(|incident| urgency::next_step(incident, mode, policy.grace.as_secs_f64()));
    let page = dashboard_url.zip(entry.incident);
    Event {
        id: entry.id,
        at: entry.at,
        kind,
        // The ID 0 stands for no incident.
        incident: entry.incident.unwrap_or_default(),
        severity,
        action,
        mode,
        next: if is_about_incident { next } else { None },
        url: page.map(|(url, id)| format!("{}/incidents/{id}", url.trim_end_matches('/'))),
        guests: BTreeMap::new(),
        cluster: incident.map(|incident| incident.cluster.clone()),
        verdict: incident.map(|incident| incident.verdict),
        state: incident.map(Incident::state),
        remedy,
        outage_totals: OutageTotals::default(),
        outages: Vec::new(),
        host: entry.host,
        message: entry.message,
    }
}

/// Returns the command that the operator should run, and when.
fn choose_remedy(entry: &Entry, kind: Kind, incident: &Incident) -> Option<Remedy> {
    // The incident may have moved on since the entry was written, and then no longer has the entry's need.
    let need = incident
        .needs
        .iter()
        .find(|need| need.code.as_str() == message_code(entry));
    let command = choose_command(kind, incident, need)?;
    let condition = describe_when_to_run(command, incident, need)?;
    Some(Remedy {
        condition,
        // No command that gets this far takes a host name, so the placeholder is never shown.
        command: command.line(incident.id, "HOST"),
    })
}

/// Returns the command that answers a notification, or None if there is nothing for the operator to do.
fn choose_command(kind: Kind, incident: &Incident, need: Option<&Need>) -> Option<NextCommand> {
    match (kind, need) {
        // The host can return to service, provided that the incident is still in the phase that the entry reports.
        (Kind::Evacuated, _) if incident.phase == Phase::Evacuated => incident.return_command(),
        (Kind::Drained, _) if incident.phase == Phase::Drained => incident.return_command(),
        (Kind::NeedsOperator, Some(need)) => incident.command_for(need),
        _ => None,
    }
}

/// Returns the phrase that explains when or why to run the command, or None if the command must not be suggested.
fn describe_when_to_run(
    command: NextCommand,
    incident: &Incident,
    need: Option<&Need>,
) -> Option<&'static str> {
    let condition = match command {
        NextCommand::ApproveFence => "to power the host off and evacuate it",
        NextCommand::ApproveDrain => "to drain the host",
        NextCommand::ConfirmOff => "only after you have seen that the host is off",
        NextCommand::RetryEvacuations => match need?.code {
            NeedCode::Approval => "to evacuate them once more",
            NeedCode::NoCapacity => "once there is capacity",
            NeedCode::EvacuationFailed => "once the cause is fixed and no copy runs",
            NeedCode::EvacuationUnanswered => "once Nova has no backlog",
            _ => "once the cause is fixed",
        },
        NextCommand::Recover { .. } if incident.is_draining() => {
            "once the host is ready for service"
        }
        NextCommand::Recover {
            accepts_disks,
            is_queue_purged,
        } => recovery_condition(accepts_disks, is_queue_purged),
        // These commands contain the host's name. Its agent chooses that name, so a notification does not suggest them.
        NextCommand::ConfirmIdentity | NextCommand::RetryDrain | NextCommand::EndDrain => {
            return None;
        }
        // A notification never suggests giving up.
        NextCommand::Abandon => return None,
    };
    Some(condition)
}

/// Returns when to run the command that returns a failed host to service. The arguments are that command's flags.
fn recovery_condition(accepts_disks: bool, is_queue_purged: bool) -> &'static str {
    if accepts_disks && is_queue_purged {
        "only after you have saved the original disks and purged the host's queue"
    } else if accepts_disks {
        "only after you have saved the original disks"
    } else if is_queue_purged {
        "once the host is repaired and you have purged its queue"
    } else {
        "once the host is repaired"
    }
}
