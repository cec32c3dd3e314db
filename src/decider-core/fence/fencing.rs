//! Powers a failed host off, confirms that it is off, and notices if it runs again. Its guests may be started elsewhere
//! only after this fence.
//!
//! [`try_power`] is called in every step, and takes the current level through these stages:
//!
//! 1. It sends `off`, and waits for the fence agent to finish.
//! 2. It reads the power state until the level has reported off twice, and the host's heartbeats and ping replies have
//!    stopped. [`confirm`] then records the fence.
//! 3. If the agent fails, or the host still seems to run after `CONFIRM_TIMEOUT`, the next level is tried.
//!
//! Request IDs only grow, so they show whether a reading was requested before or after an event.

use std::time::Duration;

use ha_model::{UnknownReason, UtcTime};

use super::ceph_clients;
use crate::judge::case::EVIDENCE_AGE_MAX;
use crate::judge::gates::FLAPPING_PERIOD;
use crate::ledger;
use crate::memory::attempts::Attempt;
use crate::memory::host_memory::HostMemory;
use crate::memory::requests::Finished;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Case, DeviceProblem, EventKind, FailureKind, FencedBy, Goal, Host, Incident, NeedCode,
    PastFence, Phase, Power, Verdict, between, seconds,
};

/// Minimum interval between the two "off" readings that confirm a fence.
const OFF_READINGS_GAP: Duration = seconds(2);

/// How often a BMC is read while its fence agent is still running. The agent pauses for seconds after it has sent
/// `off`.
const WATCH_INTERVAL: Duration = Duration::from_millis(400);

/// Timeout for confirming a power-off. Within this time, the level must report off and the host must become silent. A
/// level gets the same time to report on.
pub(crate) const CONFIRM_TIMEOUT: Duration = seconds(30);

/// A level counts as unresponsive if its host has been silent for this long, and its first reading has not arrived.
const FIRST_READING_TIMEOUT: Duration = seconds(25);

/// The pause before the next round of attempts after all fence levels have failed.
const ROUND_PAUSE: Duration = seconds(60);

/// Escalates the incident to an operator once every fence level has failed.
pub(crate) fn report_failure(turn: &mut Turn<'_>, incident: &Incident) {
    if !turn.memory.round.has_any_round_failed() {
        return;
    }
    let cause = if turn.case.levels().next().is_some() {
        "no fence device has confirmed that the host is off; retrying every minute"
    } else if turn.case.devices.sole_storage().is_some() {
        "Ceph has not blocklisted the host; retrying every minute"
    } else {
        "the host has no fence device that can be trusted"
    };
    let message = format!(
        "{cause}. Power it off, then run `compute-ha confirm-off {} --reason 'powered off by hand'`",
        incident.id
    );
    turn.raise_need(NeedCode::FenceFailed, message);
}

/// Tries the next power level of this round. If all levels have failed, waits for the next round.
pub(crate) fn try_power(turn: &mut Turn<'_>, incident: &mut Incident) {
    match next_level(turn) {
        Some(level) => try_level(turn, incident, level),
        None => wait_for_next_round(turn, incident),
    }
}

/// The first verified power level that has not failed in this round. A level that was deferred because it is
/// unresponsive comes last.
pub(crate) fn next_level(turn: &Turn<'_>) -> Option<String> {
    let mut last_resort = None;
    let round = &turn.memory.round;
    let levels = turn.case.levels();
    for level in levels.filter(|level| !round.has_level_failed(level)) {
        if round.deferred_level() != Some(level) {
            return Some(level.clone());
        }
        last_resort = Some(level);
    }
    last_resort.cloned()
}

/// Returns the level that was polled during the grace period, if it has not answered. A BMC dies with its host's power,
/// and its fence agent would take up to `fence_timeout` to give up.
pub(crate) fn unresponsive_level(turn: &Turn<'_>) -> Option<String> {
    let since = turn.case.host.silent_since()?;
    let level = turn.case.levels().next()?;
    let is_unresponsive = match turn.memory.reads.power(level) {
        Some(reading) => reading.result.is_err(),
        None => turn.timer.observed_for(since) >= FIRST_READING_TIMEOUT,
    };
    is_unresponsive.then(|| level.clone())
}

