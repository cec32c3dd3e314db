//! Enters the crashed guests of a host in that host's own ledger, and journals what becomes of each.
//!
//! A crash opens no incident, because a tenant could then keep one open.

use std::time::Duration;

use ha_model::UtcTime;

use super::reconciler::Progress;
use super::{ledger, reconciler};
use crate::turn::{Pace, Turn};
use crate::{Crash, Entry, EventKind, Goal, HostRecord, Incident, PastCrash, Timer, seconds};

/// The period of the rate limit.
const RATE_PERIOD: Duration = seconds(3600);

/// How long a restart may be blocked. The agents list their guests every 30 s.
const BLOCKED_MAX: Duration = seconds(45);

/// How long a crashed guest may take to run again.
const WAIT_MAX: Duration = seconds(300);

impl HostRecord {
    pub(crate) fn has_handled(&self, crash: &Crash) -> bool {
        let mut past = self.crashes.iter();
        past.any(|past| past.instance == crash.instance && past.at == crash.at)
    }

    /// How often the guest was restarted within the last hour.
    pub(crate) fn restarts(&self, instance: &str, timer: Timer) -> usize {
        let own = self.crashes.iter().filter(|it| it.instance == instance);
        own.filter(|it| it.is_restarted && timer.is_within(it.at, RATE_PERIOD))
            .count()
    }

    pub(crate) fn note_crash(
        &mut self,
        instance: &str,
        at: UtcTime,
        is_restarted: bool,
        timer: Timer,
    ) {
        self.crashes
            .retain(|it| timer.is_within(it.at, RATE_PERIOD));
        let instance = instance.to_owned();
        self.crashes.push(PastCrash {
            instance,
            at,
            is_restarted,
        });
    }
}

/// Enters the new crashes. One stays new while an incident is to start its guest, which may end without having done so.
pub(crate) fn enter(turn: &mut Turn<'_>, incident: Option<&Incident>, crashes: &[Crash]) {
    let incidents = || turn.other_incidents.values().chain(incident);
    let is_owed = |id: &str| incidents().any(|it| it.goal(id) == Some(Goal::Start));
    for crash in crashes.iter().filter(|it| !is_owed(&it.instance)) {
        let (id, record) = (&crash.instance, &mut turn.case.record);
        record.note_crash(id, crash.at, false, turn.timer);
        record
            .ledger
            .insert(id.clone(), Entry::crashed(turn.timer.now));
        if incident.is_none() && !turn.case.host.is_healthy() {
            let message = format!("{id} crashed and stays down until its host is healthy");
            turn.log(EventKind::Crash, message);
        }
    }
}

/// Advances the restarts of a host that is healthy or in maintenance.
pub(crate) fn advance(turn: &mut Turn<'_>, incident: Option<&Incident>) {
    let timer = turn.timer;
    // The host's own incident takes over a restart that is under way. Another host's incident waits for it.
    turn.case
        .record
        .ledger
        .retain(|id, _| incident.and_then(|it| it.goal(id)) != Some(Goal::Start));
    if turn.case.record.ledger.is_empty() {
        return;
    }
    ledger::survey(turn, incident, Pace::URGENT);
    let host_instances = turn.fresh_host_instances();
    for (id, mut entry) in std::mem::take(&mut turn.case.record.ledger) {
        let is_read = turn.memory.surveyed.contains(&id)
            && turn
                .memory
                .survey
                .as_ref()
                .is_some_and(|it| it.sent_at >= entry.since);
        let host_instances = host_instances.filter(|_| is_read);
        let server = host_instances.and_then(|it| it.server(&id));
        let progress = match (server, host_instances) {
            (Some(server), Some(host_instances)) => {
                reconciler::reconcile(turn, None, server, host_instances, &mut entry)
            }
            (None, Some(_)) => Progress::Stuck("Nova does not have it".to_owned()),
            (_, None) => Progress::Waiting("Nova has not listed it"),
        };
        let age = timer.held(
            turn.memory
                .healthy_since
                .map_or(entry.since, |at| at.max(entry.since)),
        );
        let outcome = match progress {
            Progress::Reached if entry.goal == Goal::Done => "runs again".to_owned(),
            Progress::Reached => "is not restarted: its owner has stopped it".to_owned(),
            Progress::Stuck(why) => format!("is not restarted: {why}"),
            Progress::Blocked(why) if age >= BLOCKED_MAX => format!("is not restarted: {why}"),
            Progress::Waiting(why) if age >= WAIT_MAX => format!("does not run again: {why}"),
            Progress::Disconnected(why) if age >= WAIT_MAX => {
                format!("does not run again as it should: {why}")
            }
            Progress::Blocked(_) | Progress::Waiting(_) | Progress::Disconnected(_) => {
                turn.case.record.ledger.insert(id, entry);
                continue;
            }
        };
        let label = server.map_or(id.clone(), |it| it.label());
        turn.log(EventKind::Crash, format!("{label} crashed and {outcome}"));
    }
}
