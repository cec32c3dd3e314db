//! Tests the migration of databases written by earlier releases.

use std::sync::atomic::{AtomicBool, Ordering};

use ha_db::{Database, StoreError};
use ha_model::{NovaEvent, NovaNotification, Received, UtcTime};
use ha_support::clock;
use ha_support::log::Chain;

use super::{INCIDENT_DUMP, dump_name, restore, restore_sqlite};
use crate::support::releases::{fixture, releases_with};
use crate::support::store::{Scratch, on_each_engine, reading, reading_of};

/// Rows for tables and columns that the recorded runs left empty.
const MORE_ROWS: &str = "INSERT INTO ha_host_key VALUES ('node-9', 3, 10, 20);
    INSERT INTO ha_seen_message VALUES ('m-1', 30);
    INSERT INTO ha_seen VALUES ('node-9', 5, X'01010A', 40, 7);
    INSERT INTO ha_quarantine VALUES (17, 50, 'd', 'volume_missing', '', 'node-9', 'm', 'r', 'm-2', '{}');
    UPDATE ha_observer SET rival_epoch = 60, rival_at = 70";

/// The columns of a state that neither a shared round nor a repeated instance poll could override.
const UNSHARED_COLUMNS: &str =
    "observer, meter, resource_id, history_volume, tags, quality, cluster, metadata";

/// Columns, indexes, views and recorded versions.
pub(super) async fn schema(scratch: &Scratch) -> Vec<String> {
    let catalog = if scratch.is_sqlite() {
        "SELECT t.name, t.wr, c.* FROM pragma_table_list AS t JOIN pragma_table_info(t.name) AS c ORDER BY 1, 3;
         SELECT name, sql FROM sqlite_master WHERE name <> 'ha_schema' ORDER BY name"
    } else {
        // The default collation of `ha_host_key` depends on the server's version, and none of its columns uses it.
        "SELECT table_name, ordinal_position, column_name, column_type, is_nullable, column_default, collation_name, extra
         FROM information_schema.columns WHERE table_schema = DATABASE() ORDER BY 1, 2;
         SELECT table_name, index_name, seq_in_index, column_name, non_unique
         FROM information_schema.statistics WHERE table_schema = DATABASE() ORDER BY 1, 2, 3;
         SELECT table_name, engine, IF(table_name = 'ha_host_key', NULL, table_collation)
         FROM information_schema.tables WHERE table_schema = DATABASE() ORDER BY 1;
         SELECT view_definition, security_type
         FROM information_schema.views WHERE table_schema = DATABASE() ORDER BY table_name"
    };
    let versions = "SELECT version, what FROM ha_schema WHERE version > 0 ORDER BY 1;
         SELECT version, what FROM ha_migration ORDER BY 1";
    scratch.query_lines(&format!("{catalog}; {versions}")).await
}

pub(super) async fn fresh_schema(scratch: &Scratch) -> Vec<String> {
    Database::dbsync(&scratch.url).await.unwrap();
    schema(scratch).await
}

#[track_caller]
pub(super) fn assert_same_lines(found: &[String], expected: &[String], context: &str) {
    for (found, expected) in found.iter().zip(expected) {
        assert_eq!(found, expected, "{context}");
    }
    assert_eq!(found.len(), expected.len(), "{context}");
}

/// A snapshot of every cell in a database, and the query that must return the same cells after the migration.
pub(super) struct Content {
    query: String,
    rows: Vec<String>,
}

