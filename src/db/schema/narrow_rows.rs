//! Supports migration 10, which removes the table `ha_round`, and three columns each from the states and the watermarks.
//!
//! The migration's SQL copies their data. They are dropped only after the views that read them have been replaced.

use super::versions::{Installed, columns, run_ddl};
use crate::error::StoreError;
use crate::session::{DbSession, Engine};

/// The migration's number.
pub(super) const MIGRATION: i64 = 10;

const DROPPED_COLUMNS: [(&str, [&str; 3]); 2] = [
    ("ha_state_stored", ["round", "round_place", "round_before"]),
    ("ha_watermark", ["collector", "path", "believed_for"]),
];

/// Whether dropping has begun, so that the migration's SQL has finished and cannot run again.
pub(super) fn is_copied(installed: &Installed) -> bool {
    !installed.has_table("ha_round")
}

/// Drops the table and the columns, if they still exist.
pub(super) async fn finish(session: &mut DbSession) -> Result<(), StoreError> {
    let operation = "failed to drop the replaced table and columns";
    run_ddl(session, operation, "DROP TABLE IF EXISTS ha_round").await?;
    for (table, dropped) in DROPPED_COLUMNS {
        let found = columns(session, table).await?;
        if !found
            .iter()
            .any(|column| dropped.contains(&column.as_str()))
        {
            continue;
        }
        let drops = dropped.map(|column| format!("DROP COLUMN {column}"));
        let text = match session.engine() {
            // Without the pragma, SQLite would refuse if an operator's own view could no longer be evaluated.
            Engine::Sqlite => {
                let statements = drops
                    .map(|drop| format!("ALTER TABLE {table} {drop};"))
                    .concat();
                format!("PRAGMA writable_schema = ON; {statements} PRAGMA writable_schema = OFF")
            }
            Engine::Mysql => format!("ALTER TABLE {table} {}", drops.join(", ")),
        };
        run_ddl(session, operation, &text).await?;
    }
    Ok(())
}
