//! Opens incidents and moves them through their phases.
//!
//! ```text
//! failed → fencing → fenced → evacuating → evacuated → recovering → releasing → closed
//!    │        ↑────────┴──────────┴───────────┘                        ↑
//!    └─────────────────────────────────────────────────────────────────┘
//! ```
//!
//! - `failed` → `fencing`: the grace period has ended and all gates are open.
//! - `failed` → `releasing`: the host came back by itself.
//! - `fencing` → `fenced`: a device or an operator confirmed that the host is off, or Ceph that it is blocklisted.
//! - `fenced` → `evacuating`: its Nova service is forced down.
//! - `evacuating` → `evacuated`: two surveys show nothing left to do.
//! - back to `fencing`: there is a sign of a host that was off, or a blocklist entry is missing.
//! - back to `fenced`: a host that was only blocklisted is confirmed off.
//! - `evacuating` or `evacuated` → `recovering`: `recover` was ordered.
//! - `recovering` → `releasing`: the host has booted and passed its probation.
//! - `releasing` → `failed`: it has failed again.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::actions::Action;
use super::policy::Mode;
use super::records::{Incident, NeedCode, Phase, Verdict};
use super::report::EventKind;
use super::timer::{backoff, seconds};
use super::turn::{Pace, Turn};
use super::{drill, evacuating, failed, fencing, grace, recovering, storage_fence};

/// Opens an incident if the host has failed, or has rebooted unannounced and left guests stopped.
pub(super) fn open(turn: &mut Turn<'_>, id: u64) -> Option<Incident> {
    let case = &turn.case;
    let has_crashed = turn.finding.verdict == Verdict::Healthy
        && turn.has_rebooted(turn.watch.boot_id.as_ref())
        && turn
            .watch
            .running
            .as_ref()
            .is_some_and(|running| !running.is_empty());
    if case.record.is_abandoned || !(turn.finding.verdict.is_failure() || has_crashed) {
        return None;
    }
    let verdict = if has_crashed {
        Verdict::FailedDead
    } else {
        turn.finding.verdict
    };
    let incident = turn.new_incident(id, verdict);
    let message = match has_crashed {
        true => "the host rebooted without notice while guests were running".to_owned(),
        false => format!("{}: {}", incident.verdict, turn.finding.evidence),
    };
    let grace = grace::grace(case, turn.finding.verdict).map(|grace| grace.remaining_seconds);
    let message = match grace {
        Some(seconds @ 1..) => format!("{message}; the grace period ends in {seconds} s"),
        _ => message,
    };
    turn.log(EventKind::Opened, message);
    Some(incident)
}

/// Runs the incident's phase, and the following ones as far as they need no reply.
pub(super) fn advance(turn: &mut Turn<'_>, incident: &mut Incident) {
    if turn.is_handing_over()
        && (turn.finding.verdict.is_failure() || incident.phase == Phase::Fencing)
    {
        turn.read(Action::HandOver, Pace::URGENT);
    }
    for _ in Phase::ALL {
        let phase = incident.phase;
        turn.needs.clear();
        run_phase(turn, incident);
        if incident.phase == phase {
            break;
        }
    }
    if !matches!(incident.phase, Phase::Failed | Phase::Evacuated) {
        turn.report_suspension();
    }
}

fn run_phase(turn: &mut Turn<'_>, incident: &mut Incident) {
    let phase = incident.phase;
    let is_fenced = matches!(phase, Phase::Fenced | Phase::Evacuating | Phase::Evacuated);
    if is_fenced && incident.is_storage_fenced() {
        storage_fence::maintain(turn, incident);
        if incident.phase != phase {
            return;
        }
    } else if is_fenced && let Some(sign) = fencing::sign_of_life(turn, incident) {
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
                // A real failure takes over from a drill.
                incident.drill = None;
                turn.case.refresh(Some(incident));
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
            } else if let Some(level) = fencing::watched_level(turn, incident) {
                let waited = turn.timer.age(incident.phase_since);
                turn.poll_power(&level, Pace::Routine(backoff(waited)));
            }
        }
        Phase::Evacuating => evacuating::advance(turn, incident),
        Phase::Evacuated => keep_off(turn, incident),
        Phase::Recovering => recovering::advance(turn, incident),
        Phase::Releasing if turn.finding.verdict.is_failure() => fail_again(turn, incident),
        Phase::Releasing => recovering::release(turn, incident),
    }
}

/// Tries the verified power levels in order and then the storage level, until one is confirmed.
fn fence(turn: &mut Turn<'_>, incident: &mut Incident) {
    if turn.case.is_own_host() {
        return turn.refer_own_host();
    }
    match storage_fence::due_level(turn, incident) {
        Some(level) => storage_fence::try_level(turn, incident, &level),
        None => fencing::try_power(turn, incident),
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

/// Starts over in the same incident, so that the decider still recognises its own changes in Nova.
fn fail_again(turn: &mut Turn<'_>, incident: &mut Incident) {
    incident.boot_id.clone_from(&turn.case.host.boot_id);
    incident.instances.clear();
    incident.drill = None;
    (incident.approval, incident.fenced_at) = (None, None);
    (incident.kdump_at, incident.migration_floor) = (None, None);
    turn.watch.running = None;
    turn.watch.survey = None;
    turn.case.stakes = None;
    turn.case.refresh(Some(incident));
    turn.enter(incident, Phase::Failed, "the host has failed again");
}

impl Turn<'_> {
    pub(super) fn new_incident(&self, id: u64, verdict: Verdict) -> Incident {
        let (case, now) = (&self.case, self.timer.now);
        Incident {
            id,
            host: case.name.clone(),
            cluster: case.host.cluster.clone(),
            verdict,
            failed_at: case.trouble_since().unwrap_or(self.watch.since).min(now),
            opened_at: now,
            phase: Phase::Failed,
            phase_since: now,
            needs: Vec::new(),
            approval: None,
            boot_id: self.watch.boot_id.clone(),
            running: self.watch.running.clone().unwrap_or_default(),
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
            closed: None,
        }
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
