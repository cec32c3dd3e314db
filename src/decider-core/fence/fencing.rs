//! The `fencing` and `fenced` phases: powers the host off, confirms that it is off, and detects if it starts running
//! again.

use std::time::Duration;

use ha_model::{UnknownReason, UtcTime};

use super::ceph_clients;
use crate::guests::ledger;
use crate::judge::case::EVIDENCE_AGE_MAX;
use crate::judge::gates::FLAPPING_PERIOD;
use crate::memory::host_memory::Attempt;
use crate::turn::{Pace, Turn};
use crate::{
    Action, DeviceProblem, EventKind, FailureKind, Fence, FencedBy, Goal, Heartbeat, Incident,
    NeedCode, PastFence, Phase, Power, Verdict, between, seconds,
};

/// Minimum interval between the two "off" readings that confirm a fence.
const CONFIRM_GAP: Duration = seconds(2);

/// How often a BMC is read while its fence agent is still at work, which pauses for seconds after the command.
const WATCH_INTERVAL: Duration = Duration::from_millis(400);

/// Timeout for confirming a power-off. Within this time, the level must report off and the host must become silent.
pub(crate) const CONFIRM_TIMEOUT: Duration = seconds(30);

/// A level counts as unresponsive if its host has been silent for this long, and its first reading has not arrived.
const ANSWER_WAIT: Duration = seconds(25);

/// The pause before the next round of attempts after all fence levels have failed.
const ROUND_PAUSE: Duration = seconds(60);

/// How long a confirmation of the fence counts as recent.
const CONFIRMATION_AGE_MAX: Duration = seconds(60);

/// Escalates the incident to an operator once every fence level has failed.
pub(crate) fn report_failure(turn: &mut Turn<'_>, incident: &Incident) {
    if turn.memory.round.has_failed {
        let cause = match turn.case.levels().next() {
            Some(_) => "no fence device has confirmed that the host is off; retrying every minute",
            None if turn.case.devices.sole_storage().is_some() => {
                "Ceph has not blocklisted the host; retrying every minute"
            }
            None => "the host has no fence device that can be trusted",
        };
        let message = format!(
            "{cause}. Power it off, then run `compute-ha confirm-off {} --reason 'powered off by hand'`",
            incident.id
        );
        turn.need(NeedCode::FenceFailed, message);
    }
}

/// Tries the next power level of this round. If all levels have failed, waits for the next round.
pub(crate) fn try_power(turn: &mut Turn<'_>, incident: &mut Incident) {
    match next_level(turn) {
        Some(level) => try_level(turn, incident, level),
        None => pause(turn, incident),
    }
}

/// The first verified power level that has not failed in this round. A deferred one comes last.
pub(crate) fn next_level(turn: &Turn<'_>) -> Option<String> {
    let levels = turn.case.levels().filter(|level| !has_failed(turn, level));
    let deferred = turn.memory.round.deferred.as_ref();
    levels.min_by_key(|level| Some(*level) == deferred).cloned()
}

/// Returns the level that was polled during the grace period, if it has not answered. A BMC dies with its host's power,
/// and its fence agent would take up to `fence_timeout` to give up.
pub(crate) fn unresponsive_level(turn: &Turn<'_>) -> Option<String> {
    let since = turn.case.host.silent_since()?;
    let level = turn.case.levels().next()?;
    let is_unresponsive = match turn.memory.power.get(level) {
        Some(reading) => reading.result.is_err(),
        None => turn.timer.held(since) >= ANSWER_WAIT,
    };
    is_unresponsive.then(|| level.clone())
}

pub(crate) fn has_failed(turn: &Turn<'_>, level: &str) -> bool {
    turn.memory.round.failed.iter().any(|it| it == level)
}

fn pause(turn: &mut Turn<'_>, incident: &Incident) {
    // A host that was fenced and has power may be booting with an evacuated guest. If it runs under its blocklist, its
    // guests are down only because of the fence.
    let has_power = turn.case.host.is_alive() || turn.case.power == Some(Power::On);
    let length = if incident.fenced_at.is_some() && has_power {
        ROUND_PAUSE / 2
    } else {
        ROUND_PAUSE
    };
    let round = &mut turn.memory.round;
    round.has_failed = true;
    let exhausted_at = *round.exhausted_at.get_or_insert(turn.timer.now);
    if turn.timer.age(exhausted_at) >= length {
        round.failed.clear();
        round.exhausted_at = None;
    }
}

