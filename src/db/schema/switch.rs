//! Switches a database between the plain and the quiet [`Layout`].
//!
//! In the *plain* layout, collectors store every reading. In the *quiet* one, they skip unchanged readings, and record
//! only their arrival, in rows called *watermarks*. Collectors of earlier releases can write only the plain layout.
//!
//! On SQLite the switch is one transaction. On MySQL one atomic `RENAME TABLE` exchanges the tables for prepared views,
//! so readers never find a name missing, and the next run completes an interrupted switch.
//!
//! In the quiet layout, the tables `ha_state`, `ha_observer` and `ha_path` have the suffix `_stored`, and views take
//! their *released* names, which clients query. During the exchange on MySQL, `NAME_next` is the view while it does not
//! have the released name, and `NAME_spare` is an empty placeholder table that is about to be dropped.

use super::layout::{Layout, RENAMED_TABLES, UNFINISHED_SWITCH_MARKER};
use super::versions::run_ddl;
use super::{check, is_migrated, quiet_views, view};
use crate::error::StoreError;
use crate::session::{Access, DbSession, DbTarget, Engine, values};

/// What a collector that can write the quiet layout stores in the column `hosts` of its own row in `ha_listener`.
/// That column serves as a flag there. Earlier releases store 0, so a downgrade clears the flag.
pub(crate) const WRITES_QUIETLY: i64 = 1;

/// How long a stopped collector of an earlier release is expected to return: a day.
const OLD_COLLECTOR_GRACE_MICROS: i64 = 24 * 3600 * 1_000_000;

const OPERATION: &str = "failed to switch the layout of the current state";

/// What stands between a database and the quiet layout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SwitchState {
    /// The database has the quiet layout.
    Done,
    /// The database can be switched now.
    Due,
    /// A migration must run first.
    Outdated,
    /// These collectors run earlier releases, which cannot write the quiet layout.
    Waiting(Vec<String>),
}

impl SwitchState {
    /// What [`to_quiet`] has done or could not do, if it found this state.
    pub fn outcome(&self) -> Option<String> {
        match self {
            SwitchState::Done | SwitchState::Outdated => None,
            SwitchState::Due => Some(
                "switched to the quiet layout, in which unchanged readings are not written"
                    .to_owned(),
            ),
            SwitchState::Waiting(collectors) => Some(format!(
                "warning: unchanged readings are still written, because these collectors last ran an earlier release: {}",
                collectors.join(", ")
            )),
        }
    }
}

/// Determines whether the database has the quiet layout, or else whether it can be switched.
pub(crate) async fn state(session: &mut DbSession) -> Result<SwitchState, StoreError> {
    match Layout::read(session).await? {
        Layout::Plain => state_of_plain_layout(session).await,
        // A switch was interrupted, and must be completed.
        Layout::Renamed => Ok(SwitchState::Due),
        Layout::Quiet => {
            // The tables are renamed, but the views may still need to be replaced.
            if has_plain_views(session).await? {
                Ok(SwitchState::Due)
            } else {
                Ok(SwitchState::Done)
            }
        }
    }
}

/// Determines whether a database that has the plain layout can be switched.
async fn state_of_plain_layout(session: &mut DbSession) -> Result<SwitchState, StoreError> {
    if !is_migrated(session).await? {
        return Ok(SwitchState::Outdated);
    }
    // List the collectors that ran within the grace period, and whose latest heartbeat did not set the flag
    // `WRITES_QUIETLY`. A collector's own row in `ha_listener` is the one with an empty path.
    let text = "SELECT collector.collector FROM ha_collector AS collector \
         LEFT JOIN ha_listener AS own ON own.collector = collector.collector AND own.path = '' \
         AND own.listened_until >= collector.sent_at AND own.hosts >= ? \
         WHERE collector.sent_at > ? AND own.collector IS NULL ORDER BY collector.collector";
    let values = values![
        WRITES_QUIETLY,
        session.now().await? - OLD_COLLECTOR_GRACE_MICROS
    ];
    let old_collectors: Vec<String> = session
        .fetch_all("failed to list collectors", text, values)
        .await?;
    Ok(if old_collectors.is_empty() {
        SwitchState::Due
    } else {
        SwitchState::Waiting(old_collectors)
    })
}

/// Whether `ha_present` ignores the watermarks, as after an interrupted downgrade by release 0.5. An account that may
/// not read the view's definition finds nothing.
async fn has_plain_views(session: &mut DbSession) -> Result<bool, StoreError> {
    if session.engine() == Engine::Sqlite {
        return Ok(false);
    }
    let text = "SELECT 1 FROM information_schema.views WHERE table_schema = DATABASE() \
                AND table_name = 'ha_present' AND view_definition <> '' AND view_definition NOT LIKE '%ha_steady%'";
    let found: Vec<i64> = session
        .fetch_all("failed to check the views", text, vec![])
        .await?;
    Ok(!found.is_empty())
}

/// Reads the [`state`] on a connection of its own.
pub(crate) async fn inspect(target: &DbTarget) -> Result<SwitchState, StoreError> {
    let mut session = target.connect(Access::Read).await?;
    check(&mut session, target).await?;
    let found = state(&mut session).await?;
    session.close().await;
    Ok(found)
}

/// Creates empty tables under the future names, so that privileges on them can be granted before the switch.
pub(crate) async fn reserve_names(target: &DbTarget) -> Result<(), StoreError> {
    let mut session = lock_schema(target).await?;
    if Layout::read(&mut session).await? == Layout::Plain {
        run_ddl(&mut session, OPERATION, &create_placeholder_tables()).await?;
    }
    unlock_schema(session).await
}

