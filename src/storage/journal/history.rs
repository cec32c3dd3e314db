//! Reads incidents, journal entries and assessments for operators.

use serde::Serialize;

use super::columns::{decode, number};
use super::commit::decode_incident;
use super::error::JournalError;
use super::handle::{Journal, query};
use crate::decider::{Basis, Incident};
use crate::model::{UtcTime, as_text};
use crate::storage::session::values;

/// Selects incidents. Open ones are never left out because of their age or number.
#[derive(Debug, Clone, Copy)]
pub struct IncidentFilter<'a> {
    pub host: Option<&'a str>,
    /// Includes the incidents that were closed at this time or later.
    pub closed_since: UtcTime,
    /// The most closed incidents to return; the newest are kept.
    pub closed_max: u32,
}

/// A journal entry without its basis.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Entry {
    #[serde(serialize_with = "as_text")]
    pub at: UtcTime,
    /// An [`EventKind`](crate::decider::EventKind), possibly of a newer version.
    pub kind: String,
    pub message: String,
}

impl Journal {
    /// The open incidents and then the closed ones, each newest first.
    pub async fn incidents(
        &self,
        filter: IncidentFilter<'_>,
    ) -> Result<Vec<Incident>, JournalError> {
        let text = "SELECT id, record FROM ha_incident WHERE host = coalesce(?, host) AND closed_at IS NULL \
             UNION ALL SELECT id, record FROM ha_incident JOIN (SELECT id FROM ha_incident \
             WHERE host = coalesce(?, host) AND closed_at >= ? ORDER BY id DESC LIMIT ?) AS newest USING (id)";
        let rows: Vec<(i64, String)> = query!(self.reader, |session| {
            let since = filter.closed_since.unix_micros();
            let values = values![
                filter.host,
                filter.host,
                since,
                i64::from(filter.closed_max)
            ];
            Ok(session
                .ask("failed to list incidents", text, values)
                .await?)
        })?;
        let incidents: Result<Vec<_>, _> = rows.iter().map(decode_incident).collect();
        let mut incidents = incidents?;
        incidents.sort_by_key(|it| (it.closed.is_some(), std::cmp::Reverse(it.id)));
        Ok(incidents)
    }

    /// One incident, open or closed.
    pub async fn incident(&self, id: u64) -> Result<Option<Incident>, JournalError> {
        let text = "SELECT id, record FROM ha_incident WHERE id = ?";
        let rows: Vec<(i64, String)> = query!(self.reader, |session| {
            let operation = "failed to read the incident";
            Ok(session.ask(operation, text, values![number(id)]).await?)
        })?;
        rows.first().map(decode_incident).transpose()
    }

    /// The ID of the incident that a host had at this time.
    pub async fn incident_at(&self, host: &str, at: UtcTime) -> Result<Option<u64>, JournalError> {
        let text = "SELECT max(id) FROM ha_incident \
             WHERE host = ? AND opened_at <= ? AND (closed_at IS NULL OR closed_at >= ?)";
        let id: Option<i64> = query!(self.reader, |session| {
            let values = values![host, at.unix_micros(), at.unix_micros()];
            let operation = "failed to look up the incident";
            Ok(session.ask_one(operation, text, values).await?)
        })?;
        Ok(id.map(i64::cast_unsigned))
    }

    /// An incident's entries in the order in which they were written.
    pub async fn timeline(&self, incident: u64) -> Result<Vec<Entry>, JournalError> {
        let text =
            "SELECT recorded_at, kind, message FROM ha_journal WHERE incident = ? ORDER BY id";
        let rows: Vec<(i64, String, String)> = query!(self.reader, |session| {
            let (operation, values) = ("failed to read the journal", values![number(incident)]);
            Ok(session.ask(operation, text, values).await?)
        })?;
        let entry = |(at, kind, message)| Entry {
            at: UtcTime::from_unix_micros(at),
            kind,
            message,
        };
        Ok(rows.into_iter().map(entry).collect())
    }

    /// A host's latest journalled assessment at or before this time.
    pub async fn basis_at(&self, host: &str, at: UtcTime) -> Result<Option<Basis>, JournalError> {
        let text = "SELECT id, basis FROM ha_assessment WHERE host = ? AND recorded_at <= ? \
             ORDER BY recorded_at DESC, id DESC LIMIT 1";
        let rows: Vec<(i64, String)> = query!(self.reader, |session| {
            let (operation, values) = (
                "failed to read the journal",
                values![host, at.unix_micros()],
            );
            Ok(session.ask(operation, text, values).await?)
        })?;
        let read =
            |(id, json): &(i64, String)| decode("ha_assessment", format!("assessment {id}"), json);
        rows.first().map(read).transpose()
    }

    /// The hosts that have an agent or appear in the journal.
    pub async fn hosts(&self) -> Result<Vec<String>, JournalError> {
        let text = "SELECT observer FROM ha_observer UNION SELECT DISTINCT host FROM ha_assessment \
             UNION SELECT host FROM ha_incident";
        query!(self.reader, |session| {
            Ok(session.ask("failed to list hosts", text, vec![]).await?)
        })
    }
}
