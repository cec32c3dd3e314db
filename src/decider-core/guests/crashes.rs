//! Restarts the guests that have crashed on a working host, and journals what becomes of each.
//!
//! A crash opens no incident, because a tenant could then keep one open. The guest instead gets an entry in the host's
//! ledger. The entry ends only when the guest runs, or its owner or an operator has ruled a restart out. Anything else only
//! delays the restart, and the guest's alarm reports that.

use std::time::Duration;

use ha_model::UtcTime;

use super::progress::Progress;
use super::reconciler;
use crate::ledger;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{BLOCKED_MAX, Crash, Entry, EventKind, Goal, Incident, Server, backoff};

/// Enters the new crashes in the host's ledger.
pub(crate) fn record_new(turn: &mut Turn<'_>, incident: Option<&Incident>, crashes: &[Crash]) {
    for crash in crashes {
        let id = &crash.instance;
        let mut incidents = turn.other_incidents.values().chain(incident);
        if incidents.any(|incident| is_to_start(incident, id)) {
            // The incident may end without having started the guest. So the crash is not marked as handled, and is
            // passed in again in the next step.
            continue;
        }
        let record = &mut turn.case.record;
        record.note_crash(id, crash.at, turn.timer);
        record
            .ledger
            .insert(id.clone(), Entry::crashed(turn.timer.now));
    }
}

/// Whether the incident has to start this guest.
fn is_to_start(incident: &Incident, id: &str) -> bool {
    incident.goal(id) == Some(Goal::Start)
}

/// Advances the restarts of the host's crashed guests.
pub(crate) fn advance_restarts(turn: &mut Turn<'_>, incident: Option<&Incident>) {
    // If the host's own incident has to start one of these guests too, it takes that restart over.
    if let Some(incident) = incident {
        let entries = &mut turn.case.record.ledger;
        entries.retain(|id, _| !is_to_start(incident, id));
    }
    if turn.case.record.ledger.is_empty() {
        return;
    }

    // Survey the host, less often the longer nothing has changed.
    let interval = backoff(time_since_last_change(turn));
    ledger::poll_survey(turn, incident, Pace::Urgent(interval));

    // The ledger is taken out, because each restart needs the whole turn. Unfinished entries are put back.
    for (id, mut entry) in std::mem::take(&mut turn.case.record.ledger) {
        let is_finished = advance_restart(turn, &id, &mut entry);
        if !is_finished {
            turn.case.record.ledger.insert(id, entry);
        }
    }
}

/// The time since a guest was last entered in the ledger, or last started.
fn time_since_last_change(turn: &Turn<'_>) -> Duration {
    let entries = turn.case.record.ledger.values();
    let ages = entries.map(|entry| turn.timer.age(entry.started_at.unwrap_or(entry.since)));
    ages.min().unwrap_or_default()
}

/// Takes one step towards restarting a guest, and journals the outcome. Returns whether the guest runs
/// again or will not be restarted.
fn advance_restart(turn: &mut Turn<'_>, id: &String, entry: &mut Entry) -> bool {
    let survey = survey_since(turn, id, entry.since);
    let server = survey.and_then(|host_instances| host_instances.server(id));
    let progress = match (survey, server) {
        (None, _) => Progress::Waiting("Nova has not listed it"),
        (Some(_), None) => Progress::Declined("Nova does not have it".to_owned()),
        (Some(host_instances), Some(server)) => {
            // The restart is not part of any incident, even if the host has one.
            let incident = None;
            reconciler::reconcile(turn, incident, server, host_instances, entry)
        }
    };

    let label = server.map_or(id.clone(), Server::label);
    let outcome = match progress {
        Progress::Reached if entry.goal == Goal::Done => "runs again".to_owned(),
        Progress::Reached => "is not restarted: its owner has stopped it".to_owned(),
        Progress::Declined(why) => format!("is not restarted: {why}"),
        Progress::Stuck(why) | Progress::Blocked(why) | Progress::Guarded(why) => {
            entry.obstacle = Some(why);
            return false;
        }
        Progress::Disconnected(why) => {
            // The guest may be running without its ports or volumes, which no alarm shows.
            let is_overdue = turn.timer.observed_for(entry.since) >= BLOCKED_MAX;
            if is_overdue && entry.obstacle.as_ref() != Some(&why) {
                let message = format!("{label} crashed and does not run again as it should: {why}");
                turn.journal(EventKind::Crash, message);
                entry.obstacle = Some(why);
            }
            return false;
        }
        Progress::Waiting(_) | Progress::Checking => return false,
    };
    turn.journal(EventKind::Crash, format!("{label} crashed and {outcome}"));
    true
}

/// Returns the latest survey if it is recent, has read the instance by its ID, and was requested no earlier than
/// `since`.
fn survey_since<'a>(turn: &Turn<'a>, id: &String, since: UtcTime) -> Option<HostInstances<'a>> {
    let reads = &turn.memory.reads;
    let is_new_enough = reads
        .last_survey()
        .is_some_and(|survey| survey.sent_at >= since);
    if is_new_enough && reads.looked_up_ids().contains(id) {
        turn.fresh_host_instances()
    } else {
        None
    }
}
