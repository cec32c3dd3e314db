//! Reads a channel's pending events from the journal, and stores its cursor.
//!
//! A channel's cursor records how far it has read the journal. An event is a journal entry that must be sent, with the
//! details of its incident.

use std::collections::BTreeMap;
use std::sync::Arc;

use ha_decider_core::outages::Outage;
use ha_decider_core::{CRASH_AGE_MAX, EventKind, Incident, Verdict};
use ha_support::log::Chain;

use super::cursor::{Cursor, kind_of};
use super::event::{describe, mode_of};
use crate::daemon::setup::Setup;
use crate::journal::{Entry, Journal, JournalError, OutageFilter};
use crate::notify::{Channel, Event, Kind, fit_outages};

/// The document kind under which cursors are stored in the journal. Each cursor's document is named after its channel.
const CURSORS: &str = "notification_cursor";

/// Maximum number of events in one notification, about 150 kB without their outages. The rest go into the next notification.
pub(super) const EVENTS_MAX: usize = 500;

/// The number of journal entries read per query.
const PAGE_ENTRIES: u32 = 1000;

/// The notification channels' access to the journal, valid for one leadership term and one configuration.
#[derive(Clone)]
pub(super) struct Queue {
    /// A separate handle for reads, so that they cannot delay the leader's commits.
    pub(super) reader: Arc<Journal>,
    /// The handle that holds the lease.
    pub(super) writer: Arc<Journal>,
    /// The lease's token, without which a write fails.
    pub(super) token: u64,
    pub(super) setup: Arc<Setup>,
}

impl Queue {
    /// Loads the cursors. The cursor of a new channel starts after the entry `newest`. The cursor of a removed channel
    /// is deleted.
    pub(super) async fn load_cursors(
        &self,
        newest: u64,
    ) -> Result<Vec<(Channel, Cursor)>, JournalError> {
        let documents = self.reader.published(CURSORS).await?.into_iter();
        let mut stored: BTreeMap<String, serde_json::Value> =
            documents.map(|(name, _, json)| (name, json)).collect();

        let mut cursors = Vec::new();
        let mut added = Vec::new();
        for channel in &self.setup.files.channels {
            let json = stored.remove(&channel.name());
            if let Some(cursor) = json.and_then(|json| parse_cursor(json, newest)) {
                cursors.push((channel.clone(), cursor));
            } else {
                let cursor = Cursor {
                    after: newest,
                    ..Cursor::default()
                };
                added.push((channel.name(), cursor.clone()));
                cursors.push((channel.clone(), cursor));
            }
        }

        // The cursors that remain belong to channels that are no longer configured.
        let removed: Vec<String> = stored.into_keys().collect();
        if !added.is_empty() || !removed.is_empty() {
            let published = self.writer.publish(self.token, CURSORS, &added, &removed);
            published.await?;
        }
        Ok(cursors)
    }

    pub(super) async fn save(&self, name: String, cursor: &Cursor) -> Result<(), JournalError> {
        let changed = [(name, cursor)];
        self.writer
            .publish(self.token, CURSORS, &changed, &[])
            .await
    }

