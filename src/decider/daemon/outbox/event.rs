//! Combines a journal entry with its incident's current state and pending decision.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::{Incident, InstanceState, Mode, NeedCode, Phase, Policy};

use super::cursor::code_of;
use crate::journal::Entry;
use crate::notify::{Event, Kind, Remedy};

pub(super) fn mode_of(incident: Option<&Incident>, policy: &Policy) -> Mode {
    incident.map_or(policy.mode, |incident| policy.mode_of(&incident.cluster))
}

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
        remedy: open.and_then(|incident| remedy(&entry, kind, incident)),
        host: entry.host,
        message: entry.message,
    }
}

/// Builds the command that the operator should run. The command is derived from codes only, because the entry's message
/// can contain text supplied by a tenant.
fn remedy(entry: &Entry, kind: Kind, incident: &Incident) -> Option<Remedy> {
    let mut needs = incident.needs.iter().map(|need| need.code);
    let need = needs.find(|code| code.as_str() == code_of(entry));
    let mut states = incident.instances.values().map(|instance| instance.state);
    let is_refused = states.any(|state| state == InstanceState::Refused);
    let id = incident.id;
    let (approve, recover) = (format!("approve {id}"), format!("recover {id}"));
    let (condition, arguments) = match (kind, need) {
        (Kind::Evacuated, _) if incident.phase == Phase::Evacuated => {
            ("once the host is repaired", recover)
        }
        (Kind::Drained, _) if incident.phase == Phase::Drained => {
            ("once the host is ready for service", recover)
        }
        (Kind::NeedsOperator, Some(code)) => match code {
            NeedCode::Approval if incident.phase == Phase::Evacuating => {
                ("to evacuate them once more", approve)
            }
            NeedCode::Approval if incident.is_draining() => ("to drain the host", approve),
            NeedCode::Approval => ("to power the host off and evacuate it", approve),
            NeedCode::Identity | NeedCode::FenceFailed => (
                "only after you have seen that the host is off",
                format!("confirm-off {id} --reason 'powered off by hand'"),
            ),
            NeedCode::NoCapacity => ("once there is capacity", approve),
            NeedCode::NovaRefuses if is_refused => ("once the cause is fixed", approve),
            NeedCode::EvacuationFailed => ("once the cause is fixed and no copy runs", approve),
            NeedCode::EvacuationUnanswered => ("once Nova has no backlog", approve),
            NeedCode::InstancesLeft => ("once the host is repaired", recover),
            NeedCode::QueuedRequest => (
                "once the host is repaired and you have deleted its queue",
                format!("{recover} --queue-purged"),
            ),
            _ => return None,
        },
        _ => return None,
    };
    let command = format!("compute-ha {arguments}");
    Some(Remedy { condition, command })
}
