//! Opens incidents and moves them through their phases.
//!
//! ```text
//! failed → fencing → fenced → evacuating → evacuated → recovering → releasing → closed
//!    │        ↑────────┴──────────┴───────────┘                        ↑
//!    └─────────────────────────────────────────────────────────────────┘
//! ```
//!
//! - `failed` → `fencing`: the grace period has ended and all gates are open.
//! - `failed` → `releasing`: the host came back by itself. An incident for a mere reboot begins there.
//! - `fencing` → `failed`: no fence was confirmed, and the verdict or a gate has changed.
//! - `fencing` → `releasing`: a host that was fenced is running, and has none of the evacuated guests.
//! - `fencing` → `fenced`: a device or an operator confirmed that the host is off, or Ceph that it is blocklisted.
//! - `fenced` → `evacuating`: its Nova service is forced down.
//! - `evacuating` → `evacuated`: two surveys show nothing left to do.
//! - back to `fencing`: a host that was off is running again, or a blocklist entry is missing.
//! - back to `fenced`: a host that was only blocklisted is confirmed off.
//! - `evacuating` or `evacuated` → `recovering`: `recover` was ordered, or instances can run nowhere else.
//! - `recovering` → `releasing`: the host has booted and passed its probation.
//! - `releasing` → `failed`: it has failed again.
//!
//! `draining` describes the phases of a drain.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::actions::Action;
use super::policy::Mode;
use super::records::{Incident, NeedCode, Phase, Verdict};
use super::report::EventKind;
use super::timer::{backoff, seconds};
use super::turn::{Pace, Turn};
use super::{
    draining, drill, evacuating, failed, fencing, grace, justification, recovering, releasing,
    reserves, storage_fence,
};
use crate::model::UtcTime;

/// An incident is escalated to an operator if its host has been down for this long without being fenced.
const UNFENCED_MAX: Duration = seconds(300);

/// Extra delay before an unfenced host is escalated to an operator. It is added to the grace period, which may be
/// longer than `UNFENCED_MAX`.
const GRACE_SLACK: Duration = seconds(60);

/// Opens an incident if the host has failed, or has been unreachable for `UNFENCED_MAX` without a verdict.
pub(super) fn open(turn: &mut Turn<'_>, id: u64) -> Option<Incident> {
    let case = &turn.case;
    if case.record.is_abandoned || !turn.needs_incident() {
        return None;
    }
    let verdict = Some(turn.finding.verdict).filter(|it| it.is_failure());
    let incident = turn.new_incident(id, verdict.unwrap_or(Verdict::Unknown));
    let message = format!("{}: {}", incident.verdict, turn.finding.evidence);
    let grace = grace::grace(case, turn.finding.verdict).map(|grace| grace.remaining_seconds);
    let message = match grace {
        Some(seconds @ 1..) => format!("{message}; the grace period ends in {seconds} s"),
        _ => message,
    };
    turn.log(EventKind::Opened, message);
    Some(incident)
}

/// Schedules a restart of the guests that a reboot has stopped. Uses the host's open incident, or opens a new one.
pub(super) fn resume(
    turn: &mut Turn<'_>,
    (incident, id): (&mut Option<Incident>, u64),
    stopped: BTreeSet<String>,
) {
    let incident = incident.get_or_insert_with(|| {
        let message = format!("rebooted: guests that were running: {}", stopped.len());
        turn.log(EventKind::Opened, message);
        Incident {
            phase: Phase::Releasing,
            returned_at: Some(turn.timer.now),
            ..turn.new_incident(id, Verdict::Rebooted)
        }
    });
    incident.running.extend(stopped);
    incident.needs_starts = true;
    // An earlier survey may still show these guests as running.
    turn.watch.survey = None;
}

/// Runs the incident's current phase. If the phase changes, runs the new phase too, until a phase has to wait.
pub(super) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    if turn.is_handing_over()
        && (turn.finding.verdict.is_failure() || incident.phase == Phase::Fencing)
    {
        turn.read(Action::HandOver, Pace::URGENT);
    }
    for _ in Phase::ALL {
        let phase = incident.phase;
        turn.needs.clear();
        turn.waits.clear();
        run_phase(turn, incident);
        if incident.phase == phase {
            break;
        }
    }
    reserves::advance(turn, incident);
    if !matches!(
        incident.phase,
        Phase::Failed | Phase::Evacuated | Phase::Degraded | Phase::Drained
    ) {
        turn.report_suspension();
        if let Some(cause) = turn.case.inability() {
            turn.waits = BTreeSet::from([cause.summary().to_owned()]);
        }
    }
    report_missing_fence(turn, incident);
}

