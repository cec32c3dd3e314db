//! Reads the guests of the hosts that show a sign of trouble, and keeps what the rule finds.
//!
//! One query for the whole fleet names the hosts on which a guest has stopped, vanished or had I/O errors. Hosts without
//! storage or without usable readings are added from the facts, and so are the destinations of unsuccessful moves
//! from an inspected host. An inspection reads the agent's list, and then surveys the host. It is repeated for as long
//! as a guest is down, or may be.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::{UnknownReason, UtcTime};

use super::rule::Evidence;
use crate::memory::requests::Finished;
use crate::memory::state::State;
use crate::memory::storage_loss::has_lost_storage;
use crate::memory::watch::{DownGuest, Trouble, WatchedHost};
use crate::{
    Action, Facts, Host, INTERRUPTION_AGE_MAX, Incident, Migration, Mode, Outcome, Phase, Policy,
    Request, Storage, Survey, Timer, Verdict, seconds,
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
            watched(&mut watch.hosts, name, finished.at).has_news = true;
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
    if timer.is_due(state.watch.listed_at, LISTING_INTERVAL) {
        let requests = &mut state.requests;
        requests.send_for_fleet_unless_pending(Action::ListGuestTrouble, timer.now);
    }
    for (name, _) in hosts.iter().filter(|(_, host)| may_hide_trouble(host)) {
        watched(&mut state.watch.hosts, name, timer.now);
    }
    for (name, alarm) in &state.stored.alarms {
        if !state.watch.hosts.get(name).is_some_and(has_been_inspected) {
            resume(watched(&mut state.watch.hosts, name, timer.now), alarm);
        }
    }
    let mut all_watched = std::mem::take(&mut state.watch.hosts);
    all_watched.retain(|name, watched| {
        // A pending request must stay known, or its reply would be taken for that of the host's turn.
        let Some(host) = facts.hosts.get(name) else {
            return watched.pending.is_some();
        };
        if is_left_to_others(policy, state, name, host) {
            // The host is inspected afresh once that has ended.
            *watched = WatchedHost {
                since: timer.now,
                has_news: true,
                is_left_to_others: true,
                pending: watched.pending,
                ..WatchedHost::default()
            };
            return true;
        }
        watched.is_left_to_others = false;
        if matches!(host.storage, Storage::Reachable { .. }) {
            forget_storage_loss(watched);
        }
        let is_busy = watched.pending.is_some() || watched.list.is_some();
        let has_open_question = watched.has_news || watched.is_unsettled || may_hide_trouble(host);
        is_busy || has_open_question || !watched.down.is_empty()
    });
    send_due_requests(state, facts, &mut all_watched, timer);
    state.watch.hosts = all_watched;
}

fn watched<'a>(
    hosts: &'a mut BTreeMap<String, WatchedHost>,
    name: &str,
    now: UtcTime,
) -> &'a mut WatchedHost {
    hosts.entry(name.to_owned()).or_insert(WatchedHost {
        since: now,
        ..WatchedHost::default()
    })
}

fn has_been_inspected(watched: &WatchedHost) -> bool {
    watched.inspected_at.is_some()
}

/// Takes the guests of an earlier leader's alarm as down, until an inspection shows otherwise.
fn resume(watched: &mut WatchedHost, alarm: &Incident) {
    watched.has_news = true;
    for (id, entry) in &alarm.ledger {
        watched.down.entry(id.clone()).or_insert(DownGuest {
            name: id.clone(),
            trouble: Trouble::Gone,
            since: entry.since,
        });
    }
}

/// Whether the host's guests may be down without any report of theirs showing it. An outage of the collectors says
/// nothing about a host, and has alerts of its own.
fn may_hide_trouble(host: &Host) -> bool {
    let reason = host.heartbeat.unknown_reason();
    let lacks_readings = !host.is_alive() && !reason.is_some_and(UnknownReason::is_of_collector);
    host.is_compute && (lacks_readings || has_lost_storage(host) || host.do_only_probes_fail)
}

/// Whether an operator has taken the host over, or a failover is working on it and escalates whatever holds it up.
fn is_left_to_others(policy: &Policy, state: &State, name: &str, host: &Host) -> bool {
    let record = state.stored.hosts.get(name);
    if record.is_some_and(|record| record.is_abandoned) {
        return true;
    }
    let Some(incident) = state.stored.incidents.get(name) else {
        return false;
    };
    let memory = state.host_memories.get(name);
    let verdict = memory.and_then(|memory| memory.observed.verdict());
    let is_failing_over = match incident.phase {
        Phase::Failed => verdict.is_some_and(Verdict::is_failure) || !incident.needs.is_empty(),
        Phase::Releasing | Phase::Degraded | Phase::Draining | Phase::Drained => false,
        _ => true,
    };
    is_failing_over && policy.mode_for(host, state.services.of(name)) != Mode::Observe
}

