//! Gathers the evidence about a host that is not healthy, and journals changes of its verdict.

use std::time::Duration;

use ha_model::UtcTime;

use crate::judge::census::has_lost_storage;
use crate::memory::host_memory::HostMemory;
use crate::turn::{Pace, Turn};
use crate::{
    Action, Devices, EventKind, Excuse, Failure, Heartbeat, Host, Incident, KdumpWait,
    POWER_AGE_MAX, Phase, Power, ProbeResult, Storage, Verdict, backoff, seconds,
};

/// A verdict that opens no incident is journalled only after it has lasted this long, so that brief interruptions leave
/// no entries.
const LOG_AFTER: Duration = seconds(10);

/// The pause between two waits for a kdump notice.
const KDUMP_PAUSE: Duration = seconds(5);

/// How often a healthy host is surveyed while Nova would evacuate it.
const SERVICE_DOWN_INTERVAL: Duration = seconds(30);

/// How long that continues after its service is up or its excuse has ended, since it may have been evacuated before.
const SERVICE_DOWN_SLACK: Duration = seconds(90);

impl HostMemory {
    /// Records this step's evidence that the host is running.
    pub(crate) fn observe(&mut self, host: &Host, now: UtcTime) {
        if host.answers_pings() {
            self.answered_at = Some(now);
        }
        if self.boot_id.is_none() {
            self.boot_id.clone_from(&host.boot_id);
        }
        let is_unreachable = host
            .probes
            .iter()
            .any(|it| matches!(it.result, ProbeResult::Down { .. }));
        self.may_have_rebooted = !host.is_alive()
            && (self.may_have_rebooted
                || host.excuse == Some(Excuse::Reboot)
                || is_unreachable && !host.answers_pings());
        if host.is_alive() {
            (self.kdump, self.bmc_log) = (None, None);
        }
        // An "off" counts only if no sign of the host has followed it.
        if host.responds() && !host.is_late() {
            self.off_since.clear();
        }
        self.off_since
            .retain(|_, at| Some(*at) >= host.silent_since().max(host.late_since));
        // The clock may have been set back.
        self.off_since.retain(|_, at| *at <= now);
        self.round.off_at.take_if(|at| *at > now);
    }

    /// Notices that the power of a silent host has returned. `reading` is its BMC's latest answer.
    pub(crate) fn follow_power(
        &mut self,
        host: &Host,
        reading: Option<&Result<Power, Failure>>,
        now: UtcTime,
    ) {
        if host.is_alive() {
            (self.was_unpowered, self.powered_at) = (false, None);
        } else if !host.answers_pings() && reading != Some(&Ok(Power::On)) {
            self.was_unpowered |= reading.is_some();
        } else if self.was_unpowered {
            self.powered_at.get_or_insert(now);
        }
    }

    /// Updates `down_since`. If an outage has just ended without a fence, returns the start time of that outage.
    pub(crate) fn follow_outage(
        &mut self,
        host: &Host,
        incident: Option<&Incident>,
    ) -> Option<UtcTime> {
        let since = match (&host.heartbeat, host.storage) {
            _ if host.excuse.is_some() || self.verdict() == Some(Verdict::AgentDown) => {
                self.down_since = None;
                return None;
            }
            _ if host.is_healthy() => {
                let was_fenced = incident.is_some_and(|it| it.fenced_at.is_some());
                return self.down_since.take().filter(|_| !was_fenced);
            }
            (Heartbeat::Silent { since }, _) => Some(*since),
            (_, Storage::Lost { since, .. }) if has_lost_storage(host) => Some(since),
            (Heartbeat::Unusable { .. }, _) => None,
            _ => return None,
        };
        // A new leader learns from the incident when the outage began.
        let inherited = incident.filter(|it| it.returned_at.is_none() && !it.is_draining());
        let inherited = inherited
            .map(|it| it.failed_at)
            .filter(|_| self.verdict.is_none());
        self.down_since = self.down_since.or(inherited).or(since);
        None
    }

    pub(crate) fn kdump_wait(&self, devices: &Devices, incident: Option<&Incident>) -> KdumpWait {
        match self.kdump.as_ref().map(|wait| (&wait.result, wait.at)) {
            _ if !devices.has_kdump => KdumpWait::Over,
            None => KdumpWait::Listening,
            Some((Ok(true), at)) => {
                KdumpWait::Dumping(incident.and_then(|one| one.kdump_at).unwrap_or(at))
            }
            Some(_) => KdumpWait::Over,
        }
    }
}

/// Tracks and journals changes of the verdict. A failure verdict without an incident is skipped here, because it is
/// journalled when the incident opens.
pub(crate) fn note_verdict(turn: &mut Turn<'_>, incident: Option<&Incident>) {
    let (verdict, now) = (turn.finding.verdict, turn.timer.now);
    let memory = &mut turn.memory;
    let lasting = memory.verdict.filter(|(old, _)| *old == verdict);
    let since = lasting.map_or(now, |(_, since)| since);
    memory.verdict = Some((verdict, since));
    memory.healthy_since = match verdict {
        Verdict::Healthy => memory.healthy_since.or(Some(now)),
        Verdict::Suspect => memory.healthy_since,
        _ => None,
    };
    if turn.services.is_evacuable(&turn.case.name) || turn.case.host.excuse.is_some() {
        memory.service_down_at = Some(now);
    } else {
        memory
            .service_down_at
            .take_if(|at| turn.timer.age(*at) > SERVICE_DOWN_SLACK);
    }
    if verdict == Verdict::Healthy && incident.is_none() && !turn.case.record.has_maintenance {
        turn.case.record.is_abandoned = false;
    }
    let is_due =
        verdict.is_failure() || verdict == Verdict::Healthy || turn.timer.age(since) >= LOG_AFTER;
    let is_wanted = incident.map_or(!verdict.is_failure(), |it| it.phase == Phase::Failed);
    if is_due && std::mem::replace(&mut memory.logged, verdict) != verdict && is_wanted {
        let message = format!("{verdict}: {}", turn.finding.evidence);
        turn.log(EventKind::Verdict, message);
    }
}