fn try_level(turn: &mut Turn<'_>, incident: &mut Incident, level: String) {
    prepare_evacuation(turn, incident, &level);
    let off = Action::PowerOff {
        level: level.clone(),
    };
    let Some(Attempt::Ended(ended, mark)) = turn.memory.attempts.get(&off).cloned() else {
        if turn.is_pending(&off) {
            watch_power_off(turn, incident, &level);
        }
        let is_sent = turn.act(off, format!("powering off through {level}"));
        incident.is_switched_off |= is_sent && may_have_power(turn, incident);
        if is_sent && !incident.levels_off.contains(&level) {
            incident.levels_off.push(level);
        }
        return;
    };
    // A BMC may accept `off` but complete it only after its fence agent has timed out. A drill has no other level to
    // try, so it keeps waiting.
    let is_rehearsal =
        incident.drill.is_some() && incident.fenced_at.is_none() && incident.blocklist.is_none();
    let is_unknown = ended
        .result
        .as_ref()
        .is_err_and(|it| it.kind == FailureKind::Unknown);
    let failure = match &ended.result {
        Err(failure) if !(is_rehearsal && is_unknown) => failure.message.clone(),
        result => match obstacle(turn, &level, mark) {
            None => {
                let off_mark = turn.memory.round.off_mark;
                confirm(turn, incident, FencedBy::Level(level));
                turn.memory.read_mark = off_mark.unwrap_or(turn.memory.read_mark);
                return;
            }
            // Wait for a slow device's power readings, each of which has its own timeout.
            Some(Unconfirmed::Reading) => {
                return turn.wait(format!("{level} has not reported off twice yet"));
            }
            Some(_) if turn.timer.age(ended.at) < CONFIRM_TIMEOUT => return,
            Some(Unconfirmed::Contradicted(obstacle)) => {
                let message = format!("{level} did not fence the host: {obstacle}");
                turn.log(EventKind::ActionFailed, message);
                distrust_if_contradicted(turn, &level);
                result.clone().err().map_or(obstacle, |it| {
                    format!("{}; the device may still switch the host off", it.message)
                })
            }
        },
    };
    if is_rehearsal && turn.case.host.is_alive() {
        let why = format!("{level} did not power the host off: {failure}");
        return turn.abort_drill(incident, why);
    }
    turn.memory.attempts.remove(&off);
    turn.memory.round.off_at = None;
    turn.memory.round.off_mark = None;
    incident.is_switched_off &= ended.result.is_ok();
    turn.memory.round.failed.push(level);
}

/// Takes the first "off" reading while the power-off is pending. Only a BMC that has shown its system UUID is read,
/// because a PDU may allow just one session.
fn watch_power_off(turn: &mut Turn<'_>, incident: &Incident, level: &str) {
    let is_bmc = turn
        .case
        .record
        .verified
        .get(level)
        .is_some_and(|it| it.by.is_none());
    let is_due = (WATCH_INTERVAL..CONFIRM_GAP).contains(&turn.timer.age(incident.phase_since));
    if turn.fresh_power(level) == Some(Power::Off) {
        turn.memory.round.off_at.get_or_insert(turn.timer.now);
    } else if is_bmc && is_due && !turn.memory.off_since.contains_key(level) {
        turn.poll_power(level, Pace::Urgent(WATCH_INTERVAL));
    }
}

/// When the level gave the first of its two "off" readings. That may precede the power-off, if the host had lost its
/// power by itself.
fn first_off(turn: &Turn<'_>, level: &str) -> Option<UtcTime> {
    let off_since = turn.memory.off_since.get(level).copied();
    off_since.into_iter().chain(turn.memory.round.off_at).min()
}

/// Surveys a host that has been seen off while its fence is still being confirmed.
fn prepare_evacuation(turn: &mut Turn<'_>, incident: &Incident, level: &str) {
    if incident.fenced_at.is_some() || first_off(turn, level).is_none() {
        turn.memory.round.off_mark = None;
        return;
    }
    let mark = *turn
        .memory
        .round
        .off_mark
        .get_or_insert(turn.requests.mark());
    let is_surveyed = turn.memory.survey.as_ref().is_some_and(|it| it.id > mark);
    let pace = if is_surveyed {
        Pace::URGENT
    } else {
        Pace::Urgent(Duration::ZERO)
    };
    ledger::survey(turn, Some(incident), pace);
}

fn may_have_power(turn: &Turn<'_>, incident: &Incident) -> bool {
    turn.case.host.responds()
        || turn
            .case
            .power
            .map_or(incident.found_off_at.is_none(), |it| it == Power::On)
}

/// Why a fence is not confirmed yet.
enum Unconfirmed {
    /// The device has not returned a required power reading yet.
    Reading,
    Contradicted(String),
}