/// Switches to the quiet layout if that is due. Returns the state that was found.
pub(crate) async fn to_quiet(target: &DbTarget) -> Result<SwitchState, StoreError> {
    // Check without the lock first, so that an account that may not alter tables can learn that nothing is due.
    let unlocked_state = inspect(target).await?;
    if unlocked_state != SwitchState::Due {
        return Ok(unlocked_state);
    }
    // Check again under the lock, because another process may have switched meanwhile.
    let mut session = lock_schema(target).await?;
    let locked_state = state(&mut session).await?;
    if locked_state == SwitchState::Due {
        let layout = Layout::read(&mut session).await?;
        for text in statements_to_quiet(session.engine(), layout) {
            run_ddl(&mut session, OPERATION, &text).await?;
        }
    }
    unlock_schema(session).await?;
    Ok(locked_state)
}

/// Restores the plain layout for the collectors of earlier releases. Returns whether anything had to be done.
pub(crate) async fn to_plain(target: &DbTarget) -> Result<bool, StoreError> {
    let mut session = lock_schema(target).await?;
    check(&mut session, target).await?;
    let needs_switch = Layout::read(&mut session).await? != Layout::Plain;
    if needs_switch {
        let text = statements_to_plain(session.engine());
        run_ddl(&mut session, OPERATION, &text).await?;
    }
    unlock_schema(session).await?;
    Ok(needs_switch)
}

async fn lock_schema(target: &DbTarget) -> Result<DbSession, StoreError> {
    let mut session = target.connect(Access::Migrate).await?;
    session.begin_write("failed to lock the schema").await?;
    Ok(session)
}

async fn unlock_schema(mut session: DbSession) -> Result<(), StoreError> {
    session.commit("failed to commit the migration").await?;
    session.close().await;
    Ok(())
}

/// Repeats a template for each renamed table, whose released name replaces `{name}`.
fn for_each_renamed_table(template: &str) -> String {
    RENAMED_TABLES
        .map(|(name, _)| template.replace("{name}", name))
        .concat()
}

/// The statements that create empty tables under the `_stored` names.
fn create_placeholder_tables() -> String {
    for_each_renamed_table("CREATE TABLE IF NOT EXISTS {name}_stored LIKE {name};\n")
}

/// The statements that lead back to the plain layout.
fn statements_to_plain(engine: Engine) -> String {
    // The plain views ignore the watermarks. Create the table that marks an unfinished switch first, because collectors
    // store every frame while it exists.
    let mut text = format!(
        "CREATE TABLE IF NOT EXISTS {UNFINISHED_SWITCH_MARKER} (id INTEGER PRIMARY KEY);\n"
    );
    text += &view::views(engine, Layout::Plain);
    match engine {
        Engine::Sqlite => {
            text += &for_each_renamed_table(
                "DROP VIEW {name};\nPRAGMA legacy_alter_table = ON;\nALTER TABLE {name}_stored RENAME TO {name};\n",
            );
        }
        Engine::Mysql => {
            // Move each view aside and its table back in one atomic step, and then drop the views.
            let swaps = for_each_renamed_table("{name} TO {name}_next, {name}_stored TO {name}, ");
            text += &for_each_renamed_table("DROP VIEW IF EXISTS {name}_next;\n");
            text += &format!("RENAME TABLE {};\n", swaps.trim_end_matches(", "));
            text += &for_each_renamed_table("DROP VIEW {name}_next;\n");
        }
    }
    text += "DELETE FROM ha_steady;\nDELETE FROM ha_watermark;\n";
    text += &format!("DROP TABLE {UNFINISHED_SWITCH_MARKER};\n");
    text
}

/// The statements that lead from a layout to the quiet one. Each prefix of them leaves a usable database.
fn statements_to_quiet(engine: Engine, from: Layout) -> Vec<String> {
    let mut steps = Vec::new();
    match (engine, from) {
        // Without the pragma, SQLite would rewrite an operator's own views to read the renamed tables, which lack the
        // repeats of unchanged readings.
        (Engine::Sqlite, _) => {
            steps.push(for_each_renamed_table(
                "PRAGMA legacy_alter_table = ON;\nALTER TABLE {name} RENAME TO {name}_stored;\n",
            ));
        }
        (Engine::Mysql, Layout::Plain) => steps.extend(mysql_exchange_tables_for_views()),
        // An earlier run has already renamed the tables.
        (Engine::Mysql, Layout::Renamed | Layout::Quiet) => {}
    }
    steps.push(view::views(engine, Layout::Quiet));
    // In reverse order, because `ha_state_spare` marks the switch as unfinished and must be dropped last.
    for (name, _) in RENAMED_TABLES.iter().rev() {
        steps.push(format!("DROP TABLE IF EXISTS {name}_spare"));
    }
    steps
}

/// The statements that put a view in the place of each table on MySQL.
fn mysql_exchange_tables_for_views() -> Vec<String> {
    // 1. The views will read `NAME_stored`, which must exist when they are created. Create empty placeholders.
    let drop_leftovers = for_each_renamed_table("DROP TABLE IF EXISTS {name}_spare;\n");
    let mut steps = vec![drop_leftovers + &create_placeholder_tables()];

    // 2. Create each view as `NAME_next`. It refers to its table by name, so it will read whichever table has it.
    for (name, query) in quiet_views::queries(Engine::Mysql) {
        let next_name = format!("{name}_next");
        steps.push(quiet_views::create(Engine::Mysql, &next_name, &query));
    }

    // 3. In one atomic step, move the placeholder aside, the table into its place, and the view into the table's.
    let swaps = for_each_renamed_table(
        "{name}_stored TO {name}_spare, {name} TO {name}_stored, {name}_next TO {name}, ",
    );
    steps.push(format!("RENAME TABLE {}", swaps.trim_end_matches(", ")));
    steps
}
