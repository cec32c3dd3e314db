//! Reads the guests of the hosts that show a sign of trouble, and keeps what is found.
//!
//! One query for the whole fleet names the hosts on which a guest has stopped, vanished, paused, hung or had I/O errors.
//! Hosts without storage or without usable readings are added from the facts, and the audit adds any others. An
//! inspection reads the agent's list, and then surveys the host. It is repeated for as long as a guest is down, or may
//! be.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::findings::Evidence;
use super::standing::lacks_collector;
use super::timing;
use crate::data::timer::after;
use crate::memory::requests::Finished;
use crate::memory::state::State;
use crate::memory::storage_loss::has_lost_storage;
use crate::memory::watch::{DownGuest, Trouble, WatchedHost};
use crate::{
    Action, CRASH_AGE_MAX, Facts, Goal, Host, Incident, Outcome, Policy, Request, Survey, Timer,
    WAIT_MAX, seconds,
};

/// The interval between listings of the hosts with troubled guests.
const LISTING_INTERVAL: Duration = seconds(15);

/// The interval between inspections of a host while its trouble is new.
pub(super) const INSPECTION_INTERVAL: Duration = seconds(10);

/// The interval grows to this while the trouble lasts.
const INSPECTION_INTERVAL_MAX: Duration = seconds(60);

/// How long a host must lack its storage or its readings before it is inspected. Most such outages end sooner, or become
/// a failover, whose reads should not have to compete with these.
const INSPECTION_DELAY: Duration = seconds(45);

/// Maximum number of concurrent inspections. The hosts that have waited longest go first.
const INSPECTIONS_MAX: usize = 8;

/// The same, including the inspections that ask nothing of Nova. A shared outage needs one of every host.
const INSPECTIONS_WITHOUT_NOVA_MAX: usize = 40;

/// Marks the hosts whose guests have had trouble since the previous listing.
pub(crate) fn record_listing(state: &mut State, finished: Finished<&Outcome>) {
    let finished = finished.try_map(Outcome::try_as_guest_trouble_ref);
    let watch = &mut state.watch;
    watch.listed_at = Some(finished.at);
    let Ok(trouble) = finished.result else {
        return;
    };
    for (name, at) in trouble {
        if watch.trouble.get(name) != Some(at) {
            watch.host(name, finished.at).has_news = true;
        }
    }
    watch.trouble.clone_from(trouble);
}

/// Whether an inspection has sent this request, and not the host's turn.
pub(crate) fn has_sent(state: &State, request: &Request) -> bool {
    let watched = state.watch.hosts.get(&request.host);
    watched.is_some_and(|watched| watched.pending == Some(request.id))
}

/// Takes in the answer to an inspection's request.
pub(crate) fn record_reply(
    state: &mut State,
    facts: &Facts,
    request: &Request,
    finished: &Finished<&Outcome>,
    timer: Timer,
) {
    let name = &request.host;
    let Some(watched) = state.watch.hosts.get_mut(name) else {
        return;
    };
    watched.pending = None;
    let has_asked_nova = matches!(
        request.action,
        Action::Survey {
            nova_host: Some(_),
            ..
        }
    );
    match &finished.result {
        Ok(Outcome::Guests(list)) => watched.list = Some(list.clone()),
        Ok(Outcome::Survey(survey)) => conclude(state, facts, name, survey, timer),
        // The survey is repeated with the agents' reports alone.
        _ if has_asked_nova => watched.has_nova_failed = true,
        _ => {
            watched.list = None;
            watched.has_nova_failed = false;
            watched.is_unsettled = true;
            watched.inspected_at = Some(timer.now);
        }
    }
}

/// Updates which hosts are watched, and sends the requests that are due. `hosts` includes all that are not healthy.
pub(crate) fn advance(
    policy: &Policy,
    state: &mut State,
    facts: &Facts,
    hosts: &[(&String, &Host)],
    timer: Timer,
) {
    state.watch.follow_clock(timer.now);
    if timer.is_due(state.watch.listed_at, LISTING_INTERVAL) {
        let requests = &mut state.requests;
        requests.send_for_fleet_unless_pending(Action::ListGuestTrouble, timer.now);
    }
    let troubled = hosts.iter().filter(|(_, host)| may_hide_trouble(host));
    for name in troubled
        .map(|(name, _)| *name)
        .chain(state.stored.incidents.keys())
    {
        state.watch.host(name, timer.now);
    }
    for (name, alarm) in &state.stored.alarms {
        if !state.watch.hosts.get(name).is_some_and(has_been_inspected) {
            resume(state.watch.host(name, timer.now), alarm);
        }
    }
    keep_excuses_through_evacuations(state, timer);
    let mut all_watched = std::mem::take(&mut state.watch.hosts);
    all_watched.retain(|name, watched| {
        // A pending request must stay known, or its reply would be taken for that of the host's turn.
        let Some(host) = facts.hosts.get(name) else {
            watched.down.clear();
            return watched.pending.is_some();
        };
        await_incident(watched, timing::failover(policy, state, facts, name), timer);
        let is_busy = watched.pending.is_some() || watched.list.is_some();
        let has_open_question =
            watched.has_news || watched.is_unsettled || needs_watching(state, name, host);
        is_busy || has_open_question || !watched.down.is_empty()
    });
    send_due_requests(state, facts, &mut all_watched, timer);
    state.watch.hosts = all_watched;
}

