//! Tests server-specific behaviour: login failures, hangs, failover, collations and non-transactional DDL. Each test
//! runs its own MariaDB server.

use std::error::Error as _;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ha_db::{Database, StoreError, StoreErrorKind};
use ha_model::{Received, Secret, Value};
use ha_support::clock;
use nix::sys::signal::Signal;
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection};
use sqlx::{AssertSqlSafe, ConnectOptions, Row, raw_sql};

use crate::support::mariadb::{DATABASE, PASSWORD, Server, USER, sequence};
use crate::support::store::*;
use crate::support::{program, run};

/// The percent-encoded password.
const ENCODED_PASSWORD: &str = "p%40ss%3Aw%2Frd";

/// Returns a currently unused port.
pub(super) fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().port()
}

/// Starts a server with extra options that also listens on a loopback port.
pub(super) fn on_port(options: &[&str]) -> (Server, u16) {
    let port = free_port();
    let port_option = format!("--port={port}");
    let mut all = vec![port_option.as_str(), "--bind-address=127.0.0.1"];
    all.extend_from_slice(options);
    (Server::start_with(&all), port)
}

/// A database URL that lists these ports in order.
pub(super) fn url_of(ports: &[u16], options: &str) -> Secret {
    let hosts: Vec<String> = ports
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    let hosts = hosts.join(",");
    Secret::new(format!(
        "mysql+pymysql://{USER}:{ENCODED_PASSWORD}@{hosts}/{DATABASE}?charset=utf8{options}"
    ))
}

async fn raw(server: &Server) -> MySqlConnection {
    MySqlConnectOptions::new()
        .socket(server.socket())
        .username(USER)
        .password(PASSWORD)
        .database(DATABASE)
        .connect()
        .await
        .unwrap()
}

/// Formats an error with its source.
pub(super) fn error_text(error: &StoreError) -> String {
    let source = error.source().map(ToString::to_string);
    format!("{error}: {}", source.unwrap_or_default())
}

#[tokio::test]
async fn login_errors_explain_the_cause_and_the_remedy() {
    let (server, port) = on_port(&[]);
    let wrong = Secret::new(format!(
        "mysql://{USER}:hunter2@127.0.0.1:{port}/{DATABASE}"
    ));
    for error in [
        Database::dbsync(&wrong).await.unwrap_err(),
        Database::open(&wrong).await.unwrap_err(),
    ] {
        let message = error_text(&error);
        assert!(
            message.contains(&format!("database at 127.0.0.1:{port} as {USER}")),
            "{message}"
        );
        assert!(message.contains("Access denied"), "{message}");
        assert!(!format!("{message} {error:?}").contains("hunter2"));
        assert_eq!(error.kind(), StoreErrorKind::Lasting);
    }
    server.sql("GRANT ALL ON nowhere.* TO ceilometer@'127.0.0.1'");
    for database in ["nowhere", "notmine"] {
        let url = format!("mysql://{USER}:{ENCODED_PASSWORD}@127.0.0.1:{port}/{database}");
        let error = Database::dbsync(&Secret::new(url)).await.unwrap_err();
        let message = error.to_string();
        assert!(
            message.contains(&format!("CREATE DATABASE {database} ")),
            "{message}"
        );
        assert_eq!(error.kind(), StoreErrorKind::Lasting);
    }
    let unreachable = url_of(&[free_port()], "");
    let error = Database::open(&unreachable).await.unwrap_err();
    assert_eq!(error.kind(), StoreErrorKind::Passing);
    assert!(
        error_text(&error).contains("refused"),
        "{}",
        error_text(&error)
    );
}