/// Escalates to an operator if the host stays down without being fenced, unless the incident is already escalated.
fn report_missing_fence(turn: &mut Turn<'_>, incident: &Incident) {
    // Missing evidence does not show that the host has recovered. The decider may even have powered it off.
    let host = &turn.case.host;
    let is_down = turn.finding.verdict.is_failure() || !(host.is_alive() || host.answers_pings());
    let is_unfenced = matches!(incident.phase, Phase::Failed | Phase::Fencing);
    if !is_down || !is_unfenced || !turn.needs.is_empty() || !turn.has_waited(UNFENCED_MAX) {
        return;
    }
    let assessment = turn.case.assess();
    let period = (assessment.grace.as_ref()).map_or(Duration::ZERO, |it| seconds(it.seconds));
    let is_under_way = match incident.phase {
        Phase::Fencing => !turn.timer.has_passed(incident.phase_since, UNFENCED_MAX),
        _ if assessment.grace.is_none() => false,
        _ if !turn.timer.has_passed(incident.phase_since, GRACE_SLACK) => true,
        _ => assessment.is_due() && assessment.closed_gates().next().is_none(),
    };
    let was_reported = (incident.needs.iter()).any(|need| need.code == NeedCode::NotFenced);
    if !is_under_way && (was_reported || turn.has_waited(period + GRACE_SLACK)) {
        let message = format!(
            "the host is down, but has not been fenced; `compute-ha explain {}` shows why",
            incident.host
        );
        turn.need(NeedCode::NotFenced, message);
    }
}

fn run_phase(turn: &mut Turn<'_>, incident: &mut Incident) {
    let phase = incident.phase;
    incident.drain.take_if(|_| incident.fenced_at.is_some());
    let is_fenced = matches!(phase, Phase::Fenced | Phase::Evacuating | Phase::Evacuated);
    if is_fenced && incident.is_storage_fenced() {
        if storage_fence::maintain(turn, incident) && justification::holds(turn, incident) {
            fencing::try_power(turn, incident);
        }
        if incident.phase != phase {
            return;
        }
    } else if is_fenced && let Some(sign) = fencing::evidence_of_running(turn, incident) {
        return fencing::repeat(
            turn,
            incident,
            &format!("the fenced host is running: {sign}"),
        );
    }
    match incident.phase {
        Phase::Failed => match incident
            .drill
            .clone()
            .filter(|_| !turn.finding.verdict.is_failure())
        {
            Some(drill) => drill::prepare(turn, incident, &drill),
            None => {
                // A real failure supersedes a drill.
                incident.drill = None;
                turn.refresh(Some(incident));
                failed::advance(turn, incident);
            }
        },
        Phase::Fencing => {
            evacuating::take_answers(turn, incident);
            fence(turn, incident);
        }
        Phase::Fenced => {
            if fencing::force_down(turn, incident) {
                turn.enter(
                    incident,
                    Phase::Evacuating,
                    "the Nova service is forced down",
                );
            } else {
                // Meanwhile, read what the first evacuation request needs.
                let pace = Pace::Urgent(backoff(turn.timer.age(incident.phase_since)));
                evacuating::survey(turn, incident, pace);
                if let Some(level) = fencing::watched_level(turn, incident) {
                    turn.poll_power(&level, pace);
                }
            }
        }
        Phase::Evacuating => {
            evacuating::advance(turn, incident);
            recovering::return_if_stranded(turn, incident);
        }
        Phase::Evacuated => keep_off(turn, incident),
        Phase::Recovering => recovering::advance(turn, incident),
        Phase::Releasing if turn.finding.verdict.is_failure() => {
            failed::fail_again(turn, incident, "the host has failed again");
        }
        Phase::Releasing => releasing::advance(turn, incident),
        Phase::Degraded | Phase::Draining | Phase::Drained => draining::advance(turn, incident),
    }
}