/// Puts the inspection off during a failover, until its guests are nearly due for an alarm. Most failovers end sooner,
/// and their reads should not have to compete with these.
fn await_incident(watched: &mut WatchedHost, failover: Option<&Incident>, timer: Timer) {
    watched.awaits_incident = false;
    let Some(incident) = failover else {
        return;
    };
    if !watched.down.is_empty() {
        return;
    }
    let since = watched.troubled_since.unwrap_or(incident.failed_at);
    if !timer.has_passed(since, WAIT_MAX.saturating_sub(INSPECTION_DELAY)) {
        watched.awaits_incident = true;
        watched.has_news = true;
    }
    if watched.awaits_incident || !has_been_inspected(watched) {
        watched.troubled_since = Some(since);
    }
}

/// An evacuation starts an instance that is in error, and the decider then stops it. That run ends no excuse.
fn keep_excuses_through_evacuations(state: &mut State, timer: Timer) {
    let stored = &mut state.stored;
    let entries = stored
        .incidents
        .values()
        .flat_map(|incident| &incident.ledger);
    for (id, _) in entries.filter(|(_, entry)| entry.goal == Goal::Stop) {
        if let Some(excuse) = stored.fleet.excuses.get_mut(id)
            && excuse.at < after(timer.now, INSPECTION_INTERVAL)
        {
            excuse.at = after(timer.now, INSPECTION_INTERVAL_MAX);
        }
    }
}

fn has_been_inspected(watched: &WatchedHost) -> bool {
    watched.inspected_at.is_some()
}

/// Takes the guests of an earlier leader's alarm as down, until an inspection shows otherwise.
fn resume(watched: &mut WatchedHost, alarm: &Incident) {
    watched.has_news = true;
    for (id, entry) in &alarm.ledger {
        let trouble = if entry.is_unchecked {
            Trouble::Unwatched
        } else {
            Trouble::Gone
        };
        watched.down.entry(id.clone()).or_insert(DownGuest {
            name: id.clone(),
            ..DownGuest::new(trouble, entry.since)
        });
    }
}

/// Whether the host's guests may be down without any report of theirs showing it.
fn may_hide_trouble(host: &Host) -> bool {
    host.is_compute && !host.is_healthy() && !lacks_collector(host)
}

/// Whether the host is inspected although nothing new has happened. A fenced host is, until its guests have run.
fn needs_watching(state: &State, name: &str, host: &Host) -> bool {
    let Some(incident) = state.stored.incidents.get(name) else {
        return may_hide_trouble(host);
    };
    let awaits_a_start = incident
        .ledger
        .values()
        .any(|entry| entry.goal == Goal::Start);
    awaits_a_start || (incident.fenced_at.is_none() && may_hide_trouble(host))
}

fn send_due_requests(
    state: &mut State,
    facts: &Facts,
    all_watched: &mut BTreeMap<String, WatchedHost>,
    timer: Timer,
) {
    let mut running = 0;
    let mut due = Vec::new();
    for (name, watched) in all_watched {
        let Some(host) = facts.hosts.get(name) else {
            continue;
        };
        if watched.pending.is_some() {
            running += 1;
        } else if watched.list.is_some() {
            running += 1;
            let action = survey_action(state, name, host, watched, timer);
            send(state, name, watched, action, timer);
        } else if is_due(watched, host, timer) && !watched.awaits_incident {
            due.push((name, host, watched));
        }
    }
    due.sort_by_key(|(_, _, watched)| watched.inspected_at);
    for (name, host, watched) in due {
        let limit = if spares_nova(state, name, host, watched) {
            INSPECTIONS_WITHOUT_NOVA_MAX
        } else {
            INSPECTIONS_MAX
        };
        // No host may overtake one that has waited longer, or that one would never get its turn.
        if running >= limit {
            break;
        }
        running += 1;
        watched.has_news = false;
        send(state, name, watched, Action::ListGuests, timer);
    }
}