/// Waits after a round in which every level has failed, and then begins the next round.
fn wait_for_next_round(turn: &mut Turn<'_>, incident: &Incident) {
    // Retry sooner if a host that was fenced before has power again. It may be booting with a second copy of an
    // evacuated guest. Or it runs while blocklisted in Ceph, which keeps the guests down that cannot be evacuated.
    let has_power = turn.case.host.is_alive() || turn.case.power == Some(Power::On);
    let pause = if incident.fenced_at.is_some() && has_power {
        ROUND_PAUSE / 2
    } else {
        ROUND_PAUSE
    };
    turn.memory.round.on_all_levels_failed(turn.timer.now);
    turn.memory.round.restart_after_pause(pause, turn.timer);
}

/// Sends `off` to a level, and follows it until the fence is confirmed or the level has failed.
fn try_level(turn: &mut Turn<'_>, incident: &mut Incident, level: String) {
    list_instances_early(turn, incident, &level);
    let power_off = Action::PowerOff {
        level: level.clone(),
    };
    // Until the `off` has ended, send it or watch it. The rest of this function judges its result.
    let attempt = turn.memory.attempts.get(&power_off).cloned();
    let Some(Attempt::Ended {
        finished: off,
        last_request_id,
    }) = attempt
    else {
        send_power_off(turn, incident, power_off, level);
        return;
    };

    // A BMC may accept `off` but complete it only after its fence agent has timed out. A drill has no other level to
    // try, so it keeps waiting after such an error.
    let is_drill = is_drill_before_fence(incident);
    let result = match &off.result {
        Ok(()) => judge_power_off(turn, &level, &off, last_request_id),
        Err(failure) if is_drill && failure.kind == FailureKind::Unknown => {
            judge_power_off(turn, &level, &off, last_request_id)
        }
        Err(failure) => LevelResult::Failed(failure.message.clone()),
    };
    match result {
        LevelResult::Undecided => {}
        LevelResult::Confirmed => confirm_by_level(turn, incident, level),
        LevelResult::Failed(why) if is_drill && turn.case.host.is_alive() => {
            turn.abort_drill(
                incident,
                format!("{level} did not power the host off: {why}"),
            );
        }
        LevelResult::Failed(_) => {
            turn.memory.attempts.forget(&power_off);
            turn.memory.round.on_power_level_failed(level);
        }
    }
}

/// Whether the incident is a drill that has neither fenced its host nor begun to blocklist it.
fn is_drill_before_fence(incident: &Incident) -> bool {
    incident.drill.is_some() && incident.fenced_at.is_none() && incident.blocklist.is_none()
}

/// Sends `off`, or watches the one that is pending.
fn send_power_off(turn: &mut Turn<'_>, incident: &mut Incident, off: Action, level: String) {
    if turn.is_pending(&off) {
        watch_power_off(turn, incident, &level);
        return;
    }
    let is_sent = turn.send_effect(off, format!("powering off through {level}"));
    if !is_sent {
        return;
    }
    let is_first = !incident.levels_off.contains(&level);
    turn.memory.round.on_off_sent(&level, is_first);
    incident.on_power_off_sent(level);
}

/// What has become of the attempt to fence a host through one level.
enum LevelResult {
    Confirmed,
    Undecided,
    Failed(String),
}