fn forget_storage_loss(watched: &mut WatchedHost) {
    let count = watched.down.len();
    watched
        .down
        .retain(|_, guest| !matches!(guest.trouble, Trouble::StorageLost | Trouble::ProbesFail));
    watched.has_news |= watched.down.len() < count;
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
            let action = survey_action(state, name, host, watched);
            send(state, name, watched, action, timer);
        } else if is_due(watched, timer) && !watched.is_left_to_others {
            due.push((name, watched));
        }
    }
    due.sort_by_key(|(_, watched)| watched.inspected_at);
    for (name, watched) in due
        .into_iter()
        .take(INSPECTIONS_MAX.saturating_sub(running))
    {
        watched.has_news = false;
        send(state, name, watched, Action::ListGuests, timer);
    }
}

fn is_due(watched: &WatchedHost, timer: Timer) -> bool {
    if watched.has_news {
        return timer.is_due(watched.inspected_at, INSPECTION_INTERVAL);
    }
    let watched_for = timer.age(watched.since);
    let interval = (watched_for / 10).clamp(INSPECTION_INTERVAL, INSPECTION_INTERVAL_MAX);
    let has_begun = has_been_inspected(watched) || watched_for >= INSPECTION_DELAY;
    has_begun && timer.is_due(watched.inspected_at, interval)
}

/// Nova is not asked about a host that has lost its storage, since that may be every host of the cloud.
fn survey_action(state: &State, name: &str, host: &Host, watched: &WatchedHost) -> Action {
    let nova_host = if watched.has_nova_failed || has_lost_storage(host) {
        None
    } else {
        state.services.of(name).map(|service| service.host.clone())
    };
    Action::Survey {
        nova_host,
        instances: Vec::new(),
        traced: watched.traced.iter().cloned().collect(),
    }
}

fn send(state: &mut State, name: &str, watched: &mut WatchedHost, action: Action, timer: Timer) {
    state.requests.send(name, None, action, timer.now);
    watched.pending = Some(state.requests.last_id());
}

/// Applies the rule to a completed inspection.
fn conclude(state: &mut State, facts: &Facts, name: &str, survey: &Survey, timer: Timer) {
    let (Some(watched), Some(host)) = (state.watch.hosts.get_mut(name), facts.hosts.get(name))
    else {
        return;
    };
    let list = watched.list.take().unwrap_or_default();
    let evidence = Evidence {
        name,
        host,
        service: state.services.of(name),
        list: &list,
        survey,
        traced: &watched.traced,
        record: state.stored.hosts.get(name),
        known: &watched.down,
        inspected_at: watched.inspected_at,
        timer,
    };
    let mut findings = evidence.findings();
    let departures = evidence.unsuccessful_departures();
    let lacks_nova = survey.nova.is_none() && facts.decider.has_nova;
    if lacks_nova {
        // Only Nova can show that these are back, or that their owners have stopped the others.
        let known = watched.down.iter();
        for (id, guest) in
            known.filter(|(_, guest)| matches!(guest.trouble, Trouble::Gone | Trouble::Stray))
        {
            findings.down.entry(id.clone()).or_insert(guest.clone());
        }
        findings.down.retain(|id, guest| {
            let is_stopped = matches!(guest.trouble, Trouble::Crashed | Trouble::Rebooted);
            !is_stopped || watched.has_nova_failed || watched.down.contains_key(id)
        });
    }
    let is_nova_awaited =
        watched.has_nova_failed || state.services.listing.is_none() || has_lost_storage(host);
    watched.is_unsettled = findings.is_unsettled || (lacks_nova && is_nova_awaited);
    watched.has_news |= !findings.unexplained.is_empty();
    watched.traced.extend(findings.unexplained);
    watched.accepted.retain(|id| findings.down.contains_key(id));
    watched.down = findings.down;
    watched.stopped_by_resize = findings.stopped_by_resize;
    watched.has_nova_failed = false;
    watched.inspected_at = Some(timer.now);
    follow_departures(state, departures, timer);
}

/// Has the destination of each move inspected once. Nova may have the instance there although its guest has never
/// arrived, and that host's agent then has nothing to report.
fn follow_departures(state: &mut State, departures: Vec<Migration>, timer: Timer) {
    let watch = &mut state.watch;
    watch
        .followed_moves
        .retain(|_, at| timer.is_within(*at, INTERRUPTION_AGE_MAX));
    for migration in departures {
        let key = (migration.instance, migration.id);
        if let Some(destination) = &migration.destination
            && let Some((name, _)) = state.services.find(destination)
            && watch.followed_moves.insert(key, timer.now).is_none()
        {
            watched(&mut watch.hosts, name, timer.now).has_news = true;
        }
    }
}