fn is_due(watched: &WatchedHost, host: &Host, timer: Timer) -> bool {
    let may_be_over =
        |guest: &DownGuest| guest.runs_again || (guest.trouble.is_of_host() && host.is_healthy());
    if watched.has_news || watched.down.values().any(may_be_over) {
        return timer.is_due(watched.inspected_at, INSPECTION_INTERVAL);
    }
    let watched_for = timer.age(watched.since);
    // An alarm needs a recent inspection, and its guest may run at any moment.
    let is_alarm_near = watched
        .down
        .values()
        .any(|guest| guest.escalated_at.is_none());
    let longest = if is_alarm_near {
        2 * INSPECTION_INTERVAL
    } else {
        INSPECTION_INTERVAL_MAX
    };
    let interval = (watched_for / 10).clamp(INSPECTION_INTERVAL, longest);
    // An incident can show that the trouble is older than this leader's watch.
    let troubled_for = timer.age(watched.troubled_since.unwrap_or(watched.since));
    let has_begun = has_been_inspected(watched) || troubled_for >= INSPECTION_DELAY;
    has_begun && timer.is_due(watched.inspected_at, interval)
}

/// Nova is not asked about an unfenced host that has lost its storage, since that may be every host of the cloud.
fn spares_nova(state: &State, name: &str, host: &Host, watched: &WatchedHost) -> bool {
    let incident = state.stored.incidents.get(name);
    let is_fenced = incident.is_some_and(|incident| incident.fenced_at.is_some());
    has_lost_storage(host) && !is_fenced && !watched.needs_nova
}

fn survey_action(
    state: &State,
    name: &str,
    host: &Host,
    watched: &WatchedHost,
    timer: Timer,
) -> Action {
    let incident = state.stored.incidents.get(name);
    let is_fenced = incident.is_some_and(|incident| incident.fenced_at.is_some());
    let nova_host = if watched.has_nova_failed || spares_nova(state, name, host, watched) {
        None
    } else {
        state.services.of(name).map(|service| service.host.clone())
    };
    // These instances may have left the host, or be missing from an incomplete listing.
    let mut instances: BTreeSet<&String> = watched.down.keys().collect();
    if let Some(incident) = incident {
        let ids = incident.ledger.keys();
        instances.extend(ids.filter(|id| incident.awaits_run_of(id)));
    }
    if !is_fenced && let Some(list) = &watched.list {
        let troubled = list.guests.iter().filter(|guest| {
            let ran_until = guest.ran_until;
            let has_just_stopped = ran_until.is_some_and(|at| timer.is_within(at, CRASH_AGE_MAX));
            has_just_stopped || (guest.is_active() && !(guest.works() && host.is_healthy()))
        });
        instances.extend(troubled.map(|guest| &guest.instance));
    }
    Action::Survey {
        nova_host,
        instances: instances.into_iter().cloned().collect(),
        traced: watched.traced.iter().cloned().collect(),
        resizes_since: None,
    }
}

fn send(state: &mut State, name: &str, watched: &mut WatchedHost, action: Action, timer: Timer) {
    state.requests.send(name, None, action, timer.now);
    watched.pending = Some(state.requests.last_id());
}

/// Judges the guests of a completed inspection.
fn conclude(state: &mut State, facts: &Facts, name: &str, survey: &Survey, timer: Timer) {
    let Some(mut watched) = state.watch.hosts.remove(name) else {
        return;
    };
    let list = watched.list.take().unwrap_or_default();
    let evidence = Evidence {
        name,
        list: &list,
        survey,
        watched: &watched,
        state,
        facts,
        timer,
    };
    let findings = evidence.findings();
    findings.notes.apply(state);
    state.watch.unlisted.extend(findings.unlisted);

    let lacks_nova = survey.nova.is_none() && facts.decider.has_nova;
    let is_nova_awaited = watched.has_nova_failed
        || state.services.listing.is_none()
        || facts.hosts.get(name).is_some_and(has_lost_storage);
    watched.is_unsettled = findings.is_unsettled || (lacks_nova && is_nova_awaited);
    if !lacks_nova {
        watched.needs_nova = false;
        watched
            .traced
            .retain(|id| findings.down.contains_key(id) || !was_traced(survey, id));
    }
    if !findings.unexplained.is_empty() {
        watched.has_news = true;
        watched.needs_nova = true;
    } else if !watched.is_unsettled {
        watched.troubled_since = None;
    }
    watched.traced.extend(findings.unexplained);
    watched.down = findings.down;
    watched.stopped_by_resize = findings.stopped_by_resize;
    watched.has_nova_failed = false;
    watched.inspected_at = Some(timer.now);
    state.watch.hosts.insert(name.to_owned(), watched);
}

/// Whether the survey has read the instance's action history, or has shown that it no longer exists.
fn was_traced(survey: &Survey, id: &str) -> bool {
    let mut servers = survey.nova.iter().flat_map(|inventory| &inventory.servers);
    !servers.any(|server| server.id == id && server.is_stopped_by_user.is_none())
}
