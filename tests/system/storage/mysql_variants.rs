//! Differences between MySQL, MariaDB and Percona XtraDB Cluster versions.
//!
//! Servers that cannot be installed here are simulated by a proxy that rewrites queries.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use ha_db::{Database, Expired, Reach, Resources, Samples, StoreError, StoreErrorKind, Sweep};
use ha_model::Secret;
use ha_model::query::Filter;

use super::mysql::{error_text, free_port, on_port, url_of};
use crate::support::mariadb::{Server, USER, sequence};
use crate::support::store::reading;
use crate::support::wait_until;

/// Starts a proxy to a loopback port that passes each text query through `rewrite`; returns its URL.
fn proxy(port: u16, rewrite: impl Fn(String) -> String + Send + Sync + 'static) -> Secret {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = url_of(
        &[listener.local_addr().unwrap().port()],
        "&ssl_disabled=true",
    );
    let rewrite = Arc::new(rewrite);
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            to.set_nodelay(true).unwrap();
            thread::spawn(move || io::copy(&mut from, &mut to));
            let rewrite = Arc::clone(&rewrite);
            thread::spawn(move || {
                while forward_packet(&mut client, &mut server, &*rewrite).is_ok() {}
                server.shutdown(Shutdown::Both)
            });
        }
    });
    url
}

fn forward_packet(
    client: &mut TcpStream,
    server: &mut TcpStream,
    rewrite: &dyn Fn(String) -> String,
) -> io::Result<()> {
    const COM_QUERY: u8 = 3;
    let mut header = [0; 4];
    client.read_exact(&mut header)?;
    let sequence_id = std::mem::take(&mut header[3]);
    let mut payload = vec![0; u32::from_le_bytes(header) as usize];
    client.read_exact(&mut payload)?;
    if sequence_id == 0 && payload[0] == COM_QUERY {
        let query = String::from_utf8(payload.split_off(1)).unwrap();
        payload.extend(rewrite(query).bytes());
    }
    let length = payload.len().to_le_bytes();
    server.write_all(&[&length[..3], &[sequence_id], &payload].concat())
}

async fn open(server: &Server) -> Database {
    let url = Secret::new(server.url());
    Database::dbsync(&url).await.unwrap();
    Database::open(&url).await.unwrap()
}

/// Waits until exactly `count` of the product's connections have been idle for `seconds`.
fn wait_for_idle_connections(server: &Server, count: u64, seconds: u32) {
    let query = format!(
        "SELECT count(*) FROM information_schema.processlist WHERE user = '{USER}' AND time >= {seconds}"
    );
    wait_until(&format!("{count} idle connections"), || {
        let found = server.number(&query);
        (found == count).then_some(()).ok_or(format!("{found}"))
    });
}

#[tokio::test]
async fn mariadb_12_read_only_values_are_understood() {
    let (_server, port) = on_port(&[]);
    let reporting = |value: &'static str| {
        proxy(port, move |query| {
            query.replace("@@global.read_only", value)
        })
    };
    let url = reporting("'OFF'");
    Database::dbsync(&url).await.unwrap();
    let db = Database::open(&url).await.unwrap();
    assert_eq!(db.store(&[reading(1)]).await.unwrap().stored, 1);
    for value in ["'ON'", "'NO_LOCK'", "'NO_LOCK_NO_ADMIN'"] {
        let url = reporting(value);
        let error = Database::open(&url).await.unwrap_err();
        assert!(matches!(error, StoreError::ReadOnlyServer(_)), "{error:?}");
        Database::open_read_only(&url).await.unwrap();
    }
}

/// If an error number is given, replaces a query that uses a named lock with one that raises that error.
fn refuse_named_locks(query: String, error: Option<u16>) -> String {
    match error {
        Some(number) if query.contains("_LOCK(") => {
            format!("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {number}")
        }
        _ => query,
    }
}