/// Decides whether an `off` that has ended has fenced the host. If the evidence still contradicts that after
/// `CONFIRM_TIMEOUT`, it journals the failure. `last_request_id` is the newest request at the time the `off` ended.
fn judge_power_off(
    turn: &mut Turn<'_>,
    level: &str,
    off: &Finished<()>,
    last_request_id: u64,
) -> LevelResult {
    let contradiction = match poll_confirmation(turn, level, last_request_id) {
        Evidence::ShowsOff => return LevelResult::Confirmed,
        // Wait for a slow device's power readings, each of which has its own timeout.
        Evidence::Incomplete => {
            turn.note_wait(format!("{level} has not reported off twice yet"));
            return LevelResult::Undecided;
        }
        Evidence::Contradicts(contradiction) => contradiction,
    };
    if turn.timer.age(off.at) < CONFIRM_TIMEOUT {
        return LevelResult::Undecided;
    }
    let message = format!("{level} did not fence the host: {contradiction}");
    turn.journal(EventKind::ActionFailed, message);
    distrust_if_contradicted(turn, level);
    LevelResult::Failed(match &off.result {
        Ok(()) => contradiction,
        Err(failure) => format!(
            "{}; the device may still switch the host off",
            failure.message
        ),
    })
}

/// Records the fence. That changes the phase, which makes all earlier reads too old to act on. Those that were sent
/// after the host was seen off are kept, so that the evacuation need not wait for them to be repeated.
fn confirm_by_level(turn: &mut Turn<'_>, incident: &mut Incident, level: String) {
    let last_request_before_off = turn.memory.round.last_request_before_off();
    confirm(turn, incident, FencedBy::Level(level));
    if let Some(request_id) = last_request_before_off {
        turn.memory.reads.outdate_up_to(request_id);
    }
}

/// Tries to get the first "off" reading while the fence agent is still running, so that the fence is confirmed sooner.
/// Only a BMC is read meanwhile, because a PDU may allow just one session.
fn watch_power_off(turn: &mut Turn<'_>, incident: &Incident, level: &str) {
    let verification = turn.case.record.verified.get(level);
    // A verification that names no operator was made by matching system UUIDs, so the level is a BMC.
    let is_bmc = verification.is_some_and(|verification| verification.by.is_none());
    let fencing_for = turn.timer.age(incident.phase_since);
    let has_just_begun = (WATCH_INTERVAL..OFF_READINGS_GAP).contains(&fencing_for);
    let has_off_reading = turn.memory.reads.off_since(level).is_some();
    if turn.fresh_power(level) == Some(Power::Off) {
        turn.memory.round.on_reported_off(turn.timer.now);
    } else if is_bmc && has_just_begun && !has_off_reading {
        turn.poll_power(level, Pace::Urgent(WATCH_INTERVAL));
    }
}

/// When the level gave the first of its two "off" readings. That may precede the power-off, if the host had lost its
/// power by itself.
fn first_off_time(memory: &HostMemory, level: &str) -> Option<UtcTime> {
    let in_all_readings = memory.reads.off_since(level);
    let in_this_round = memory.round.reported_off_since();
    [in_all_readings, in_this_round].into_iter().flatten().min()
}

/// Asks Nova for the host's instances (a *survey*) as soon as the host is first seen off, so that their evacuation can
/// begin the moment the fence is confirmed.
fn list_instances_early(turn: &mut Turn<'_>, incident: &Incident, level: &str) {
    if incident.fenced_at.is_some() || first_off_time(&turn.memory, level).is_none() {
        turn.memory.round.clear_last_request_before_off();
        return;
    }
    let newest_request = turn.outbox.requests().last_id();
    let last_before_off = turn
        .memory
        .round
        .get_or_set_last_request_before_off(newest_request);
    // The evacuation can use only a survey that was sent after the host was seen off. So the first such survey is sent
    // at once, and later ones at the usual urgent pace.
    let last_survey = turn.memory.reads.last_survey();
    let is_surveyed = last_survey.is_some_and(|survey| survey.id > last_before_off);
    let pace = if is_surveyed {
        Pace::URGENT
    } else {
        Pace::Urgent(Duration::ZERO)
    };
    ledger::poll_survey(turn, Some(incident), pace);
}

/// Whether the device, the heartbeats and the pings show that the host is off.
enum Evidence {
    ShowsOff,
    /// The device has not returned a required power reading yet.
    Incomplete,
    /// One of them does not show it. The text says which.
    Contradicts(String),
}

