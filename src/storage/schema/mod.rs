//! Which tables there must be: Ceilometer's at its last version, and ours beside them in ordered migrations. `dbsync`
//! makes them, in a fresh database or beside those of a Ceilometer that is taken over.

mod api;
pub(super) mod view;

use sqlx::AssertSqlSafe;

use super::error::StoreError;
use super::session::{Access, DbSession, DbTarget, values};
use crate::model::UtcTime;

/// The version of Ceilometer's schema that a fresh database has and a taken-over one must have.
const MIGRATE_VERSION: i64 = 45;

/// The columns that we write or that deciders read; a database without one can't be taken over.
const NEEDED_COLUMNS: &[(&str, &str)] = &[
    ("meter", "id name type unit"),
    (
        "resource",
        "internal_id user_id project_id source_id resource_id resource_metadata metadata_hash",
    ),
    (
        "sample",
        "id meter_id resource_id volume timestamp recorded_at message_signature message_id",
    ),
    ("metadata_text", "id meta_key value"),
    ("metadata_int", "id meta_key value"),
    ("metadata_float", "id meta_key value"),
    ("metadata_bool", "id meta_key value"),
];

/// The steps from one version of our tables to the next: what each does, for the one who runs dbsync, and its text for
/// SQLite and for MySQL. A step is never changed once released. The views are made anew after the last one.
const MIGRATIONS: &[(&str, &str, &str)] = &[(
    "the present, what was seen, and the quarantine",
    include_str!("../sql/ha_sqlite.sql"),
    include_str!("../sql/ha_mysql.sql"),
)];

/// The version that stands in `ha_schema` for a database that was a Ceilometer's.
const TAKEN_OVER: i64 = -1;

/// The version that this build reads and writes: so many steps there are.
pub(crate) const LATEST: i64 = 1;

/// Refuses a database whose tables are not exactly those of this build.
pub(crate) async fn check(session: &mut DbSession, target: &DbTarget) -> Result<(), StoreError> {
    let tables = tables(session).await?;
    let known = LATEST;
    match version(session, &tables).await? {
        None => Err(StoreError::NoSchema(target.shown())),
        Some(found) if found < known => Err(StoreError::OlderSchema { found, known }),
        Some(found) if found > known => Err(StoreError::NewerSchema { found, known }),
        Some(_) => Ok(()),
    }
}

/// Brings a database to this build's schema, all of it or nothing where the engine can undo making
/// tables; says what was done.
pub(crate) async fn dbsync(target: &DbTarget) -> Result<Vec<String>, StoreError> {
    let mut done = Vec::from_iter(target.create().await?);
    let mut session = target.connect(Access::Migrate).await?;
    done.extend(migrate(&mut session).await?);
    session.close().await;
    Ok(done)
}

async fn migrate(session: &mut DbSession) -> Result<Vec<String>, StoreError> {
    session.begin_write("beginning dbsync").await?;
    let engine = session.engine();
    let tables = tables(session).await?;
    let version = version(session, &tables).await?;
    if let Some(found) = version.filter(|found| *found > LATEST) {
        let known = LATEST;
        return Err(StoreError::NewerSchema { found, known });
    }
    let mut done = Vec::from_iter(ceilometer_tables(session, &tables, version).await?);
    for (to, (what, sqlite, mysql)) in (1..).zip(MIGRATIONS) {
        if version.is_some_and(|version| to <= version) {
            continue;
        }
        make_versions(session).await?;
        let operation = "applying a migration of the ha tables";
        session
            .run_all(operation, engine.choose(sqlite, mysql))
            .await?;
        if to == LATEST {
            let operation = "making the view of the present";
            session.run_all(operation, &view::views(engine)).await?;
        }
        put_version(session, to, what).await?;
        done.push(format!("brought ha tables to version {to}: {what}"));
    }
    session.commit("committing dbsync").await?;
    if done.is_empty() {
        done.push(format!(
            "nothing to do: ha tables are at version {LATEST}, Ceilometer's at {MIGRATE_VERSION}"
        ));
    }
    let ids = sample_ids(session).await?;
    if !ids.is_wide() {
        done.push(format!(
            "warning: sample.id is INT and has {:.1} % of its numbers left: \
             ceilometer-collector-ha dbsync --widen makes it BIGINT",
            100.0 * ids.headroom()
        ));
    }
    Ok(done)
}

