//! Reads and writes the records of the fleet, the hosts and the incidents, with their amendments.
//!
//! A record is a JSON document with a part of the decider's state. An amendment is a small row that overrides one
//! guest's part of a record, so that a large record need not be rewritten for every evacuated guest.
//!
//! Incident records are in `ha_incident`. The other records and all amendments are in `ha_decider_record`, keyed by
//! kind and name.

use ha_db::error::StoreError;
use ha_db::session::{DbSession, OnConflict, SqlColumn, SqlTable, SqlValue, table, values};
use ha_decider_core::{FleetRecord, Incident, Stored, Write};
use ha_model::UtcTime;
use serde::Serialize;

use super::amendments::{Changes, FleetAmendment, GuestAmendment, is_amendable};
use super::columns::{self, decode, encode, unreadable};
use super::error::JournalError;
use super::upgrade::{ParsedIncident, parse_host, parse_incident};

const RECORDS: SqlTable = table(
    "ha_decider_record",
    "failed to store the decider's records",
    OnConflict::Update(&["kind", "name"]),
);
pub(super) const INCIDENTS: SqlTable = table(
    "ha_incident",
    "failed to store an incident",
    OnConflict::Update(&["id"]),
);

/// The kind of the single record about the whole fleet. Its name is empty.
const FLEET: &str = "fleet";
/// The kind of a host's record, which is named after the host.
const HOST: &str = "host";
/// The kind of an amendment to the fleet record's evacuations, which is named after the guest.
const FLEET_AMENDMENT: &str = "evacuations";

/// Loads the records of the fleet and the hosts.
pub(super) async fn load(session: &mut DbSession) -> Result<Stored, JournalError> {
    // Skip the amendments of incidents, which `fetch_incidents` reads.
    let sql = "SELECT kind, name, record FROM ha_decider_record WHERE kind NOT LIKE 'incident %'";
    let operation = "failed to load the decider's records";
    let rows: Vec<(String, String, String)> = session.fetch_all(operation, sql, vec![]).await?;
    let table = RECORDS.name;
    let mut stored = Stored::default();
    let mut amendments: Vec<(String, FleetAmendment)> = Vec::new();
    for (kind, name, json) in rows {
        let subject = format!("{kind} {name:?}");
        match kind.as_str() {
            FLEET => stored.apply(Write::Fleet(decode(table, "the fleet", &json)?)),
            HOST => {
                let record =
                    parse_host(&json).map_err(|error| unreadable(table, subject, error))?;
                stored.hosts.insert(name, record);
            }
            FLEET_AMENDMENT => amendments.push((name, decode(table, subject, &json)?)),
            _ => return Err(StoreError::Damaged { table, subject }.into()),
        }
    }
    // The rows are not ordered, so the amendments wait until the fleet record has been read.
    for (guest, amendment) in amendments {
        amendment.apply(&mut stored.fleet, &guest);
    }
    Ok(stored)
}

/// Loads the fleet's record, without the amendments to its evacuations.
pub(super) async fn load_fleet(session: &mut DbSession) -> Result<FleetRecord, JournalError> {
    let sql = "SELECT record FROM ha_decider_record WHERE kind = ?";
    let operation = "failed to load the decider's records";
    let rows: Vec<String> = session.fetch_all(operation, sql, values![FLEET]).await?;
    match rows.first() {
        Some(json) => decode(RECORDS.name, "the fleet", json),
        None => Ok(FleetRecord::default()),
    }
}

/// Runs a query for the `id` and `record` of incidents, and applies their amendments. The session must be in a
/// transaction, so that both are from the same commit.
pub(super) async fn fetch_incidents(
    session: &mut DbSession,
    operation: &'static str,
    sql: &'static str,
    values: Vec<SqlValue>,
) -> Result<Vec<ParsedIncident>, JournalError> {
    let rows: Vec<(i64, String)> = session.fetch_all(operation, sql, values).await?;
    let mut incidents = Vec::new();
    for (id, json) in rows {
        let mut parsed = parse_incident(&json)
            .map_err(|error| unreadable(INCIDENTS.name, format!("incident {id}"), error))?;
        // Only an incident that is evacuating can have amendments.
        if is_amendable(&parsed.incident) {
            apply_stored_amendments(session, operation, &mut parsed.incident).await?;
        }
        incidents.push(parsed);
    }
    Ok(incidents)
}

