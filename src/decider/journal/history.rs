//! Reads incidents, journal entries and assessments for operators.
//!
//! A journal entry is one event, such as a power-off. An assessment, stored as a [`Basis`], records how the decider
//! judged the host at the time of an entry.

use std::cmp::Reverse;

use ha_db::error::StoreError;
use ha_db::session::{FromRow, SqlRow, SqlValue, values};
use ha_decider_core::{Basis, Incident};
use ha_model::{UtcTime, as_text};
use serde::Serialize;

use super::columns::{decode, number};
use super::error::JournalError;
use super::handle::{Journal, query};
use super::records::fetch_incidents;

const READ_OPERATION: &str = "failed to read the journal";

/// A filter for incidents. The limits on age and number apply only to closed incidents.
#[derive(Debug, Clone, Copy)]
pub struct IncidentFilter<'a> {
    pub host: Option<&'a str>,
    /// Includes the incidents that were closed at this time or later.
    pub closed_since: UtcTime,
    /// The maximum number of closed incidents to return; the newest are kept.
    pub closed_max: u32,
}

/// A journal entry, without the assessment that it is based on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// The entry's ID. Entries are committed in ID order, and IDs are never reused.
    pub id: u64,
    #[serde(serialize_with = "as_text")]
    pub at: UtcTime,
    /// Empty if the entry concerns no particular host.
    pub host: String,
    pub incident: Option<u64>,
    /// The name of an [`EventKind`](ha_decider_core::EventKind). It may be a kind that only a newer version
    /// knows.
    pub kind: String,
    pub message: String,
}

impl Journal {
    /// The incidents that are not closed.
    pub async fn open_incidents(&self) -> Result<Vec<Incident>, JournalError> {
        let open = IncidentFilter {
            host: None,
            closed_since: UtcTime::from_unix_micros(0),
            closed_max: 0,
        };
        self.incidents(open).await
    }

    /// Returns the open incidents and then the closed incidents. Each group is sorted newest first.
    pub async fn incidents(
        &self,
        filter: IncidentFilter<'_>,
    ) -> Result<Vec<Incident>, JournalError> {
        // The first SELECT returns all open incidents, and the second the newest closed ones. Without a host filter,
        // the parameter is NULL, so `host = coalesce(?, host)` matches every row.
        let text = "SELECT id, record FROM ha_incident WHERE host = coalesce(?, host) AND closed_at IS NULL \
             UNION ALL SELECT id, record FROM ha_incident JOIN (SELECT id FROM ha_incident \
             WHERE host = coalesce(?, host) AND closed_at >= ? ORDER BY id DESC LIMIT ?) AS newest USING (id)";
        let since = filter.closed_since.unix_micros();
        let values = values![
            filter.host,
            filter.host,
            since,
            i64::from(filter.closed_max)
        ];
        let operation = "failed to list incidents";
        let mut incidents = self.read_incidents(operation, text, values).await?;
        incidents.sort_by_key(|incident| (incident.closed.is_some(), Reverse(incident.id)));
        Ok(incidents)
    }

    /// One incident, open or closed.
    pub async fn incident(&self, id: u64) -> Result<Option<Incident>, JournalError> {
        let text = "SELECT id, record FROM ha_incident WHERE id = ?";
        let operation = "failed to read the incident";
        let values = values![number(id)];
        let mut found = self.read_incidents(operation, text, values).await?;
        Ok(found.pop())
    }

    /// Returns up to `limit` incidents with an ID greater than `id`, in order.
    pub async fn incidents_after(
        &self,
        id: u64,
        limit: u32,
    ) -> Result<Vec<Incident>, JournalError> {
        let text = "SELECT id, record FROM ha_incident WHERE id > ? ORDER BY id LIMIT ?";
        let values = values![number(id), i64::from(limit)];
        self.read_incidents("failed to list incidents", text, values)
            .await
    }

    /// Returns the ID, the host and the time of the fence of each incident whose host was fenced in this period.
    pub async fn fences(
        &self,
        since: UtcTime,
        until: UtcTime,
    ) -> Result<Vec<(u64, String, UtcTime)>, JournalError> {
        let text = "SELECT id, host, fenced_at FROM ha_incident \
             WHERE (closed_at IS NULL OR closed_at >= ?) AND fenced_at BETWEEN ? AND ?";
        let values = values![
            since.unix_micros(),
            since.unix_micros(),
            until.unix_micros()
        ];
        let rows: Vec<(i64, String, i64)> = query!(self.reader, |session| {
            Ok(session.fetch_all(READ_OPERATION, text, values).await?)
        })?;
        let fences = rows.into_iter();
        Ok(fences
            .map(|(id, host, at)| (id.cast_unsigned(), host, UtcTime::from_unix_micros(at)))
            .collect())
    }

