//! Gathers the evidence about a host that is not healthy, and journals changes of its verdict.
//!
//! The verdict is derived elsewhere. This module requests the readings from which it is derived: Nova's service list, a
//! survey of the host's instances, the power state from its first fence level, and kdump's notices. The answers arrive
//! in a later step. A [`Pace`] says how often a read is repeated.

use std::time::Duration;

use ha_model::UtcTime;

use crate::turn::{Pace, Turn};
use crate::{
    Action, EventKind, Incident, KdumpWait, POWER_AGE_MAX, Phase, Power, Verdict, backoff, seconds,
};

/// A verdict that opens no incident is journalled only after it has lasted this long, so that brief interruptions leave
/// no entries.
const LOG_AFTER: Duration = seconds(10);

/// The pause between two waits for a kdump notice.
const KDUMP_PAUSE: Duration = seconds(5);

/// Remembers this step's verdict and the state of the host's Nova service, and journals a change of the verdict.
pub(crate) fn note_verdict(turn: &mut Turn<'_>, incident: Option<&Incident>) {
    let verdict = turn.finding.verdict;
    let observed = &mut turn.memory.observed;
    let verdict_since = observed.update_verdict(verdict, turn.timer.now);
    // Nova accepts evacuations from a host whose service is down. See `watch_untroubled_host` for why that is noted.
    let is_service_down = turn.services.is_evacuable(&turn.case.name);
    let is_excused = turn.case.host.excuse.is_some();
    observed.update_service_down(is_service_down, is_excused, turn.timer);

    // A host whose incident an operator has abandoned gets no new one until it has been back in service.
    let is_in_service =
        verdict == Verdict::Healthy && incident.is_none() && !turn.case.record.has_maintenance;
    if is_in_service {
        turn.case.record.is_abandoned = false;
    }

    let is_conclusive = verdict.is_failure() || verdict == Verdict::Healthy;
    let has_lasted = turn.timer.age(verdict_since) >= LOG_AFTER;
    if is_conclusive || has_lasted {
        journal_verdict_if_new(turn, incident);
    }
}

/// Journals the verdict if it has changed. A failure without an incident is skipped, because it is journalled when the
/// incident opens. So is any verdict once the incident has left its first phase.
fn journal_verdict_if_new(turn: &mut Turn<'_>, incident: Option<&Incident>) {
    let verdict = turn.finding.verdict;
    let is_new = turn.memory.journalled.note_verdict(verdict);
    let belongs_in_journal = match incident {
        Some(incident) => incident.phase == Phase::Failed,
        None => !verdict.is_failure(),
    };
    if is_new && belongs_in_journal {
        let message = format!("{verdict}: {}", turn.finding.evidence);
        turn.journal(EventKind::Verdict, message);
    }
}

/// Requests the readings that decide whether an unfenced host has failed, and may be fenced.
///
/// For a troubled host, this returns the pace of the reads. A caller with an incident then requests the survey itself
/// at that pace, since it knows which instances to include.
pub(crate) fn gather_evidence(
    turn: &mut Turn<'_>,
    incident: Option<&mut Incident>,
) -> Option<Pace> {
    let has_incident = incident.is_some();
    if !has_incident {
        discard_unused_survey(turn);
        if turn.case.record.is_abandoned {
            // An operator has taken this host over, so no incident will open for it.
            return None;
        }
    }

    let verdict = turn.finding.verdict;
    let is_silent = turn.case.host.is_silent() && verdict != Verdict::NotEvaluated;
    let is_troubled = is_silent || verdict.is_failure() || has_incident;
    if !is_troubled {
        watch_untroubled_host(turn);
        return None;
    }

    let pace = polling_pace(turn);
    poll_service_reports(turn, pace);
    if has_incident {
        turn.poll_rights();
    } else {
        prepare_for_incident(turn, is_silent, pace);
    }
    if is_silent {
        poll_fence_device(turn, pace);
        await_kdump(turn, incident);
    } else {
        // A power reading from an earlier outage must not be used in the next one.
        turn.memory.reads.discard_power();
    }
    Some(pace)
}

/// Requests the few reads that a host needs although nothing shows that it has failed.
fn watch_untroubled_host(turn: &mut Turn<'_>) {
    // Nova lets an administrator evacuate any host whose service is down, even one whose guests still run. Such a host
    // is surveyed regularly, so that the decider notices if a guest is started a second time elsewhere.
    let was_service_down = turn.memory.observed.service_down_at().is_some();
    if was_service_down && turn.case.host.excuse.is_none() {
        turn.poll_survey(Pace::ROUTINE);
    }
    if turn.case.host.is_late() {
        read_ahead_for_late_host(turn);
    }
}

/// Reads a troubled host's instances and tests the decider's permissions early, so that a fence need not wait for that.
fn prepare_for_incident(turn: &mut Turn<'_>, is_silent: bool, pace: Pace) {
    // Keep surveying while the service is down, because Nova then also accepts evacuation requests from other clients.
    let is_service_down = turn.service().is_some_and(|service| !service.is_up);
    if is_service_down || turn.memory.reads.survey().is_none() {
        turn.poll_survey(pace);
    }
    let is_unreachable = is_silent && !turn.case.host.answers_pings();
    if is_unreachable && turn.memory.reads.rights().is_none() {
        turn.poll_rights();
    }
    if turn.case.crash.is_some() {
        // Such a host has no grace period in which to read this.
        turn.poll_room();
    }
}

