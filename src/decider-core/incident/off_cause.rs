//! Finds out why a host is off: by the decider's fence, by a loss of its mains, or for no known reason.
//!
//! The first evidence after the host's last sign of power decides. A technician who switches a host off and then pulls
//! its cords has therefore not made it lose its mains.

use crate::fence::fencing;
use crate::judge::crash_proof::SIGN_DELAY;
use crate::memory::fence_round::Switching;
use crate::memory::requests::Finished;
use crate::turn::{Pace, Turn};
use crate::{BmcLog, Incident, LogMark, NeedCode, OffCause, Phase, Power, URGENT_INTERVAL};

/// Updates the incident from this step's evidence about the host's power.
pub(super) fn track(turn: &mut Turn<'_>, incident: &mut Incident) {
    track_readings(turn, incident);
    if let Some(switching) = turn.memory.round.take_switching() {
        apply_switching(turn, incident, &switching);
    }
    // Until the `off` is confirmed, the host still shows signs of life, and its BMC has other work.
    let has_inherited_off = turn.is_inherited
        && incident.fence.is_none()
        && incident.off_cause == Some(OffCause::Fence);
    if turn.is_powering_off() || has_inherited_off {
        return;
    }
    if fencing::evidence_of_running(turn, incident).is_some() {
        // A person who has been asked to switch the host off may do so while its BMC is silent.
        if incident.has_need(NeedCode::FenceFailed) {
            incident.set_off_cause(Some(OffCause::Unexplained));
        } else {
            incident.on_powered(turn.timer.now);
        }
        return;
    }
    // An incident from a backup may describe an earlier power-off.
    let has_run_since = incident.fence.is_some() && turn.has_booted_since_fence(incident);
    if has_run_since && incident.off_cause == Some(OffCause::Fence) {
        incident.set_off_cause(None);
    }
    if incident.off_cause.is_none() {
        if turn.memory.observed.was_bmc_silent() {
            incident.set_off_cause(Some(OffCause::LostMains));
        } else if turn.case.power == Some(Power::Off) && incident.phase != Phase::Recovering {
            incident.set_off_cause(Some(OffCause::Unchecked));
        }
    }
    // The fence of a host that has just been found off comes first.
    let has_had_time_to_fence = turn.timer.age(incident.opened_at) >= URGENT_INTERVAL;
    if incident.off_cause == Some(OffCause::Unchecked) && has_had_time_to_fence {
        let cause = poll_bmc(turn, incident);
        incident.set_off_cause(Some(cause));
    }
}

/// Records when the host was found off, and whether it has responded since its fence.
fn track_readings(turn: &mut Turn<'_>, incident: &mut Incident) {
    // A host is blocklisted when its power levels fail, for example because its BMC has lost power with it. A new
    // leader has not seen that happen. If the host does not respond, it therefore assumes in its first step that the
    // host has no power.
    let is_new_leader = turn.memory.since() == turn.timer.now;
    if turn.case.host.responds() {
        incident.on_host_responds();
    } else if is_new_leader && incident.is_storage_fenced() {
        turn.memory.observed.assume_unpowered();
    }
    match turn.case.power {
        Some(Power::Off) if incident.phase != Phase::Recovering => {
            incident.on_found_off(turn.timer.now);
        }
        Some(Power::On) => incident.on_found_on(),
        _ if turn.case.host.is_alive() => incident.on_found_on(),
        _ => {}
    }
}

/// Corrects the cause by what the fence agent has found. Someone may have been quicker than the decider.
fn apply_switching(turn: &Turn<'_>, incident: &mut Incident, switching: &Switching) {
    let is_outlet = turn.case.devices.external.contains(&switching.level);
    let cause = match switching.was {
        // An outlet is on even while its host is off.
        Power::On if !is_outlet || turn.case.host.responds() => OffCause::Fence,
        Power::Off if switching.is_first && is_outlet => OffCause::Unexplained,
        Power::Off if switching.is_first && incident.off_cause == Some(OffCause::Fence) => {
            OffCause::Unchecked
        }
        Power::On | Power::Off => return,
    };
    incident.set_off_cause(Some(cause));
}

/// Reads the BMC of a host that was found off. Returns the cause, which is `Unchecked` until the BMC has answered.
fn poll_bmc(turn: &mut Turn<'_>, incident: &Incident) -> OffCause {
    let case = &turn.case;
    let mark = case.record.log_mark.as_deref().filter(|mark| {
        matches!(mark.log, BmcLog::Events { .. }) && case.levels().next() == Some(&mark.level)
    });
    let (Some(mark), Some(found_off_at)) = (mark, incident.found_off_at) else {
        return OffCause::Unexplained;
    };
    let reading = turn.memory.reads.bmc_log();
    let Some(reading) = reading.filter(|reading| reading.sent_at >= found_off_at) else {
        turn.send_read(mark.read(), Pace::URGENT);
        return OffCause::Unchecked;
    };
    if reading.result.is_ok() {
        return if shows_power_failure(turn, incident, mark, reading) {
            OffCause::LostMains
        } else {
            OffCause::Unexplained
        };
    }
    // A BMC can outlast its mains by some seconds, so the next power reading shows whether it has died.
    let level = mark.level.clone();
    let power = turn.memory.reads.power(&level);
    match power.filter(|power| power.sent_at >= reading.at) {
        Some(power) if power.result.is_err() => OffCause::LostMains,
        Some(_) => OffCause::Unexplained,
        None => {
            turn.poll_power(&level, Pace::URGENT);
            OffCause::Unchecked
        }
    }
}

/// Whether the BMC reports a power failure that came after the host's last sign of power.
fn shows_power_failure(
    turn: &Turn<'_>,
    incident: &Incident,
    mark: &LogMark,
    reading: &Finished<BmcLog>,
) -> bool {
    let (Ok(log), Some(silent_since)) = (&reading.result, turn.case.host.silent_since()) else {
        return false;
    };
    let reported_on_at = turn.memory.reads.last_on_at(&mark.level);
    let powered_at = incident.powered_at.max(reported_on_at);
    // No boot outlasts a power failure, so any entry that follows a mark of the last boot has ended that boot. The
    // silence may have been noticed much later, if the collectors were without power too.
    let is_mark_of_last_boot = mark.boot_id == turn.case.host.boot_id;
    let had_power_at = if is_mark_of_last_boot {
        powered_at
    } else {
        powered_at.max(Some(silent_since))
    };
    let is_logged = log.power_failure_since(&mark.log).is_some_and(|age| {
        let age = age.saturating_add(turn.timer.age(reading.at));
        had_power_at.is_none_or(|at| age <= turn.timer.age(at).saturating_add(SIGN_DELAY))
    });
    // The flag has no time, so it counts only if it was clear in that boot, and the host has had no power since.
    let is_flag_new =
        is_mark_of_last_boot && !mark.log.has_ac_failed() && powered_at < Some(silent_since);
    is_logged || (log.has_ac_failed() && is_flag_new)
}
