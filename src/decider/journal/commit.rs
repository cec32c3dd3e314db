//! Loads the leader's state, and commits the result of a step.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ha_db::error::StoreError;
use ha_db::session::{DbSession, OnConflict, SqlColumn, SqlTable, table};
use ha_decider_core::{Event, HostRecord, Incident, Report, Stored, Write};
use ha_model::UtcTime;

use super::columns::{decode, encode, name, number};
use super::error::JournalError;
use super::handle::{Journal, query, transaction};
use super::queue::answer;

const RECORDS: SqlTable = table(
    "ha_decider_record",
    "failed to store the decider's records",
    OnConflict::Update(&["kind", "name"]),
);
const INCIDENTS: SqlTable = table(
    "ha_incident",
    "failed to store an incident",
    OnConflict::Update(&["id"]),
);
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

/// The values of `ha_decider_record.kind`.
const FLEET: &str = "fleet";
const HOST: &str = "host";

impl Journal {
    /// Loads the records and the open incidents. The caller must hold the lease. Verifying the lease also guarantees
    /// that this database server has every commit of the previous leader.
    pub async fn load(&self, token: u64) -> Result<Stored, JournalError> {
        transaction!(self, |session| {
            self.hold(session, token).await?;
            let mut stored = load_records(session).await?;
            for incident in load_open_incidents(session).await? {
                if let Some(other) = stored.incidents.insert(incident.host.clone(), incident) {
                    let subject = format!("incident {}: its host has another open one", other.id);
                    let table = INCIDENTS.name;
                    return Err(StoreError::Damaged { table, subject }.into());
                }
            }
            Ok(stored)
        })
    }

    /// Returns the most recently committed host records. Unlike [`Journal::load`], this method is read-only.
    pub async fn host_records(&self) -> Result<BTreeMap<String, HostRecord>, JournalError> {
        query!(self.reader, |session| Ok(load_records(session)
            .await?
            .hosts))
    }

    /// Commits a step's events, writes and answers in one transaction, if this decider still holds the lease.
    ///
    /// After [`JournalError::Store`] the outcome is unknown, so the state must be loaded again.
    pub async fn commit(&self, token: u64, report: &Report) -> Result<(), JournalError> {
        transaction!(self, |session| {
            let now = self.hold(session, token).await?.renewed_at;
            for each in &report.answers {
                answer(session, each, now).await?;
            }
            store_writes(session, &report.writes).await?;
            store_events(session, token, &report.events).await
        })
    }
}

async fn load_records(session: &mut DbSession) -> Result<Stored, JournalError> {
    let text = "SELECT kind, name, record FROM ha_decider_record";
    let operation = "failed to load the decider's records";
    let rows: Vec<(String, String, String)> = session.fetch_all(operation, text, vec![]).await?;
    let (mut stored, table) = (Stored::default(), RECORDS.name);
    for (kind, name, json) in rows {
        let subject = format!("{kind} {name:?}");
        stored.apply(match kind.as_str() {
            FLEET => Write::Fleet(decode(table, "the fleet", &json)?),
            HOST => Write::Host(name, decode(table, subject, &json)?),
            _ => return Err(StoreError::Damaged { table, subject }.into()),
        });
    }
    Ok(stored)
}

async fn load_open_incidents(session: &mut DbSession) -> Result<Vec<Incident>, JournalError> {
    let text = "SELECT id, record FROM ha_incident WHERE closed_at IS NULL ORDER BY id";
    let operation = "failed to load the open incidents";
    let rows: Vec<(i64, String)> = session.fetch_all(operation, text, vec![]).await?;
    rows.iter().map(decode_incident).collect()
}

pub(super) fn decode_incident(row: &(i64, String)) -> Result<Incident, JournalError> {
    let (id, json) = row;
    decode(INCIDENTS.name, format!("incident {id}"), json)
}

async fn store_writes(session: &mut DbSession, writes: &[Write]) -> Result<(), JournalError> {
    let record = |kind: &str, name: &str, json: String| -> Vec<SqlColumn> {
        vec![
            ("kind", kind.into()),
            ("name", name.into()),
            ("record", json.into()),
        ]
    };
    let (mut records, mut incidents) = (Vec::new(), Vec::new());
    for write in writes {
        match write {
            Write::Fleet(fleet) => records.push(record(FLEET, "", encode(fleet)?)),
            Write::Host(host, value) => records.push(record(HOST, host, encode(value)?)),
            Write::Incident(incident) => incidents.push(incident_row(incident)?),
        }
    }
    session.put(&RECORDS, records).await?;
    Ok(session.put(&INCIDENTS, incidents).await?)
}

fn incident_row(incident: &Incident) -> Result<Vec<SqlColumn>, JournalError> {
    let fenced_at = incident.fenced_at.map(UtcTime::unix_micros);
    let closed_at = incident.closed.as_ref().map(|it| it.at.unix_micros());
    Ok(vec![
        ("id", number(incident.id).into()),
        ("host", name(&incident.host).into()),
        ("cluster", name(&incident.cluster).into()),
        ("state", incident.state().into()),
        ("verdict", incident.verdict.as_str().into()),
        ("failed_at", incident.failed_at.unix_micros().into()),
        ("opened_at", incident.opened_at.unix_micros().into()),
        ("fenced_at", fenced_at.into()),
        ("closed_at", closed_at.into()),
        ("record", encode(incident)?.into()),
    ])
}

/// Appends the events to the journal. An assessment basis that several events share is stored only once.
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
    let (mut entries, mut assessments) = (Vec::new(), Vec::new());
    let mut ids_by_address = HashMap::new();
    for (id, event) in (last_entry + 1..).zip(events) {
        let address = event.basis.as_ref().map(|it| Arc::as_ptr(it).addr());
        if let Some(basis) = &event.basis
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