impl Content {
    pub(super) async fn read(scratch: &Scratch) -> Self {
        let tables = if scratch.is_sqlite() {
            "SELECT m.name, group_concat('`' || c.name || '`') FROM sqlite_master AS m
             JOIN pragma_table_info(m.name) AS c WHERE m.type = 'table' GROUP BY 1"
        } else {
            "SELECT table_name, group_concat('`', column_name, '`' ORDER BY ordinal_position)
             FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name NOT IN
                 (SELECT table_name FROM information_schema.views WHERE table_schema = DATABASE()) GROUP BY 1"
        };
        let tables = scratch.query_lines(tables).await;
        let tables: Vec<_> = tables
            .iter()
            .map(|row| row.split_once('|').unwrap())
            .collect();
        // Since release 0.2, `ha_round` has held the latest poll of some states. Migration 10 moves that into their rows,
        // so those columns are compared through the view; see `rounds.rs`.
        let has_shared_rounds = tables
            .iter()
            .any(|(_, columns)| columns.contains("`round_place`"));
        let queries: Vec<String> = tables
            .into_iter()
            .filter(|(table, _)| !["ha_schema", "ha_migration", "ha_legacy_host"].contains(table))
            .filter(|(table, _)| !has_shared_rounds || *table != "ha_round")
            .map(|(table, columns)| {
                let columns = if columns.contains("`round_place`") {
                    UNSHARED_COLUMNS
                } else {
                    columns
                };
                format!("SELECT '{table}', {columns} FROM {table}")
            })
            .collect();
        let query = queries
            .join(";")
            .replace("`runs`", "hex(runs)")
            .replace("`began_observed_at`,", "");
        let mut rows = scratch.query_lines(&query).await;
        rows.sort();
        assert!(rows.len() > 100, "the dump is populated");
        let query = query.replace("began_received_at", "began_at").replace(
            "`completed_at` FROM ha_round",
            "received_at FROM ha_instance_round",
        );
        let mut query = query + ";";
        for table in ["ha_state", "ha_observer", "ha_path"] {
            query = query.replace(&format!("FROM {table};"), &format!("FROM {table}_stored;"));
        }
        query = query.replace(
            "FROM ha_watermark;",
            "FROM ha_watermark JOIN ha_watermark_path USING (id);",
        );
        query.pop();
        Content { query, rows }
    }

    pub(super) async fn assert_kept(&self, scratch: &Scratch, context: &str) {
        let mut rows = scratch.query_lines(&self.query).await;
        rows.sort();
        assert_same_lines(&rows, &self.rows, context);
    }
}

/// Runs a query with the database's clock stopped just after the last reading.
pub(super) async fn at_last_reading(scratch: &Scratch, query: &str) -> Vec<String> {
    let last = scratch
        .query_lines("SELECT max(received_at) FROM ha_path")
        .await;
    let seconds = last[0].parse::<i64>().unwrap() / 1_000_000 + 1;
    let query = if scratch.is_sqlite() {
        format!(
            "BEGIN; DROP VIEW IF EXISTS ha_clock; CREATE VIEW ha_clock AS SELECT {seconds}000000 AS now; {}; ROLLBACK",
            query.replace("'now'", &format!("{seconds}, 'unixepoch'"))
        )
    } else {
        format!("SET timestamp = {seconds}; {query}")
    };
    scratch.query_lines(&query).await
}

/// Runs one of the queries that a release documented, and returns its rows.
async fn answer(scratch: &Scratch, release: &str, name: &str) -> Vec<String> {
    let file = if scratch.is_sqlite() {
        "queries.sql"
    } else {
        "queries-mysql.sql"
    };
    let queries = fixture(release, file);
    let (_, query) = queries.split_once(&format!("-- name: {name}\n")).unwrap();
    let rows = at_last_reading(scratch, query.split_once(";\n").unwrap().0).await;
    // Only the dumps with an incident have a dead host.
    assert!(
        !rows.is_empty() || name == "dead_hosts",
        "{release}: {name}"
    );
    rows
}

pub(super) async fn answers(scratch: &Scratch, release: &str) -> Vec<String> {
    let mut rows = Vec::new();
    let queries = fixture(release, "queries.sql");
    for name in queries
        .lines()
        .filter_map(|line| line.strip_prefix("-- name: "))
    {
        rows.extend(answer(scratch, release, name).await);
    }
    rows
}

async fn assert_up_to_date(scratch: &Scratch) {
    let done = Database::dbsync(&scratch.url).await.unwrap();
    assert!(done[0].starts_with("nothing to do"), "{done:?}");
}

/// Makes the server interrupt `dbsync` after 1, 2, 3, … statements, until `dbsync` finishes. With `isolated`, each
/// attempt starts from the dump and is then resumed to the end. Otherwise, each attempt continues from the previous
/// one. The server's statement limit appears not to count prepared statements, so `dbsync` is never interrupted just
/// before one.
pub(super) async fn interrupt_migration(release: &str, isolated: bool) {
    let mut scratch = Scratch::mariadb();
    let fresh = fresh_schema(&scratch).await;
    restore(&mut scratch, release).await;
    let content = Content::read(&scratch).await;
    let allow = |scratch: &mut Scratch, statements: u32| {
        scratch.server().sql(&format!(
            "ALTER USER ceilometer@localhost WITH MAX_QUERIES_PER_HOUR {statements}; FLUSH USER_RESOURCES"
        ));
    };
    for statements in 1..500 {
        let context = format!("{release}, stopped after {statements} statements");
        allow(&mut scratch, statements);
        let result = Database::dbsync(&scratch.url).await;
        if isolated || result.is_ok() {
            allow(&mut scratch, 0);
            Database::dbsync(&scratch.url).await.expect(&context);
            assert_same_lines(&schema(&scratch).await, &fresh, &context);
            content.assert_kept(&scratch, &context).await;
        }
        let Err(error) = result else {
            return assert!(statements > 10, "the limit had no effect");
        };
        let error = Chain(&error).to_string();
        assert!(error.contains("has exceeded"), "{context}: {error}");
        if isolated {
            restore(&mut scratch, release).await;
        }
    }
    panic!("dbsync never finished");
}