    /// Returns the events for the next notification, and the cursor position after those events.
    pub(super) async fn read(
        &self,
        channel: &Channel,
        cursor: &Cursor,
    ) -> Result<(Vec<Event>, Cursor), JournalError> {
        let mut events = Vec::new();
        let mut next = cursor.clone();
        // `sending_through` is set while a notification awaits a retry. The retry must have the same events, so it ends
        // at the same entry as the first attempt.
        let retry_end = next.sending_through.take();
        'pages: loop {
            let page = self.reader.entries_after(next.after, PAGE_ENTRIES).await?;
            let is_last_page = page.len() < PAGE_ENTRIES as usize;
            for entry in page {
                let is_beyond_retry = retry_end.is_some_and(|end| entry.id > end);
                if is_beyond_retry || events.len() == EVENTS_MAX {
                    break 'pages;
                }
                if let Some(event) = self.advance(&mut next, entry).await?
                    && channel.takes(event.severity)
                {
                    events.push(event);
                }
            }
            if is_last_page {
                break;
            }
        }
        self.add_guests(&mut events).await?;
        fit_outages(&mut events);
        Ok((events, next))
    }

    /// Gives each event its outages and its affected guests.
    async fn add_guests(&self, events: &mut [Event]) -> Result<(), JournalError> {
        if events.is_empty() {
            return Ok(());
        }
        let projects = self.reader.project_names().await?;
        let mut open_by_host = None;
        for event in events {
            let mut outages = or_no_outages(self.load_outages(event).await)?;
            // An open outage is assigned to a new incident only moments later.
            if outages.is_empty() && matches!(event.kind, Kind::Opened | Kind::NeedsOperator) {
                if open_by_host.is_none() {
                    open_by_host = Some(self.load_open_outages().await?);
                }
                let of_host = open_by_host
                    .iter()
                    .filter_map(|open| open.get(&event.host))
                    .flatten();
                outages.extend(
                    of_host
                        .filter(|outage| outage.incident.is_none_or(|id| id == event.incident))
                        .cloned(),
                );
            }
            // The first message of a failure comes before any outage is recorded.
            let has_host_failed = event
                .verdict
                .is_some_and(|verdict| verdict.is_failure() || verdict == Verdict::Drill);
            if outages.is_empty()
                && has_host_failed
                && matches!(event.kind, Kind::Opened | Kind::NeedsOperator)
            {
                for guest in self.reader.active_guests(&event.host).await? {
                    event.add_guest(&guest.name, &guest.project, &projects);
                }
            }
            event.set_outages(outages, &projects);
        }
        Ok(())
    }

    async fn load_open_outages(&self) -> Result<BTreeMap<String, Vec<Outage>>, JournalError> {
        let mut by_host: BTreeMap<String, Vec<Outage>> = BTreeMap::new();
        for outage in or_no_outages(self.reader.open_outages().await)? {
            by_host.entry(outage.host.clone()).or_default().push(outage);
        }
        Ok(by_host)
    }

    /// Moves the cursor past an entry, and returns the entry's event if it must be sent.
    async fn advance(
        &self,
        cursor: &mut Cursor,
        entry: Entry,
    ) -> Result<Option<Event>, JournalError> {
        let policy = &self.setup.policy;
        // Loading an incident costs a query, so it is put off until the entry is known to be sent. The exception is an
        // opening entry, because the incident's mode decides whether that one is sent.
        let mut incident = None;
        if kind_of(&entry) == Some(EventKind::Opened) {
            incident = self.load_incident(&entry).await?;
        }
        let mode = mode_of(incident.as_ref(), policy);
        let Some(kind) = cursor.advance(&entry, mode) else {
            return Ok(None);
        };
        if incident.is_none() {
            incident = self.load_incident(&entry).await?;
        }
        let url = self.setup.notifications.dashboard_url.as_deref();
        Ok(Some(describe(entry, kind, incident.as_ref(), policy, url)))
    }

    /// Loads the outages that an event reports.
    async fn load_outages(&self, event: &Event) -> Result<Vec<Outage>, JournalError> {
        match event.kind {
            Kind::Crash => self.load_outage_of_crash(event).await,
            Kind::Opened | Kind::NeedsOperator | Kind::Evacuated | Kind::Closed => {
                self.reader.outages_of_incidents(&[event.incident]).await
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Loads the latest outage of the guest whose UUID the event's message has.
    async fn load_outage_of_crash(&self, event: &Event) -> Result<Vec<Outage>, JournalError> {
        let filter = OutageFilter {
            since: event.at.before(CRASH_AGE_MAX.as_secs_f64()),
            until: event.at,
            instance: None,
            project: None,
            host: Some(&event.host),
            limit: PAGE_ENTRIES,
        };
        let outages = self.reader.outages(filter).await?.into_iter();
        let of_guest = outages.filter(|outage| event.message.contains(&outage.instance));
        Ok(of_guest.take(1).collect())
    }

    /// Loads the entry's incident. An unreadable record counts as missing, so that it cannot block the channel.
    async fn load_incident(&self, entry: &Entry) -> Result<Option<Incident>, JournalError> {
        // An entry without an incident looks up the ID 0, which no incident has.
        let id = entry.incident.unwrap_or_default();
        match self.reader.incident(id).await {
            Err(error @ JournalError::Unreadable { .. }) => {
                tracing::debug!("notifying without details: {}", Chain(&error));
                Ok(None)
            }
            result => result,
        }
    }
}

/// A table that an upgrade has yet to create must not hold notifications up.
fn or_no_outages(result: Result<Vec<Outage>, JournalError>) -> Result<Vec<Outage>, JournalError> {
    match result {
        Err(JournalError::NotMigrated) => Ok(Vec::new()),
        outages => outages,
    }
}

/// Parses a stored cursor. Returns None if it is unreadable, or if it refers to an entry after `newest`, which happens
/// only if the journal was emptied manually.
fn parse_cursor(json: serde_json::Value, newest: u64) -> Option<Cursor> {
    let cursor: Cursor = serde_json::from_value(json).ok()?;
    let furthest_entry = cursor.sending_through.unwrap_or(cursor.after);
    (furthest_entry <= newest).then_some(cursor)
}
