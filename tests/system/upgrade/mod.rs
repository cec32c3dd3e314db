//! Upgrades from released commits: their databases, their agents and their collectors.
//!
//! The dumps in `tests/fixtures/releases` were written by each release's own programs. They hold two
//! hosts, of which node-2 has lost its storage.

mod collector;
mod databases;
mod long;

use std::fs;
use std::path::Path;

use crate::support::mariadb::DATABASE;
use crate::support::store::Scratch;

const RELEASES: [&str; 2] = ["3bc7489", "f54a2a6"];

fn fixture(release: &str, name: &str) -> String {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/releases");
    fs::read_to_string(releases.join(release).join(name)).unwrap()
}

/// Replaces the content of a database with a release's dump.
async fn restore(scratch: &mut Scratch, release: &str) {
    if scratch.is_sqlite() {
        *scratch = Scratch::sqlite();
        let dump = fixture(release, "sqlite.sql");
        return scratch
            .run(&format!("PRAGMA foreign_keys = OFF; {dump}"))
            .await;
    }
    let mut dump = fixture(release, "mariadb.sql");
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