on_each_engine! {
    async fn migration_yields_the_current_schema_and_preserves_rows_and_query_results(scratch: Scratch) {
        let mut scratch = scratch;
        let fresh = fresh_schema(&scratch).await;
        for release in &releases_with(dump_name(&scratch)) {
            let is_renamed = fixture(release, "sqlite.sql").contains("ha_observer_stored");
            let observers = if is_renamed { "ha_observer_stored" } else { "ha_observer" };
            restore(&mut scratch, release).await;
            scratch.run(&MORE_ROWS.replace("ha_observer", observers)).await;
            let content = Content::read(&scratch).await;
            let before = answers(&scratch, release).await;

            Database::dbsync(&scratch.url).await.unwrap();
            assert_same_lines(&schema(&scratch).await, &fresh, release);
            content.assert_kept(&scratch, release).await;
            assert_same_lines(&answers(&scratch, release).await, &before, release);
            assert_up_to_date(&scratch).await;
            let version = scratch.query_lines("SELECT max(version) FROM ha_schema").await;
            assert_eq!(version, ["4"], "earlier releases must refuse the database");

            let is_legacy = release == "0.1";
            let fit = u8::from(!is_legacy);
            let present = "SELECT host, cluster, verdict, place, fit_for_fencing FROM ha_present
                 WHERE meter IN ('storage_connectivity', 'instance.state') ORDER BY meter, host";
            let expected = ["node-1|rack-a|known|there", "node-1|rack-a|up|NULL", "node-2|NULL|down|NULL"];
            let expected = expected.map(|row| format!("{row}|{fit}"));
            assert_eq!(at_last_reading(&scratch, present).await, expected, "{release}");
            if is_legacy {
                let validity = "SELECT believed_for FROM ha_state UNION SELECT believed_for FROM ha_observer";
                assert_eq!(scratch.query_lines(validity).await, ["3000000"], "release 0.1 stored none");
            }

            let db = Database::open(&scratch.url).await.unwrap();
            assert_eq!(db.is_taken_over().await.unwrap(), is_legacy, "release 0.1 expired no history");
            let states = db.fleet().await.unwrap().states;
            let epoch = states.iter().find(|state| state.reporter == "node-2").unwrap().epoch;
            let report = db.store(&[1, 1000].map(|seq| reading_of("node-2", epoch, seq))).await.unwrap();
            assert_eq!((report.duplicates, report.moved), (1, 1), "{release}");
            db.close().await;
        }
    }

    async fn notifications_with_a_marker_are_given_their_exact_event(scratch: Scratch) {
        use NovaEvent as Event;
        let mut scratch = scratch;
        restore(&mut scratch, "0.7").await;
        let marked = [
            ("instance.resize.end", "instance.resize_confirm.end", Event::ResizeConfirmed),
            ("instance.resize.end", "instance.resize_revert.end", Event::ResizeReverted),
            ("instance.resize.end", "instance.shelve_offload.end", Event::Offloaded),
            ("instance.resize.end", "instance.unshelve.end", Event::Unshelved),
            ("compute_task.migrate_server.error", "instance.resize.error", Event::ResizeFailed),
            ("instance.live_migration_rollback.end", "instance.live_migration_abort.end", Event::LiveMigrationAborted),
            ("service.disabled", "service.delete", Event::ServiceDeleted),
            ("service.forced_down", "service.disabled", Event::ForcedDownAndDisabled),
        ];
        let unmarked = [
            ("service.disabled", "instance.unshelve.end", Event::Disabled),
            ("service.forced_down", "new disks", Event::ForcedDown),
        ];
        let mut expected = Vec::new();
        for (index, (stored_event, reason, event)) in marked.iter().chain(&unmarked).enumerate() {
            scratch.run(&format!(
                "INSERT INTO ha_notification (message_id, sent_at, event, reason) \
                 VALUES ('{index}', {index}, '{stored_event}', '{reason}')"
            )).await;
            expected.push((*event, (index >= marked.len()).then(|| (*reason).to_owned())));
        }

        let database = scratch.open().await;
        let read = async || {
            let range = (UtcTime::from_unix_micros(0), UtcTime::from_unix_micros(1000));
            let mut found = database.notifications(range).await.unwrap();
            found.reverse();
            found
        };
        let migrated = read().await;
        let found: Vec<_> = migrated.iter().map(|row| (row.event, row.reason.clone())).collect();
        assert_eq!(found, expected);

        // Every event is now stored as itself.
        scratch.run("DELETE FROM ha_notification").await;
        let all: Vec<NovaNotification> = (0..).zip(Event::ALL).map(|(index, event)| NovaNotification {
            message_id: index.to_string(),
            sent_at: UtcTime::from_unix_micros(index),
            event,
            ..migrated[0].clone()
        }).collect();
        database.store_notifications(&all).await.unwrap();
        assert_eq!(read().await, all);
    }

    async fn schema_versions_of_release_0_1_are_not_mistaken_for_current_ones(scratch: Scratch) {
        let mut scratch = scratch;
        let fresh = fresh_schema(&scratch).await;
        let to_2 = "DELETE FROM ha_schema WHERE version = 3; DROP TABLE ha_host_key;
             ALTER TABLE ha_seen DROP COLUMN retired_seq";
        let to_1 = format!(
            "{to_2}; DELETE FROM ha_schema WHERE version = 2;
             DROP TABLE ha_observer; DROP TABLE ha_round; DROP TABLE ha_quarantine;
             ALTER TABLE ha_seen DROP COLUMN seen_at; ALTER TABLE ha_state DROP COLUMN confirmed_at"
        );
        for downgrade in [to_2, &to_1] {
            restore(&mut scratch, "0.1").await;
            scratch.run(downgrade).await;
            let content = Content::read(&scratch).await;
            let error = Database::open(&scratch.url).await.unwrap_err();
            assert!(matches!(error, StoreError::OlderSchema { .. }), "{error}");
            Database::dbsync(&scratch.url).await.unwrap();
            assert_same_lines(&schema(&scratch).await, &fresh, downgrade);
            content.assert_kept(&scratch, downgrade).await;
        }

        // The row that the dbsync of release 0.1 adds to a migrated database.
        let stray = "INSERT INTO ha_schema VALUES (3, 'keys that hosts prove themselves by, and retired epochs', 0)";
        let content = Content::read(&scratch).await;
        scratch.run(stray).await;
        Database::dbsync(&scratch.url).await.unwrap();
        assert_same_lines(&schema(&scratch).await, &fresh, stray);

        scratch.run("INSERT INTO ha_schema VALUES (5, 'a later release', 0)").await;
        let error = Database::dbsync(&scratch.url).await.unwrap_err();
        assert!(matches!(error, StoreError::NewerSchema { found: 5, .. }), "{error}");

        scratch.run(&format!("DELETE FROM ha_schema; {stray}")).await;
        let error = Database::dbsync(&scratch.url).await.unwrap_err();
        assert!(error.to_string().contains("but ha_state is not"), "{error}");
        content.assert_kept(&scratch, "refused").await;
    }

    async fn views_stay_readable_during_replacement_and_are_never_downgraded(scratch: Scratch) {
        let mut scratch = scratch;
        restore(&mut scratch, "0.7").await;
        let db = scratch.open().await;
        let states = db.states_of("node-2").await.unwrap().len();
        let is_done = AtomicBool::new(false);
        let read = async {
            while !is_done.load(Ordering::Relaxed) {
                match db.states_of("node-2").await {
                    Ok(found) => assert_eq!(found.len(), states),
                    // MariaDB prepares a statement again only three times, and a fourth view may have been replaced by then.
                    Err(error) => assert!(Chain(&error).to_string().contains("re-prepared"), "{error:?}"),
                }
            }
        };
        let migrate = async {
            for _ in 0..10 {
                scratch.run("DELETE FROM ha_migration WHERE version >= 6").await;
                let done = Database::dbsync(&scratch.url).await.unwrap();
                assert!(done[0].starts_with("applied migration 6"), "{done:?}");
            }
            is_done.store(true, Ordering::Relaxed);
        };
        tokio::join!(read, migrate);

        let newer = "INSERT INTO ha_migration VALUES (1000, 'a later release', 0);
             DROP VIEW ha_present; CREATE VIEW ha_present AS SELECT 'newer' AS origin";
        scratch.run(newer).await;
        assert_up_to_date(&scratch).await;
        assert_eq!(scratch.query_lines("SELECT * FROM ha_present").await, ["newer"]);
        assert_eq!(scratch.open().await.store(&[reading(1)]).await.unwrap().stored, 1);
    }
}

