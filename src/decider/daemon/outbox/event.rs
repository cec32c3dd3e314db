//! Combines a journal entry with its incident's current state and pending decision.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::{Incident, Mode, NeedCode, NextCommand, Phase, Policy};

use super::cursor::code_of;
use crate::journal::Entry;
use crate::notify::{Event, Kind, Remedy};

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
    let mut needs = incident.needs.iter();
    let need = needs.find(|need| need.code.as_str() == code_of(entry));
    let command = match (kind, incident.phase) {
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
        } => match (accepts_disks, is_queue_purged) {
            (false, false) => "once the host is repaired",
            (false, true) => "once the host is repaired and you have deleted its queue",
            (true, false) => "only after you have saved the original disks",
            (true, true) => {
                "only after you have saved the original disks and deleted the host's queue"
            }
        },
        // A notification has no command with a name that an agent has chosen, and never advises giving up.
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
