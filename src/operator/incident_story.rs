//! Merges all that bears on an incident into one timeline, for `compute-ha incidents`, its page and its route.

use ha_decider::journal::{Entry, Journal, JournalError};
use ha_decider_core::Incident;
use ha_decider_core::outages::{Outage, OutageState};
use ha_model::{Name, UtcTime};
use ha_status::i18n::{Language, tr};

use crate::durations;
use crate::outages::to_tenths;

/// How long before an incident an operator's action may still bear on it, in seconds.
const ACTIONS_BEFORE_SECONDS: f64 = 86_400.0;

/// The most actions outside the incident that are shown. The latest are kept.
const ACTIONS_MAX: u32 = 100;

/// The kinds of the entries that are not in the journal. They have the ID 0.
pub(crate) const BEGINNING: &str = "beginning";
const GUEST_RETURNED: &str = "guest_returned";

/// Reads what the incident's own entries lack: its first evidence, the operators' other actions for its host or the
/// whole cloud, and each guest's return.
pub(crate) async fn read_context(
    journal: &Journal,
    incident: &Incident,
    outages: &[Outage],
    now: UtcTime,
    language: Language,
) -> Result<Vec<Entry>, JournalError> {
    let since = incident.began_at().before(ACTIONS_BEFORE_SECONDS);
    let until = incident.closed.as_ref().map_or(now, |closure| closure.at);
    let host = Some(incident.host.as_str());
    let mut entries = journal.actions((since, until), host, ACTIONS_MAX).await?;
    entries.retain(|entry| entry.incident.is_none());

    let entry = |at, kind: &str, message| Entry {
        id: 0,
        at,
        host: incident.host.clone(),
        incident: Some(incident.id),
        kind: kind.to_owned(),
        message,
    };
    let beginning = if incident.drill.is_some() {
        "incident-drill-ordered"
    } else if incident.is_drain() {
        "incident-opened"
    } else {
        "incident-first-evidence"
    };
    entries.push(entry(
        incident.began_at(),
        BEGINNING,
        language.text(beginning),
    ));
    for outage in outages {
        if outage.state == OutageState::RanAgain
            && let (Some(at), Some(host)) = (outage.ended_at, &outage.resumed_on)
        {
            let message = tr!(
                language,
                "incident-guest-returned",
                name = Name(&outage.name).to_string(),
                host = Name(host).to_string(),
                time = durations::exact(to_tenths(outage.seconds(at)))
            );
            entries.push(entry(at, GUEST_RETURNED, message));
        }
    }
    entries.sort_by_key(|entry| entry.at);
    Ok(entries)
}

/// Merges the incident's own entries, which keep their order, with its context.
pub(crate) fn merge<'a>(timeline: &'a [Entry], context: &'a [Entry]) -> Vec<&'a Entry> {
    let mut context = context.iter().peekable();
    let mut merged = Vec::new();
    for entry in timeline {
        while let Some(earlier) = context.next_if(|other| other.at <= entry.at) {
            merged.push(earlier);
        }
        merged.push(entry);
    }
    merged.extend(context);
    merged
}
