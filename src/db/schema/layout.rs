//! Detects which of two layouts a database has, and maps table names accordingly.
//!
//! Clients query the current state under the names `ha_state`, `ha_observer` and `ha_path`. In the *plain* layout,
//! these are tables, and collectors write every reading to the database.
//!
//! In the *quiet* layout, collectors skip unchanged readings, and record only when they arrived, in `ha_watermark`. The
//! three tables then have the suffix `_stored`, and views under the public names add those arrival times.

use crate::error::StoreError;
use crate::session::{DbSession, SqlTable};

/// The public name of each table that the quiet layout replaces with a view, and its name in that layout.
pub(super) const RENAMED_TABLES: [(&str, &str); 3] = [
    ("ha_state", "ha_state_stored"),
    ("ha_observer", "ha_observer_stored"),
    ("ha_path", "ha_path_stored"),
];

/// A table that exists only while the layout is being switched. It remains if a switch on MySQL was interrupted.
pub(super) const UNFINISHED_SWITCH_MARKER: &str = "ha_state_spare";

/// How the tables of the current state are arranged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// The tables have their public names. Collectors of every release since 0.2 can write them.
    Plain,
    /// A switch between the two other layouts is unfinished. The tables are renamed, but the views may still ignore
    /// `ha_watermark`, so collectors must write every reading.
    Renamed,
    /// Unchanged readings are not stored. A row of `ha_watermark` records their arrival for many hosts at once.
    Quiet,
}

impl Layout {
    pub(crate) async fn read(session: &mut DbSession) -> Result<Self, StoreError> {
        let text = session.engine().choose(
            "SELECT name, type = 'view' FROM sqlite_master WHERE name IN ('ha_state', 'ha_state_spare')",
            "SELECT CAST(table_name AS CHAR), table_type = 'VIEW' FROM information_schema.tables \
             WHERE table_schema = DATABASE() AND table_name IN ('ha_state', 'ha_state_spare')",
        );
        let operation = "failed to list the database's tables";
        let objects: Vec<(String, i64)> = session.fetch_all(operation, text, vec![]).await?;
        // If `ha_state` is a view, the tables have been renamed.
        let is_renamed = objects
            .iter()
            .any(|(name, is_view)| name == "ha_state" && *is_view != 0);
        let is_unfinished = objects
            .iter()
            .any(|(name, _)| name == UNFINISHED_SWITCH_MARKER);
        if !is_renamed {
            Ok(Layout::Plain)
        } else if is_unfinished {
            Ok(Layout::Renamed)
        } else {
            Ok(Layout::Quiet)
        }
    }

    /// The table that holds the rows behind a public name in this layout. For example, `ha_state` is `ha_state_stored`
    /// in the quiet layout. Other tables have the same name in all layouts.
    pub(crate) fn name(self, public_name: &'static str) -> &'static str {
        if self == Layout::Plain {
            return public_name;
        }
        for (name, stored_name) in RENAMED_TABLES {
            if name == public_name {
                return stored_name;
            }
        }
        public_name
    }

    /// Like [`Self::name`], for generated statements.
    pub(crate) fn table(self, table: &SqlTable) -> SqlTable {
        table.stored_in(self.name(table.name))
    }
}