#[tokio::test]
async fn an_interrupted_migration_resumes_on_mariadb() {
    interrupt_migration("0.1", false).await;
}

/// The version is recorded after the rows are copied, so a failure there must undo the copy.
#[tokio::test]
async fn a_migration_that_fails_after_copying_rolls_back_on_mariadb() {
    let mut scratch = Scratch::mariadb();
    restore(&mut scratch, "0.1").await;
    let content = Content::read(&scratch).await;
    scratch.server().sql(
        "CREATE TRIGGER refuse BEFORE INSERT ON ha_schema FOR EACH ROW \
         SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'refused by a trigger'",
    );
    let error = Database::dbsync(&scratch.url).await.unwrap_err();
    let error = Chain(&error).to_string();
    assert!(error.contains("refused by a trigger"), "{error}");
    assert_eq!(
        scratch.query_lines("SELECT count(*) FROM ha_state").await,
        ["0"]
    );

    scratch.server().sql("DROP TRIGGER refuse");
    Database::dbsync(&scratch.url).await.unwrap();
    content.assert_kept(&scratch, "after the retry").await;
}

/// Percona XtraDB Cluster refuses `CREATE TABLE … SELECT` in its default strict mode.
#[tokio::test]
async fn dbsync_sends_no_create_table_as_select_on_mariadb() {
    let mut scratch = Scratch::mariadb();
    scratch
        .server()
        .sql("SET GLOBAL log_output = 'TABLE'; SET GLOBAL general_log = 1");
    Database::dbsync(&scratch.url).await.unwrap();
    let log = "SELECT argument FROM mysql.general_log WHERE argument LIKE 'CREATE TABLE%'";
    let statements = scratch.server().sql(log);
    assert!(statements.iter().any(|text| text.contains("ha_host_key")));
    assert_eq!(statements.iter().find(|text| text.contains("SELECT")), None);
}