/// Pauses one dbsync in the middle of its DDL and runs a second one. `errors` gives, for each of the two, the error
/// with which the server refuses named locks.
async fn assert_dbsync_is_exclusive(errors: [Option<u16>; 2]) {
    let (_server, port) = on_port(&[]);
    let paused = Arc::new(tokio::sync::Notify::new());
    let (resume, resumed) = mpsc::channel::<()>();
    let (pause, resumed) = (Arc::clone(&paused), Mutex::new(resumed));
    let first = proxy(port, move |query| {
        if query.contains("CREATE TABLE `sample`") {
            pause.notify_one();
            resumed.lock().unwrap().recv().unwrap();
        }
        refuse_named_locks(query, errors[0])
    });
    let second = proxy(port, move |query| refuse_named_locks(query, errors[1]));
    tokio::join!(async { Database::dbsync(&first).await.unwrap() }, async {
        paused.notified().await;
        let error = Database::dbsync(&second).await.unwrap_err();
        assert!(error_text(&error).contains("another dbsync"), "{error:?}");
        assert_eq!(error.kind(), StoreErrorKind::Passing);
        resume.send(()).unwrap();
    });
    let done = Database::dbsync(&second).await.unwrap();
    assert!(done[0].starts_with("nothing to do"), "{done:?}");
    let db = Database::open(&second).await.unwrap();
    assert_eq!(db.store(&[reading(1)]).await.unwrap().stored, 1);
}

#[tokio::test]
async fn dbsync_is_exclusive_with_and_without_get_lock() {
    // Percona XtraDB Cluster refuses with 1105, MariaDB with Galera with 1235.
    tokio::join!(
        assert_dbsync_is_exclusive([None, None]),
        assert_dbsync_is_exclusive([Some(1105), Some(1235)]),
    );
}

#[tokio::test]
async fn connections_closed_while_idle_are_reopened() {
    let server = Server::start();
    let db = open(&server).await;
    db.close().await;
    server.sql("SET GLOBAL wait_timeout = 4");
    for seq in [1, 2] {
        wait_for_idle_connections(&server, 0, 0);
        assert_eq!(db.store(&[reading(seq)]).await.unwrap().stored, 1);
        assert_eq!(db.fleet().await.unwrap().states[0].seq, seq);
    }
}

/// The number of rows and index entries that the server has read.
fn rows_read(server: &Server) -> u64 {
    let counters = server.sql("SHOW GLOBAL STATUS LIKE 'Handler_read%'");
    let value = |line: &String| line.split_once('\t').unwrap().1.parse::<u64>().unwrap();
    counters.iter().map(value).sum()
}

async fn assert_samples_are_not_scanned(server: &Server) {
    const SAMPLES: u64 = 30_000;
    let db = open(server).await;
    // 100 resources with 3 meters each; one more resource and one more meter have no samples.
    server.sql(&format!(
        "INSERT INTO resource (internal_id, resource_id) SELECT seq + 1, seq FROM {}; \
         INSERT INTO meter (id, name) SELECT seq + 1, seq FROM {}; \
         INSERT INTO sample (meter_id, resource_id, volume, timestamp, recorded_at) \
         SELECT seq % 3 + 1, seq % 100 + 1, 1, unix_timestamp() + seq / 1000, unix_timestamp() FROM {}; \
         ANALYZE TABLE sample, meter, resource",
        sequence(101),
        sequence(4),
        sequence(SAMPLES.try_into().unwrap()),
    ));

    let before = rows_read(server);
    let keep = Some(Duration::from_secs(3600));
    let mut sweep = Sweep::new(keep, Reach::FrontAndOrphans, i64::MIN);
    let mut expired = Expired::default();
    while !sweep.is_over() {
        expired.add(db.sweep(&mut sweep).await.unwrap());
    }
    assert_eq!(
        (expired.samples, expired.resources, expired.meters),
        (0, 1, 1)
    );
    let retention = rows_read(server) - before;

    let before = rows_read(server);
    let everything: Filter = "".parse().unwrap();
    let mut position = Resources::default();
    let mut meters = Vec::new();
    while let Some(page) = db.meters(&everything, &mut position).await.unwrap() {
        meters.extend(page);
    }
    assert_eq!(meters.len(), 300);
    let listing = rows_read(server) - before;

    let before = rows_read(server);
    let page = db.samples_between((0, i64::MAX), 1000).await;
    assert_eq!(page.unwrap().len(), 1000);
    let export = rows_read(server) - before;

    let mut newest = Vec::new();
    for filter in ["", "timestamp>2020-01-01T00:00:00", "resource=1"] {
        let (before, filter) = (rows_read(server), filter.parse().unwrap());
        let page = db.samples(&filter, &mut Samples::newest(100)).await;
        assert_eq!(page.unwrap().len(), 100);
        newest.push(rows_read(server) - before);
    }
    assert!(
        newest
            .iter()
            .chain([&retention, &listing, &export])
            .all(|rows| *rows < SAMPLES / 3),
        "retention read {retention} rows, the meter list {listing}, the export {export}, sample lists {newest:?}"
    );
}