/// Tries the verified power levels in order and then the storage level, until a level confirms the fence.
fn fence(turn: &mut Turn<'_>, incident: &mut Incident) {
    if turn.case.is_own_host() {
        return turn.refer_own_host();
    }
    if justification::holds(turn, incident) {
        match storage_fence::due_level(turn, incident) {
            Some(level) => storage_fence::try_level(turn, incident, &level),
            None => fencing::try_power(turn, incident),
        }
    }
    fencing::report_failure(turn, incident);
}

fn keep_off(turn: &mut Turn<'_>, incident: &mut Incident) {
    let waited = turn.timer.held(incident.phase_since);
    if let Some(level) = fencing::watched_level(turn, incident) {
        turn.poll_power(&level, Pace::Routine(backoff(waited).max(seconds(10))));
    }
    let is_due = turn
        .case
        .policy
        .auto_recover_after
        .is_some_and(|after| waited >= after);
    if incident.drill.is_some() {
        turn.enter(
            incident,
            Phase::Recovering,
            "the drill brings the host back",
        );
    } else if is_due && turn.may_act() && turn.case.host.excuse.is_none() {
        turn.enter(incident, Phase::Recovering, "automatic recovery is due");
    } else {
        evacuating::review(turn, incident);
    }
}

impl Turn<'_> {
    pub(super) fn new_incident(&self, id: u64, verdict: Verdict) -> Incident {
        let (case, now) = (&self.case, self.timer.now);
        Incident {
            id,
            host: case.name.clone(),
            cluster: case.host.cluster.clone(),
            verdict,
            failed_at: self.failed_at(),
            opened_at: now,
            phase: Phase::Failed,
            phase_since: now,
            needs: Vec::new(),
            approval: None,
            boot_id: self.watch.boot_id.clone(),
            running: BTreeSet::new(),
            needs_starts: false,
            tried_return_at: None,
            has_disabled: false,
            has_forced_down: false,
            would_fence_at: None,
            returned_at: None,
            fenced_at: None,
            kdump_at: None,
            levels_off: Vec::new(),
            blocklist: None,
            fence: None,
            migration_floor: None,
            instances: BTreeMap::new(),
            drill: None,
            drain: None,
            reserves: Vec::new(),
            closed: None,
        }
    }

    pub(super) fn needs_incident(&self) -> bool {
        self.must_be_fenced() || self.is_unreachable() && self.has_waited(UNFENCED_MAX)
    }

    pub(super) fn failed_at(&self) -> UtcTime {
        let since = self.case.trouble_since().unwrap_or(self.watch.since);
        since.min(self.timer.now)
    }

    /// Whether the host is silent and answers no pings, but the evidence is insufficient for a verdict.
    fn is_unreachable(&self) -> bool {
        let host = &self.case.host;
        self.finding.verdict == Verdict::Unknown && host.is_silent() && !host.answers_pings()
    }

    /// Whether the host has been down for `period`, may have instances, and is not in `observe` mode.
    fn has_waited(&self, period: Duration) -> bool {
        let since = self.watch.down_since;
        since.is_some_and(|at| self.timer.has_passed(at, period))
            && !self.watch.is_empty
            && self.case.mode() != Mode::Observe
    }

    pub(super) fn has_rebooted(&self, boot_id: Option<&String>) -> bool {
        boot_id
            .zip(self.case.host.boot_id.as_ref())
            .is_some_and(|(then, now)| then != now)
    }

    /// Whether this is the decider's own host and another decider can take over.
    pub(super) fn is_handing_over(&self) -> bool {
        self.case.is_own_host()
            && self.case.mode() != Mode::Observe
            && !self.case.decider.standbys.is_empty()
    }

    pub(super) fn refer_own_host(&mut self) {
        if !self.is_handing_over() {
            let message =
                "the only decider runs on this host and never fences it; start one on another host";
            self.need(NeedCode::OwnHost, message);
        }
    }

    pub(super) fn report_suspension(&mut self) {
        if self.case.decider.is_stopped {
            self.need(
                NeedCode::Suspended,
                "the stop file suspends all changes; remove it to continue",
            );
        } else if self.case.mode() == Mode::Observe {
            self.need(
                NeedCode::Suspended,
                "observe mode suspends all changes; change the mode, or abandon the incident",
            );
        }
    }
}
