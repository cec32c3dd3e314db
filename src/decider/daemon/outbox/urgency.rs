//! Decides how severe an event is, whether a person must act, and what the decider does next.
//!
//! Pure: no I/O and no clock.

use ha_config::EventSeverity::{self, Critical, Info, Warning};
use ha_decider_core::coverage::Reason;
use ha_decider_core::{Incident, Mode, Phase, Verdict};

use super::outage::DATABASE_UNAVAILABLE;
use crate::notify::{Action, Kind};

/// `code` is the first word of the event's message, and `incident` the event's incident as it is now.
pub(super) fn of(
    kind: Kind,
    code: &str,
    incident: Option<&Incident>,
    mode: Mode,
) -> (EventSeverity, Action) {
    let is_ordered = incident
        .is_some_and(|incident| matches!(incident.verdict, Verdict::Drill | Verdict::Drain));
    match kind {
        Kind::NeedsOperator | Kind::Duplicate => (Critical, Action::Now),
        Kind::Blocked if code == DATABASE_UNAVAILABLE => (Critical, Action::Now),
        Kind::Blocked
            if [Reason::Paused, Reason::StopFile]
                .map(Reason::as_str)
                .contains(&code) =>
        {
            (Info, Action::None)
        }
        Kind::Blocked => (Warning, Action::Later),
        Kind::Unblocked | Kind::Closed => (Info, Action::None),
        Kind::Opened | Kind::Evacuated | Kind::Drained if is_ordered => (Info, Action::None),
        // An alarm follows if guests stay down.
        Kind::Opened if mode == Mode::Observe => (Warning, Action::Later),
        Kind::Evacuated if incident.is_some_and(stays_off) => (Warning, Action::Later),
        Kind::Drained => (Warning, Action::Later),
        Kind::Opened | Kind::Evacuated | Kind::Crash => (Warning, Action::None),
    }
}

fn stays_off(incident: &Incident) -> bool {
    incident.phase == Phase::Evacuated
        && incident.power_on_at.is_none()
        && incident.closed.is_none()
}

/// Says what the decider does next for an open incident, and when. `grace_seconds` is the shortest grace period.
pub(super) fn next_step(incident: &Incident, mode: Mode, grace_seconds: f64) -> Option<String> {
    if incident.closed.is_some() {
        return None;
    }
    if !incident.needs.is_empty() {
        return Some(
            "the decider waits for you, and goes on as soon as the cause is gone".to_owned(),
        );
    }
    let text = match incident.phase {
        _ if mode == Mode::Observe => "an alarm follows within two minutes if guests are down",
        Phase::Failed if incident.drill.is_some() => {
            "the host is powered off, and its guests evacuated"
        }
        Phase::Failed => {
            let at = incident.failed_at.before(-grace_seconds).to_second_text();
            let what = if mode == Mode::Approve {
                "you are asked to approve its fence"
            } else {
                "it is fenced and its guests are evacuated"
            };
            return Some(format!(
                "unless the host recovers, {what} after its grace period, which lasts at least until {at} UTC"
            ));
        }
        Phase::Fencing | Phase::Fenced | Phase::Evacuating => {
            "the guests are evacuated as soon as the host is fenced; a message follows when they run, or need you"
        }
        Phase::Evacuated => match incident.power_on_at {
            Some(at) => {
                return Some(format!(
                    "the host is switched on at {} UTC, and returns to service once it is stable; the cloud has less room until then",
                    at.to_second_text()
                ));
            }
            None => "the host stays off until you return it, and the cloud has less room",
        },
        Phase::Recovering | Phase::Releasing => {
            "the host returns to service once it and its guests are stable"
        }
        Phase::Degraded | Phase::Draining => "the guests are live-migrated, and keep running",
        Phase::Drained => "the host stays in maintenance until the drain is ended",
    };
    Some(text.to_owned())
}
