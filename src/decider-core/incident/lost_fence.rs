//! Takes over a fence that Nova shows and the database lacks, because it was restored from an older backup.
//!
//! The host would otherwise stay forced down, and its incident would take that for someone else's change.

use crate::turn::Turn;
use crate::{EventKind, Incident, OffCause, Phase};

/// Whether the host's service was forced down for an incident when this leader began, and no record has that change.
pub(super) fn exists(turn: &Turn<'_>, incident: Option<&Incident>) -> bool {
    if !turn.memory.was_found_forced_down {
        return false;
    }
    let service = turn.service().filter(|service| service.is_forced_down);
    let Some(id) = service.and_then(|service| service.disabling_incident()) else {
        return false;
    };
    let is_unknown = id > turn.last_inherited_incident;
    let Some(incident) = incident else {
        return is_unknown;
    };
    // An incident that has seen someone else force its host down has asked for approval, or has gone on without.
    let is_from_before_fence = id == incident.id
        && (incident.fenced_at.is_none() || incident.phase == Phase::Fenced)
        && incident.needs.is_empty()
        && incident.approval.is_none();
    !incident.has_forced_down && (is_unknown || is_from_before_fence)
}

/// Makes the changes of a lost fence this incident's own, so that it undoes them.
pub(super) fn adopt(turn: &mut Turn<'_>, incident: &mut Incident) {
    if exists(turn, Some(incident))
        && let Some(service) = turn.service()
    {
        incident.has_disabled = true;
        incident.has_forced_down = true;
        if let Some(level) = turn.case.levels().next()
            && turn.case.host.is_silent()
        {
            incident.on_power_off_sent(level.clone());
        }
        incident.set_off_cause(Some(if service.is_marked_to_stay_off() {
            OffCause::Unexplained
        } else {
            OffCause::Fence
        }));
        let message = "Nova shows a fence that the database lacks, as after a restore; this incident takes it over";
        turn.journal(EventKind::Verdict, message);
    }
    turn.memory.was_found_forced_down = false;
}