#[tokio::test]
async fn retention_export_and_lists_do_not_scan_samples() {
    assert_samples_are_not_scanned(&Server::start()).await;
}

mod long {
    use super::*;

    fn mysql_on_port(version: &str, options: &[&str]) -> (Server, u16) {
        let port = free_port();
        let listen = [&format!("--port={port}"), "--bind-address=127.0.0.1"];
        (
            Server::start_mysql(version, &[&listen, options].concat()),
            port,
        )
    }

    /// Migrates, stores and reads over each transport, starting with an empty password cache.
    async fn assert_default_login_works(version: &str) {
        let (server, port) = mysql_on_port(version, &[]);
        let plugin = format!("SELECT DISTINCT plugin FROM mysql.user WHERE user = '{USER}'");
        assert_eq!(server.sql(&plugin), ["caching_sha2_password"]);
        let urls = [
            url_of(&[port], ""),
            url_of(&[port], "&ssl_disabled=true"),
            Secret::new(server.url()),
        ];
        for (seq, url) in (1..).zip(urls) {
            server.sql("FLUSH PRIVILEGES");
            Database::dbsync(&url).await.unwrap();
            let db = Database::open(&url).await.unwrap();
            assert_eq!(db.store(&[reading(seq)]).await.unwrap().stored, 1);
            assert_eq!(db.fleet().await.unwrap().states[0].seq, seq);

            let wrong = Secret::new(url.expose().replace("p%40ss", "wrong"));
            let error = Database::open(&wrong).await.unwrap_err();
            assert!(error_text(&error).contains("Access denied"), "{error:?}");
            assert_eq!(error.kind(), StoreErrorKind::Lasting);
        }
    }

    #[tokio::test]
    async fn mysql_8_default_login_works_on_every_transport() {
        assert_default_login_works("8.4").await;
    }

    #[tokio::test]
    async fn mysql_9_works_without_sha1() {
        assert_default_login_works("9.6").await;
    }

    #[tokio::test]
    async fn socket_login_to_mysql_without_tls_suggests_tcp() {
        let (server, port) = mysql_on_port("8.4", &["--tls-version="]);
        let error = Database::dbsync(&Secret::new(server.url()))
            .await
            .unwrap_err();
        assert!(error_text(&error).contains("connect over TCP"), "{error:?}");
        assert_eq!(error.kind(), StoreErrorKind::Lasting);
        Database::dbsync(&url_of(&[port], "")).await.unwrap();
    }

    #[tokio::test]
    async fn mysql_does_not_scan_samples() {
        for version in ["8.4", "9.6"] {
            assert_samples_are_not_scanned(&Server::start_mysql(version, &[])).await;
        }
    }

    #[tokio::test]
    async fn mysql_does_not_disconnect_a_writer_that_is_idle_between_transactions() {
        let server = Server::start_mysql("8.4", &[]);
        let unused = open(&server).await;
        let committed = open(&server).await;
        committed.store(&[reading(1)]).await.unwrap();
        let rolled_back = open(&server).await;
        rolled_back.reset_identity("node-1", true).await.unwrap();
        // The three reader and three writer connections must stay open beyond the 5 s limit on idle transactions.
        wait_for_idle_connections(&server, 6, 7);
        let mut sweep = Sweep::new(Some(Duration::ZERO), Reach::Whole, i64::MIN);
        assert_eq!(unused.sweep(&mut sweep).await.unwrap().samples, 1);
    }
}

#[tokio::test]
async fn an_account_with_an_unsupported_login_gets_the_cause_and_the_remedy() {
    let (_server, port) = on_port(&[]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = url_of(
        &[listener.local_addr().unwrap().port()],
        "&ssl_disabled=true",
    );
    // Debian's core package lacks the plug-in, so only the greeting comes from the server.
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut packet = [0; 1024];
            let length = TcpStream::connect(("127.0.0.1", port))
                .unwrap()
                .read(&mut packet)
                .unwrap();
            client.write_all(&packet[..length]).unwrap();
            assert!(client.read(&mut packet).unwrap() > 0);
            let switch = [&[48, 0, 0, 2, 0xfe][..], b"client_ed25519\0", &[7; 32]].concat();
            client.write_all(&switch).unwrap();
        }
    });
    let text = error_text(&Database::dbsync(&url).await.unwrap_err());
    assert!(
        text.contains("client_ed25519") && text.contains("ALTER USER"),
        "{text}"
    );
}
