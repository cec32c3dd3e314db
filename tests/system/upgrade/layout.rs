//! Tests the switch between the layout of earlier releases and the quiet one.

use std::process::{Command, Output};

use ha_db::Database;

use super::databases::{Content, answers, assert_same_lines, schema};
use super::{connection, dump_name, has_quiet_layout, restore, wait_for_rows};
use crate::support::diagnostics::DiagnosticReport;
use crate::support::loopback::Loopback;
use crate::support::releases::releases_with;
use crate::support::store::{Scratch, on_each_engine};
use crate::support::{program, run_unchecked};

const SWITCHED: &str = "switched to the quiet layout";
/// The collectors in the dumps stopped long ago, whatever this machine's clock says.
const NO_COLLECTORS: &str = "UPDATE ha_collector SET sent_at = sent_at - 100000000000000";

fn try_dbsync(scratch: &Scratch, options: &[&str]) -> Output {
    let site = Loopback::new();
    let mut command = Command::new(program("ceilometer-collector-ha"));
    command
        .arg("--config-file")
        .arg(site.collector_config(&connection(scratch)));
    run_unchecked(command.arg("dbsync").args(options))
}

#[track_caller]
pub(super) fn dbsync(scratch: &Scratch, options: &[&str]) -> String {
    let output = try_dbsync(scratch, options);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Migrates a release's dump, without switching it.
async fn migrated(scratch: &mut Scratch, release: &str) {
    restore(scratch, release).await;
    Database::dbsync(&scratch.url).await.unwrap();
    scratch.run(NO_COLLECTORS).await;
}

/// The cells of the released tables, except for the times that the view `ha_state` takes from a newer round.
async fn content(scratch: &Scratch) -> Content {
    Content::read(scratch)
        .await
        .reading("ha_state", "ha_state_stored")
}

on_each_engine! {
    async fn the_switch_and_its_reversal_keep_all_rows_and_query_results(scratch: Scratch) {
        let mut scratch = scratch;
        for release in &releases_with(dump_name(&scratch)) {
            migrated(&mut scratch, release).await;
            if has_quiet_layout(release) {
                assert!(dbsync(&scratch, &["--for-downgrade"]).contains("restored"), "{release}");
            }
            let (plain, stored) = (Content::read(&scratch).await, content(&scratch).await);
            let before = answers(&scratch, release).await;

            assert!(dbsync(&scratch, &[]).contains(SWITCHED), "{release}");
            stored.assert_kept(&scratch, release).await;
            assert_same_lines(&answers(&scratch, release).await, &before, release);
            assert!(!dbsync(&scratch, &[]).contains(SWITCHED), "{release}");

            assert!(dbsync(&scratch, &["--for-downgrade"]).contains("restored"), "{release}");
            plain.assert_kept(&scratch, release).await;
            scratch.run("UPDATE ha_state SET received_at = 1; UPDATE ha_observer SET received_at = 1").await;
        }
    }

    async fn the_switch_waits_for_the_last_collector_of_an_earlier_release(scratch: Scratch) {
        let (site, mut scratch) = (Loopback::new(), scratch);
        migrated(&mut scratch, "0.4").await;
        let old = "INSERT INTO ha_collector SELECT 'old:4953', now, now, now, now, 0, '{}' FROM ha_clock;
            INSERT INTO ha_listener SELECT 'old:4953', '', now, now, now, 3000000, 0, 0 FROM ha_clock";
        scratch.run(old).await;
        let collector = site.collector_with(&connection(&scratch));
        wait_for_rows(&scratch, "SELECT count(*) FROM ha_listener WHERE path = '' AND hosts = 1", &["1"]);
        let printed = dbsync(&scratch, &[]);
        assert!(printed.ends_with("last ran an earlier release: old:4953\n"), "{printed}");

        let mut doctor = Command::new(program("compute-ha"));
        doctor.arg("doctor").arg("--config-file").arg(site.path("collector.conf"));
        DiagnosticReport::by(doctor.env("OS_DATABASE__HISTORY_INTERVAL", "30"))
            .expect(("database", "layout"), "warn", "old:4953 last ran an earlier release", "dbsync");

        scratch.run("UPDATE ha_listener SET hosts = 1 WHERE collector = 'old:4953'").await;
        collector.wait_for_log(SWITCHED);
        wait_for_rows(&scratch, "SELECT count(*) > 0 FROM ha_state_stored", &["1"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_switch_stays_readable_and_resumes_on_mariadb() {
    let mut scratch = Scratch::mariadb();
    migrated(&mut scratch, "0.4").await;
    dbsync(&scratch, &[]);
    let expected = schema(&scratch).await;
    migrated(&mut scratch, "0.4").await;
    let (stored, before) = (content(&scratch).await, answers(&scratch, "0.4").await);
    // Each attempt is allowed one statement more than the one before, and continues from it.
    for statements in 1..200 {
        let allow = |scratch: &mut Scratch, statements: u32| {
            scratch.server().sql(&format!(
                "ALTER USER ceilometer@localhost WITH MAX_QUERIES_PER_HOUR {statements}; FLUSH USER_RESOURCES"
            ));
        };
        allow(&mut scratch, statements);
        let is_done = try_dbsync(&scratch, &[]).status.success();
        allow(&mut scratch, 0);
        let context = format!("stopped after {statements} statements");
        assert_same_lines(&answers(&scratch, "0.4").await, &before, &context);
        if is_done {
            assert!(statements > 10, "the limit had no effect");
            assert_same_lines(&schema(&scratch).await, &expected, &context);
            return stored.assert_kept(&scratch, &context).await;
        }
    }
    panic!("dbsync never finished");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dbsync_repairs_the_views_of_an_interrupted_downgrade_on_mariadb() {
    let scratch = Scratch::mariadb();
    dbsync(&scratch, &[]);
    let expected = schema(&scratch).await;
    // This table stops the downgrade just before it renames the tables.
    scratch
        .run("CREATE TABLE ha_state_next (id INTEGER PRIMARY KEY)")
        .await;
    assert!(!try_dbsync(&scratch, &["--for-downgrade"]).status.success());
    // Release 0.5 left no marker.
    scratch
        .run("DROP TABLE IF EXISTS ha_state_next, ha_state_spare")
        .await;
    dbsync(&scratch, &[]);
    let uses = "SELECT count(*) FROM information_schema.views WHERE table_name = 'ha_present' AND view_definition LIKE '%ha_watermark%'";
    assert_eq!(scratch.query_lines(uses).await, ["1"]);
    assert_same_lines(&schema(&scratch).await, &expected, "after the repair");
}
