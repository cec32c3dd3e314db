//! Supports migration 6, which renames `ha_state`, `ha_observer` and `ha_path`, and gives their names to views.
//!
//! Releases 0.5 to 0.7 made this change, and could reverse it, without recording either. Its progress is therefore read
//! from the tables, not from `ha_migration`.
//!
//! On MySQL the migration leaves empty tables with the suffix `_spare`. They are dropped only once all views read the
//! watermarks.

use super::versions::{Installed, run_ddl};
use crate::error::StoreError;
use crate::session::DbSession;

/// The migration's number.
pub(super) const MIGRATION: i64 = 6;

/// Whether the tables have their new names, so that the migration's SQL must not run again.
pub(super) fn is_renamed(installed: &Installed) -> bool {
    installed.has_view("ha_state")
}

/// Whether the tables are renamed and [`finish`] has run.
pub(super) fn is_complete(installed: &Installed) -> bool {
    is_renamed(installed) && !installed.has_table("ha_state_spare")
}

/// Completes the migration, after the views have been replaced.
pub(super) async fn finish(session: &mut DbSession) -> Result<(), StoreError> {
    // `ha_state_spare` marks the migration as unfinished, and must be dropped last.
    let text = "DROP TABLE IF EXISTS ha_path_spare;
        DROP TABLE IF EXISTS ha_observer_spare;
        DROP TABLE IF EXISTS ha_state_spare";
    run_ddl(session, "failed to drop the placeholder tables", text).await
}