/// Polls the level's power state, and weighs the evidence so far. The level must report off twice, `OFF_READINGS_GAP`
/// apart and once after the `off` has ended, and heartbeats and pings must have stopped. Readings with an ID up to
/// `last_request_id` were requested before the `off` ended.
fn poll_confirmation(turn: &mut Turn<'_>, level: &str, last_request_id: u64) -> Evidence {
    let reading = turn
        .memory
        .reads
        .power(level)
        .filter(|reading| reading.id > last_request_id)
        .cloned();
    let first_off_at = first_off_time(&turn.memory, level);
    poll_second_reading(turn, level, reading.as_ref(), first_off_at);
    let Some(reading) = reading else {
        return Evidence::Incomplete;
    };
    if reading.result != Ok(Power::Off) {
        turn.memory.round.on_not_reported_off();
        return Evidence::Contradicts(match &reading.result {
            Ok(_) => "it reports power on".to_owned(),
            Err(failure) => failure.message.clone(),
        });
    }
    turn.memory.round.on_reported_off(reading.at);

    // The device's reading is not enough, because the device may control another machine.
    if let Some(why) = reason_to_doubt_off(&turn.case.host) {
        return Evidence::Contradicts(why.to_owned());
    }
    let first_off_at = first_off_at.unwrap_or(reading.at);
    let has_reported_off_twice = between(first_off_at, reading.sent_at) >= OFF_READINGS_GAP;
    let is_reading_fresh = turn.fresh_power(level).is_some();
    if has_reported_off_twice && is_reading_fresh {
        Evidence::ShowsOff
    } else {
        Evidence::Incomplete
    }
}

/// Returns why the host's heartbeats and ping replies do not show that it is off.
fn reason_to_doubt_off(host: &Host) -> Option<&'static str> {
    if host.is_alive() {
        Some("heartbeats continue")
    } else if host.answers_pings() {
        Some("the host still answers pings")
    } else if !host.is_silent() {
        Some("no collector can confirm that the heartbeats have stopped")
    } else {
        None
    }
}

/// Polls the level so that the second "off" reading arrives as early as it can count. `latest` is the latest reading
/// since the power-off.
fn poll_second_reading(
    turn: &mut Turn<'_>,
    level: &str,
    latest: Option<&Finished<Power>>,
    first_off_at: Option<UtcTime>,
) {
    // A reading within `OFF_READINGS_GAP` of the first "off" could not count as the second, and would delay the one
    // that does.
    if !turn.timer.is_due(first_off_at, OFF_READINGS_GAP) {
        return;
    }
    let has_second_reading = latest.is_some_and(|reading| {
        let keeps_gap =
            first_off_at.is_none_or(|at| between(at, reading.sent_at) >= OFF_READINGS_GAP);
        let last_before_off = turn.memory.round.last_request_before_off();
        let is_sent_after_off = last_before_off.is_none_or(|request_id| reading.id > request_id);
        keeps_gap && is_sent_after_off
    });
    // Read at once until there is a reading that counts, and then only to keep it fresh.
    let interval = if has_second_reading {
        OFF_READINGS_GAP
    } else {
        Duration::ZERO
    };
    turn.poll_power(level, Pace::Urgent(interval));
}

/// Marks a device as wrong if it reports off while the host is running. The device may control another machine, which
/// must not be powered off again.
fn distrust_if_contradicted(turn: &mut Turn<'_>, level: &str) {
    // A host that has just lost its power counts as alive for a few more seconds, while its device rightly reports off.
    // The device is therefore blamed only if it has reported off for half of `CONFIRM_TIMEOUT`.
    let off_since = turn.memory.round.reported_off_since();
    let has_long_reported_off =
        off_since.is_some_and(|at| turn.timer.observed_for(at) >= CONFIRM_TIMEOUT / 2);
    if turn.case.host.is_alive() && has_long_reported_off {
        // The device is marked as wrong at once, without a second check.
        let is_wrong_device = true;
        let problem = DeviceProblem::off(is_wrong_device);
        let record = &mut turn.case.record;
        let change = record.describe_problem_change(level, Some(&problem));
        record.set_problem(level, Some(problem));
        if let Some(change) = change {
            turn.journal(EventKind::Device, change);
        }
    }
}

