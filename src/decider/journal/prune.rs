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
    /// An incident keeps all its entries until it has been closed for `age`. Fails unless this decider still holds the
    /// lease that it acquired with `token`.
    pub async fn prune(&self, token: u64, age: Duration) -> Result<u64, JournalError> {
        transaction!(self, |session| {
            self.hold(session, token).await?;
            let now_micros = session.now().await?;
            let cutoff_micros = now_micros.saturating_sub(micros(age));
            let history_rows = delete_history(session, cutoff_micros).await?;
            let leftover_rows = delete_leftovers(session, now_micros).await?;
            Ok(history_rows + leftover_rows)
        })
    }
}

/// Deletes one batch each of the entries, assessments, closed incidents and ended outages that are older than
/// `before`, in microseconds.
async fn delete_history(session: &mut DbSession, before: i64) -> Result<u64, StoreError> {
    // Keep the newest entry, so that its ID is not reused, and the entries of open or recently closed incidents.
    let entries = "recorded_at < ? AND id < (SELECT max(id) FROM ha_journal) \
         AND NOT EXISTS (SELECT 1 FROM ha_incident \
         WHERE ha_incident.id = ha_journal.incident AND (closed_at IS NULL OR closed_at >= ?))";
    // Keep an assessment for as long as an entry refers to it.
    let assessments = "recorded_at < ? \
         AND NOT EXISTS (SELECT 1 FROM ha_journal WHERE assessment = ha_assessment.id)";
    let mut deleted = delete_batch(session, "ha_journal", entries, values![before, before]).await?;
    deleted += delete_batch(session, "ha_assessment", assessments, values![before]).await?;
    deleted += delete_batch(session, "ha_incident", "closed_at < ?", values![before]).await?;
    deleted += delete_batch(session, "ha_outage", "ended_at < ?", values![before]).await?;
    Ok(deleted)
}

/// Deletes the rows of expired commands and stopped deciders. This includes rows dated far in the future, which were
/// written before the clock jumped back.
async fn delete_leftovers(session: &mut DbSession, now_micros: i64) -> Result<u64, StoreError> {
    let earliest = now_micros - micros(LEFTOVER_AGE);
    let latest = now_micros + micros(LEFTOVER_AGE);

    let expired = "expires_at NOT BETWEEN ? AND ?";
    let commands = delete_batch(session, "ha_command", expired, values![earliest, latest]).await?;

    let sql = "DELETE FROM ha_decider WHERE seen_at NOT BETWEEN ? AND ?";
    let deciders = session
        .run(OPERATION, sql, values![earliest, latest])
        .await?
        .changed;
    Ok(commands + deciders)
}

/// Deletes one batch of matching rows. Their IDs are selected first, because SQLite's `DELETE` has no `LIMIT`.
async fn delete_batch(
    session: &mut DbSession,
    table: &str,
    condition: &str,
    values: Vec<SqlValue>,
) -> Result<u64, StoreError> {
    let select = format!("SELECT id FROM {table} WHERE {condition} LIMIT {BATCH_ROWS_MAX}");
    let ids: Vec<i64> = session
        .fetch_all(OPERATION, sqlx::AssertSqlSafe(select), values)
        .await?;
    // `run_for` replaces `(*)` with one placeholder per ID.
    let delete = format!("DELETE FROM {table} WHERE id IN (*)");
    session.run_for(OPERATION, &delete, &ids).await
}
