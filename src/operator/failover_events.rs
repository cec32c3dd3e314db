//! Adds the decider's fences, the guests' outages and the operators' actions to a list of events.

use std::collections::BTreeMap;

use ha_decider::journal::{Entry, Journal, JournalError, OutageFilter};
use ha_decider_core::outages::{Outage, OutageState};
use ha_model::{Name, UtcTime};
use ha_status::i18n::{Language, tr};
use ha_status::{Event, EventKind};
use ha_support::text::{printable, sanitize};

/// The most outages that are turned into events. `compute-ha outages` lists them all.
const OUTAGES_MAX: u32 = 20_000;

/// The most actions of operators that are turned into events.
const ACTIONS_MAX: u32 = 20_000;

/// The most instances or hosts that an event names.
const NAMES_MAX: usize = 5;

/// Adds the events of this period and host, and keeps `events` sorted newest first. A database without the decider's
/// tables has none.
pub(crate) async fn add(
    events: &mut Vec<Event>,
    journal: &Journal,
    language: Language,
    (since, until): (UtcTime, UtcTime),
    host: Option<&str>,
) -> Result<(), JournalError> {
    let filter = OutageFilter {
        since,
        until,
        instance: None,
        project: None,
        host,
        limit: OUTAGES_MAX,
    };
    let (fences, outages, actions) = match tokio::try_join!(
        journal.fences(since, until),
        journal.outages(filter),
        journal.actions((since, until), host, ACTIONS_MAX)
    ) {
        Err(JournalError::NotMigrated) => return Ok(()),
        found => found?,
    };
    // One command for many hosts has an entry for each.
    let commands = actions.chunk_by(|a, b| (a.at, &a.message) == (b.at, &b.message));
    events.extend(commands.filter_map(|entries| action_event(language, entries)));
    for (id, fenced, at) in fences {
        if host.is_none_or(|host| host == fenced) {
            let fenced = printable(&fenced);
            let words = tr!(
                language,
                "event-fenced",
                host = &fenced,
                id = id.to_string()
            );
            events.push(Event::of_host(
                EventKind::HostFenced,
                at,
                None,
                fenced,
                words,
            ));
        }
    }
    // The guests that one failure has stopped share their host and their start. Those that ran again have an event of
    // their own, which must not claim that for the others.
    let mut groups: BTreeMap<(&str, UtcTime, bool), Vec<&Outage>> = BTreeMap::new();
    for outage in &outages {
        let ran_again = outage.state == OutageState::RanAgain;
        groups
            .entry((&outage.host, outage.started_at, ran_again))
            .or_default()
            .push(outage);
    }
    for ((host, at, _), group) in groups {
        events.push(outage_event(language, host, at, &group));
    }
    events.sort_by(|a, b| b.at.cmp(&a.at).then(a.kind.cmp(&b.kind)));
    Ok(())
}

/// Describes the entries of one command.
fn action_event(language: Language, entries: &[Entry]) -> Option<Event> {
    let first = entries.first()?;
    let hosts = entries.iter().filter(|entry| !entry.host.is_empty());
    let hosts: Vec<String> = hosts.map(|entry| printable(&entry.host)).collect();
    let mut words = sanitize(&first.message);
    if !hosts.is_empty() {
        let names = language.short_list(hosts.iter().cloned(), NAMES_MAX);
        words = tr!(language, "text-with-detail", text = names, detail = words);
    }
    let kind = EventKind::OperatorAction;
    let mut event = Event::of_host(kind, first.at, None, String::new(), words);
    event.hosts = hosts;
    Some(event)
}

/// Describes outages that began together, and have all ended with a restart or all not.
fn outage_event(language: Language, host: &str, at: UtcTime, outages: &[&Outage]) -> Event {
    let names = outages.iter().map(|outage| {
        let name = Name(&outage.name).to_string();
        match &outage.resumed_on {
            Some(target) => tr!(
                language,
                "event-guest-on",
                name = name,
                host = printable(target)
            ),
            None => name,
        }
    });
    let names = language.short_list(names, NAMES_MAX);
    let ends: Option<Vec<UtcTime>> = outages.iter().map(|outage| outage.ended_at).collect();
    let until = ends.and_then(|ends| ends.into_iter().max());
    let key = if outages.iter().all(|outage| outage.resumed_on.is_some()) {
        "event-guests-back"
    } else {
        "event-guests-down"
    };
    let host = printable(host);
    let mut words = tr!(language, key, names = names, host = &host);
    if until.is_none() {
        words += &language.text("duration-ongoing");
    }
    Event::of_host(EventKind::GuestsDown, at, until, host, words)
}
