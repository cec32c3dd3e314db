//! Runs the manual's commands that back up and restore a MariaDB database.

use std::env;
use std::process::Command;

use ha_db::Database;

use crate::support::mariadb::{DATABASE, Server};
use crate::support::run;
use crate::support::store::{Scratch, present, reading};

const PAGE: &str = include_str!("../../../docs/reference/database.md");

/// Returns the page's command that starts with these words, for the test's server.
fn documented(words: &str, server: &Server) -> String {
    let line = PAGE
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with(words));
    let login = format!("--socket={} --user=root", server.socket().display());
    line.unwrap()
        .replace("-u root -p", &login)
        .replace("ceilometer_ha ", &format!("{DATABASE} "))
}

#[tokio::test]
async fn a_restore_brings_back_the_backup_and_nothing_else_on_mariadb() {
    let mut scratch = Scratch::mariadb();
    let directory = tempfile::tempdir().unwrap();
    let tools = concat!(env!("CARGO_MANIFEST_DIR"), "/target/mariadb-dump");
    let shell = |line: String| {
        let path = format!("{tools}:{}", env::var("PATH").unwrap());
        run(Command::new("sh")
            .args(["-c", &line])
            .current_dir(&directory)
            .env("PATH", path));
    };
    let checksums = |server: &Server| {
        let tables = server.sql(&format!(
            "SHOW FULL TABLES FROM {DATABASE} WHERE table_type = 'BASE TABLE'"
        ));
        let names = tables.iter().map(|row| row.split('\t').next().unwrap());
        server.sql(&format!(
            "CHECKSUM TABLE {}",
            Vec::from_iter(names).join(", ")
        ))
    };

    let database = scratch.open().await;
    database.store(&[reading(1)]).await.unwrap();
    let (before, tables_before) = (present(&database).await, checksums(scratch.server()));
    shell(documented("mariadb-dump ", scratch.server()));

    // As after an upgrade that is to be rolled back.
    database.store(&[reading(2)]).await.unwrap();
    scratch
        .server()
        .sql("CREATE TABLE ha_later (n INT PRIMARY KEY)");
    assert_ne!(checksums(scratch.server()), tables_before);
    shell(documented("mariadb -u", scratch.server()));

    assert_eq!(checksums(scratch.server()), tables_before);
    Database::dbsync(&scratch.url).await.unwrap();
    assert_eq!(present(&scratch.open().await).await, before);
}