mod quick {
    use super::*;

    #[tokio::test]
    async fn migration_preserves_incidents_and_dead_hosts() {
        let mut scratch = Scratch::sqlite();
        for release in &releases_with(INCIDENT_DUMP) {
            restore_sqlite(&mut scratch, &fixture(release, INCIDENT_DUMP)).await;
            let content = Content::read(&scratch).await;
            let dead = answer(&scratch, release, "dead_hosts").await;
            assert!(dead[0].starts_with("compute-4|"), "{release}: {dead:?}");

            Database::dbsync(&scratch.url).await.unwrap();
            content.assert_kept(&scratch, release).await;
            assert_eq!(answer(&scratch, release, "dead_hosts").await, dead);
        }
    }

    #[tokio::test]
    async fn migration_tolerates_corrupt_metadata_incomplete_rounds_and_custom_views() {
        let mut scratch = Scratch::sqlite();
        restore(&mut scratch, "0.1").await;
        let changes = "UPDATE ha_state SET metadata = '{' WHERE observer = 'node-2';
         UPDATE ha_round SET completed_at = NULL;
         CREATE VIEW mine AS SELECT count(*) FROM ha_state";
        scratch.run(changes).await;
        Database::dbsync(&scratch.url).await.unwrap();
        assert_eq!(scratch.query_lines("SELECT * FROM mine").await, ["12"]);
        let round = "SELECT missing, received_at FROM ha_instance_round";
        assert_eq!(scratch.query_lines(round).await, ["1|1798194856809000"]);
    }

    #[tokio::test]
    async fn the_state_query_of_release_0_1_reports_an_unchanged_host_as_up() {
        for interval in [1, 9] {
            let scratch = Scratch::sqlite();
            let db = scratch.open().await;
            let start = clock::utc().unix_micros() - 600_000_000;
            for seq in 1..25_u32 {
                let at = Some(UtcTime::from_unix_micros(
                    start + i64::from(seq * interval) * 1_000_000,
                ));
                let reading = Received {
                    timestamp: at,
                    arrived_at: at,
                    ..reading(seq.into())
                };
                db.store(&[reading]).await.unwrap();
                let rows = answer(&scratch, "0.1", "present").await;
                let age: f64 = rows[0].split('|').nth(3).unwrap().parse().unwrap();
                assert!(
                    rows[0].ends_with("|up") && age + f64::from(interval) < 15.0,
                    "{rows:?}"
                );
            }
        }
    }
}