/// Polls the level's power state, and returns why the fence is not confirmed yet. Readings with a request ID up to
/// `mark` predate the power-off and are ignored.
fn obstacle(turn: &mut Turn<'_>, level: &str, mark: u64) -> Option<Unconfirmed> {
    let reading = turn.memory.power.get(level).cloned();
    let reading = reading.filter(|it| it.id > mark);
    let first = first_off(turn, level);
    let is_second = reading.as_ref().is_some_and(|it| {
        first.is_none_or(|first| between(first, it.sent_at) >= CONFIRM_GAP)
            && Some(it.id) > turn.memory.round.off_mark
    });
    let interval = if is_second {
        CONFIRM_GAP
    } else {
        Duration::ZERO
    };
    // An earlier reading could not be the second, and would delay it.
    if turn.timer.is_due(first, CONFIRM_GAP) {
        turn.poll_power(level, Pace::Urgent(interval));
    }
    let Some(reading) = reading else {
        return Some(Unconfirmed::Reading);
    };
    if reading.result != Ok(Power::Off) {
        turn.memory.round.off_at = None;
        let error = reading.result.err();
        let why = error.map_or("it reports power on".to_owned(), |error| error.message);
        return Some(Unconfirmed::Contradicted(why));
    }
    turn.memory.round.off_at.get_or_insert(reading.at);
    let first = first.unwrap_or(reading.at);
    let obstacle = match &turn.case.host.heartbeat {
        Heartbeat::Alive => "heartbeats continue",
        _ if turn.case.host.answers_pings() => "the host still answers pings",
        Heartbeat::Unusable { .. } => "no collector can confirm that the heartbeats have stopped",
        _ if between(first, reading.sent_at) < CONFIRM_GAP || turn.fresh_power(level).is_none() => {
            return Some(Unconfirmed::Reading);
        }
        Heartbeat::Silent { .. } => return None,
    };
    Some(Unconfirmed::Contradicted(obstacle.to_owned()))
}

/// Marks a device as wrong if it reports off while the host is running. The device may control another machine, which
/// must not be powered off again.
fn distrust_if_contradicted(turn: &mut Turn<'_>, level: &str) {
    let off_for = turn.memory.round.off_at.map(|at| turn.timer.held(at));
    if turn.case.host.is_alive() && off_for >= Some(CONFIRM_TIMEOUT / 2) {
        let problem = DeviceProblem::off(true);
        if let Some(change) = turn.case.record.set_problem(level, Some(problem)) {
            turn.log(EventKind::Device, change);
        }
    }
}

/// Records that the host is fenced.
pub(crate) fn confirm(turn: &mut Turn<'_>, incident: &mut Incident, by: FencedBy) {
    let (timer, at) = (turn.timer, turn.timer.now);
    if let (Some(drill), FencedBy::Level(level)) = (&incident.drill, &by)
        && !turn.case.record.is_verified(level, &turn.case.host)
    {
        let case = &mut turn.case;
        case.record.verify(level, &case.host, Some(&drill.by), at);
        turn.log(EventKind::Device, format!("{level} verified by the drill"));
    }
    // A drill of the storage level ends with a power-off.
    let has_passed = incident.is_storage_fenced();
    if let Some(drill) = &mut incident.drill
        && !has_passed
        && !matches!(&by, FencedBy::Level(it) | FencedBy::Storage(it) if *it == drill.level)
    {
        drill.failure = Some(format!("{} did not confirm the fence", drill.level));
    }
    // Once its outlets are on again, the host may still have to be powered on through its BMC.
    if let (FencedBy::Level(_), Some(skipped)) = (&by, &turn.memory.round.deferred)
        && !incident.levels_off.contains(skipped)
    {
        incident.levels_off.insert(0, skipped.clone());
    }
    if incident.fenced_at.is_none() && incident.drill.is_none() {
        let was_off = incident.verdict == Verdict::FailedPoweredOff;
        let fences = &mut turn.case.record.fences;
        fences.retain(|fence| timer.is_within(fence.at, FLAPPING_PERIOD));
        fences.push(PastFence { at, was_off });
    }
    if incident.fenced_at.is_none() && !matches!(by, FencedBy::Storage(_)) {
        ceph_clients::evict(turn);
    }
    incident.fenced_at.get_or_insert(at);
    let entries = incident.ledger.values_mut();
    entries
        .filter(|it| it.goal == Goal::Running)
        .for_each(|it| it.set(Goal::Start, at));
    turn.memory.confirmed_at = Some(at);
    incident.fenced_boot_id.clone_from(&turn.case.host.boot_id);
    incident.tried_return_at = None;
    turn.memory.powered_at = None;
    turn.memory.was_unpowered = !turn.case.host.responds() && turn.case.power != Some(Power::On);
    let why = match &by {
        FencedBy::Level(level) => {
            format!("{level} reported off twice, and heartbeats and pings have stopped")
        }
        FencedBy::Storage(level) => {
            format!("{level} has all addresses of the host in its blocklist")
        }
        FencedBy::Operator(operator) => format!("{operator} confirmed that the host is off"),
    };
    incident.fenced_by = Some(by.clone());
    incident.fence = Some(Fence { at, by });
    turn.enter(incident, Phase::Fenced, &why);
}