/// Records that the host is fenced.
pub(crate) fn confirm(turn: &mut Turn<'_>, incident: &mut Incident, by: FencedBy) {
    let now = turn.timer.now;
    record_drill_result(turn, incident, &by);
    if matches!(by, FencedBy::Level(_)) {
        plan_power_on_of_skipped_level(turn, incident);
    }
    if incident.fenced_at.is_none() {
        record_first_fence(turn, incident, &by);
        incident.was_disabled_before = turn.case.was_disabled_before_failure();
    }
    // The fence has stopped the guests that were running, or cut them off from their disks, so each needs a start.
    // That includes a guest that has run here again since an earlier fence.
    for (id, entry) in &mut incident.ledger {
        let instance = incident.instances.get(id);
        let has_stayed = instance.is_none_or(|instance| instance.destination.is_none());
        if entry.goal == Goal::Running || (entry.goal == Goal::Done && has_stayed) {
            entry.set(Goal::Start, now);
        }
    }
    let shows_power = turn.case.host.responds() || turn.case.power == Some(Power::On);
    turn.memory.observed.on_fence_confirmed(now, shows_power);
    let why = match &by {
        FencedBy::Level(level) => {
            format!("{level} reported off twice, and heartbeats and pings have stopped")
        }
        FencedBy::Storage(level) => {
            format!("{level} has all addresses of the host in its blocklist")
        }
        FencedBy::Operator(operator) => format!("{operator} confirmed that the host is off"),
    };
    incident.confirm_fence(by, turn.case.host.boot_id.clone(), now);
    turn.enter_phase(incident, Phase::Fenced, &why);
}

/// Adds a level that was skipped as unresponsive to those that are powered on when the host returns. Typically the BMC
/// was skipped and a PDU has fenced the host. Switching the outlets on again may not start the host without the BMC.
fn plan_power_on_of_skipped_level(turn: &Turn<'_>, incident: &mut Incident) {
    if let Some(skipped) = turn.memory.round.deferred_level() {
        incident.plan_last_power_on(skipped);
    }
}

/// In a drill, verifies the power level that has switched the host off. Fails the drill unless the level under test
/// has confirmed the fence.
fn record_drill_result(turn: &mut Turn<'_>, incident: &mut Incident, by: &FencedBy) {
    // A drill of the storage level first blocklists the host and later powers it off. That second confirmation comes
    // from another level than the one under test, and must not fail the drill.
    let was_already_blocklisted = incident.is_storage_fenced();
    let Some(drill) = &mut incident.drill else {
        return;
    };
    if let FencedBy::Level(level) = by
        && !turn.case.record.is_verified(level, &turn.case.host)
    {
        let case = &mut turn.case;
        case.record
            .verify(level, &case.host, Some(&drill.by), turn.timer.now);
        turn.journal(EventKind::Device, format!("{level} verified by the drill"));
    }
    let is_by_tested_level = match by {
        FencedBy::Level(level) | FencedBy::Storage(level) => *level == drill.level,
        FencedBy::Operator(_) => false,
    };
    if !was_already_blocklisted && !is_by_tested_level {
        drill.failure = Some(format!("{} did not confirm the fence", drill.level));
    }
}

/// Adds the fence to the host's history, and evicts the Ceph clients of a host that is off. Both happen only once in an
/// incident, however often its fence is repeated.
fn record_first_fence(turn: &mut Turn<'_>, incident: &Incident, by: &FencedBy) {
    let timer = turn.timer;
    // A drill is no failure, so the gate `flapping` must not count it.
    if incident.drill.is_none() {
        let fences = &mut turn.case.record.fences;
        fences.retain(|fence| timer.is_within(fence.at, FLAPPING_PERIOD));
        fences.push(PastFence {
            at: timer.now,
            was_off: incident.verdict == Verdict::FailedPoweredOff,
        });
    }
    if !matches!(by, FencedBy::Storage(_)) {
        ceph_clients::evict(turn);
    }
}

