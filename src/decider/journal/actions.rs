//! Journals the changes that operators make without the leader, and lists all operators' actions.

use ha_db::maintenance_windows;
use ha_db::session::{DbSession, values};
use ha_decider_core::{Event, EventKind};
use ha_model::{Maintenance, Name, UtcTime};

use super::commit::store_events;
use super::error::JournalError;
use super::handle::{Journal, query, transaction};
use super::history::Entry;

/// The token of the entries that no leader has written.
const NO_TOKEN: u64 = 0;

impl Journal {
    /// Starts the maintenance of all these hosts, or of none. The names must be those of their agents.
    pub async fn start_maintenance(
        &self,
        hosts: &[String],
        window: &Maintenance,
    ) -> Result<(), JournalError> {
        let message = format!(
            "in maintenance until {} UTC by {}: {}",
            window.until.to_second_text(),
            window.set_by,
            Name(&window.reason)
        );
        transaction!(self, |session| {
            lock_journal(session).await?;
            maintenance_windows::start(session, hosts, window).await?;
            append(session, hosts, &message).await
        })
    }

    /// Ends the maintenance of all these hosts, or of none. Returns those that were in maintenance.
    pub async fn end_maintenance(
        &self,
        hosts: &[String],
        by: &str,
    ) -> Result<Vec<String>, JournalError> {
        let message = format!("{by} has ended the maintenance");
        transaction!(self, |session| {
            lock_journal(session).await?;
            let ended = maintenance_windows::end(session, hosts).await?;
            append(session, &ended, &message).await?;
            Ok(ended)
        })
    }

    /// Journals a change that has been made outside the journal. `host` is empty if it concerns none.
    pub async fn record_action(&self, host: &str, message: &str) -> Result<(), JournalError> {
        let hosts = [host.to_owned()];
        transaction!(self, |session| {
            lock_journal(session).await?;
            append(session, &hosts, message).await
        })
    }

    /// Returns the newest `limit` actions of operators in a period, oldest first. With a host, it leaves out those about
    /// other hosts.
    pub async fn actions(
        &self,
        (since, until): (UtcTime, UtcTime),
        host: Option<&str>,
        limit: u32,
    ) -> Result<Vec<Entry>, JournalError> {
        let text = "SELECT id, recorded_at, host, incident, kind, message FROM ha_journal \
             WHERE recorded_at BETWEEN ? AND ? AND kind = ? AND host IN ('', coalesce(?, host)) \
             ORDER BY recorded_at DESC, id DESC LIMIT ?";
        let mut entries: Vec<Entry> = query!(self.reader, |session| {
            let values = values![
                since.unix_micros(),
                until.unix_micros(),
                EventKind::Command.as_str(),
                host,
                i64::from(limit)
            ];
            let operation = "failed to read the operators' actions";
            Ok(session.fetch_all(operation, text, values).await?)
        })?;
        entries.reverse();
        Ok(entries)
    }
}

/// Locks the lease's row, as the leader does before it adds entries, so that both never choose the same ID.
async fn lock_journal(session: &mut DbSession) -> Result<(), JournalError> {
    let text = "UPDATE ha_lease SET revision = revision + 1 WHERE id = 1";
    session
        .run("failed to lock the journal", text, vec![])
        .await?;
    Ok(())
}

/// Adds an entry for each host. The journal must be locked.
async fn append(
    session: &mut DbSession,
    hosts: &[String],
    message: &str,
) -> Result<(), JournalError> {
    let at = UtcTime::from_unix_micros(session.now().await?);
    let event = |host: &String| Event {
        at,
        host: host.clone(),
        incident: None,
        kind: EventKind::Command,
        message: message.to_owned(),
        basis: None,
    };
    let events: Vec<Event> = hosts.iter().map(event).collect();
    store_events(session, NO_TOKEN, &events).await
}
