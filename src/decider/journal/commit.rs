//! Loads the leader's state, and commits the result of a step.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ha_db::error::StoreError;
use ha_db::session::{DbSession, OnConflict, SqlTable, table};
use ha_decider_core::{Event, EventKind, HostRecord, Report, Stored};

use super::amendments::Committed;
use super::columns::{encode, name, number};
use super::error::JournalError;
use super::handle::{Journal, query, transaction};
use super::queue::store_answer;
use super::records::{self, INCIDENTS, fetch_incidents};

const ENTRIES: SqlTable = table(
    "ha_journal",
    "failed to store journal entries",
    OnConflict::Fail,
);
const ASSESSMENTS: SqlTable = table(
    "ha_assessment",
    "failed to store assessments",
    OnConflict::Fail,
);

impl Journal {
    /// Loads the records and the open incidents. The caller must hold the lease. Verifying the lease also guarantees
    /// that this database server has every commit of the previous leader.
    pub async fn load(&self, token: u64) -> Result<Stored, JournalError> {
        let stored = transaction!(self, |session| {
            self.hold(session, token).await?;
            let mut stored = records::load(session).await?;
            let text = "SELECT id, record FROM ha_incident WHERE closed_at IS NULL ORDER BY id";
            let operation = "failed to load the open incidents";
            for incident in fetch_incidents(session, operation, text, vec![]).await? {
                if let Some(other) = stored.incidents.insert(incident.host.clone(), incident) {
                    let subject = format!("incident {}: its host has another open one", other.id);
                    let table = INCIDENTS.name;
                    return Err(StoreError::Damaged { table, subject }.into());
                }
            }
            Ok(stored)
        })?;
        *self.committed.lock() = Some((token, Committed::new(&stored)));
        Ok(stored)
    }

    /// Returns the most recently committed host records. Unlike [`Journal::load`], this method is read-only.
    pub async fn host_records(&self) -> Result<BTreeMap<String, HostRecord>, JournalError> {
        let stored = query!(self.reader, |session| records::load(session).await)?;
        Ok(stored.hosts)
    }

    /// Commits a step's events, writes and answers in one transaction, if this decider still holds the lease.
    ///
    /// After [`JournalError::Store`] the outcome is unknown, so the state must be loaded again.
    pub async fn commit(&self, token: u64, report: &Report) -> Result<(), JournalError> {
        // `committed` is this handle's copy of the stored records, from which it computes what has changed. It is taken
        // out here and put back only after a success. After a failure the database's contents are unknown, so the next
        // commit starts without a copy and writes whole records.
        let mut committed = match self.committed.lock().take() {
            Some((known_token, committed)) if known_token == token => committed,
            _ => Committed::default(),
        };
        let changes = committed.apply(&report.writes);
        transaction!(self, |session| {
            let now = self.hold(session, token).await?.renewed_at;
            for answer in &report.answers {
                store_answer(session, answer, now).await?;
            }
            records::store(session, &changes).await?;
            store_events(session, token, &report.events).await
        })?;
        *self.committed.lock() = Some((token, committed));
        Ok(())
    }
}

/// Appends the events to the journal. An assessment basis that several events share is stored only once. It is
/// not stored for events that only report the progress of instances, which does not follow from the host's assessment.
///
/// Only the leader inserts rows, so it assigns the IDs itself. On Galera, auto-increment IDs would not match the
/// insertion order.
async fn store_events(
    session: &mut DbSession,
    token: u64,
    events: &[Event],
) -> Result<(), JournalError> {
    if events.is_empty() {
        return Ok(());
    }
    let text = "SELECT coalesce((SELECT max(id) FROM ha_journal), 0), \
         coalesce((SELECT max(id) FROM ha_assessment), 0)";
    let (last_entry, mut last_assessment): (i64, i64) =
        session.fetch_one(ENTRIES.operation, text, vec![]).await?;
    let mut entries = Vec::new();
    let mut assessments = Vec::new();
    // Events share a basis through an `Arc`, so its address identifies it.
    let mut ids_by_address = HashMap::new();
    for (id, event) in (last_entry + 1..).zip(events) {
        let basis = match event.kind {
            EventKind::Instance => None,
            _ => event.basis.as_ref(),
        };
        let address = basis.map(|basis| Arc::as_ptr(basis).addr());
        if let Some(basis) = basis
            && !ids_by_address.contains_key(&address)
        {
            last_assessment += 1;
            ids_by_address.insert(address, last_assessment);
            assessments.push(vec![
                ("id", last_assessment.into()),
                ("recorded_at", event.at.unix_micros().into()),
                ("host", name(&event.host).into()),
                ("basis", encode(&**basis)?.into()),
            ]);
        }
        entries.push(vec![
            ("id", id.into()),
            ("recorded_at", event.at.unix_micros().into()),
            ("token", number(token).into()),
            ("host", name(&event.host).into()),
            ("incident", event.incident.map(number).into()),
            ("kind", event.kind.as_str().into()),
            ("message", (&event.message).into()),
            ("assessment", ids_by_address.get(&address).copied().into()),
        ]);
    }
    session.put(&ASSESSMENTS, assessments).await?;
    Ok(session.put(&ENTRIES, entries).await?)
}
