//! Adds the decider's fences and the guests' outages to a list of events.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider::journal::{Journal, JournalError, OutageFilter};
use ha_decider_core::outages::{Outage, OutageState};
use ha_model::{Name, UtcTime};
use ha_status::i18n::{Language, tr};
use ha_status::{Event, EventKind};
use ha_support::text::printable;

/// The most outages that are turned into events. `compute-ha outages` lists them all.
const OUTAGES_MAX: u32 = 20_000;

/// The most instances that an event names.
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
    let (fences, outages) =
        match tokio::try_join!(journal.fences(since, until), journal.outages(filter)) {
            Err(JournalError::NotMigrated) => return Ok(()),
            found => found?,
        };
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

fn outage_event(language: Language, host: &str, at: UtcTime, outages: &[&Outage]) -> Event {
    let named = outages.iter().take(NAMES_MAX);
    let mut names = language.list(named.map(|outage| Name(&outage.name).to_string()));
    if outages.len() > NAMES_MAX {
        let count = outages.len() - NAMES_MAX;
        names += &format!(" {}", tr!(language, "events-more", count = count));
    }
    let host = printable(host);
    let mut words = tr!(language, "event-guests-down", names = names, host = &host);
    let new_hosts: BTreeSet<&String> = outages
        .iter()
        .filter_map(|outage| outage.resumed_on.as_ref())
        .collect();
    if !new_hosts.is_empty() {
        let hosts = language.list(
            new_hosts
                .into_iter()
                .take(NAMES_MAX)
                .map(|host| printable(host)),
        );
        words = tr!(language, "event-guests-back", outage = words, hosts = hosts);
    }
    let ends: Option<Vec<UtcTime>> = outages.iter().map(|outage| outage.ended_at).collect();
    let until = ends.and_then(|ends| ends.into_iter().max());
    Event::of_host(EventKind::GuestsDown, at, until, host, words)
}