/// Returns the fence level whose power state is polled to check that the host is off.
pub(crate) fn watched_level(turn: &Turn<'_>, incident: &Incident) -> Option<String> {
    match incident.fence.as_ref().map(|fence| &fence.by) {
        Some(FencedBy::Level(level)) => Some(level.clone()),
        _ => turn.case.levels().next().cloned(),
    }
}

/// Returns any evidence that the host is running. Reads from before the current phase do not count.
pub(crate) fn evidence_of_running(turn: &Turn<'_>, incident: &Incident) -> Option<String> {
    let has_reported = turn
        .case
        .nova
        .report()
        .is_some_and(|it| it.after.id > turn.memory.phase_mark);
    let was_off = incident.fence.is_some() && !incident.is_storage_fenced();
    // No device would contradict a confirmation from a backup.
    let is_by_operator = incident.is_confirmed_by_operator();
    if turn.case.host.is_alive() {
        Some("its heartbeats arrive".to_owned())
    } else if turn.case.host.answers_pings() {
        Some("it answers pings".to_owned())
    } else if was_off && has_reported {
        Some("its Nova service reports".to_owned())
    } else if is_by_operator && turn.has_booted_since_fence(incident) {
        Some("it has booted since".to_owned())
    } else {
        let level = watched_level(turn, incident)?;
        (turn.fresh_power(&level) == Some(Power::On)).then(|| format!("{level} reports power on"))
    }
}

/// Returns the incident to the `fencing` phase, in which no further evacuations are requested.
pub(crate) fn repeat(turn: &mut Turn<'_>, incident: &mut Incident, why: &str) {
    incident.fence = None;
    turn.memory.off_since.clear();
    turn.enter(incident, Phase::Fencing, why);
}

/// Whether a fresh check shows that the host is still off.
pub(crate) fn holds(turn: &Turn<'_>, incident: &Incident) -> bool {
    // An unusable heartbeat counts as silence only if the collector is at fault. Any other reason indicates that data
    // still arrives from the host.
    let reason = turn.case.host.heartbeat.unknown_reason();
    let is_quiet = turn.case.host.is_silent() || reason.is_some_and(UnknownReason::is_of_collector);
    let is_off = match incident.fence.as_ref().map(|fence| &fence.by) {
        Some(FencedBy::Level(level)) => turn.fresh_power(level) == Some(Power::Off),
        Some(FencedBy::Operator(_)) => true,
        Some(FencedBy::Storage(_)) | None => false,
    };
    let is_current = turn.timer.age(turn.case.host.read_at) <= EVIDENCE_AGE_MAX;
    is_quiet && is_off && is_current && evidence_of_running(turn, incident).is_none()
}

impl Incident {
    pub(crate) fn is_confirmed_by_operator(&self) -> bool {
        matches!(&self.fence, Some(fence) if matches!(fence.by, FencedBy::Operator(_)))
    }
}

impl Turn<'_> {
    /// Whether an `off` has been sent in this round, and is not confirmed yet.
    pub(crate) fn is_powering_off(&self) -> bool {
        self.memory
            .attempts
            .keys()
            .any(|it| matches!(it, Action::PowerOff { .. }))
    }

    pub(crate) fn has_booted_since_fence(&self, incident: &Incident) -> bool {
        self.has_rebooted(
            incident
                .fenced_boot_id
                .as_ref()
                .or(incident.boot_id.as_ref()),
        )
    }

    /// Whether a device, Ceph or an operator has just confirmed the fence to this leader. The host cannot have been
    /// returned to service since.
    pub(crate) fn is_fence_recent(&self) -> bool {
        self.memory
            .confirmed_at
            .is_some_and(|at| self.timer.age(at) < CONFIRMATION_AGE_MAX)
    }

    /// Ends a drill whose host is still running. The `releasing` phase then powers on every level that the drill
    /// powered off.
    pub(crate) fn abort_drill(&mut self, incident: &mut Incident, why: String) {
        incident.ledger.retain(|_, entry| entry.is_due());
        let message = format!("the drill failed: {why}");
        self.enter(incident, Phase::Releasing, &message);
        if let Some(drill) = &mut incident.drill {
            drill.failure = Some(why);
        }
    }
}