/// Writes one commit's whole records and amendments.
pub(super) async fn store(
    session: &mut DbSession,
    changes: &Changes<'_>,
) -> Result<(), JournalError> {
    let mut records = Vec::new();
    let mut incidents = Vec::new();
    // A whole record includes its earlier amendments, which makes them obsolete.
    let mut obsolete_amendment_kinds = Vec::new();
    if let Some(fleet) = &changes.fleet {
        records.push(record_row(FLEET, "", fleet)?);
        obsolete_amendment_kinds.push(FLEET_AMENDMENT.to_owned());
    }
    for (host, record) in &changes.hosts {
        records.push(record_row(HOST, host, record)?);
    }
    for incident in &changes.incidents {
        incidents.push(incident_row(incident)?);
        obsolete_amendment_kinds.push(incident_amendment_kind(incident.id));
    }
    for (guest, amendment) in &changes.fleet_amendments {
        records.push(record_row(FLEET_AMENDMENT, guest, amendment)?);
    }
    for ((incident, guest), amendment) in &changes.guest_amendments {
        let kind = incident_amendment_kind(*incident);
        records.push(record_row(&kind, guest, amendment)?);
    }

    // Delete first, because this commit may store new amendments of the same kinds. `(*)` stands for the list of kinds.
    let sql = "DELETE FROM ha_decider_record WHERE kind IN (*)";
    let kinds: Vec<&str> = obsolete_amendment_kinds
        .iter()
        .map(String::as_str)
        .collect();
    session.run_for(RECORDS.operation, sql, &kinds).await?;
    session.put(&RECORDS, records).await?;
    Ok(session.put(&INCIDENTS, incidents).await?)
}

/// Reads an incident's amendments from the database, and applies them to its record.
async fn apply_stored_amendments(
    session: &mut DbSession,
    operation: &'static str,
    incident: &mut Incident,
) -> Result<(), JournalError> {
    let kind = incident_amendment_kind(incident.id);
    let sql = "SELECT name, record FROM ha_decider_record WHERE kind = ?";
    let rows: Vec<(String, String)> = session.fetch_all(operation, sql, values![&kind]).await?;
    for (guest, json) in rows {
        let amendment: GuestAmendment = decode(RECORDS.name, format!("{kind} {guest:?}"), &json)?;
        amendment.apply(incident, &guest);
    }
    Ok(())
}

/// The kind of the amendments to one incident, each of which is named after its guest.
fn incident_amendment_kind(incident: u64) -> String {
    format!("incident {incident}")
}

fn record_row(
    kind: &str,
    name: &str,
    record: &impl Serialize,
) -> Result<Vec<SqlColumn>, JournalError> {
    Ok(vec![
        ("kind", kind.into()),
        ("name", name.into()),
        ("record", encode(record)?.into()),
    ])
}

fn incident_row(incident: &Incident) -> Result<Vec<SqlColumn>, JournalError> {
    let fenced_at = incident.fenced_at.map(UtcTime::unix_micros);
    let closed_at = incident
        .closed
        .as_ref()
        .map(|closure| closure.at.unix_micros());
    Ok(vec![
        ("id", columns::number(incident.id).into()),
        ("host", columns::name(&incident.host).into()),
        ("cluster", columns::name(&incident.cluster).into()),
        ("state", incident.state().into()),
        ("verdict", incident.verdict.as_str().into()),
        ("failed_at", incident.began_at().unix_micros().into()),
        ("opened_at", incident.opened_at.unix_micros().into()),
        ("fenced_at", fenced_at.into()),
        ("closed_at", closed_at.into()),
        ("record", encode(incident)?.into()),
    ])
}
