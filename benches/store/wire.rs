//! The end-to-end benchmark: sends signed datagrams to a collector process and polls its database on another
//! connection.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ha_db::Database;
use ha_model::{Reading, Secret, meters};
use sqlx::mysql::MySqlConnection;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{AssertSqlSafe, ConnectOptions};

use super::fleet::{FULL, HOSTS, datagrams, rounds};
use super::mariadb;
use super::support::mariadb::Server;
use super::support::process::Process;
use super::support::site::{Daemon, Site};
use super::support::wait_for;

/// Maximum number of messages that are sent but not yet stored. This is enough to keep the database busy, and below the
/// collector's queue limit for one sender.
const IN_FLIGHT: u64 = 15_000;
/// Duration of each latency measurement.
const LAG_RUN: Duration = Duration::from_secs(15);
/// The metric that counts stored readings.
const STORED: &str = "ceilometer_ha_readings_total{result=\"stored\"} ";
/// Polling interval for the stored-readings metric.
const STORED_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Polling interval for current state. Measured latencies are too high by up to this much.
const STATE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A collector process with a private database, and counters of what was sent to it.
pub(crate) struct Wire {
    site: Site,
    server: Option<Server>,
    _collector: Process,
    sent: u64,
    next: u64,
    /// The highest sample ID that is kept between runs.
    last_kept_id: i64,
}

impl Wire {
    pub(crate) async fn on_sqlite() -> Self {
        Wire::start(None).await
    }

    pub(crate) async fn on_mariadb() -> Self {
        let server = mariadb::server();
        Database::dbsync(&Secret::new(server.url())).await.unwrap();
        Wire::start(Some(server)).await
    }

    async fn start(server: Option<Server>) -> Self {
        let site = Site::new();
        let lines = server.as_ref().map_or_else(String::new, |server| {
            format!("[database]\nconnection = {}", server.url())
        });
        // The generated readings have fixed timestamps, so disable the clock check.
        let lines = format!("clock_tolerance = 0\n{lines}");
        let collector = site.collector_with(&lines);
        let mut wire = Wire {
            site,
            server,
            _collector: collector,
            sent: 0,
            next: 0,
            last_kept_id: 0,
        };
        // First send the rounds that contain all meters, so that all resources exist before the measurement.
        let datagrams = datagrams(&wire.next_rounds(FULL));
        wire.send_all(&datagrams);
        wire.wait();
        wire.last_kept_id = wire.query_number("SELECT max(id) FROM sample").unwrap_or(0);
        wire
    }

    /// Deletes the samples of earlier runs, so that this run starts from the same data as the bulk load.
    fn reset(&mut self) {
        let last_kept_id = self.last_kept_id;
        self.query_number(&format!("DELETE FROM sample WHERE id > {last_kept_id}"));
        // Deleting from another connection invalidates the collector's caches, so warm them up again.
        let datagrams = datagrams(&self.next_rounds(2));
        self.send_all(&datagrams);
        self.wait();
    }

    /// Runs a statement in the collector's database. Returns its scalar result, if any.
    fn query_number(&self, text: &str) -> Option<i64> {
        let (location, text) = (self.location(), AssertSqlSafe(text.to_owned()));
        let query_number = async || match location {
            Location::Sqlite(file) => {
                let options = SqliteConnectOptions::new().filename(file);
                let mut conn = options.connect().await.unwrap();
                let answer = sqlx::query_scalar(text).fetch_optional(&mut conn);
                answer.await.unwrap()
            }
            Location::Mariadb(socket) => {
                let mut conn = mariadb::connect(&socket).await;
                let answer = sqlx::query_scalar(text).fetch_optional(&mut conn);
                answer.await.unwrap()
            }
        };
        std::thread::scope(|scope| {
            scope
                .spawn(|| runtime().block_on(query_number()))
                .join()
                .unwrap()
        })
    }

    fn next_rounds(&mut self, count: u64) -> Vec<Reading> {
        let first = self.next;
        self.next += count;
        rounds(first..self.next)
    }

    /// Sends `count` rounds as fast as they are stored. Returns samples per second.
    pub(crate) fn rate(&mut self, count: u64) -> f64 {
        self.reset();
        let readings = self.next_rounds(count);
        let datagrams = datagrams(&readings);
        let start = Instant::now();
        self.send_all(&datagrams);
        self.wait();
        readings.len() as f64 / start.elapsed().as_secs_f64()
    }

    /// Returns the number of stored readings. Uses a plain socket, because starting curl for each poll would distort
    /// the measurement.
    fn stored(&self) -> u64 {
        let mut http = TcpStream::connect(self.site.http_address(Daemon::Collector)).unwrap();
        http.write_all(b"GET /metrics HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")
            .unwrap();
        let mut text = String::new();
        http.read_to_string(&mut text).unwrap();
        let value = text.lines().find_map(|line| line.strip_prefix(STORED));
        value.unwrap_or_else(|| panic!("{text}")).parse().unwrap()
    }

    fn send_all(&mut self, datagrams: &[ha_wire::Datagram]) {
        let mut stored = self.stored();
        for datagram in datagrams {
            while self.sent - stored > IN_FLIGHT {
                std::thread::sleep(STORED_POLL_INTERVAL);
                stored = self.stored();
            }
            self.site.send(&datagram.bytes);
            self.sent += datagram.messages as u64;
        }
    }