/// Reads what the verdict table and the gates need about a host that has not been fenced. The survey for an incident is
/// left to the caller, at the returned pace.
pub(crate) fn gather(turn: &mut Turn<'_>, incident: Option<&mut Incident>) -> Option<Pace> {
    let is_idle = turn.case.record.ledger.is_empty() && turn.memory.duplicates.is_empty();
    if turn.case.host.excuse.is_some() && incident.is_none() && is_idle {
        turn.memory
            .survey
            .take_if(|_| turn.memory.explaining_since.is_none());
    }
    let verdict = turn.finding.verdict;
    let is_silent = turn.case.host.is_silent() && verdict != Verdict::NotEvaluated;
    if turn.case.record.is_abandoned && incident.is_none() {
        return None;
    }
    if !(is_silent || verdict.is_failure() || incident.is_some()) {
        if turn.memory.service_down_at.is_some() && turn.case.host.excuse.is_none() {
            turn.poll_survey(Pace::Routine(SERVICE_DOWN_INTERVAL));
        }
        if turn.case.host.is_late() {
            read_ahead(turn);
        }
        return None;
    }
    let since = turn.case.trouble_since().unwrap_or(turn.memory.since);
    // The wait for a stale service begins with the first listing of this leader, or when the reports resume.
    let unreported = turn
        .case
        .nova
        .history
        .as_ref()
        .filter(|it| it.report.is_none());
    let start = unreported
        .map(|it| it.still_since)
        .max(turn.case.nova.resumed_at);
    let since = since.max(start.unwrap_or(since));
    let pace = Pace::Routine(backoff(turn.timer.held(since)));
    turn.poll_services(pace);
    if verdict == Verdict::Unknown && !turn.memory.is_empty {
        // Poll at Nova's report interval, because the next service reports may decide the verdict.
        turn.poll_services(Pace::Routine(turn.case.policy.nova_report_interval));
    }
    if verdict == Verdict::Unknown && would_show_stale_service(turn) {
        turn.poll_services(Pace::Urgent(Duration::ZERO));
    }
    // Keep surveying while the service is down, because Nova then also accepts evacuation requests from other clients.
    let is_service_down = turn.service().is_some_and(|service| !service.is_up);
    if incident.is_some() {
        turn.poll_rights();
    } else if is_service_down || turn.memory.survey().is_none() {
        turn.poll_survey(pace);
    }
    let is_gone = is_silent && !turn.case.host.answers_pings();
    if is_gone && incident.is_none() && turn.memory.rights.is_none() {
        // Test the rights during the grace period, so that the fence need not wait for them.
        turn.poll_rights();
    }
    if is_gone && turn.case.power != Some(Power::Off) {
        turn.poll_bmc_log(pace);
    }
    if is_silent {
        let level = turn.case.levels().next().cloned();
        if let Some(level) = level {
            turn.poll_power(&level, pace);
        }
        await_kdump(turn, incident);
    } else {
        // A power reading from an earlier outage must not be used in the next one.
        turn.memory.power.clear();
    }
    Some(pace)
}

/// Reads what a verdict will need if the host falls silent.
fn read_ahead(turn: &mut Turn<'_>) {
    let level = turn.case.levels().next().cloned();
    if let Some(level) = level {
        turn.poll_power(&level, Pace::Routine(POWER_AGE_MAX));
    }
    turn.poll_services(Pace::URGENT);
    // A lost heartbeat is common, and listing a host's instances is costly for Nova.
    if !turn.memory.off_since.is_empty() {
        turn.poll_survey(Pace::Routine(POWER_AGE_MAX));
        turn.poll_rights();
    }
}

/// Whether only a new listing is missing for the host's service to count as stale.
fn would_show_stale_service(turn: &Turn<'_>) -> bool {
    let (nova, period) = (&turn.case.nova, turn.case.stale_period());
    nova.error.is_none()
        && nova
            .history
            .as_ref()
            .is_some_and(|it| turn.timer.held(it.still_since) >= period)
        && turn.case.service_still_for() < Some(period)
}

fn await_kdump(turn: &mut Turn<'_>, incident: Option<&mut Incident>) {
    match turn.case.kdump {
        KdumpWait::Over => {}
        KdumpWait::Listening => turn.read(Action::AwaitKdump, Pace::URGENT),
        KdumpWait::Dumping(since) => {
            if let Some(incident) = incident.filter(|incident| incident.kdump_at.is_none()) {
                incident.kdump_at = Some(since);
                let limit = turn.case.policy.kdump_max.as_secs();
                let message = format!("the host is writing a crash dump; waiting up to {limit} s");
                turn.log(EventKind::Kdump, message);
            }
            let last = turn.memory.kdump.as_ref().map(|it| turn.timer.age(it.at));
            if last >= Some(KDUMP_PAUSE) && turn.timer.held(since) < turn.case.policy.kdump_max {
                turn.read(Action::AwaitKdump, Pace::URGENT);
            }
        }
    }
}
