//! Opens, updates and closes the alarms, and answers the commands that name one.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::Name;

use super::inspection::INSPECTION_INTERVAL;
use crate::memory::state::State;
use crate::memory::watch::{DownGuest, Trouble};
use crate::{
    Closure, Command, Ending, Entry, Event, EventKind, Facts, Goal, Incident, Need, NeedCode,
    Order, Phase, Report, Response, Stored, Timer, Verdict, Write, name_list, seconds,
};

/// How long a guest is down before its alarm opens. An agent lists its guests every 30 s, and the decider looks for
/// trouble every 15 s, so the alarm comes within two minutes. A dead host first takes Nova a minute to notice.
const DOWN_MAX: Duration = seconds(75);

/// The hosts of a shared outage notice it a few seconds apart. So when one alarm opens, those that are due within this
/// time open too, and one notification carries them all.
const GATHER_SLACK: Duration = seconds(20);

/// The guests of one host that its alarm names, by instance ID.
type Overdue = BTreeMap<String, DownGuest>;

/// Brings the alarms in line with the latest inspections.
pub(crate) fn update(state: &mut State, facts: &Facts, timer: Timer, report: &mut Report) {
    let mut names = state.watch.hosts.keys();
    let is_any_opening = names.any(|name| {
        !state.stored.alarms.contains_key(name) && !overdue(state, name, DOWN_MAX, timer).is_empty()
    });
    let limit = if is_any_opening {
        DOWN_MAX.saturating_sub(GATHER_SLACK)
    } else {
        DOWN_MAX
    };
    let mut by_host: BTreeMap<String, Overdue> = BTreeMap::new();
    for name in state.watch.hosts.keys().chain(state.stored.alarms.keys()) {
        by_host.insert(name.clone(), overdue(state, name, limit, timer));
    }
    for (name, guests) in by_host {
        let alarm = state.stored.alarms.get(&name).cloned();
        match alarm {
            Some(alarm) if guests.is_empty() => {
                // It is not `recovered`: nothing has checked the guests, which may still wait for their storage.
                let why = describe_end(state, &alarm);
                close(
                    &mut state.stored,
                    alarm,
                    Ending::Cancelled,
                    why,
                    timer,
                    report,
                );
            }
            Some(alarm) => escalate(&mut state.stored, alarm, &guests, timer, report),
            None if guests.is_empty() => {}
            None => {
                let alarm = open(&mut state.stored, facts, name, &guests, timer);
                escalate(&mut state.stored, alarm, &guests, timer, report);
            }
        }
    }
}

/// Answers a command that names an alarm; None for any other command.
pub(crate) fn answer(
    state: &mut State,
    command: &Command,
    timer: Timer,
    report: &mut Report,
) -> Option<Response> {
    let alarm = named_alarm(&state.stored, &command.order)?.clone();
    let id = alarm.id;
    if !matches!(command.order, Order::Abandon { .. }) {
        return Some(Response::Refused(format!(
            "incident {id} only reports guests that are down; repair them, or abandon it"
        )));
    }
    if let Some(watched) = state.watch.hosts.get_mut(&alarm.host) {
        watched.accepted.extend(alarm.ledger.keys().cloned());
    }
    let why = format!("abandoned by {}", command.author());
    close(
        &mut state.stored,
        alarm,
        Ending::Abandoned,
        &why,
        timer,
        report,
    );
    Some(Response::Done(format!(
        "incident {id} is abandoned; its guests stay as they are"
    )))
}

/// Says why an alarm no longer names a guest.
fn describe_end(state: &State, alarm: &Incident) -> &'static str {
    let watched = state.watch.hosts.get(&alarm.host);
    let is_host_taken_over = watched.is_some_and(|watched| watched.is_left_to_others);
    let mut guests = alarm.ledger.keys();
    if is_host_taken_over || guests.any(|id| is_being_started(&state.stored, id)) {
        "another incident has taken its guests over"
    } else {
        "no guest is known to be down any more"
    }
}

fn named_alarm<'a>(stored: &'a Stored, order: &Order) -> Option<&'a Incident> {
    let ids = match order {
        Order::Approve { incidents, .. } => incidents.as_slice(),
        Order::ConfirmOff { incident }
        | Order::Recover { incident, .. }
        | Order::Abandon { incident } => std::slice::from_ref(incident),
        _ => return None,
    };
    stored.alarms.values().find(|alarm| ids.contains(&alarm.id))
}

