//! Opens, updates and closes the alarms, and answers the commands that name one.

use std::collections::BTreeMap;

use ha_model::Name;

use super::inspection::INSPECTION_INTERVAL;
use super::timing;
use crate::memory::state::State;
use crate::memory::watch::DownGuest;
use crate::{
    Closure, Command, Ending, Entry, Event, EventKind, Facts, Goal, GuestExcuse, Incident, Need,
    NeedCode, Order, Policy, Report, Response, Stored, StoredExcuse, Timer, Verdict, Write,
    name_list,
};

/// The guests of one host that its alarm names, by instance ID.
type Overdue = BTreeMap<String, DownGuest>;

/// Brings the alarms in line with the latest inspections.
pub(crate) fn update(
    policy: &Policy,
    state: &mut State,
    facts: &Facts,
    timer: Timer,
    report: &mut Report,
) {
    timing::update(policy, state, facts, timer, report);
    let mut names = state.watch.hosts.keys();
    let is_gathering = names.any(|name| !newly_due(state, name, false, timer).is_empty());
    let mut by_host: BTreeMap<String, Overdue> = BTreeMap::new();
    for name in state.stored.alarms.keys() {
        by_host.insert(name.clone(), still_down(state, name));
    }
    if is_gathering {
        add_newly_due(state, &mut by_host, timer);
    }
    for (name, guests) in by_host {
        let alarm = state.stored.alarms.get(&name).cloned();
        match alarm {
            Some(alarm) if guests.is_empty() => {
                // It is not `recovered`: a guest may only be excused, and nothing has checked its ports and volumes.
                let why = "no guest is known to be down any more";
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
    for (id, entry) in &alarm.ledger {
        let excuse = StoredExcuse {
            excuse: GuestExcuse::Operator,
            at: timer.now,
            is_for_risk: entry.is_unchecked,
        };
        state.stored.fleet.excuses.insert(id.clone(), excuse);
        for watched in state.watch.hosts.values_mut() {
            watched.down.remove(id);
        }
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

/// Returns the guests of the host's alarm that are still down.
fn still_down(state: &State, name: &str) -> Overdue {
    let mut guests = Overdue::new();
    if let (Some(watched), Some(alarm)) =
        (state.watch.hosts.get(name), state.stored.alarms.get(name))
    {
        guests.clone_from(&watched.down);
        guests.retain(|id, guest| {
            let entry = alarm.ledger.get(id);
            entry.is_some_and(|entry| entry.since == guest.since)
        });
    }
    guests
}

/// Returns the host's guests that need an alarm now. A recent inspection must have confirmed that they are down.
fn newly_due(state: &State, name: &str, is_gathering: bool, timer: Timer) -> Overdue {
    let Some(watched) = state.watch.hosts.get(name) else {
        return Overdue::new();
    };
    if timer.is_due(watched.inspected_at, 2 * INSPECTION_INTERVAL) {
        return Overdue::new();
    }
    watched
        .down
        .iter()
        .filter(|(_, guest)| timing::is_due(&state.watch, guest, is_gathering, timer))
        .map(|(id, guest)| (id.clone(), guest.clone()))
        .collect()
}

/// Adds the guests that are due, or nearly so, to their hosts' alarms. One that has moved is named by only one.
fn add_newly_due(state: &mut State, by_host: &mut BTreeMap<String, Overdue>, timer: Timer) {
    let mut due = BTreeMap::new();
    for name in state.watch.hosts.keys() {
        for (id, guest) in newly_due(state, name, true, timer) {
            due.insert(id, (name.clone(), guest));
        }
    }
    for (id, (name, guest)) in due {
        timing::note_alarm(&mut state.watch, &guest, timer.now);
        by_host.entry(name).or_default().insert(id, guest);
    }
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

/// Makes the alarm name these guests. The operator is notified only if one of them is new, or was only at risk before.
fn escalate(
    stored: &mut Stored,
    mut alarm: Incident,
    guests: &Overdue,
    timer: Timer,
    report: &mut Report,
) {
    let new_guest = guests.iter().find(|(id, guest)| {
        let entry = alarm.ledger.get(*id);
        entry.is_none_or(|entry| entry.is_unchecked && !guest.trouble.is_risk())
    });
    if new_guest.is_none() && guests.len() == alarm.ledger.len() {
        return;
    }
    let Some((id, example)) = new_guest.or(guests.first_key_value()) else {
        return;
    };
    let names: Vec<&str> = guests.values().map(|guest| guest.name.as_str()).collect();
    let mut why = example.trouble.describe().to_owned();
    if example.has_task {
        why += ", and Nova has not finished its task";
    }
    let restart = stored
        .hosts
        .get(&alarm.host)
        .and_then(|record| record.ledger.get(id));
    if let Some(obstacle) = restart.and_then(|entry| entry.obstacle.as_ref()) {
        why += &format!(", and is not restarted yet: {obstacle}");
    }
    let state = if example.trouble.is_risk() {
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
    let entry = |guest: &DownGuest| Entry {
        is_unchecked: guest.trouble.is_risk(),
        ..Entry::new(Goal::Running, guest.since)
    };
    let guests = guests.iter();
    alarm.ledger = guests
        .map(|(id, guest)| (id.clone(), entry(guest)))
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
