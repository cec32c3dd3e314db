//! Stores additional data that the leader publishes, as JSON documents keyed by kind and name.

use ha_db::session::{OnConflict, SqlColumn, SqlTable, table, values};
use ha_model::UtcTime;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::columns::{decode, encode};
use super::error::JournalError;
use super::handle::{Journal, query, transaction};

const DATA: SqlTable = table(
    "ha_decider_data",
    "failed to store the decider's published data",
    OnConflict::Update(&["kind", "name"]),
);

const READ_OPERATION: &str = "failed to read the decider's published data";

impl Journal {
    /// Deletes the `removed` documents of one kind, and then stores the `changed` documents. Both happen in one
    /// transaction that requires the lease. A kind can have at most 32 characters, and a name at most 255.
    pub async fn publish<T: Serialize>(
        &self,
        token: u64,
        kind: &str,
        changed: &[(String, T)],
        removed: &[String],
    ) -> Result<(), JournalError> {
        let mut bodies = Vec::new();
        for (name, value) in changed {
            bodies.push((name, encode(value)?));
        }
        transaction!(self, |session| {
            let now = self.hold(session, token).await?.renewed_at;
            for name in removed {
                let text = "DELETE FROM ha_decider_data WHERE kind = ? AND name = ?";
                session
                    .run(DATA.operation, text, values![kind, name])
                    .await?;
            }
            let rows: Vec<_> = bodies
                .iter()
                .map(|(name, body)| document_row(kind, name, now, body))
                .collect();
            Ok(session.put(&DATA, rows).await?)
        })
    }

    /// All documents of one kind in name order, each with the time of its last update.
    pub async fn published<T: DeserializeOwned>(
        &self,
        kind: &str,
    ) -> Result<Vec<(String, UtcTime, T)>, JournalError> {
        let text =
            "SELECT name, updated_at, body FROM ha_decider_data WHERE kind = ? ORDER BY name";
        let rows: Vec<(String, i64, String)> = query!(self.reader, |session| {
            Ok(session
                .fetch_all(READ_OPERATION, text, values![kind])
                .await?)
        })?;
        let read = |(name, at, body): (String, i64, String)| {
            let (at, value) = decode_document(kind, &name, at, &body)?;
            Ok((name, at, value))
        };
        rows.into_iter().map(read).collect()
    }

    /// One document, with the time of its last update.
    pub async fn published_one<T: DeserializeOwned>(
        &self,
        kind: &str,
        name: &str,
    ) -> Result<Option<(UtcTime, T)>, JournalError> {
        let text = "SELECT updated_at, body FROM ha_decider_data WHERE kind = ? AND name = ?";
        let rows: Vec<(i64, String)> = query!(self.reader, |session| {
            Ok(session
                .fetch_all(READ_OPERATION, text, values![kind, name])
                .await?)
        })?;
        let Some((at, body)) = rows.first() else {
            return Ok(None);
        };
        decode_document(kind, name, *at, body).map(Some)
    }
}

fn document_row(kind: &str, name: &str, now: i64, body: &str) -> Vec<SqlColumn> {
    vec![
        ("kind", kind.into()),
        ("name", name.into()),
        ("updated_at", now.into()),
        ("body", body.into()),
    ]
}

fn decode_document<T: DeserializeOwned>(
    kind: &str,
    name: &str,
    at: i64,
    body: &str,
) -> Result<(UtcTime, T), JournalError> {
    let value = decode(DATA.name, format!("{kind} {name:?}"), body)?;
    Ok((UtcTime::from_unix_micros(at), value))
}