    fn wait(&self) {
        wait_for("all to be stored", || {
            (self.stored() == self.sent).then_some(())
        });
    }

    /// Returns the number of readings dropped from history plus the datagrams dropped by the kernel.
    pub(crate) fn losses(&self) -> u64 {
        let series = "messages_dropped_total{reason=\"queue_full\"}";
        self.site.metric(Daemon::Collector, series) + self.site.datagrams().1
    }

    /// Sends `rate` readings per second. Returns the sorted latencies until each heartbeat became readable.
    pub(crate) fn lags(&mut self, rate: f64) -> Vec<Duration> {
        let of_a_round = rounds(FULL..FULL + 1).len() as f64;
        let count = (rate * LAG_RUN.as_secs_f64() / of_a_round).ceil().max(2.0) as u64;
        let readings = self.next_rounds(count);
        let datagrams = datagrams(&readings);
        let (sender, sent) = std::sync::mpsc::channel();
        let location = self.location();
        let reader = std::thread::spawn(move || watch(location, &sent));
        let start = Instant::now();
        let mut rest = &readings[..];
        for datagram in &datagrams {
            let messages = readings.len() - rest.len();
            let due = start + Duration::from_secs_f64(messages as f64 / rate);
            if let Some(early) = due.checked_duration_since(Instant::now()) {
                std::thread::sleep(early);
            }
            self.site.send(&datagram.bytes);
            let at = Instant::now();
            let (now, later) = rest.split_at(datagram.messages);
            rest = later;
            let beats = now
                .iter()
                .filter(|one| one.sample.meter == meters::HEARTBEAT);
            for beat in beats {
                let seq = i64::try_from(beat.identity.seq).unwrap();
                sender
                    .send((beat.identity.observer.clone(), seq, at))
                    .unwrap();
            }
            self.sent += datagram.messages as u64;
        }
        drop(sender);
        let mut lags = reader.join().unwrap();
        assert_eq!(lags.len() as u64, count * HOSTS as u64);
        self.wait();
        lags.sort();
        lags
    }

    fn location(&self) -> Location {
        match &self.server {
            None => Location::Sqlite(self.site.database()),
            Some(server) => Location::Mariadb(server.socket()),
        }
    }
}

/// A sent heartbeat: host, sequence number and send time.
type Sent = (String, i64, Instant);

enum Location {
    Sqlite(PathBuf),
    Mariadb(PathBuf),
}

enum Reader {
    Sqlite(SqliteConnection),
    Mariadb(MySqlConnection),
}

impl Reader {
    async fn open(location: Location) -> Self {
        match location {
            Location::Sqlite(file) => {
                let options = SqliteConnectOptions::new().filename(file).read_only(true);
                Reader::Sqlite(options.connect().await.unwrap())
            }
            Location::Mariadb(socket) => Reader::Mariadb(mariadb::connect(&socket).await),
        }
    }

    async fn heartbeats(&mut self) -> Vec<(String, i64)> {
        let text = AssertSqlSafe(format!(
            "SELECT observer, seq FROM ha_present WHERE meter = '{}'",
            meters::HEARTBEAT.name
        ));
        match self {
            Reader::Sqlite(conn) => sqlx::query_as(text).fetch_all(conn).await.unwrap(),
            Reader::Mariadb(conn) => sqlx::query_as(text).fetch_all(conn).await.unwrap(),
        }
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

/// Polls until the sender has finished and every heartbeat is readable, and returns the latencies. If a newer heartbeat
/// overwrites an older one, the older one counts as readable when the newer one is seen.
fn watch(location: Location, sent: &std::sync::mpsc::Receiver<Sent>) -> Vec<Duration> {
    runtime().block_on(async {
        let mut reader = Reader::open(location).await;
        let mut open: HashMap<String, Vec<(i64, Instant)>> = HashMap::new();
        let mut lags = Vec::new();
        let mut is_over = false;
        while !is_over || open.values().any(|waiting| !waiting.is_empty()) {
            let shown = reader.heartbeats().await;
            let now = Instant::now();
            is_over = drain_sent(sent, &mut open);
            for (host, shown) in shown {
                let waiting = open.entry(host).or_default();
                let seen = waiting.iter().filter(|(seq, _)| *seq <= shown);
                lags.extend(seen.map(|(_, at)| now.saturating_duration_since(*at)));
                waiting.retain(|(seq, _)| *seq > shown);
            }
            tokio::time::sleep(STATE_POLL_INTERVAL).await;
        }
        lags
    })
}

/// Moves newly sent heartbeats into `open`. Returns whether the sender has finished.
fn drain_sent(
    sent: &std::sync::mpsc::Receiver<Sent>,
    open: &mut HashMap<String, Vec<(i64, Instant)>>,
) -> bool {
    loop {
        match sent.try_recv() {
            Ok((host, seq, at)) => open.entry(host).or_default().push((seq, at)),
            Err(std::sync::mpsc::TryRecvError::Empty) => return false,
            Err(std::sync::mpsc::TryRecvError::Disconnected) => return true,
        }
    }
}
