//! Reads the events of a period, for `compute-ha events`, its page and route, and a host's page.

use ha_db::Database;
use ha_decider::journal::{Journal, JournalError};
use ha_model::{ChangeRow, LivenessRows, Name, Resolved, UtcTime};
use ha_status::i18n::{Language, code_name};
use ha_status::{Contested, Event, EventKind, FleetView, Problem};

use crate::{failover_events, fleet_status};

/// Parses the name of a kind of event. An empty text stands for all kinds.
pub(crate) fn parse_kind(text: &str) -> Result<Option<EventKind>, String> {
    let names = EventKind::ALL.map(code_name);
    match EventKind::ALL
        .into_iter()
        .zip(&names)
        .find(|(_, name)| *name == text)
    {
        Some((kind, _)) => Ok(Some(kind)),
        None if text.is_empty() => Ok(None),
        None => Err(format!(
            "unknown kind {}; expected one of {}",
            Name(text),
            names.join(", ")
        )),
    }
}

/// Leaves only the events of one kind, and the notice that some are missing.
pub(crate) fn retain_kind(events: &mut Vec<Event>, kind: Option<EventKind>) {
    events.retain(|event| kind.is_none_or(|kind| [kind, EventKind::Omitted].contains(&event.kind)));
}

/// Selects events.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EventFilter<'a> {
    pub(crate) range: (UtcTime, UtcTime),
    /// The name under which a host is stored.
    pub(crate) host: Option<&'a str>,
}

impl<'a> EventFilter<'a> {
    /// Returns the filter's host if nothing is known about it. One that is not in the current state may still have
    /// events.
    pub(crate) fn unknown_host(self, view: &FleetView, events: &[Event]) -> Option<&'a str> {
        let has_events = events.iter().any(|event| !event.hosts.is_empty());
        self.host
            .filter(|host| !has_events && view.resolve(host) == Resolved::Unknown)
    }
}

/// What the events are read from, besides the stored changes.
pub(crate) struct EventSources<'a> {
    pub(crate) database: &'a Database,
    pub(crate) journal: &'a Journal,
    /// The current status. It needs other hosts than the filter's only if that has a gap in its reporting.
    pub(crate) view: &'a FleetView,
    /// The problems of `view`, in `language`.
    pub(crate) problems: &'a [Problem],
    pub(crate) language: Language,
}

impl EventSources<'_> {
    /// Returns the events, newest first. `changes` must have been read with the same filter.
    pub(crate) async fn read(
        &self,
        EventFilter { range, host }: EventFilter<'_>,
        changes: &[ChangeRow],
    ) -> Result<Vec<Event>, JournalError> {
        let &EventSources {
            database,
            journal,
            view,
            problems,
            language,
        } = self;
        let mut changes = database.with_gaps_of_others(changes, host).await?;
        let notifications = database.notifications(range).await?;
        let mut events = ha_status::events(
            language,
            view,
            problems,
            range,
            host,
            &changes,
            &notifications,
        );

        // The details of a storage loss need the host's instances, which the status may lack.
        let lost_hosts = ha_status::hosts_that_lost_storage(&events).into_iter();
        let lost_hosts: Vec<String> = lost_hosts.map(str::to_owned).collect();
        if !lost_hosts.is_empty() {
            let (since, _) = range;
            changes.extend(database.arrivals_since(since, &lost_hosts).await?);
            let hosts =
                fleet_status::read_agents(database, &lost_hosts, &Contested::default()).await?;
            let hosts = hosts.into_fleet(LivenessRows::new());
            ha_status::add_storage_details(language, &hosts, &mut events, &changes);
        }
        failover_events::add(&mut events, journal, language, range, host).await?;
        Ok(events)
    }
}
