//! Deletes old journal entries, closed incidents and leftover commands. Sample retention does not cover these tables.

use std::time::Duration;

use ha_db::error::StoreError;
use ha_db::session::{DbSession, SqlValue, values};

use super::columns::micros;
use super::error::JournalError;
use super::handle::{Journal, transaction};

/// The maximum number of rows per table that one call deletes, which keeps its transaction short.
const BATCH_ROWS_MAX: i64 = 256;

/// How long the rows of expired commands and stopped deciders are kept.
const LEFTOVER_AGE: Duration = Duration::from_secs(3600);

const OPERATION: &str = "failed to prune the journal";

impl Journal {
    /// Deletes one batch of rows older than `age`, and returns the number of deleted rows. Call it repeatedly until it
    /// returns 0.
    ///
    /// An incident keeps all its entries until it has been closed for `age`.
    pub async fn prune(&self, token: u64, age: Duration) -> Result<u64, JournalError> {
        transaction!(self, |session| {
            let now = self.hold(session, token).await?.renewed_at;
            let history = delete_history(session, now.saturating_sub(micros(age))).await?;
            Ok(history + delete_leftovers(session, now).await?)
        })
    }
}

/// Deletes one batch each of the entries, assessments and closed incidents that are older than `before`, in
/// microseconds.
async fn delete_history(session: &mut DbSession, before: i64) -> Result<u64, StoreError> {
    // Never delete the newest entry, so that its ID is not reused.
    let entries = "recorded_at < ? AND id < (SELECT max(id) FROM ha_journal) \
         AND NOT EXISTS (SELECT 1 FROM ha_incident \
         WHERE ha_incident.id = ha_journal.incident AND (closed_at IS NULL OR closed_at >= ?))";
    let assessments = "recorded_at < ? \
         AND NOT EXISTS (SELECT 1 FROM ha_journal WHERE assessment = ha_assessment.id)";
    let mut deleted = delete_batch(session, "ha_journal", entries, values![before, before]).await?;
    deleted += delete_batch(session, "ha_assessment", assessments, values![before]).await?;
    deleted += delete_batch(session, "ha_incident", "closed_at < ?", values![before]).await?;
    Ok(deleted)
}

/// Deletes the rows of expired commands and stopped deciders. This includes rows dated far in the future, which were
/// written before the clock jumped back.
async fn delete_leftovers(session: &mut DbSession, now: i64) -> Result<u64, StoreError> {
    let range = || values![now - micros(LEFTOVER_AGE), now + micros(LEFTOVER_AGE)];
    let commands = "expires_at NOT BETWEEN ? AND ?";
    let deleted = delete_batch(session, "ha_command", commands, range()).await?;
    let text = "DELETE FROM ha_decider WHERE seen_at NOT BETWEEN ? AND ?";
    Ok(deleted + session.run(OPERATION, text, range()).await?.changed)
}

/// Deletes one batch of matching rows. Their IDs are selected first, because SQLite's `DELETE` has no `LIMIT`.
async fn delete_batch(
    session: &mut DbSession,
    table: &str,
    condition: &str,
    values: Vec<SqlValue>,
) -> Result<u64, StoreError> {
    let text = format!("SELECT id FROM {table} WHERE {condition} LIMIT {BATCH_ROWS_MAX}");
    let fetch = session.fetch_all(OPERATION, sqlx::AssertSqlSafe(text), values);
    let ids: Vec<i64> = fetch.await?;
    let text = format!("DELETE FROM {table} WHERE id IN (*)");
    session.run_for(OPERATION, &text, &ids).await
}
