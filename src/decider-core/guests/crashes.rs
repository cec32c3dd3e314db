//! Enters the crashed guests of a host in that host's own ledger, and journals what becomes of each.
//!
//! A crash opens no incident, because a tenant could then keep one open. A guest leaves that ledger only when it
//! runs, or its owner or an operator has ruled a restart out. Anything else only delays the restart, and is notified once.

use std::time::Duration;

use ha_model::UtcTime;

use super::reconciler::Progress;
use super::{ledger, reconciler};
use crate::turn::{Pace, Turn};
use crate::{
    Crash, Entry, EventKind, Goal, HostRecord, Incident, PastCrash, Server, Timer, backoff, seconds,
};

/// The period of the rate limit.
const RATE_PERIOD: Duration = seconds(3600);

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
    let entries = turn.case.record.ledger.values();
    let changes = entries.map(|entry| entry.started_at.unwrap_or(entry.since));
    let quiet_for = changes.map(|at| timer.age(at)).min().unwrap_or_default();
    ledger::survey(turn, incident, Pace::Urgent(backoff(quiet_for)));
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
            (None, Some(_)) => Progress::Declined("Nova does not have it".to_owned()),
            (_, None) => Progress::Waiting("Nova has not listed it"),
        };
        let age = timer.held(
            turn.memory
                .healthy_since
                .map_or(entry.since, |at| at.max(entry.since)),
        );
        let is_overdue = age >= progress.time_limit();
        let is_over = matches!(progress, Progress::Reached | Progress::Declined(_));
        if is_over || (is_overdue && !entry.is_reported) {
            let label = server.map_or(id.clone(), Server::label);
            let outcome = describe(progress, &entry);
            turn.log(EventKind::Crash, format!("{label} crashed and {outcome}"));
            entry.is_reported = true;
        }
        if !is_over {
            turn.case.record.ledger.insert(id, entry);
        }
    }
}

fn describe(progress: Progress, entry: &Entry) -> String {
    match progress {
        Progress::Reached if entry.goal == Goal::Done => "runs again".to_owned(),
        Progress::Reached => "is not restarted: its owner has stopped it".to_owned(),
        Progress::Declined(why) => format!("is not restarted: {why}"),
        Progress::Stuck(why) | Progress::Blocked(why) => format!("is not restarted yet: {why}"),
        Progress::Waiting(why) => format!("does not run again yet: {why}"),
        Progress::Disconnected(why) => format!("does not run again as it should: {why}"),
    }
}
