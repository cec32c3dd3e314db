//! Enters the crashed guests of a host in that host's own ledger, and journals what becomes of each.
//!
//! A crash opens no incident, because a tenant could then keep one open. A guest leaves that ledger only when it
//! runs, or its owner or an operator has ruled a restart out. Anything else only delays the restart, and is notified once.

use ha_model::UtcTime;

use super::progress::Progress;
use super::reconciler;
use crate::ledger;
use crate::memory::reads::Reads;
use crate::turn::{Pace, Turn};
use crate::{Crash, Entry, EventKind, Goal, Incident, Server, backoff};

/// Enters the new crashes in the host's ledger. A crash is skipped while an incident has the goal `start` for its
/// guest. It then stays unhandled and is offered again, because that incident may end without having started the guest.
pub(crate) fn enter(turn: &mut Turn<'_>, incident: Option<&Incident>, crashes: &[Crash]) {
    let incidents = || turn.other_incidents.values().chain(incident);
    let has_start_goal_in_incident =
        |id: &str| incidents().any(|incident| incident.goal(id) == Some(Goal::Start));
    for crash in crashes
        .iter()
        .filter(|crash| !has_start_goal_in_incident(&crash.instance))
    {
        let id = &crash.instance;
        let record = &mut turn.case.record;
        let is_restarted = false;
        record.note_crash(id, crash.at, is_restarted, turn.timer);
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
    // If the host's own incident has to start one of these guests too, it takes that restart over, so the entry is
    // dropped here. An incident of another host instead waits until the restart here has ended.
    turn.case
        .record
        .ledger
        .retain(|id, _| incident.and_then(|incident| incident.goal(id)) != Some(Goal::Start));
    if turn.case.record.ledger.is_empty() {
        return;
    }
    let entries = turn.case.record.ledger.values();
    let change_times = entries.map(|entry| entry.started_at.unwrap_or(entry.since));
    let quiet_for = change_times
        .map(|at| timer.age(at))
        .min()
        .unwrap_or_default();
    ledger::poll_survey(turn, incident, Pace::Urgent(backoff(quiet_for)));

    let host_instances = turn.fresh_host_instances();
    for (id, mut entry) in std::mem::take(&mut turn.case.record.ledger) {
        let mut server = None;
        let mut progress = Progress::Waiting("Nova has not listed it");
        if let Some(host_instances) = host_instances
            && is_surveyed_since(&turn.memory.reads, &id, entry.since)
        {
            server = host_instances.server(&id);
            progress = match server {
                Some(server) => {
                    reconciler::reconcile(turn, None, server, host_instances, &mut entry)
                }
                None => Progress::Declined("Nova does not have it".to_owned()),
            };
        }

        // The time limit starts again when the host becomes healthy.
        let waiting_since = turn
            .memory
            .observed
            .healthy_since()
            .map_or(entry.since, |at| at.max(entry.since));
        let is_overdue = timer.observed_for(waiting_since) >= progress.time_limit();
        let is_entry_finished = matches!(progress, Progress::Reached | Progress::Declined(_));
        if is_entry_finished || (is_overdue && !entry.is_reported) {
            let label = server.map_or(id.clone(), Server::label);
            let outcome = describe_outcome(progress, &entry);
            turn.log(EventKind::Crash, format!("{label} crashed and {outcome}"));
            entry.is_reported = true;
        }
        if !is_entry_finished {
            turn.case.record.ledger.insert(id, entry);
        }
    }
}

/// Whether the latest survey has read the instance by its ID, and was requested no earlier than `since`.
fn is_surveyed_since(reads: &Reads, id: &String, since: UtcTime) -> bool {
    let survey = reads.last_survey();
    reads.surveyed().contains(id) && survey.is_some_and(|survey| survey.sent_at >= since)
}

/// Completes the journal's sentence "NAME crashed and …".
fn describe_outcome(progress: Progress, entry: &Entry) -> String {
    match progress {
        Progress::Reached if entry.goal == Goal::Done => "runs again".to_owned(),
        Progress::Reached => "is not restarted: its owner has stopped it".to_owned(),
        Progress::Declined(why) => format!("is not restarted: {why}"),
        Progress::Stuck(why) | Progress::Blocked(why) => format!("is not restarted yet: {why}"),
        Progress::Waiting(why) => format!("does not run again yet: {why}"),
        Progress::Disconnected(why) => format!("does not run again as it should: {why}"),
    }
}
