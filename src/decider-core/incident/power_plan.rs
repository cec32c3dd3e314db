//! Says whether and when a fenced host will be switched on, and calls an operator about a contested power switch.

use ha_model::{Operand, UtcTime};

use crate::data::timer::after;
use crate::turn::Turn;
use crate::{Incident, NeedCode, OffCause, Phase, RiskKind};

/// Returns why the decider leaves the fenced host off until `recover`, or until a person has finished with it.
pub(super) fn reason_to_stay_off(turn: &Turn<'_>, incident: &Incident) -> Option<&'static str> {
    let host = &turn.case.host;
    if incident.is_confirmed_by_operator() {
        Some("since an operator has switched it off")
    } else if host.is_in_maintenance() {
        Some("during its maintenance")
    } else if host.is_down_on_purpose() {
        Some("since it was shut down")
    } else if has_foreign_change(turn, incident) {
        Some("while someone else has it disabled or forced down")
    } else {
        match incident.off_cause {
            Some(OffCause::Fence | OffCause::LostMains) => None,
            Some(OffCause::Unchecked | OffCause::Unexplained) => {
                Some("since a person may have switched it off")
            }
            None => Some("while no device shows that it is off"),
        }
    }
}

/// Whether someone else has forced the host's service down, or has disabled it since the failure.
fn has_foreign_change(turn: &Turn<'_>, incident: &Incident) -> bool {
    turn.service().is_some_and(|service| {
        let is_disabled = service.is_disabled_by_someone_else(incident.id);
        (service.is_forced_down && !incident.has_forced_down)
            || (is_disabled && !incident.was_disabled_before)
    })
}

/// Returns when a host whose evacuation has ended at `evacuated_at` will be switched on, if no guest needs it sooner.
fn power_on_time(turn: &Turn<'_>, incident: &Incident, evacuated_at: UtcTime) -> Option<UtcTime> {
    if reason_to_stay_off(turn, incident).is_some()
        || incident.boot_risk(RiskKind::refuses_recover).is_some()
    {
        return None;
    }
    let due_at = after(evacuated_at, turn.case.policy.return_fenced_after?);
    let pause = turn.case.pause.as_ref();
    Some(pause.map_or(due_at, |pause| due_at.max(pause.until)))
}

/// Enters the phase `evacuated`, and adds to the evacuation's summary what becomes of the host.
pub(super) fn enter_evacuated(turn: &mut Turn<'_>, incident: &mut Incident, summary: &str) {
    let message = match incident.drill {
        Some(_) => summary.to_owned(),
        None => format!("{summary}; the host {}", describe_next(turn, incident)),
    };
    turn.enter_phase(incident, Phase::Evacuated, &message);
}

fn describe_next(turn: &Turn<'_>, incident: &Incident) -> String {
    let is_blocklisted = incident.is_storage_fenced();
    let state = if is_blocklisted { "blocklisted" } else { "off" };
    if let Some(risk) = incident.boot_risk(RiskKind::refuses_recover) {
        return format!("is {state}, and must not boot: {}", risk.message);
    }
    // The decider and `recover` wait for such a risk to end, but a power button does not.
    let warning = match incident.boot_risks.iter().flatten().next() {
        Some(risk) => format!("; do not switch it on by hand: {}", risk.message),
        None => String::new(),
    };
    if let Some(at) = power_on_time(turn, incident, turn.timer.now) {
        let condition = if is_blocklisted {
            ", or later once its BMC reports off"
        } else {
            ""
        };
        return format!(
            "is {state}, and will be switched on at {} UTC{condition}; `compute-ha maintenance {} --until 8h --reason TEXT` prevents that{warning}",
            at.to_second_text(),
            Operand(&incident.host)
        );
    }
    let why = reason_to_stay_off(turn, incident).unwrap_or("since return_fenced_after is 0");
    format!(
        "stays {state} {why}; `compute-ha recover {}` returns it{warning}",
        incident.id
    )
}

/// Stores the time of the power-on, and escalates a host that has gone off again or keeps being switched on.
pub(super) fn report(turn: &mut Turn<'_>, incident: &mut Incident) {
    let awaits_return = incident.phase == Phase::Evacuated && incident.drill.is_none();
    incident.power_on_at = if awaits_return {
        power_on_time(turn, incident, incident.phase_since)
    } else {
        None
    };

    let id = incident.id;
    let is_unexplained = incident.off_cause == Some(OffCause::Unexplained);
    if incident.is_evacuating() && incident.returns > 0 && is_unexplained {
        let message = format!(
            "the host has gone off again, and stays off, since a person or heat may have switched it off; `compute-ha recover {id}` switches it on"
        );
        turn.raise_need(NeedCode::RecoveryStalled, message);
    }
    let is_back = incident.phase >= Phase::Recovering && turn.case.host.is_healthy();
    if incident.unrequested_boots > 1 && !is_back {
        let message = "something keeps switching the fenced host on, probably Ironic's power sync; put the node into maintenance there, or turn `force_power_state_during_sync` off";
        turn.raise_need(NeedCode::UnrequestedBoot, message);
    }
}