/// Returns the host's guests that are in its alarm and still down, or that have been down for `limit`.
fn overdue(state: &State, name: &str, limit: Duration, timer: Timer) -> Overdue {
    let Some(watched) = state.watch.hosts.get(name) else {
        return Overdue::new();
    };
    let alarm = state.stored.alarms.get(name);
    let is_confirmed = !timer.is_due(watched.inspected_at, 2 * INSPECTION_INTERVAL);
    let mut guests = Overdue::new();
    for (id, guest) in &watched.down {
        let is_named = alarm.is_some_and(|alarm| alarm.ledger.contains_key(id));
        let is_due = is_confirmed && timer.observed_for(guest.since) >= limit;
        let is_known_to_operator =
            watched.accepted.contains(id) || is_being_started(&state.stored, id);
        if (is_named || is_due) && !is_known_to_operator {
            guests.insert(id.clone(), guest.clone());
        }
    }
    guests
}

/// Whether an incident is starting the guest, and escalates it if that fails.
fn is_being_started(stored: &Stored, id: &str) -> bool {
    let mut incidents = stored.incidents.values();
    incidents
        .any(|incident| incident.phase != Phase::Failed && incident.goal(id) == Some(Goal::Start))
}

fn open(
    stored: &mut Stored,
    facts: &Facts,
    host: String,
    guests: &Overdue,
    timer: Timer,
) -> Incident {
    stored.fleet.last_incident += 1;
    let cluster = facts.hosts.get(&host).map(|host| host.cluster.clone());
    let times = guests.values().map(|guest| guest.since);
    Incident {
        id: stored.fleet.last_incident,
        host,
        cluster: cluster.unwrap_or_default(),
        verdict: Verdict::GuestsDown,
        failed_at: times.fold(timer.now, Ord::min),
        opened_at: timer.now,
        phase_since: timer.now,
        ..Incident::default()
    }
}

/// Makes the alarm name these guests. The operator is notified only if one of them is new.
fn escalate(
    stored: &mut Stored,
    mut alarm: Incident,
    guests: &Overdue,
    timer: Timer,
    report: &mut Report,
) {
    if guests.keys().eq(alarm.ledger.keys()) {
        return;
    }
    let new_guest = guests
        .iter()
        .find(|(id, _)| !alarm.ledger.contains_key(*id));
    let Some((id, example)) = new_guest.or(guests.first_key_value()) else {
        return;
    };
    let names: Vec<&str> = guests.values().map(|guest| guest.name.as_str()).collect();
    let mut why = example.trouble.describe().to_owned();
    let restart = stored
        .hosts
        .get(&alarm.host)
        .and_then(|record| record.ledger.get(id));
    if let Some(obstacle) = restart.and_then(|entry| entry.obstacle.as_ref()) {
        why += &format!(", and is not restarted yet: {obstacle}");
    }
    let state = if example.trouble == Trouble::ProbesFail {
        "at risk"
    } else {
        "down"
    };
    let need = Need {
        code: NeedCode::NotRunning,
        message: format!(
            "{}: {state} ({}: {why}); remove the cause, and start a guest yourself only if no other host runs it",
            name_list(&names),
            Name(&example.name)
        ),
        cause: None,
    };
    if new_guest.is_some() {
        let message = format!("{}: {}", need.code, need.message);
        journal(&alarm, EventKind::NeedsOperator, message, timer, report);
    }
    alarm.needs = vec![need];
    alarm.ledger = guests
        .iter()
        .map(|(id, guest)| (id.clone(), Entry::new(Goal::Running, guest.since)))
        .collect();
    store(stored, alarm, report);
}

fn close(
    stored: &mut Stored,
    mut alarm: Incident,
    ending: Ending,
    why: &str,
    timer: Timer,
    report: &mut Report,
) {
    journal(
        &alarm,
        EventKind::Closed,
        format!("{ending}: {why}"),
        timer,
        report,
    );
    alarm.needs.clear();
    alarm.closed = Some(Closure {
        at: timer.now,
        ending,
        message: why.to_owned(),
    });
    store(stored, alarm, report);
}

fn store(stored: &mut Stored, alarm: Incident, report: &mut Report) {
    let write = Write::Incident(Box::new(alarm));
    report.writes.push(write.clone());
    stored.apply(write);
}

fn journal(alarm: &Incident, kind: EventKind, message: String, timer: Timer, report: &mut Report) {
    report.events.push(Event {
        at: timer.now,
        host: alarm.host.clone(),
        incident: Some(alarm.id),
        kind,
        message,
        basis: None,
    });
}