/// Returns the fence level whose power state is polled to check that the host is off.
pub(crate) fn watched_level(case: &Case, incident: &Incident) -> Option<String> {
    match incident.fence.as_ref().map(|fence| &fence.by) {
        Some(FencedBy::Level(level)) => Some(level.clone()),
        _ => case.levels().next().cloned(),
    }
}

/// Returns any evidence that the host is running. Reads from before the current phase do not count.
pub(crate) fn evidence_of_running(turn: &Turn<'_>, incident: &Incident) -> Option<String> {
    let has_nova_report_in_phase = turn
        .case
        .nova
        .report()
        .is_some_and(|report| report.after.id > turn.memory.reads.last_request_before_phase());
    // A host that is only blocklisted in Ceph is not expected to be off.
    let was_powered_off = incident.fence.is_some() && !incident.is_storage_fenced();
    // An operator's confirmation may come from a backup, and the host may have no device to contradict it. A new boot
    // ID therefore counts as evidence too.
    let is_by_operator = incident.is_confirmed_by_operator();
    if turn.case.host.is_alive() {
        Some("its heartbeats arrive".to_owned())
    } else if turn.case.host.answers_pings() {
        Some("it answers pings".to_owned())
    } else if was_powered_off && has_nova_report_in_phase {
        Some("its Nova service reports".to_owned())
    } else if is_by_operator && turn.has_booted_since_fence(incident) {
        Some("it has booted since".to_owned())
    } else if let Some(level) = watched_level(&turn.case, incident)
        && turn.fresh_power(&level) == Some(Power::On)
    {
        Some(format!("{level} reports power on"))
    } else {
        None
    }
}

/// Returns the incident to the `fencing` phase, in which no further evacuations are requested.
pub(crate) fn fence_again(turn: &mut Turn<'_>, incident: &mut Incident, why: &str) {
    incident.revoke_fence();
    turn.memory.reads.discard_off_series();
    turn.enter_phase(incident, Phase::Fencing, why);
}

/// Whether a fresh check shows that the host is still off.
pub(crate) fn is_still_off(turn: &Turn<'_>, incident: &Incident) -> bool {
    // An unusable heartbeat counts as silence only if the collector is at fault. Any other reason indicates that data
    // still arrives from the host.
    let reason = turn.case.host.heartbeat.unknown_reason();
    let is_quiet = turn.case.host.is_silent() || reason.is_some_and(UnknownReason::is_of_collector);
    let is_off = match incident.fence.as_ref().map(|fence| &fence.by) {
        Some(FencedBy::Level(level)) => turn.fresh_power(level) == Some(Power::Off),
        Some(FencedBy::Operator(_)) => true,
        Some(FencedBy::Storage(_)) | None => false,
    };
    let is_evidence_recent = turn.timer.age(turn.case.host.read_at) <= EVIDENCE_AGE_MAX;
    is_quiet && is_off && is_evidence_recent && evidence_of_running(turn, incident).is_none()
}

impl Turn<'_> {
    /// Whether an `off` has been sent in this round, and is not confirmed yet.
    pub(crate) fn is_powering_off(&self) -> bool {
        self.memory.attempts.has_power_off()
    }

    /// Whether the host's boot ID differs from the one at its latest fence or, without that, at its failure.
    pub(crate) fn has_booted_since_fence(&self, incident: &Incident) -> bool {
        let fenced_boot = incident.fenced_boot_id.as_ref();
        self.has_rebooted(fenced_boot.or(incident.boot_id.as_ref()))
    }

    /// Ends a drill whose host is still running. The `releasing` phase then powers on every level that the drill
    /// powered off.
    pub(crate) fn abort_drill(&mut self, incident: &mut Incident, why: String) {
        incident
            .ledger
            .retain(|_, entry| entry.needs_start_or_stop());
        let message = format!("the drill failed: {why}");
        self.enter_phase(incident, Phase::Releasing, &message);
        if let Some(drill) = &mut incident.drill {
            drill.failure = Some(why);
        }
    }
}