    /// Returns the ID of the host's incident that was open at the given time.
    pub async fn incident_at(&self, host: &str, at: UtcTime) -> Result<Option<u64>, JournalError> {
        let text = "SELECT max(id) FROM ha_incident \
             WHERE host = ? AND opened_at <= ? AND (closed_at IS NULL OR closed_at >= ?)";
        let id: Option<i64> = query!(self.reader, |session| {
            let values = values![host, at.unix_micros(), at.unix_micros()];
            let operation = "failed to look up the incident";
            Ok(session.fetch_one(operation, text, values).await?)
        })?;
        Ok(id.map(i64::cast_unsigned))
    }

    /// An incident's entries in the order in which they were written.
    pub async fn timeline(&self, incident: u64) -> Result<Vec<Entry>, JournalError> {
        let text = "SELECT id, recorded_at, host, incident, kind, message FROM ha_journal \
             WHERE incident = ? ORDER BY id";
        query!(self.reader, |session| {
            Ok(session
                .fetch_all(READ_OPERATION, text, values![number(incident)])
                .await?)
        })
    }

    /// Returns up to `limit` entries with an ID greater than `id`, in order. Pass 0 to start at the first entry.
    pub async fn entries_after(&self, id: u64, limit: u32) -> Result<Vec<Entry>, JournalError> {
        let text = "SELECT id, recorded_at, host, incident, kind, message FROM ha_journal \
             WHERE id > ? ORDER BY id LIMIT ?";
        query!(self.reader, |session| {
            let values = values![i64::try_from(id).unwrap_or(i64::MAX), i64::from(limit)];
            Ok(session.fetch_all(READ_OPERATION, text, values).await?)
        })
    }

    /// The ID of the newest entry, or 0.
    pub async fn last_entry_id(&self) -> Result<u64, JournalError> {
        let text = "SELECT coalesce(max(id), 0) FROM ha_journal";
        query!(self.reader, |session| {
            let id: i64 = session.fetch_one(READ_OPERATION, text, vec![]).await?;
            Ok(id.cast_unsigned())
        })
    }

    /// A host's latest journalled assessment at or before this time.
    pub async fn basis_at(&self, host: &str, at: UtcTime) -> Result<Option<Basis>, JournalError> {
        let text = "SELECT id, basis FROM ha_assessment WHERE host = ? AND recorded_at <= ? \
             ORDER BY recorded_at DESC, id DESC LIMIT 1";
        let rows: Vec<(i64, String)> = query!(self.reader, |session| {
            let values = values![host, at.unix_micros()];
            Ok(session.fetch_all(READ_OPERATION, text, values).await?)
        })?;
        let Some((id, json)) = rows.first() else {
            return Ok(None);
        };
        decode("ha_assessment", format!("assessment {id}"), json).map(Some)
    }

    /// The hosts that have an agent or appear in the journal.
    pub async fn hosts(&self) -> Result<Vec<String>, JournalError> {
        let text = "SELECT observer FROM ha_observer UNION SELECT DISTINCT host FROM ha_assessment \
             UNION SELECT host FROM ha_incident";
        query!(self.reader, |session| {
            Ok(session
                .fetch_all("failed to list hosts", text, vec![])
                .await?)
        })
    }

    /// Runs a query for incidents in a read transaction, because their records and later amendments are read by
    /// separate statements.
    async fn read_incidents(
        &self,
        operation: &'static str,
        text: &'static str,
        values: Vec<SqlValue>,
    ) -> Result<Vec<Incident>, JournalError> {
        query!(self.reader, |session| {
            session.begin_read(operation).await?;
            let incidents = fetch_incidents(session, operation, text, values).await?;
            session.commit(operation).await?;
            Ok(incidents
                .into_iter()
                .map(|parsed| parsed.incident)
                .collect())
        })
    }
}

impl FromRow for Entry {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(Entry {
            id: row.read::<i64>()?.cast_unsigned(),
            at: UtcTime::from_unix_micros(row.read()?),
            host: row.read()?,
            incident: row.read::<Option<i64>>()?.map(i64::cast_unsigned),
            kind: row.read()?,
            message: row.read()?,
        })
    }
}
