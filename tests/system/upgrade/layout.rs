//! Tests migration 6 on every state in which releases 0.5 to 0.7 can have left the tables that it renames.

use ha_db::{Database, StoreError};

use super::databases::{Content, answers, assert_same_lines, fresh_schema, schema};
use super::restore;
use crate::support::store::{Scratch, on_each_engine};

const TABLES: [&str; 3] = ["ha_state", "ha_observer", "ha_path"];

/// A stand-in for a view that ignores the watermarks.
const PLAIN_VIEW: &str = "CREATE OR REPLACE VIEW ha_present AS SELECT observer FROM ha_state";

/// One statement for each table, whose name replaces `@`.
fn for_each_table(template: &str) -> [String; 3] {
    TABLES.map(|table| template.replace('@', table))
}

/// The statements with which release 0.7 gives the tables their original names on MariaDB, for a downgrade.
fn downgrade() -> Vec<String> {
    let swaps = for_each_table("@ TO @_next, @_stored TO @").join(", ");
    let mut statements = vec![
        "CREATE TABLE ha_state_spare (id INTEGER PRIMARY KEY)".to_owned(),
        PLAIN_VIEW.to_owned(),
        format!("RENAME TABLE {swaps}"),
    ];
    statements.extend(for_each_table("DROP VIEW @_next"));
    statements.push("DROP TABLE ha_state_spare".to_owned());
    statements
}

/// The statements with which release 0.7 renames the tables on MariaDB, up to the replacement of the views.
fn switch() -> Vec<String> {
    let swaps = for_each_table("@_stored TO @_spare, @ TO @_stored, @_next TO @").join(", ");
    let mut statements = Vec::from(for_each_table("CREATE TABLE @_stored LIKE @"));
    statements.extend(for_each_table(
        "CREATE VIEW @_next AS SELECT * FROM @_stored",
    ));
    statements.push(format!("RENAME TABLE {swaps}"));
    statements.push("DROP TABLE ha_path_spare".to_owned());
    statements
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switch_or_downgrade_that_stopped_after_any_statement_is_migrated_on_mariadb() {
    let mut scratch = Scratch::mariadb();
    let fresh = fresh_schema(&scratch).await;
    restore(&mut scratch, "0.7").await;
    let content = Content::read(&scratch).await;
    let before = answers(&scratch, "0.7").await;
    let statements = [downgrade(), switch()].concat();
    for count in 1..=statements.len() {
        let context = format!("stopped after {}", statements[count - 1]);
        restore(&mut scratch, "0.7").await;
        scratch.run(&statements[..count].join(";")).await;
        let error = Database::open(&scratch.url).await.unwrap_err();
        assert!(
            matches!(error, StoreError::OlderSchema { .. }),
            "{context}: {error}"
        );

        Database::upgrade(&scratch.url).await.expect(&context);
        assert_same_lines(&schema(&scratch).await, &fresh, &context);
        content.assert_kept(&scratch, &context).await;
        assert_same_lines(&answers(&scratch, "0.7").await, &before, &context);
    }
}

/// Release 0.5 left no marker of an unfinished downgrade.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_views_of_an_unmarked_downgrade_are_repaired_on_mariadb() {
    let mut scratch = Scratch::mariadb();
    let fresh = fresh_schema(&scratch).await;
    restore(&mut scratch, "0.5").await;
    scratch.run(PLAIN_VIEW).await;
    Database::upgrade(&scratch.url).await.unwrap();
    assert_same_lines(&schema(&scratch).await, &fresh, "after the repair");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_migration_stays_readable_and_resumes_on_mariadb() {
    let mut scratch = Scratch::mariadb();
    let fresh = fresh_schema(&scratch).await;
    restore(&mut scratch, "0.4").await;
    let content = Content::read(&scratch).await;
    let before = answers(&scratch, "0.4").await;
    let allow = |scratch: &mut Scratch, statements: u32| {
        scratch.server().sql(&format!(
            "ALTER USER ceilometer@localhost WITH MAX_QUERIES_PER_HOUR {statements}; FLUSH USER_RESOURCES"
        ));
    };
    // Each attempt is allowed one statement more than the one before, and continues from it.
    for statements in 1..200 {
        allow(&mut scratch, statements);
        let is_done = Database::dbsync(&scratch.url).await.is_ok();
        allow(&mut scratch, 0);
        let context = format!("stopped after {statements} statements");
        assert_same_lines(&answers(&scratch, "0.4").await, &before, &context);
        if is_done {
            assert!(statements > 10, "the limit had no effect");
            assert_same_lines(&schema(&scratch).await, &fresh, &context);
            return content.assert_kept(&scratch, &context).await;
        }
    }
    panic!("dbsync never finished");
}

on_each_engine! {
    async fn a_database_with_the_original_table_names_is_refused_until_it_is_migrated(scratch: Scratch) {
        let mut scratch = scratch;
        let fresh = fresh_schema(&scratch).await;
        restore(&mut scratch, "0.7").await;
        let content = Content::read(&scratch).await;
        let plain = for_each_table("DROP VIEW @; ALTER TABLE @_stored RENAME TO @").join(";");
        let pragma = if scratch.is_sqlite() { "PRAGMA legacy_alter_table = ON;" } else { "" };
        scratch.run(&format!("{pragma}{plain}")).await;
        for error in [
            Database::open(&scratch.url).await.unwrap_err(),
            Database::open_read_only(&scratch.url).await.unwrap_err(),
        ] {
            assert!(matches!(error, StoreError::OlderSchema { .. }), "{error}");
        }

        let done = Database::upgrade(&scratch.url).await.unwrap();
        assert!(done[0].starts_with("applied migration 6"), "{done:?}");
        assert_same_lines(&schema(&scratch).await, &fresh, "0.7");
        content.assert_kept(&scratch, "0.7").await;
        Database::open(&scratch.url).await.unwrap();
    }
}
