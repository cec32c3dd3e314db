//! Stores additional data that the leader publishes, as JSON documents keyed by kind and name.
//!
//! Only the leader may write documents, but any process may read them.

use ha_db::session::{OnConflict, SqlColumn, SqlTable, table, values};
use ha_model::UtcTime;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::columns::{decode, encode};
use super::error::JournalError;
use super::handle::{Journal, query, transaction};

const DOCUMENTS: SqlTable = table(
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
            let lease = self.hold(session, token).await?;
            for name in removed {
                let sql = "DELETE FROM ha_decider_data WHERE kind = ? AND name = ?";
                session
                    .run(DOCUMENTS.operation, sql, values![kind, name])
                    .await?;
            }
            let rows: Vec<_> = bodies
                .iter()
                .map(|(name, body)| document_row(kind, name, lease.renewed_at, body))
                .collect();
            Ok(session.put(&DOCUMENTS, rows).await?)
        })
    }

    /// All documents of one kind in name order, each with the time of its last update.
    pub async fn published<T: DeserializeOwned>(
        &self,
        kind: &str,
    ) -> Result<Vec<(String, UtcTime, T)>, JournalError> {
        let sql = "SELECT name, updated_at, body FROM ha_decider_data WHERE kind = ? ORDER BY name";
        let rows: Vec<(String, i64, String)> = query!(self.reader, |session| {
            Ok(session
                .fetch_all(READ_OPERATION, sql, values![kind])
                .await?)
        })?;
        let mut documents = Vec::new();
        for (name, updated_at, body) in rows {
            let value = decode_body(kind, &name, &body)?;
            documents.push((name, UtcTime::from_unix_micros(updated_at), value));
        }
        Ok(documents)
    }

    /// The names of all documents of one kind.
    pub async fn published_names(&self, kind: &str) -> Result<Vec<String>, JournalError> {
        let sql = "SELECT name FROM ha_decider_data WHERE kind = ?";
        query!(self.reader, |session| {
            Ok(session
                .fetch_all(READ_OPERATION, sql, values![kind])
                .await?)
        })
    }

    /// Those of the named documents that exist.
    pub async fn published_some<T: DeserializeOwned>(
        &self,
        kind: &str,
        names: &[&str],
    ) -> Result<Vec<T>, JournalError> {
        let sql = "SELECT name, body FROM ha_decider_data WHERE kind = ? AND name IN (*)";
        let rows: Vec<(String, String)> = query!(self.reader, |session| {
            Ok(session
                .fetch_for(READ_OPERATION, sql, values![kind], names)
                .await?)
        })?;
        let decode = |(name, body): &(String, String)| decode_body(kind, name, body);
        rows.iter().map(decode).collect()
    }

    /// One document, with the time of its last update.
    pub async fn published_one<T: DeserializeOwned>(
        &self,
        kind: &str,
        name: &str,
    ) -> Result<Option<(UtcTime, T)>, JournalError> {
        let sql = "SELECT updated_at, body FROM ha_decider_data WHERE kind = ? AND name = ?";
        let rows: Vec<(i64, String)> = query!(self.reader, |session| {
            Ok(session
                .fetch_all(READ_OPERATION, sql, values![kind, name])
                .await?)
        })?;
        let Some((updated_at, body)) = rows.first() else {
            return Ok(None);
        };
        let value = decode_body(kind, name, body)?;
        Ok(Some((UtcTime::from_unix_micros(*updated_at), value)))
    }
}

fn document_row(kind: &str, name: &str, updated_at: i64, body: &str) -> Vec<SqlColumn> {
    vec![
        ("kind", kind.into()),
        ("name", name.into()),
        ("updated_at", updated_at.into()),
        ("body", body.into()),
    ]
}

fn decode_body<T: DeserializeOwned>(kind: &str, name: &str, body: &str) -> Result<T, JournalError> {
    decode(DOCUMENTS.name, format!("{kind} {name:?}"), body)
}