/// Creates a CA and a server certificate for a host name.
fn certificates(directory: &Path, ca: &str, name: &str) {
    let openssl = |arguments: &str| {
        let arguments = arguments.split_whitespace();
        run(Command::new("openssl")
            .current_dir(directory)
            .args(arguments));
    };
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2";
    openssl(&format!(
        "req -x509 {key} -keyout {ca}.key -out {ca}.pem -subj /CN={ca} \
         -addext basicConstraints=critical,CA:TRUE"
    ));
    openssl(&format!(
        "req -x509 {key} -CA {ca}.pem -CAkey {ca}.key -keyout {name}.key -out {name}.pem \
         -subj /CN={name} -addext subjectAltName=DNS:{name} -addext basicConstraints=CA:FALSE"
    ));
}

#[tokio::test]
async fn tls_verifies_the_server_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().display();
    certificates(directory.path(), "ca", "localhost");
    certificates(directory.path(), "other", "unused");
    let (server, port) = on_port(&[
        &format!("--ssl-cert={place}/localhost.pem"),
        &format!("--ssl-key={place}/localhost.key"),
    ]);
    server.sql("ALTER USER ceilometer@'127.0.0.1' REQUIRE SSL");
    let connection = |host: &str, options: &str| {
        let options = options.replace("DIR", &place.to_string());
        Secret::new(format!(
            "mysql://{USER}:{ENCODED_PASSWORD}@{host}:{port}/{DATABASE}?{options}"
        ))
    };
    Database::dbsync(&connection("localhost", "ssl_ca=DIR/ca.pem"))
        .await
        .unwrap();
    for (host, options, is_right) in [
        ("localhost", "ssl_ca=DIR/ca.pem", true),
        ("localhost", "ssl_ca=DIR/other.pem", false),
        ("localhost", "ssl_verify_cert=true", false),
        ("127.0.0.1", "ssl_ca=DIR/ca.pem", false),
        (
            "127.0.0.1",
            "ssl_ca=DIR/ca.pem&ssl_check_hostname=false",
            true,
        ),
        (
            "127.0.0.1",
            "ssl_ca=DIR/other.pem&ssl_check_hostname=false",
            false,
        ),
        (
            "127.0.0.1",
            "ssl_ca=DIR/other.pem&ssl_verify_cert=false",
            true,
        ),
        ("127.0.0.1", "", true),
        ("127.0.0.1", "ssl_disabled=true", false),
    ] {
        let opened = Database::open(&connection(host, options)).await;
        assert_eq!(opened.is_ok(), is_right, "{host} {options}: {opened:?}");
    }
    // If TLS is required, a server without it is refused.
    let (plain, port) = on_port(if server.is_mysql() {
        &["--tls-version="]
    } else {
        &["--skip-ssl"]
    });
    assert_ne!(
        plain.sql("SHOW VARIABLES LIKE 'have_ssl'"),
        ["have_ssl\tYES"]
    );
    let url = url_of(&[port], "&ssl_mode=REQUIRED");
    let error = Database::dbsync(&url).await.unwrap_err();
    assert!(error_text(&error).contains("TLS"), "{}", error_text(&error));
}

#[tokio::test]
async fn dead_and_read_only_servers_are_skipped() {
    let ((one, first), (two, second)) = (on_port(&[]), on_port(&[]));
    for port in [first, second] {
        Database::dbsync(&url_of(&[port], "")).await.unwrap();
    }
    let count = |server: &Server| server.number("SELECT count(*) FROM sample");
    let url = url_of(&[free_port(), first, second], "");

    let db = Database::open(&url).await.unwrap();
    db.store(&[reading(1)]).await.unwrap();
    assert_eq!(
        (count(&one), count(&two)),
        (1, 0),
        "the first reachable server"
    );

    one.sql("SET GLOBAL read_only = 1");
    let error = db.store(&[reading(2)]).await.unwrap_err();
    assert_eq!(
        error.kind(),
        StoreErrorKind::Passing,
        "{}",
        error_text(&error)
    );
    db.store(&[reading(2)]).await.unwrap();
    assert_eq!(
        (count(&one), count(&two)),
        (1, 1),
        "the one that takes writes"
    );

    two.sql("SET GLOBAL read_only = 1");
    db.store(&[reading(3)]).await.unwrap_err();
    let error = db.store(&[reading(3)]).await.unwrap_err();
    assert_eq!(
        error.kind(),
        StoreErrorKind::Passing,
        "{}",
        error_text(&error)
    );
    assert!(
        Database::open_read_only(&url).await.is_ok(),
        "reading needs no more"
    );
    one.sql("SET GLOBAL read_only = 0");
    db.store(&[reading(3)]).await.unwrap();
    assert_eq!((count(&one), count(&two)), (2, 1), "the first one again");
}

