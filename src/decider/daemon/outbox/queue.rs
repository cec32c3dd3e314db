//! Reads a channel's pending events from the journal, and stores its cursor.
//!
//! A channel is one destination of notifications: a mail recipient or the webhook. Its cursor records how far it has
//! read the journal. An event is a journal entry that must be sent, with the details of its incident.

use std::collections::BTreeMap;
use std::sync::Arc;

use ha_decider_core::{EventKind, Incident};
use ha_support::log::Chain;

use super::cursor::{Cursor, kind_of};
use super::event::{describe, mode_of};
use crate::daemon::setup::Setup;
use crate::journal::{Entry, Journal, JournalError};
use crate::notify::{Channel, Event};

/// The document kind under which cursors are stored in the journal. Each cursor's document is named after its channel.
const CURSORS: &str = "notification_cursor";

/// Maximum number of events in one notification, about 150 kB. The rest go into the next notification.
const EVENTS_MAX: usize = 500;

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
        let mut unclaimed_cursors: BTreeMap<String, serde_json::Value> =
            documents.map(|(name, _, json)| (name, json)).collect();
        let mut cursors = Vec::new();
        let mut added = Vec::new();
        for channel in &self.setup.files.channels {
            let json = unclaimed_cursors.remove(&channel.name());
            let saved = json.and_then(|json| serde_json::from_value::<Cursor>(json).ok());
            let cursor = match saved {
                Some(cursor) if is_within_journal(&cursor, newest) => cursor,
                _ => {
                    let cursor = Cursor {
                        after: newest,
                        ..Cursor::default()
                    };
                    added.push((channel.name(), cursor.clone()));
                    cursor
                }
            };
            cursors.push((channel.clone(), cursor));
        }

        // The cursors that remain belong to channels that are no longer configured.
        let removed: Vec<String> = unclaimed_cursors.into_keys().collect();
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
    pub(super) async fn read(&self, cursor: &Cursor) -> Result<(Vec<Event>, Cursor), JournalError> {
        let mut events = Vec::new();
        let mut next = cursor.clone();
        // A retry stops at the same entry as the first attempt.
        let last_entry = next.sending_through.take().unwrap_or(u64::MAX);
        loop {
            let page = self.reader.entries_after(next.after, PAGE_ENTRIES).await?;
            let is_last_page = page.len() < PAGE_ENTRIES as usize;
            for entry in page {
                if entry.id > last_entry || events.len() == EVENTS_MAX {
                    return Ok((events, next));
                }
                if let Some(event) = self.advance(&mut next, entry).await? {
                    events.push(event);
                }
            }
            if is_last_page {
                return Ok((events, next));
            }
        }
    }

    /// Moves the cursor past an entry, and returns the entry's event if it must be sent.
    async fn advance(
        &self,
        cursor: &mut Cursor,
        entry: Entry,
    ) -> Result<Option<Event>, JournalError> {
        let policy = &self.setup.policy;
        // The cursor needs the incident's mode only for an opening entry. Otherwise, the incident is loaded only if the
        // entry is sent.
        let mut incident = None;
        if kind_of(&entry) == Some(EventKind::Opened) {
            incident = self.load_incident(&entry).await?;
        }
        let Some(kind) = cursor.advance(&entry, mode_of(incident.as_ref(), policy)) else {
            return Ok(None);
        };
        if incident.is_none() {
            incident = self.load_incident(&entry).await?;
        }
        Ok(Some(describe(entry, kind, incident.as_ref(), policy)))
    }

    /// Loads the entry's incident. An unreadable record counts as missing, so that it cannot block the channel.
    async fn load_incident(&self, entry: &Entry) -> Result<Option<Incident>, JournalError> {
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

/// Whether the cursor refers to no entry after `newest`. It can be ahead only if the journal was emptied manually.
fn is_within_journal(cursor: &Cursor, newest: u64) -> bool {
    cursor.sending_through.unwrap_or(cursor.after) <= newest
}