/// Whether the database was a Ceilometer's before it was ours.
pub(crate) async fn is_taken_over(session: &mut DbSession) -> Result<bool, StoreError> {
    let text = "SELECT count(*) FROM ha_schema WHERE version = ?";
    let operation = "asking whose history it is";
    let found: i64 = session
        .ask_one(operation, text, values![TAKEN_OVER])
        .await?;
    Ok(found > 0)
}

/// The table that says which of our migrations were done.
async fn make_versions(session: &mut DbSession) -> Result<(), StoreError> {
    let text = "CREATE TABLE IF NOT EXISTS ha_schema (
        version INTEGER NOT NULL PRIMARY KEY, what VARCHAR(255) NOT NULL, applied_at BIGINT NOT NULL)";
    let options = " ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=OUR_COLLATION";
    let text = format!("{text}{}", session.engine().choose("", options));
    session.run_all("creating ha_schema", &text).await
}

/// Writes down what is done.
async fn put_version(session: &mut DbSession, version: i64, what: &str) -> Result<(), StoreError> {
    let now = view::clock(session.engine());
    let text = format!("INSERT INTO ha_schema (version, what, applied_at) VALUES (?,?,{now})");
    let (text, values) = (AssertSqlSafe(text), values![version, what]);
    session
        .run("writing ha_schema", text, values)
        .await
        .map(drop)
}

/// Makes Ceilometer's tables, or makes sure that those that are there are what we know.
async fn ceilometer_tables(
    session: &mut DbSession,
    tables: &[String],
    version: Option<i64>,
) -> Result<Option<String>, StoreError> {
    let has = |name: &str| tables.iter().any(|table| table == name);
    let mut versions: Vec<i64> = Vec::new();
    if has("migrate_version") {
        let text = "SELECT version FROM migrate_version WHERE repository_id = 'ceilometer'";
        versions = session.ask("reading migrate_version", text, vec![]).await?;
    }
    let has_any = has("migrate_version") || NEEDED_COLUMNS.iter().any(|(table, _)| has(table));
    // An earlier run was ended while it made Ceilometer's tables, which some engines can't undo: its first act was
    // done, its last one wasn't.
    let was_interrupted = version.is_none() && has("ha_schema") && versions.is_empty();
    if !has_any || was_interrupted {
        make_versions(session).await?;
        let text = session.engine().choose(
            include_str!("../sql/ceilometer_sqlite.sql"),
            include_str!("../sql/ceilometer_mysql.sql"),
        );
        session
            .run_all("creating Ceilometer's tables", text)
            .await?;
        let text = "INSERT INTO migrate_version (repository_id, repository_path, version) \
             VALUES ('ceilometer', 'ceilometer/storage/sqlalchemy/migrate_repo', ?)";
        let version = values![MIGRATE_VERSION];
        session
            .run("writing migrate_version", text, version)
            .await?;
        return Ok(Some(format!(
            "created Ceilometer's tables (migrate_version {MIGRATE_VERSION})"
        )));
    }
    let why = match versions.first() {
        Some(&MIGRATE_VERSION) => None,
        Some(found) => Some(format!(
            "its migrate_version is {found}, ours is {MIGRATE_VERSION}"
        )),
        None if has("migrate_version") => {
            Some("its migrate_version has no row for the repository ceilometer".to_owned())
        }
        None => Some("it has tables but no migrate_version".to_owned()),
    };
    if let Some(why) = why {
        return Err(StoreError::Foreign(why));
    }
    for (table, needed) in NEEDED_COLUMNS {
        check_columns(session, table, needed).await?;
    }
    if version.is_some() {
        return Ok(None);
    }
    make_versions(session).await?;
    let what = format!(
        "took over Ceilometer's tables (migrate_version {MIGRATE_VERSION}) with their data"
    );
    put_version(session, TAKEN_OVER, &what).await?;
    Ok(Some(what))
}

async fn check_columns(
    session: &mut DbSession,
    table: &str,
    needed: &str,
) -> Result<(), StoreError> {
    let operation = "reading the columns of Ceilometer's tables";
    let text = session.engine().choose(
        "SELECT name FROM pragma_table_info(?)",
        "SELECT column_name FROM information_schema.columns \
         WHERE table_schema = DATABASE() AND table_name = ?",
    );
    let found: Vec<String> = session.ask(operation, text, values![table]).await?;
    let mut needed = needed.split(' ');
    match needed.find(|column| !found.iter().any(|name| name == column)) {
        None => Ok(()),
        Some(missing) => Err(StoreError::Foreign(format!(
            "its table {table} has no column {missing}"
        ))),
    }
}