/// Reads the power state of a silent host and, if it may have crashed, its BMC's event log.
fn poll_fence_device(turn: &mut Turn<'_>, pace: Pace) {
    let may_have_crashed = !turn.case.host.answers_pings() && turn.case.power != Some(Power::Off);
    if may_have_crashed {
        turn.poll_bmc_log(pace);
    }
    let first_level = turn.case.levels().next().cloned();
    if let Some(level) = first_level {
        turn.poll_power(&level, pace);
    }
}

/// Drops the survey of a host that is in maintenance or has announced a reboot or power-off, unless something uses the
/// survey. Such a host is not surveyed again, so the survey would go stale.
fn discard_unused_survey(turn: &mut Turn<'_>) {
    let is_in_use = !turn.case.record.ledger.is_empty()
        || !turn.memory.duplicates().is_empty()
        || turn.memory.observed.has_service_just_returned(turn.timer)
        || turn.memory.explain_checks.are_running();
    if turn.case.host.excuse.is_some() && !is_in_use {
        turn.memory.reads.discard_survey();
    }
}

/// Returns the pace of the reads about a troubled host, which slows down as the trouble lasts.
///
/// One piece of evidence for a failure is that the host's Nova service has stopped reporting for some time. The decider
/// cannot always begin to measure that time when the trouble begins. The slowdown then starts later too, so that reads
/// are still frequent when the verdict is near.
fn polling_pace(turn: &Turn<'_>) -> Pace {
    let nova = &turn.case.nova;
    let mut slowdown_start = turn.case.failure_began_at().unwrap_or(turn.memory.since());
    if let Some(history) = &nova.history
        && history.report.is_none()
    {
        // This leader has never seen the service report, so it measures from its first listing.
        let first_listed_at = history.still_since;
        slowdown_start = slowdown_start.max(first_listed_at);
    }
    if let Some(resumed_at) = nova.resumed_at {
        // All services had stopped reporting, so it measures from the end of that outage.
        slowdown_start = slowdown_start.max(resumed_at);
    }
    Pace::Routine(backoff(turn.timer.observed_for(slowdown_start)))
}

/// Asks for Nova's service list at `pace`, or sooner while the host has no verdict. Of several calls to
/// `poll_services`, the fastest pace applies.
fn poll_service_reports(turn: &mut Turn<'_>, pace: Pace) {
    turn.poll_services(pace);
    if turn.finding.verdict != Verdict::Unknown {
        return;
    }
    if !turn.memory.observed.has_no_instances() {
        // Poll at Nova's report interval, because the next service reports may decide the verdict.
        turn.poll_services(Pace::Routine(turn.case.report_interval()));
    }
    if would_show_stale_service(turn) {
        turn.poll_services(Pace::Urgent(Duration::ZERO));
    }
}

/// Reads what a verdict will need if the host falls silent.
fn read_ahead_for_late_host(turn: &mut Turn<'_>) {
    let level = turn.case.levels().next().cloned();
    if let Some(level) = level {
        turn.poll_power(&level, Pace::Routine(POWER_AGE_MAX));
    }
    turn.poll_services(Pace::URGENT);
    // A single lost heartbeat is common, and listing a host's instances is costly for Nova. They are therefore read
    // ahead only if a fence level already reports off.
    if turn.memory.reads.is_any_level_off() {
        turn.poll_survey(Pace::Routine(POWER_AGE_MAX));
        turn.poll_rights();
    }
}

/// Whether only a new listing is missing for the host's service to count as stale, meaning that it has stopped
/// reporting.
///
/// For example, let that take 30 s. If the last report was seen 31 s ago and the latest listing is 5 s old, only 26 s
/// without a report are proven. A listing now would prove all 31 s.
fn would_show_stale_service(turn: &Turn<'_>) -> bool {
    let nova = &turn.case.nova;
    let Some(history) = &nova.history else {
        return false;
    };
    let stale_after = turn.case.stale_period();
    let suspected_silence = turn.timer.observed_for(history.still_since);
    let proven_silence = turn.case.time_without_nova_report();
    let is_proven = proven_silence.is_some_and(|silence| silence >= stale_after);
    nova.error.is_none() && suspected_silence >= stale_after && !is_proven
}

/// Keeps listening for the host's kdump notices, and journals the first one in its incident.
fn await_kdump(turn: &mut Turn<'_>, incident: Option<&mut Incident>) {
    match turn.case.kdump {
        KdumpWait::Over => {}
        KdumpWait::Listening => turn.send_read(Action::AwaitKdump, Pace::URGENT),
        KdumpWait::Dumping(since) => {
            if let Some(incident) = incident {
                journal_first_kdump_notice(turn, incident, since);
            }
            // A host that is still dumping keeps sending notices, so listen for the next one after a pause.
            let last_read = turn.memory.reads.kdump();
            let has_paused = last_read.is_some_and(|read| turn.timer.age(read.at) >= KDUMP_PAUSE);
            let is_in_time = turn.timer.observed_for(since) < turn.case.policy.kdump_max;
            if has_paused && is_in_time {
                turn.send_read(Action::AwaitKdump, Pace::URGENT);
            }
        }
    }
}

fn journal_first_kdump_notice(turn: &mut Turn<'_>, incident: &mut Incident, received_at: UtcTime) {
    if incident.kdump_at.is_some() {
        return;
    }
    incident.kdump_at = Some(received_at);
    let limit = turn.case.policy.kdump_max.as_secs();
    let message = format!("the host is writing a crash dump; waiting up to {limit} s");
    turn.journal(EventKind::Kdump, message);
}