#[tokio::test]
async fn a_hung_server_times_out_without_data_loss() {
    let server = Server::start();
    let url = Secret::new(server.url());
    Database::dbsync(&url).await.unwrap();
    let db = Database::open(&url).await.unwrap();
    db.store(&[reading(1)]).await.unwrap();
    server.signal(Signal::SIGSTOP);
    let began = clock::now();
    let batch = [reading(2)];
    let (stored, read, opened) =
        tokio::join!(db.store(&batch), db.fleet(), Database::open_read_only(&url));
    let took = clock::now().duration_since(began);
    server.signal(Signal::SIGCONT);
    assert!(took < Duration::from_secs(20), "{took:?}");
    for error in [stored.unwrap_err(), read.unwrap_err(), opened.unwrap_err()] {
        assert_eq!(
            error.kind(),
            StoreErrorKind::Passing,
            "{}",
            error_text(&error)
        );
        assert!(
            error_text(&error).contains("timed out after"),
            "{}",
            error_text(&error)
        );
    }
    // The outcome of the timed-out batch is unknown, but storing it again is safe.
    db.store(&batch).await.unwrap();
    assert_eq!(server.number("SELECT count(*) FROM sample"), 2);
    assert_eq!(db.fleet().await.unwrap().states[0].seq, 2);
}

