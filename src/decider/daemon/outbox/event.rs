//! Combines a journal entry with its incident's current state and pending decision.
//!
//! An incident is the record of one host's failure or drain. A need is a reason why it cannot continue without an
//! operator. The remedy of a notification is the `compute-ha` command that the operator should run next.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::{Incident, Mode, NeedCode, NextCommand, Phase, Policy};

use super::cursor::code_of;
use crate::journal::Entry;
use crate::notify::{Event, Kind, Remedy};

/// Returns the mode of the incident's cluster, or the default mode if there is no incident.
pub(super) fn mode_of(incident: Option<&Incident>, policy: &Policy) -> Mode {
    incident.map_or(policy.mode, |incident| policy.mode_of(&incident.cluster))
}

/// Builds the notification event for a journal entry. Only an open incident gets a remedy.
pub(super) fn describe(
    entry: Entry,
    kind: Kind,
    incident: Option<&Incident>,
    policy: &Policy,
) -> Event {
    let open = incident.filter(|incident| incident.closed.is_none());
    Event {
        id: entry.id,
        at: entry.at,
        kind,
        incident: entry.incident.unwrap_or_default(),
        mode: mode_of(incident, policy),
        cluster: incident.map(|incident| incident.cluster.clone()),
        verdict: incident.map(|incident| incident.verdict),
        state: incident.map(Incident::state),
        remedy: open.and_then(|incident| choose_remedy(&entry, kind, incident)),
        host: entry.host,
        message: entry.message,
    }
}

/// Returns the command that the operator should run, and when.
fn choose_remedy(entry: &Entry, kind: Kind, incident: &Incident) -> Option<Remedy> {
    // The need that the entry reports, if the incident still has it.
    let need = incident
        .needs
        .iter()
        .find(|need| need.code.as_str() == code_of(entry));
    let command = match (kind, incident.phase) {
        // The host can return to service, provided that the incident is still in the phase that the entry reports.
        (Kind::Evacuated, Phase::Evacuated) | (Kind::Drained, Phase::Drained) => {
            incident.return_command()?
        }
        (Kind::NeedsOperator, _) => incident.command_for(need?)?,
        _ => return None,
    };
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
        // A notification never suggests a command that contains a name chosen by a host's agent, nor one that gives up.
        NextCommand::ConfirmIdentity
        | NextCommand::RetryDrain
        | NextCommand::EndDrain
        | NextCommand::Abandon => return None,
    };
    Some(Remedy {
        condition,
        command: command.line(incident.id, "HOST"),
    })
}

/// Returns when to run the command that returns a failed host to service. The arguments are that command's flags.
fn recovery_condition(accepts_disks: bool, is_queue_purged: bool) -> &'static str {
    if accepts_disks && is_queue_purged {
        "only after you have saved the original disks and deleted the host's queue"
    } else if accepts_disks {
        "only after you have saved the original disks"
    } else if is_queue_purged {
        "once the host is repaired and you have deleted its queue"
    } else {
        "once the host is repaired"
    }
}
