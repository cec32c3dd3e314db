//! Upgrades from released commits: their databases, agents, collectors and deciders.
//!
//! The dumps in `tests/fixtures/releases` were written by each release's own programs. They hold two
//! hosts, of which node-2 has lost its storage.

mod collector;
mod databases;
mod decider;
mod layout;
mod long;
mod rounds;

use ha_model::Reading;

use crate::support::loopback::reading;
use crate::support::mariadb::DATABASE;
use crate::support::releases::fixture;
use crate::support::store::Scratch;

/// A dump of the demo's six hosts instead, with an open incident.
const INCIDENT_DUMP: &str = "sqlite-incident.sql";

/// Disables the clock check. The epochs in the dumps are timestamps, which may be ahead of this machine's clock.
const ANY_CLOCK: &str = "clock_tolerance = 0";

/// A reading that is newer than those in the dumps.
fn newer(host: &str, seq: u64) -> Reading {
    let mut reading = reading(host, seq);
    reading.identity.epoch = 1_900_000_000_000;
    reading
}

fn dump_name(scratch: &Scratch) -> &'static str {
    if scratch.is_sqlite() {
        "sqlite.sql"
    } else {
        "mariadb.sql"
    }
}

async fn restore_sqlite(scratch: &mut Scratch, dump: &str) {
    *scratch = Scratch::sqlite();
    scratch
        .run(&format!("PRAGMA foreign_keys = OFF; {dump}"))
        .await;
}

/// Replaces the content of a database with a release's dump.
async fn restore(scratch: &mut Scratch, release: &str) {
    let mut dump = fixture(release, dump_name(scratch));
    if scratch.is_sqlite() {
        return restore_sqlite(scratch, &dump).await;
    }
    if !scratch.query_lines("SELECT version()").await[0].contains("MariaDB") {
        dump = dump.replace("utf8mb4_nopad_bin", "utf8mb4_0900_bin");
    }
    let reset = format!("DROP DATABASE {DATABASE}; CREATE DATABASE {DATABASE} CHARACTER SET utf8");
    scratch.run(&reset).await;
    scratch.run(dump.trim_end()).await;
}

/// Configuration lines that point a collector at a database.
fn connection(scratch: &Scratch) -> String {
    format!("[database]\nconnection = {}", scratch.url.expose())
}

/// Waits until a query returns these rows.
#[track_caller]
fn wait_for_rows(scratch: &Scratch, query: &str, expected: &[&str]) {
    crate::support::wait_until(query, || {
        let runtime = tokio::runtime::Handle::current();
        let rows = tokio::task::block_in_place(|| runtime.block_on(scratch.query_lines(query)));
        (rows == expected).then_some(()).ok_or(format!("{rows:?}"))
    });
}