async fn tables(session: &mut DbSession) -> Result<Vec<String>, StoreError> {
    let text = session.engine().choose(
        "SELECT name FROM sqlite_master WHERE type = 'table'",
        "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()",
    );
    session
        .ask("listing the database's tables", text, vec![])
        .await
}

/// The version of our tables; None if there are none.
async fn version(session: &mut DbSession, tables: &[String]) -> Result<Option<i64>, StoreError> {
    if !tables.iter().any(|table| table == "ha_schema") {
        return Ok(None);
    }
    let text = "SELECT max(version) FROM ha_schema";
    session
        .ask_one("reading the schema's version", text, vec![])
        .await
}

/// How far the numbers of samples have come.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SampleIds {
    greatest: i64,
    most: i64,
}

impl SampleIds {
    /// The share of all numbers that is still free.
    #[allow(clippy::cast_precision_loss)] // a share needs no more than three digits
    pub(crate) fn headroom(self) -> f64 {
        (self.most - self.greatest) as f64 / self.most as f64
    }

    fn is_wide(self) -> bool {
        self.most == i64::MAX
    }
}

/// Asks how far they have come.
pub(crate) async fn sample_ids(session: &mut DbSession) -> Result<SampleIds, StoreError> {
    let text = session.engine().choose(
        "SELECT coalesce(max(id), 0), 9223372036854775807 FROM sample",
        "SELECT coalesce(max(id), 0), CASE (SELECT data_type FROM information_schema.columns \
         WHERE table_schema = DATABASE() AND table_name = 'sample' AND column_name = 'id') \
         WHEN 'bigint' THEN 9223372036854775807 ELSE 2147483647 END FROM sample",
    );
    let operation = "reading how far the numbers of samples have come";
    let (greatest, most) = session.ask_one(operation, text, vec![]).await?;
    Ok(SampleIds { greatest, most })
}

/// Gives the numbers of samples 64 bits where they have fewer; tells what it does while it does it.
pub(crate) async fn widen(
    target: &DbTarget,
    tell: &(dyn Fn(String) + Send + Sync),
) -> Result<(), StoreError> {
    let mut session = target.connect(Access::Migrate).await?;
    check(&mut session, target).await?;
    let ids = sample_ids(&mut session).await?;
    if ids.is_wide() {
        tell("nothing to do: sample.id has 64 bits".to_owned());
    } else {
        session.begin_write("beginning to widen sample.id").await?;
        tell(format!(
            "widening sample.id to BIGINT: the table is copied, {} rows at most; \
             collectors keep what they receive and store it afterwards",
            ids.greatest
        ));
        let text = "ALTER TABLE sample MODIFY id BIGINT NOT NULL AUTO_INCREMENT";
        session.run_all("widening sample.id", text).await?;
        session.commit("ending to widen sample.id").await?;
        tell("sample.id is BIGINT now".to_owned());
    }
    session.close().await;
    Ok(())
}

/// A database that answers and has the tables of this build.
#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseInfo {
    /// The engine and its version, in its own words.
    pub engine: String,
    /// The version of our tables.
    pub schema: i64,
    /// Its clock.
    pub now: UtcTime,
    /// The share of the numbers of samples that is still free.
    pub sample_ids_free: f64,
    /// Whether these numbers have 64 bits; those of a database that was taken over have fewer until
    /// they are widened.
    pub has_wide_sample_ids: bool,
    /// Whether its history was begun by a Ceilometer.
    pub is_taken_over: bool,
}

/// Asks short questions, its clock last.
pub(crate) async fn info(session: &mut DbSession) -> Result<DatabaseInfo, StoreError> {
    let text = session.engine().choose(
        "SELECT 'SQLite ' || sqlite_version()",
        "SELECT concat(@@version_comment, ' ', version())",
    );
    let engine = session
        .ask_one("asking which engine it is", text, vec![])
        .await?;
    let ids = sample_ids(session).await?;
    Ok(DatabaseInfo {
        engine,
        schema: LATEST,
        sample_ids_free: ids.headroom(),
        has_wide_sample_ids: ids.is_wide(),
        is_taken_over: is_taken_over(session).await?,
        now: UtcTime::from_unix_micros(session.now().await?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_version_is_that_of_the_last_step() {
        assert_eq!(i64::try_from(MIGRATIONS.len()), Ok(LATEST));
    }
}