#[tokio::test]
async fn waiting_for_the_writer_lock_times_out() {
    use sqlx::Executor;
    let server = Server::start();
    let url = Secret::new(server.url());
    Database::dbsync(&url).await.unwrap();
    let db = Database::open(&url).await.unwrap();
    // A trigger records the settings of the collector's session.
    let mut other = raw(&server).await;
    let settings = if server.is_mysql() {
        "@@transaction_isolation, @@wait_timeout"
    } else {
        "@@tx_isolation, @@idle_transaction_timeout"
    };
    other
        .execute(AssertSqlSafe(format!(
            "CREATE TABLE witness (line TEXT); CREATE TRIGGER t BEFORE INSERT ON sample FOR EACH ROW \
             INSERT INTO witness VALUES (concat_ws(' ', {settings}, \
             @@innodb_lock_wait_timeout, @@time_zone, @@foreign_key_checks = 1))",
        )))
        .await
        .unwrap();
    db.store(&[reading(1)]).await.unwrap();
    assert_eq!(
        server.sql("SELECT line FROM witness"),
        ["READ-COMMITTED 2 3 +00:00 1"]
    );

    other
        .execute("START TRANSACTION; SELECT writer FROM ha_writer FOR UPDATE")
        .await
        .unwrap();
    let error = db.store(&[reading(2)]).await.unwrap_err();
    assert_eq!(
        error.kind(),
        StoreErrorKind::Passing,
        "{}",
        error_text(&error)
    );
    assert!(
        error_text(&error).contains("Lock wait timeout"),
        "{}",
        error_text(&error)
    );
    let fleet = db.fleet().await.unwrap();
    assert_eq!(fleet.states.len(), 1, "a reader waits for no writer");
    other.execute("ROLLBACK").await.unwrap();
    db.store(&[reading(2)]).await.unwrap();
    assert_eq!(db.fleet().await.unwrap().states[0].seq, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_collectors_neither_deadlock_nor_duplicate_resources() {
    let server = Server::start_with(&["--innodb-flush-log-at-trx-commit=0"]);
    let url = Secret::new(server.url());
    Database::dbsync(&url).await.unwrap();
    let feed = |db: Database, backwards: bool| async move {
        for round in 1..=25 {
            let mut batch: Vec<Received> = (0..20)
                .map(|host| reading_of(&format!("node-{round}-{host}"), EPOCH, 1))
                .collect();
            if backwards {
                batch.reverse();
            }
            db.store(&batch).await.unwrap();
        }
    };
    let one = tokio::spawn(feed(Database::open(&url).await.unwrap(), false));
    let two = tokio::spawn(feed(Database::open(&url).await.unwrap(), true));
    one.await.unwrap();
    two.await.unwrap();
    assert_eq!(server.number("SELECT count(*) FROM sample"), 500);
    assert_eq!(server.number("SELECT count(*) FROM resource"), 500);
    assert_eq!(
        server.number("SELECT count(DISTINCT resource_id) FROM resource"),
        500
    );
    let status = server.sql("SHOW ENGINE INNODB STATUS").join("\n");
    assert!(!status.contains("LATEST DETECTED DEADLOCK"), "{status}");
}

#[tokio::test]
async fn text_is_stored_according_to_each_tables_charset_and_collation() {
    let server = Server::start();
    let url = Secret::new(server.url());
    Database::dbsync(&url).await.unwrap();
    let db = Database::open(&url).await.unwrap();
    let smiling = Received {
        resource_id: "node-😀".to_owned(),
        message_id: "id-😀".to_owned(),
        metadata: Value::Map(vec![("who".into(), "me 😀".into())]).into(),
        ..reading(1)
    };
    db.store(&[smiling]).await.unwrap();
    let state = &db.fleet().await.unwrap().states[0];
    assert_eq!(state.resource_id, "node-😀");
    assert_eq!(state.metadata.get("who"), Some(&Value::from("me 😀")));
    let replaced = "SELECT message_id, r.resource_id, value FROM sample s \
                    JOIN resource r ON internal_id = s.resource_id JOIN metadata_text t ON t.id = internal_id";
    assert_eq!(
        server.sql(replaced),
        ["id-\u{fffd}\tnode-\u{fffd}\tme \u{fffd}"]
    );

    // Meter names follow Ceilometer's case-insensitive collation; resources and states are compared exactly.
    let names = ["name", "Name", "name ", "nàme"];
    let batch: Vec<Received> = (10..)
        .zip(names)
        .map(|(seq, name)| {
            let mut received = reading(seq);
            received.meter.name = name.to_owned();
            received.resource_id = name.to_owned();
            // Omit the host name, because plain samples about an authenticated host are rejected.
            received.metadata = Value::Map(vec![]).into();
            received
        })
        .collect();
    assert_eq!(db.store(&batch).await.unwrap().stored, 4);
    assert_eq!(db.store(&batch).await.unwrap().duplicates, 4);
    let again = Database::open(&url).await.unwrap();
    let later: Vec<Received> = batch
        .into_iter()
        .map(|received| {
            as_plain_sample(Received {
                message_id: format!("old {}", received.message_id),
                ..received
            })
        })
        .collect();
    assert_eq!(again.store(&later).await.unwrap().stored, 4);
    let sizes = "SELECT (SELECT count(*) FROM meter WHERE name LIKE 'n_me%'), \
                 (SELECT count(*) FROM resource WHERE resource_id LIKE 'n_me%'), \
                 (SELECT count(*) FROM ha_state WHERE meter LIKE 'n_me%' OR meter = 'Name')";
    assert_eq!(server.sql(sizes), ["1\t4\t4"]);
    let own = "SELECT count(DISTINCT resource_id) FROM sample WHERE message_id LIKE 'old %'";
    assert_eq!(server.sql(own), ["4"], "each is found by its own name");
}

/// The statements in the server's general log for a verb such as `Prepare` or `Execute`.
fn logged(server: &Server, verb: &str) -> Vec<String> {
    let file = server.socket().with_file_name("general");
    let log = std::fs::read_to_string(file).unwrap();
    let verb = format!(" {verb}\t");
    log.lines()
        .filter_map(|line| line.split_once(&verb))
        .map(|(_, text)| text.to_owned())
        .collect()
}

/// Starts a server that logs every statement, and opens a new database on it.
async fn logging() -> (Server, Database) {
    let server = Server::start_with(&[
        "--general-log=1",
        "--general-log-file=../general",
        "--innodb-flush-log-at-trx-commit=0",
    ]);
    let url = Secret::new(server.url());
    Database::dbsync(&url).await.unwrap();
    let db = Database::open(&url).await.unwrap();
    (server, db)
}

#[tokio::test]
async fn conditional_upserts_keep_the_newer_reading() {
    let (server, db) = logging().await;
    db.store(&[reading(1)]).await.unwrap();
    db.store(&[by_path("management", reading(1))])
        .await
        .unwrap();
    let texts = logged(
        &server,
        if server.is_mysql() {
            "Prepare"
        } else {
            "Query"
        },
    );
    let text = |begin: &str, end: &str| {
        let found = texts
            .iter()
            .find(|text| text.starts_with(begin) && text.ends_with(end));
        let found = found.unwrap_or_else(|| panic!("no {begin} … {end} in {texts:#?}"));
        // MariaDB gets the values through variables.
        let (insert, rest) = found.split_once(")VALUES(").unwrap();
        let (row, conflict) = rest.split_once(')').unwrap();
        let placeholders = vec!["?"; row.split(',').count()].join(",");
        format!("{insert})VALUES({placeholders}){conflict}")
    };
    let moving = text(
        "INSERT INTO ha_state_stored",
        "epoch=GREATEST(VALUES(epoch),epoch)",
    );
    let path = text(
        "INSERT INTO ha_path_stored",
        "epoch=GREATEST(VALUES(epoch),epoch)",
    );

    let mut conn = raw(&server).await;
    let places = [(1, 1), (1, 2), (2, 1), (2, 2), (2, 3), (3, 1), (3, 2)];
    for held in places {
        for incoming in places {
            sqlx::query("DELETE FROM ha_state_stored")
                .execute(&mut conn)
                .await
                .unwrap();
            for ((epoch, seq), mark) in [(held, "held"), (incoming, "come")] {
                let (number, name) = (seq as f64 / 2.0, "node-1");
                sqlx::query(AssertSqlSafe(moving.as_str()))
                    .bind(name)
                    .bind(name)
                    .bind(name)
                    .bind(epoch)
                    .bind(seq)
                    .bind(number)
                    .bind(seq)
                    .bind(seq)
                    .bind(seq)
                    .bind(seq)
                    .bind(seq)
                    .bind(seq)
                    .bind(seq)
                    .bind(seq)
                    .bind(seq)
                    .bind(seq)
                    .bind(seq)
                    .bind(mark)
                    .bind(mark)
                    .bind(mark)
                    .bind(mark)
                    .execute(&mut conn)
                    .await
                    .unwrap();
            }
            let row = sqlx::query(
                "SELECT epoch, seq, volume, observed_at, received_at, quality, metadata, paths, \
                 since, since_epoch, since_seq, rounds, believed_for, cluster FROM ha_state",
            )
            .fetch_one(&mut conn)
            .await
            .unwrap();
            let place: (i64, i64) = (row.get(0), row.get(1));
            let marks: [String; 3] = [row.get(5), row.get(6), row.get(7)];
            let about = format!("{held:?} then {incoming:?}: {moving}");
            // An equal sequence number overwrites the row, because a duplicate can add paths.
            let (winner, mark) = if incoming < held {
                (held, "held")
            } else {
                (incoming, "come")
            };
            assert_eq!(place, winner, "{about}");
            assert_eq!(row.get::<f64, _>(2), winner.1 as f64 / 2.0, "{about}");
            assert_eq!(
                (row.get::<i64, _>(3), row.get::<i64, _>(4)),
                (winner.1, winner.1)
            );
            assert_eq!(marks, [mark; 3], "{about}");
            let run: [i64; 5] = [8, 9, 10, 11, 12].map(|column: usize| row.get(column));
            assert_eq!(run, [winner.1; 5], "{about}");
            assert_eq!(row.get::<String, _>(13), mark, "{about}");
            sqlx::query("DELETE FROM ha_path_stored")
                .execute(&mut conn)
                .await
                .unwrap();
            for ((epoch, seq), at) in [(held, 1), (incoming, 2)] {
                let query = sqlx::query(AssertSqlSafe(path.as_str()));
                let query = query
                    .bind("node-1")
                    .bind("path")
                    .bind(epoch)
                    .bind(seq)
                    .bind(at);
                query.execute(&mut conn).await.unwrap();
            }
            let found: (i64, i64, i64) =
                sqlx::query_as("SELECT epoch, seq, received_at FROM ha_path")
                    .fetch_one(&mut conn)
                    .await
                    .unwrap();
            let newest = held.max(incoming);
            let at = if incoming > held { 2 } else { 1 };
            assert_eq!(
                found,
                (newest.0, newest.1, at),
                "{held:?} then {incoming:?}"
            );
        }
    }
}

#[tokio::test]
async fn batch_queries_cause_no_full_table_scans() {
    let (server, db) = logging().await;
    let rows = |kind: &str, from: u64| -> Vec<Received> {
        (from..from + 700)
            .map(|host| reading_of(&format!("{kind}-{host}"), EPOCH, 1))
            .collect()
    };
    for from in [0, 700, 1400] {
        db.store(&rows("node", from)).await.unwrap();
        // Each plain sample also has its own resource.
        db.store(
            &rows("plain", from)
                .into_iter()
                .map(as_plain_sample)
                .collect::<Vec<_>>(),
        )
        .await
        .unwrap();
    }
    server.sql(
        "ANALYZE TABLE ha_state_stored, ha_seen, resource, meter, ha_seen_message, ha_path_stored",
    );
    drop(db);
    let db = Database::open(&Secret::new(server.url())).await.unwrap();
    let before = logged(&server, "Execute").len();
    db.store(
        &(0..64)
            .map(|host| reading_of(&format!("node-{host}"), EPOCH, 2))
            .collect::<Vec<_>>(),
    )
    .await
    .unwrap();
    db.store(
        &(0..64)
            .map(|host| as_plain_sample(reading_of(&format!("old-{host}"), EPOCH, 3)))
            .collect::<Vec<_>>(),
    )
    .await
    .unwrap();

    let mut conn = raw(&server).await;
    // Use the same collation as the collector's session.
    let settings = logged(&server, "Query");
    let names = settings
        .iter()
        .find(|text| text.starts_with("SET NAMES utf8mb4 COLLATE"));
    raw_sql(AssertSqlSafe(names.unwrap().as_str()))
        .execute(&mut conn)
        .await
        .unwrap();
    let mut checked = std::collections::BTreeSet::new();
    for text in logged(&server, "Execute").into_iter().skip(before) {
        if !text.starts_with("SELECT") {
            continue;
        }
        let explained = raw_sql(AssertSqlSafe(format!("EXPLAIN {text}")));
        for row in explained.fetch_all(&mut conn).await.unwrap() {
            let cell = |name: &str| -> Option<String> { row.try_get_unchecked(name).unwrap() };
            let table = cell("table").unwrap_or_default();
            if [
                "ha_state_stored",
                "ha_seen",
                "ha_seen_message",
                "resource",
                "meter",
            ]
            .contains(&table.as_str())
            {
                let kind = cell("type").unwrap();
                let is_indexed = matches!(
                    kind.as_str(),
                    "const" | "eq_ref" | "ref" | "ref_or_null" | "range"
                );
                assert!(is_indexed, "{table} by {kind}: {text}");
                checked.insert(table);
            }
        }
    }
    assert!(checked.len() >= 3, "{checked:?}");
}

#[tokio::test]
async fn an_interrupted_dbsync_is_completed_by_the_next_run() {
    const TEXTS: [&str; 2] = [
        include_str!("../../../src/db/sql/ceilometer_mysql.sql"),
        include_str!("../../../src/db/sql/ha_mysql.sql"),
    ];
    // The tables in creation order. Granting `CREATE` on only the first few interrupts dbsync.
    let mut made = vec!["ha_schema"];
    made.extend(
        TEXTS
            .iter()
            .flat_map(|text| text.lines())
            .filter_map(|line| {
                let table = line
                    .strip_prefix("CREATE TABLE ")?
                    .split_whitespace()
                    .next()?;
                Some(table.trim_matches('`'))
            }),
    );
    made.push("ha_clock");
    let at = |table: &str| made.iter().position(|other| *other == table).unwrap();
    let server = Server::start_with(&["--innodb-flush-log-at-trx-commit=0"]);
    let url = Secret::new(server.url());
    let tables = || {
        server.sql(
            "SELECT table_name, column_name, column_type, is_nullable, collation_name, column_key, extra \
             FROM information_schema.columns WHERE table_schema = DATABASE() \
             UNION ALL SELECT table_name, index_name, column_name, seq_in_index, non_unique, '', '' \
             FROM information_schema.statistics WHERE table_schema = DATABASE() \
             UNION ALL SELECT table_name, constraint_name, constraint_type, '', '', '', '' \
             FROM information_schema.table_constraints WHERE table_schema = DATABASE() \
             ORDER BY 1, 2, 3, 4",
        )
    };
    Database::dbsync(&url).await.unwrap();
    let fresh = tables();
    for missing in [
        "ha_schema",
        "resource",
        "metadata_float",
        "migrate_version",
        "ha_state",
        "ha_observer",
        "ha_writer",
        // The views are created last, and the database must not open without them.
        "ha_clock",
    ] {
        server.sql(
            "DROP DATABASE ceilometer; CREATE DATABASE ceilometer CHARACTER SET utf8; \
             REVOKE ALL, GRANT OPTION FROM ceilometer@localhost; \
             GRANT SELECT, INSERT, UPDATE, DELETE, REFERENCES, ALTER ON ceilometer.* \
             TO ceilometer@localhost",
        );
        let grants: Vec<String> = made[..at(missing)]
            .iter()
            .map(|table| format!("GRANT CREATE ON ceilometer.{table} TO ceilometer@localhost;"))
            .collect();
        server.sql(&grants.concat());
        let error = Database::dbsync(&url).await.unwrap_err();
        assert!(
            error_text(&error).contains("denied"),
            "{missing}: {}",
            error_text(&error)
        );
        assert!(
            Database::open(&url).await.is_err(),
            "{missing}: it can't be used yet"
        );
        server.sql("GRANT ALL ON ceilometer.* TO ceilometer@localhost");
        let done = Database::dbsync(&url).await.unwrap();
        assert!(!done[0].starts_with("nothing"), "{missing}: {done:?}");
        assert_eq!(tables(), fresh, "{missing}");
        assert!(
            Database::dbsync(&url).await.unwrap()[0].starts_with("nothing"),
            "{missing}"
        );
        assert_eq!(
            server.sql("SELECT id, writer FROM ha_writer"),
            ["1\t"],
            "{missing}"
        );
    }
}

#[tokio::test]
async fn converting_sample_ids_to_bigint_reports_progress_and_keeps_the_samples() {
    let server = Server::start();
    let url = Secret::new(server.url());
    Database::dbsync(&url).await.unwrap();
    server.sql("ALTER TABLE sample MODIFY id INT NOT NULL AUTO_INCREMENT");
    let db = Database::open(&url).await.unwrap();
    db.store(&[reading(1)]).await.unwrap();
    server.sql("UPDATE sample SET id = 2147483647; ALTER TABLE sample AUTO_INCREMENT = 2147483647");
    let error = db.store(&[reading(2)]).await.unwrap_err();
    let cause = if server.is_mysql() {
        "'sample.PRIMARY'"
    } else {
        "'id'"
    };
    assert!(error_text(&error).contains(cause), "{}", error_text(&error));
    assert_eq!(
        server.number("SELECT count(*) FROM ha_quarantine"),
        0,
        "it is not the reading's fault"
    );
    assert!(db.sample_id_headroom().await.unwrap().abs() < 1e-9);

    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("ha.conf");
    let text = format!(
        "[DEFAULT]\nstate_path = state\n[database]\nconnection = {}\n",
        server.url()
    );
    std::fs::write(&config, text).unwrap();
    let widen = || {
        let mut command = Command::new(program("ceilometer-collector-ha"));
        run(command
            .args(["dbsync", "--widen", "--config-file"])
            .arg(&config))
    };
    let output = widen();
    for words in [
        "has 0.0 % of its range left",
        "widening sample.id to BIGINT",
        "sample.id is BIGINT now",
        "finished in",
    ] {
        assert!(output.contains(words), "{words}: {output}");
    }
    db.store(&[reading(2)]).await.unwrap();
    let ids = server.sql("SELECT id FROM sample ORDER BY id");
    assert_eq!(ids, ["2147483647", "2147483648"]);
    assert!(widen().contains("nothing to do: sample.id has 64 bits"));
}

/// The test runs queries during the hour that repeats when daylight saving time ends in the server's time zone.
#[tokio::test]
async fn ages_are_correct_when_daylight_saving_time_ends() {
    let server = Server::start_with(&["TZ=Europe/Berlin"]);
    let url = Secret::new(server.url());
    let db = {
        Database::dbsync(&url).await.unwrap();
        Database::open(&url).await.unwrap()
    };
    db.store(&[reading(1)]).await.unwrap();
    let last_six = block("last_six (mysql)").unwrap();
    let mut hours_off = 0;
    // Both occurrences of 02:30 on 2026-10-25.
    for at in [1_792_888_200_i64, 1_792_891_800] {
        let age = "(SELECT now FROM ha_clock) - 1000000";
        server.sql(&format!(
            "SET timestamp = {at}; UPDATE ha_state_stored SET received_at = {age}; \
             DELETE FROM sample; INSERT INTO sample (meter_id, resource_id, volume, timestamp, recorded_at) \
             SELECT meter.id, internal_id, 1, {at} - 30 * seq, {at} - 30 * seq \
             FROM meter, resource, {}", sequence(6)
        ));
        let rows = server.sql(&format!(
            "SET timestamp = {at}; SELECT now - {at} * 1000000 FROM ha_clock; \
             SELECT age, verdict FROM ha_present; {last_six}; SELECT unix_timestamp(now()) <> {at}"
        ));
        let [now, present, history, is_off] = &rows[..] else {
            panic!("{rows:?}");
        };
        assert_eq!((now.as_str(), present.as_str()), ("0", "1\tup"));
        assert_eq!(history, "node-1\t6\t1\tup");
        hours_off += is_off.parse::<u32>().unwrap();
    }
    // In MariaDB 11.8, now() is a TIMESTAMP, which is unambiguous.
    let columns =
        server.sql("CREATE TEMPORARY TABLE probe SELECT now() AS moment; SHOW COLUMNS FROM probe");
    assert_eq!(
        hours_off,
        u32::from(columns[0].contains("datetime")),
        "now() is off by an hour, but no query uses it"
    );
}
