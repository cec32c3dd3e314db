//! Scratch databases and sample readings for tests that run on each engine.

use std::path::{Path, PathBuf};

use ha_db::Database;
use ha_model::{
    Fleet, Identity, PathRow, Received, ReceivedMeter, Secret, StateRow, UtcTime, Value,
};
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection};
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{
    AssertSqlSafe, ConnectOptions, Decode, Row, SqlSafeStr, Type, TypeInfo, ValueRef, raw_sql,
};

use super::mariadb::{DATABASE, PASSWORD, Server, USER};

/// Generates one test per engine from a function that takes a scratch database. The one for SQLite is `quick`.
///
/// ```ignore
/// on_each_engine! {
///     async fn readings_are_stored(scratch: Scratch) { … }
/// }
/// ```
///
/// After the label `slow on MariaDB:`, the one for MariaDB is `slow`.
#[allow(unused_macros)]
macro_rules! on_each_engine {
    ($($(#[$meta:meta])* async fn $name:ident($scratch:ident: Scratch) $body:block)+) => {
        $(
            $(#[$meta])*
            async fn $name($scratch: $crate::support::store::Scratch) $body

            mod $name {
                mod quick {
                    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                    async fn on_sqlite() {
                        super::super::$name($crate::support::store::Scratch::sqlite()).await;
                    }
                }

                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn on_mariadb() {
                    super::$name($crate::support::store::Scratch::mariadb()).await;
                }
            }
        )+
    };
    (slow on MariaDB: $(#[$meta:meta])* async fn $name:ident($scratch:ident: Scratch) $body:block) => {
        $(#[$meta])*
        async fn $name($scratch: $crate::support::store::Scratch) $body

        mod $name {
            mod quick {
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn on_sqlite() {
                    super::super::$name($crate::support::store::Scratch::sqlite()).await;
                }
            }

            mod slow {
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn on_mariadb() {
                    super::super::$name($crate::support::store::Scratch::mariadb()).await;
                }
            }
        }
    };
}
#[allow(unused_imports)]
pub(crate) use on_each_engine;

/// A temporary database, which is deleted on drop.
pub struct Scratch {
    backend: Backend,
    /// The URL for `[database] connection`.
    pub url: Secret,
}

enum Backend {
    Sqlite {
        _dir: tempfile::TempDir,
        file: PathBuf,
    },
    Mariadb(Box<Server>),
}

/// The columns of a row as text. NULL is `None`.
pub type Cells = Vec<Option<String>>;

impl Scratch {
    /// Creates a temporary directory for an SQLite file that does not exist yet.
    pub fn sqlite() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ha.sqlite");
        let url = Secret::new(format!("sqlite:///{}", file.display()));
        Scratch {
            backend: Backend::Sqlite { _dir: dir, file },
            url,
        }
    }

    /// Starts a private MariaDB server with an empty database.
    pub fn mariadb() -> Self {
        // The data does not outlive the server, so commits need not be flushed.
        let server = Server::start_with(&["--innodb-flush-log-at-trx-commit=0"]);
        Scratch::of(server)
    }

    /// Wraps the database of a server that the caller started.
    pub fn of(server: Server) -> Self {
        let url = Secret::new(server.url());
        Scratch {
            backend: Backend::Mariadb(Box::new(server)),
            url,
        }
    }

    /// Creates another scratch database on the same engine.
    pub fn another(&self) -> Self {
        match self.backend {
            Backend::Sqlite { .. } => Scratch::sqlite(),
            Backend::Mariadb(_) => Scratch::mariadb(),
        }
    }

    /// Whether the engine is SQLite.
    pub fn is_sqlite(&self) -> bool {
        matches!(self.backend, Backend::Sqlite { .. })
    }

    /// The SQLite file.
    pub fn file(&self) -> &Path {
        match &self.backend {
            Backend::Sqlite { file, .. } => file,
            Backend::Mariadb(_) => panic!("MariaDB has no file"),
        }
    }

    /// The server.
    pub fn server(&mut self) -> &mut Server {
        match &mut self.backend {
            Backend::Sqlite { .. } => panic!("SQLite has no server"),
            Backend::Mariadb(server) => server,
        }
    }

    /// Creates the schema and opens the database.
    pub async fn open(&self) -> Database {
        Database::dbsync(&self.url).await.unwrap();
        Database::open(&self.url).await.unwrap()
    }

    /// Makes the database read its time from the table `test_clock`.
    pub async fn use_test_clock(&self) {
        self.open().await.close().await;
        let replace = if self.is_sqlite() {
            "DROP VIEW ha_clock; CREATE"
        } else {
            "CREATE OR REPLACE"
        };
        let clock = format!(
            "CREATE TABLE test_clock (now BIGINT); INSERT INTO test_clock VALUES (0); \
             {replace} VIEW ha_clock AS SELECT now FROM test_clock"
        );
        self.run(&clock).await;
    }

    /// Runs statements on one raw connection that bypasses the storage layer.
    pub async fn run(&self, text: &str) {
        let text = AssertSqlSafe(text.to_owned()).into_sql_str();
        match &self.backend {
            Backend::Sqlite { file, .. } => {
                let mut conn = sqlite(file).await;
                raw_sql(text).execute(&mut conn).await.unwrap();
            }
            Backend::Mariadb(server) => {
                let mut conn = mariadb(server).await;
                raw_sql(text).execute(&mut conn).await.unwrap();
            }
        }
    }

    /// The rows of a query as text, columns joined by `|`.
    pub async fn query_lines(&self, text: &str) -> Vec<String> {
        let line = |cells: Cells| -> String {
            let cells: Vec<String> = cells
                .into_iter()
                .map(|cell| cell.unwrap_or_else(|| "NULL".to_owned()))
                .collect();
            cells.join("|")
        };
        self.cells(text).await.into_iter().map(line).collect()
    }

    /// Returns the rows of a query as text. Floats use Rust's debug format.
    pub async fn cells(&self, text: &str) -> Vec<Cells> {
        let text = AssertSqlSafe(text.to_owned()).into_sql_str();
        match &self.backend {
            Backend::Sqlite { file, .. } => {
                let mut conn = sqlite(file).await;
                let rows = raw_sql(text).fetch_all(&mut conn).await.unwrap();
                rows.iter().map(cells).collect()
            }
            Backend::Mariadb(server) => {
                let mut conn = mariadb(server).await;
                let rows = raw_sql(text).fetch_all(&mut conn).await.unwrap();
                rows.iter().map(cells).collect()
            }
        }
    }

    /// Prepares a query once, executes it three times, and returns the number of rows of each execution.
    pub async fn row_counts_of_prepared(&self, text: &str) -> [usize; 3] {
        let text = AssertSqlSafe(text.to_owned()).into_sql_str();
        let mut counts = [0; 3];
        match &self.backend {
            Backend::Sqlite { file, .. } => {
                let mut conn = sqlite(file).await;
                for count in &mut counts {
                    let rows = sqlx::query(text.clone()).fetch_all(&mut conn).await;
                    *count = rows
                        .unwrap_or_else(|error| panic!("{text:?}: {error}"))
                        .len();
                }
            }
            Backend::Mariadb(server) => {
                let mut conn = mariadb(server).await;
                for count in &mut counts {
                    let rows = sqlx::query(text.clone()).fetch_all(&mut conn).await;
                    *count = rows
                        .unwrap_or_else(|error| panic!("{text:?}: {error}"))
                        .len();
                }
            }
        }
        counts
    }

    /// Runs statements as another collector would, so that writers invalidate their caches.
    pub async fn change(&self, text: &str) {
        self.run(text).await;
        if !self.is_sqlite() {
            self.run("UPDATE ha_writer SET writer = 'a test'").await;
        }
    }

    /// Adds a trigger that rejects matching operations on a table with a data error.
    pub async fn refuse(&self, event: &str, table: &str, condition: &str) {
        let text = if self.is_sqlite() {
            format!(
                "CREATE TRIGGER refuse_{table} BEFORE {event} ON {table} WHEN {condition} \
                 BEGIN SELECT RAISE(ABORT, 'no beasts here'); END"
            )
        } else {
            format!(
                "CREATE TRIGGER refuse_{table} BEFORE {event} ON {table} FOR EACH ROW \
                 IF {condition} THEN SIGNAL SQLSTATE '22000' \
                 SET MESSAGE_TEXT = 'no beasts here'; END IF"
            )
        };
        self.run(&text).await;
    }

    /// Deletes all stored readings, which is faster than creating another database.
    pub async fn empty(&self) {
        self.change(
            "DELETE FROM sample; DELETE FROM metadata_text; DELETE FROM metadata_int; \
             DELETE FROM metadata_float; DELETE FROM metadata_bool; DELETE FROM resource; \
             DELETE FROM meter; DELETE FROM ha_state_stored; DELETE FROM ha_change; \
             DELETE FROM ha_path_stored; DELETE FROM ha_seen; \
             DELETE FROM ha_seen_message; DELETE FROM ha_observer_stored; DELETE FROM ha_instance_round; \
             DELETE FROM ha_quarantine",
        )
        .await;
    }

    /// Formats a time as Ceilometer's tables store it on this engine.
    pub fn moment(&self, at: UtcTime) -> String {
        match self.backend {
            Backend::Sqlite { .. } => at.to_sql_text(),
            Backend::Mariadb(_) => {
                let micros = at.unix_micros();
                format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000)
            }
        }
    }
}

async fn sqlite(file: &Path) -> SqliteConnection {
    let options = SqliteConnectOptions::new().filename(file);
    options.create_if_missing(true).connect().await.unwrap()
}

async fn mariadb(server: &Server) -> MySqlConnection {
    MySqlConnectOptions::new()
        .socket(server.socket())
        .username(USER)
        .password(PASSWORD)
        .database(DATABASE)
        .connect()
        .await
        .unwrap()
}

fn cells<R: Row>(row: &R) -> Cells
where
    usize: sqlx::ColumnIndex<R>,
    f64: Type<R::Database> + for<'r> Decode<'r, R::Database>,
    String: Type<R::Database> + for<'r> Decode<'r, R::Database>,
{
    let cell = |index: usize| {
        let kind = row
            .try_get_raw(index)
            .unwrap()
            .type_info()
            .name()
            .to_owned();
        if matches!(kind.as_str(), "REAL" | "DOUBLE" | "FLOAT") {
            let number: Option<f64> = row.try_get_unchecked(index).unwrap();
            return number.map(|number| format!("{number:?}"));
        }
        row.try_get_unchecked(index).unwrap()
    };
    (0..row.len()).map(cell).collect()
}

/// The documentation page with the supported SQL queries.
pub const PAGE: &str = include_str!("../../docs/reference/sql.md");

/// A named query from [`PAGE`], in the variant for this engine.
pub fn query(scratch: &Scratch, name: &str) -> &'static str {
    let own = (!scratch.is_sqlite()).then(|| block(&format!("{name} (mysql)")));
    own.flatten()
        .or_else(|| block(name))
        .unwrap_or_else(|| panic!("the page has no query {name}"))
}

/// The SQL block with this name in [`PAGE`].
pub fn block(name: &str) -> Option<&'static str> {
    PAGE.split("```sql\n")
        .skip(1)
        .filter_map(|block| block.split_once("\n```"))
        .find_map(|(block, _)| block.strip_prefix(&format!("-- name: {name}\n")))
}

/// Reads the current states and paths, with their ages set to zero.
pub async fn present(db: &Database) -> (Vec<StateRow>, Vec<PathRow>) {
    let Fleet {
        mut states,
        mut paths,
        ..
    } = db.fleet().await.unwrap();
    states.iter_mut().for_each(|state| state.age_seconds = 0.0);
    paths.iter_mut().for_each(|path| path.age_seconds = 0.0);
    (states, paths)
}

pub const EPOCH: u64 = 1_700_000_000_000;
pub const OBSERVED: i64 = 1_800_000_000_000_000;

/// Builds reading number `seq` of node-1. It reports the storage as reachable, and was received over the storage
/// network.
pub fn reading(seq: u64) -> Received {
    reading_of("node-1", EPOCH, seq)
}

pub fn reading_of(observer: &str, epoch: u64, seq: u64) -> Received {
    Received {
        identity: Some(Identity {
            reporter: observer.to_owned(),
            epoch,
            seq,
        }),
        path: Some("storage".to_owned()),
        evidence: ha_model::Evidence::default(),
        arrived_at: None,
        message_id: format!("{observer}-{epoch}-{seq}"),
        signature: "5".repeat(64),
        source: "openstack".to_owned(),
        meter: ReceivedMeter {
            name: "storage_connectivity".to_owned(),
            kind: Some("gauge".to_owned()),
            unit: Some(String::new()),
        },
        volume: Some(1.0),
        resource_id: observer.to_owned(),
        user_id: None,
        project_id: None,
        timestamp: Some(UtcTime::from_unix_micros(
            OBSERVED + i64::try_from(seq % 1_000_000).unwrap(),
        )),
        metadata: Value::Map(vec![("node".to_owned(), Value::from(observer))]).into(),
    }
}

/// Converts a reading to the message that a plain Ceilometer sender would send.
pub fn as_plain_sample(received: Received) -> Received {
    Received {
        identity: None,
        path: None,
        ..received
    }
}

pub fn by_path(path: &str, received: Received) -> Received {
    Received {
        path: Some(path.to_owned()),
        ..received
    }
}

/// Replaces a reading's meter, resource and volume.
pub fn about(meter: &str, resource_id: &str, volume: f64, received: Received) -> Received {
    Received {
        meter: ReceivedMeter {
            name: meter.to_owned(),
            ..received.meter
        },
        resource_id: resource_id.to_owned(),
        volume: Some(volume),
        ..received
    }
}
