//! Tells which names the tables of the current state have.
//!
//! In the quiet layout, collectors do not rewrite the rows of unchanged hosts. The tables `ha_state`, `ha_observer` and
//! `ha_path`, which clients query by these released names, then have the suffix `_stored`. Views under the released
//! names add the arrivals that the watermarks record.

use crate::error::StoreError;
use crate::session::{DbSession, SqlTable};

/// The released names of the tables that the quiet layout replaces with views, and their names in that layout.
pub(super) const RENAMED: [(&str, &str); 3] = [
    ("ha_state", "ha_state_stored"),
    ("ha_observer", "ha_observer_stored"),
    ("ha_path", "ha_path_stored"),
];

/// The object that an unfinished switch leaves on MySQL. It is dropped last.
pub(super) const UNFINISHED: &str = "ha_state_spare";

/// How the tables of the current state are arranged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// The released tables, which collectors of every release since 0.2 can write.
    Plain,
    /// A switch between the two other layouts is unfinished. The tables are renamed, but `ha_present` may not read the
    /// watermarks, so collectors must store every frame.
    Renamed,
    /// Unchanged frames are not stored. A row of `ha_watermark` records their arrival for many hosts at once.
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
        let is_renamed = objects
            .iter()
            .any(|(name, is_view)| name == "ha_state" && *is_view != 0);
        let is_unfinished = objects.iter().any(|(name, _)| name == UNFINISHED);
        if !is_renamed {
            Ok(Layout::Plain)
        } else if is_unfinished {
            Ok(Layout::Renamed)
        } else {
            Ok(Layout::Quiet)
        }
    }

    /// The table that holds the rows of a released table in this layout. For example, `ha_state` is `ha_state_stored`
    /// in the quiet layout.
    pub(crate) fn name(self, released: &'static str) -> &'static str {
        if self == Layout::Plain {
            return released;
        }
        let renamed = RENAMED.iter().find(|(name, _)| *name == released);
        renamed.map_or(released, |(_, stored)| stored)
    }

    /// Like [`Self::name`], for generated statements.
    pub(crate) fn table(self, table: &SqlTable) -> SqlTable {
        table.stored_in(self.name(table.name))
    }
}
