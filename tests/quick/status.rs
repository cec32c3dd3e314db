//! Tests `compute-ha status` from database rows, through the view `ha_present`, to the rendered text and JSON.

use std::sync::{LazyLock, Mutex, PoisonError};

use ha_db::Database;
use ha_model::{
    Liveness, Metadata, Meter, Place, Secret, UnknownReason, Value, believed_for,
    declared_interval, meters,
};
use ha_status::table::{render_problems, render_status};
use ha_status::{FleetView, HostView, StorageState, Trouble};
use ha_support::printer::TableOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteSynchronous};
use sqlx::{AssertSqlSafe, ConnectOptions, raw_sql};
use tokio::runtime::Runtime;

/// 2026-03-01 03:00:00 UTC.
const NOW_MICROS: i64 = 1_772_334_000_000_000;

const EPOCH: u64 = 1_772_330_000_000;

fn ago(seconds: f64) -> i64 {
    #[allow(clippy::cast_possible_truncation)]
    // The ages in these tests are too small to be truncated.
    let micros = (seconds * 1e6) as i64;
    NOW_MICROS - micros
}

/// A row of `ha_state`.
#[derive(Debug, Clone)]
struct StateRow {
    observer: String,
    meter: String,
    resource_id: String,
    epoch: u64,
    seq: u64,
    volume: f64,
    received_at: i64,
    since: Option<i64>,
    metadata: Metadata,
    confirmed_at: Option<i64>,
}

/// A row of `ha_path`: observer, path, received_at.
type PathRow = (String, String, i64);

/// The contents of the database tables.
#[derive(Debug, Clone, Default)]
struct Rows {
    states: Vec<StateRow>,
    paths: Vec<PathRow>,
    /// Earlier complete instance polls: observer, seq, instances, received_at.
    rounds: Vec<(String, u64, u64, i64)>,
    /// One tuple per observer: its name, the seconds by which its clock is behind, and the time at which a second agent
    /// with the same name was last seen.
    observers: Vec<(String, f64, Option<i64>)>,
    /// The state of the collector that received all readings, as three ages in seconds: the age of its newest
    /// heartbeat, of the start of its listening period, and of the end of that period.
    collector: Option<[f64; 3]>,
    /// The hosts that count as dead. The SQL view `ha_host` would need the collectors' records of silence for that.
    dead: &'static [&'static str],
}

/// A test database with a frozen clock.
struct TestDatabase {
    _dir: tempfile::TempDir,
    runtime: Runtime,
    tables: SqliteConnection,
    database: Database,
}

static DATABASE: LazyLock<Mutex<TestDatabase>> = LazyLock::new(|| {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ha.sqlite");
    let url = Secret::new(format!("sqlite:///{}", file.display()));
    let runtime = Runtime::new().unwrap();
    let (tables, database) = runtime.block_on(async {
        Database::dbsync(&url).await.unwrap();
        let options = SqliteConnectOptions::new().filename(&file);
        let options = options.synchronous(SqliteSynchronous::Off);
        let mut tables = options.connect().await.unwrap();
        let clock =
            format!("DROP VIEW ha_clock; CREATE VIEW ha_clock AS SELECT {NOW_MICROS} AS now");
        let clock = raw_sql(AssertSqlSafe(clock));
        clock.execute(&mut tables).await.unwrap();
        (tables, Database::open_read_only(&url).await.unwrap())
    });
    Mutex::new(TestDatabase {
        _dir: dir,
        runtime,
        tables,
        database,
    })
});

impl TestDatabase {
    /// Replaces the tables' contents with `rows` and reads the fleet back.
    fn view(&mut self, rows: &Rows) -> FleetView {
        let mut texts = vec![
            "BEGIN; DELETE FROM ha_state_stored; DELETE FROM ha_path_stored; DELETE FROM ha_instance_round; \
             DELETE FROM ha_observer_stored; DELETE FROM ha_collector"
                .to_owned(),
        ];
        texts.extend(rows.texts());
        texts.push("COMMIT".to_owned());
        let text = raw_sql(AssertSqlSafe(texts.join("; ")));
        self.runtime.block_on(async {
            text.execute(&mut self.tables).await.unwrap();
            let fleet = self.database.fleet().await.unwrap();
            let mut liveness = self.database.liveness().await.unwrap();
            for &host in rows.dead {
                liveness.entry(host.to_owned()).or_default().state = Liveness::Dead;
            }
            FleetView::new(&fleet, liveness)
        })
    }
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

impl Rows {
    fn texts(&self) -> Vec<String> {
        let mut texts: Vec<String> = self.states.iter().map(StateRow::text).collect();
        let beats = "UPDATE ha_state_stored SET tags = 1 WHERE meter = 'compute.heartbeat'";
        texts.push(beats.to_owned());
        for (observer, path, received_at) in &self.paths {
            let (observer, path) = (quoted(observer), quoted(path));
            texts.push(format!(
                "INSERT INTO ha_path_stored VALUES ({observer}, {path}, 1, 1, {received_at})"
            ));
        }
        let rounds = self.states.iter().filter_map(|row| self.round_of(row));
        texts.extend(rounds);
        for (observer, seq, instances, received_at) in &self.rounds {
            let observer = quoted(observer);
            texts.push(format!(
                "INSERT INTO ha_instance_round VALUES ({observer}, {EPOCH}, {seq}, {instances}, 0, {received_at})"
            ));
        }
        texts.extend(self.observers_text());
        texts.extend(self.collector.map(|moments| {
            let [sent_at, since, until] = moments.map(ago);
            format!(
                "INSERT INTO ha_collector VALUES ('c:1', {sent_at}, {sent_at}, {since}, {until}, 1, '{{}}')"
            )
        }));
        texts
    }

    /// If `row` is an `instance.round` reading, returns SQL that records the instance poll which this reading
    /// concludes. The record includes the number of missing readings.
    fn round_of(&self, row: &StateRow) -> Option<String> {
        if row.meter != meters::INSTANCE_ROUND.name {
            return None;
        }
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        // Tests have only a few instances.
        let instances = row.volume as u64;
        let numbers = row.seq - instances..row.seq;
        let received = self.states.iter().filter(|other| {
            other.meter == meters::INSTANCE_STATE.name
                && (&other.observer, other.epoch) == (&row.observer, row.epoch)
                && numbers.contains(&other.seq)
        });
        let missing = instances - received.count() as u64;
        let (observer, epoch, seq) = (quoted(&row.observer), row.epoch, row.seq);
        Some(format!(
            "INSERT INTO ha_instance_round VALUES ({observer}, {epoch}, {seq}, {instances}, {missing}, {})",
            row.received_at
        ))
    }

    fn observers_text(&self) -> Vec<String> {
        let newest = |observer: &String| {
            let own = self.states.iter().filter(|row| row.observer == *observer);
            own.max_by_key(|row| (row.epoch, row.seq)).unwrap()
        };
        let observers: std::collections::BTreeSet<&String> =
            self.states.iter().map(|row| &row.observer).collect();
        let text = |observer: &String| {
            let newest = newest(observer);
            let settings = self.observers.iter().find(|(name, ..)| name == observer);
            let (behind, rival_at) = settings.map_or((0.0, None), |(_, behind, at)| (*behind, *at));
            #[allow(clippy::cast_possible_truncation)]
            // The clock offsets in these tests are too small to be truncated.
            let observed_at = newest.received_at - (behind * 1e6) as i64;
            let rival =
                rival_at.map_or("NULL, NULL".to_owned(), |at| format!("{}, {at}", EPOCH - 1));
            format!(
                "INSERT INTO ha_observer_stored VALUES ({}, {}, {}, 0, {observed_at}, {}, 0, 'c:1', {rival}, NULL)",
                quoted(observer),
                newest.epoch,
                newest.seq,
                newest.received_at,
            )
        };
        observers.into_iter().map(text).collect()
    }
}

impl StateRow {
    fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.metadata.insert(key.to_owned(), value.into());
        self
    }

    fn of_epoch(mut self, epoch: u64) -> Self {
        self.epoch = epoch;
        self
    }

    fn text(&self) -> String {
        let declared = self.metadata.get("interval").and_then(declared_interval);
        let cluster = self.metadata.get("cluster").and_then(Value::as_str);
        let metadata: serde_json::Map<String, serde_json::Value> = self
            .metadata
            .iter()
            .map(|(key, value)| (key.clone(), json(value)))
            .collect();
        format!(
            "INSERT OR REPLACE INTO ha_state_stored (observer, meter, resource_id, epoch, seq, volume, since, \
             since_epoch, since_seq, rounds, observed_at, received_at, believed_for, confirmed_at, quality, cluster, \
             metadata, paths) VALUES ({}, {}, {}, {}, {}, {:?}, {}, 1, 1, 3, {at}, {at}, {}, {}, 'shared_secret', {}, {}, '[]')",
            quoted(&self.observer),
            quoted(&self.meter),
            quoted(&self.resource_id),
            self.epoch,
            self.seq,
            self.volume,
            self.since.unwrap_or(self.received_at),
            believed_for(declared).as_micros(),
            self.confirmed_at
                .map_or("NULL".to_owned(), |at| at.to_string()),
            cluster.map_or("NULL".to_owned(), quoted),
            quoted(&serde_json::Value::from(metadata).to_string()),
            at = self.received_at,
        )
    }
}

fn json(value: &Value) -> serde_json::Value {
    match value {
        Value::Text(text) => text.as_str().into(),
        other => other.as_f64().into(),
    }
}

/// Builds a reading by `host` about `part`, or about the host itself if `part` is empty.
fn row(host: &str, meter: &Meter, part: &str, seq: u64, volume: f64, age_seconds: f64) -> StateRow {
    let resource_id = match part {
        "" => host.to_owned(),
        part => format!("{host}/{part}"),
    };
    StateRow {
        observer: host.to_owned(),
        meter: meter.name.to_string(),
        resource_id,
        epoch: EPOCH,
        seq,
        volume,
        received_at: ago(age_seconds),
        since: None,
        metadata: Metadata::new(),
        confirmed_at: None,
    }
    .with("interval", 1.0)
}

fn storage(host: &str, seq: u64, volume: f64, age_seconds: f64) -> StateRow {
    row(
        host,
        &meters::STORAGE_CONNECTIVITY,
        "",
        seq,
        volume,
        age_seconds,
    )
    .with("cluster", "prod")
}

fn heartbeat(host: &str, seq: u64, age_seconds: f64) -> StateRow {
    row(host, &meters::HEARTBEAT, "", seq, 7.0, age_seconds)
        .with("epoch", EPOCH)
        .with("version", "0.1.0")
        .with("interval", "1")
}

fn gateway(host: &str, address: &str, seq: u64, code: f64, age_seconds: f64) -> StateRow {
    row(
        host,
        &meters::GATEWAY_STATUS,
        address,
        seq,
        code,
        age_seconds,
    )
}

fn failed(host: &str, pollster: &str, seq: u64, code: f64, age_seconds: f64) -> StateRow {
    row(
        host,
        &meters::POLLSTER_FAILED,
        pollster,
        seq,
        code,
        age_seconds,
    )
}

fn path(host: &str, path: &str, age_seconds: f64) -> PathRow {
    (host.to_owned(), path.to_owned(), ago(age_seconds))
}

fn shown(rows: &Rows) -> FleetView {
    let mut database = DATABASE.lock().unwrap_or_else(PoisonError::into_inner);
    database.view(rows)
}

fn view(states: &[StateRow], paths: &[PathRow]) -> FleetView {
    shown(&Rows {
        states: states.to_vec(),
        paths: paths.to_vec(),
        ..Rows::default()
    })
}

/// An instance of `host`, named after its UUID.
fn instance(host: &str, uuid: &str, seq: u64, state: f64, reason: &str) -> StateRow {
    StateRow {
        resource_id: uuid.to_owned(),
        ..row(host, &meters::INSTANCE_STATE, "", seq, state, 0.4)
    }
    .with("interval", "30")
    .with("name", format!("web-{uuid}").as_str())
    .with("reason", reason)
}

fn round(host: &str, seq: u64, instances: f64, age_seconds: f64) -> StateRow {
    row(
        host,
        &meters::INSTANCE_ROUND,
        "",
        seq,
        instances,
        age_seconds,
    )
    .with("interval", "30")
}

fn libvirt(host: &str, seq: u64, volume: f64) -> StateRow {
    row(host, &meters::HYPERVISOR_CONNECTIVITY, "", seq, volume, 0.4)
}

/// Builds an observer's reading about another host, or about `host/network`.
fn probe_reading(
    observer: &str,
    meter: &Meter,
    about: &str,
    seq: u64,
    volume: f64,
    age_seconds: f64,
) -> StateRow {
    StateRow {
        resource_id: about.to_owned(),
        ..row(observer, meter, "", seq, volume, age_seconds)
    }
    .with("interval", "1")
}

/// Builds the readings of one external probe of a host, given each network's status code. The host is reachable if any
/// network answers.
fn external_probe(
    observer: &str,
    host: &str,
    seq: u64,
    age_seconds: f64,
    networks: &[(&str, f64)],
) -> Vec<StateRow> {
    let answers = |code: f64| f64::from(u8::from(code == 0.0));
    let any = networks.iter().any(|(_, code)| *code == 0.0);
    let whole = f64::from(u8::from(any));
    let mut rows = vec![probe_reading(
        observer,
        &meters::HOST_CONNECTIVITY,
        host,
        seq,
        whole,
        age_seconds,
    )];
    for (seq, (network, code)) in (seq + 1..).step_by(2).zip(networks) {
        let about = format!("{host}/{network}");
        let connectivity = &meters::HOST_NETWORK_CONNECTIVITY;
        let status = &meters::HOST_NETWORK_STATUS;
        rows.push(
            probe_reading(
                observer,
                connectivity,
                &about,
                seq,
                answers(*code),
                age_seconds,
            )
            .with("address", "10.1.0.7"),
        );
        rows.push(probe_reading(
            observer,
            status,
            &about,
            seq + 1,
            *code,
            age_seconds,
        ));
    }
    rows
}

fn table(states: &[StateRow], paths: &[PathRow], width: usize) -> String {
    let options = TableOptions {
        width,
        colour: false,
    };
    render_status(&view(states, paths), &[], &options)
}

fn only_host(states: &[StateRow]) -> HostView {
    let mut hosts = view(states, &[]).hosts;
    assert_eq!(hosts.len(), 1);
    hosts.remove(0)
}

/// A fleet in which each host is in a different state.
fn mixed_fleet() -> (Vec<StateRow>, Vec<PathRow>) {
    let states = vec![
        // Healthy, with two gateways.
        heartbeat("node-1", 9, 0.4),
        storage("node-1", 10, 1.0, 0.4),
        gateway("node-1", "10.0.0.10", 11, 0.0, 0.4),
        row(
            "node-1",
            &meters::GATEWAY_LOSS_RATIO,
            "10.0.0.10",
            12,
            0.25,
            0.4,
        ),
        row("node-1", &meters::GATEWAY_RTT, "10.0.0.10", 13, 412.0, 0.4),
        gateway("node-1", "10.0.0.9", 14, 0.0, 0.4),
        row(
            "node-1",
            &meters::GATEWAY_LOSS_RATIO,
            "10.0.0.9",
            15,
            0.0,
            0.4,
        ),
        row(
            "node-1",
            &meters::GATEWAY_RTT,
            "10.0.0.9",
            16,
            12_600.0,
            0.4,
        ),
        // Storage is lost. The stored round-trip time is from the last successful poll.
        heartbeat("node-2", 9, 0.2),
        storage("node-2", 10, 0.0, 0.2),
        gateway("node-2", "fd00::1", 11, 4.0, 0.2),
        row(
            "node-2",
            &meters::GATEWAY_LOSS_RATIO,
            "fd00::1",
            12,
            1.0,
            0.2,
        ),
        row("node-2", &meters::GATEWAY_RTT, "fd00::1", 3, 400.0, 5.0),
        // The host died 12 s ago.
        heartbeat("node-3", 9, 12.0),
        storage("node-3", 10, 1.0, 12.0),
        gateway("node-3", "10.0.0.9", 11, 0.0, 12.0),
        // The storage pollster lacks permission to ping.
        heartbeat("node-4", 12, 0.3),
        storage("node-4", 10, 1.0, 2.3),
        failed("node-4", "storage_connectivity", 11, 1.0, 0.3).with("reason", "no_permission"),
        // One gateway is silent. For the other, a newer agent reports an unknown status code.
        heartbeat("node-5", 9, 0.4),
        storage("node-5", 10, 1.0, 0.4),
        gateway("node-5", "10.0.0.9", 11, 17.0, 0.4),
        gateway("node-5", "10.0.0.10", 11, 1.0, 0.4),
    ];
    let paths = vec![
        path("node-1", "udp://192.168.0.6:4953", 0.4),
        path("node-1", "udp://10.1.0.6:4953", 0.5),
        path("node-5", "udp://192.168.0.6:4953", 240.0),
        path("node-5", "udp://10.1.0.6:4953", 0.4),
    ];
    (states, paths)
}

/// Returns the problem lines that the status output starts with.
fn problem_lines(rows: &Rows) -> Vec<String> {
    let options = TableOptions {
        width: 1000,
        colour: false,
    };
    let text = render_problems(&shown(rows), &[], &options);
    let lines = text.lines().take_while(|line| !line.is_empty());
    lines.map(str::to_owned).collect()
}

/// Builds the readings of a host whose gateways have had these status codes for `held` seconds. The storage reading is
/// 1 if any gateway answers.
fn node(host: &str, cluster: &str, codes: &[f64], held: f64) -> Vec<StateRow> {
    let since = |row: StateRow| StateRow {
        since: Some(ago(held)),
        ..row
    };
    let up = f64::from(u8::from(codes.contains(&0.0)));
    let mut rows = vec![
        heartbeat(host, 90, 0.4),
        since(storage(host, 91, up, 0.4).with("cluster", cluster)),
    ];
    for (number, code) in (1..).zip(codes) {
        rows.push(since(gateway(
            host,
            &format!("10.0.0.{number}"),
            91 + number,
            *code,
            0.4,
        )));
    }
    rows
}

#[test]
fn status_starts_with_problems_and_groups_similar_ones_into_one_line() {
    let silent = |host: &str, age| vec![heartbeat(host, 9, age), storage(host, 10, 1.0, age)];
    let seen = |host: &str, code| external_probe("ctl", host, 1, 0.4, &[("net", code)]);
    let many = |codes: &[f64], held| {
        let hosts = (0..300).map(|n| {
            node(
                &format!("n{n:03}"),
                &format!("rack-{}", n / 100),
                codes,
                held,
            )
        });
        hosts.flatten().collect::<Vec<_>>()
    };
    let (answers, is_silent, unreachable) = (0.0, 1.0, 2.0);
    type Case<'a> = (&'a str, Vec<Vec<StateRow>>, &'a [&'a str]);
    let cases: Vec<Case<'_>> = vec![
        (
            "healthy",
            vec![node("a", "x", &[answers], 9.0)],
            &["1 host at 2026-03-01 03:00:00 UTC: no problems"],
        ),
        (
            "a host lost its storage",
            vec![
                node("a", "x", &[is_silent, is_silent], 42.0),
                node("b", "x", &[answers, answers], 9.0),
            ],
            &["a has had no storage connectivity for 42 s: 2 of 2 gateways down (silent)"],
        ),
        (
            "a gateway is dead, and each host has another one",
            vec![
                node("a", "x", &[is_silent, answers], 42.0),
                node("b", "x", &[unreachable, answers], 41.0),
            ],
            &[
                "gateway 10.0.0.1 has been down for 41 s: reported by all 2 hosts that probe it (destination unreachable or silent)",
            ],
        ),
        (
            "it answers one of them",
            vec![
                node("a", "x", &[is_silent, answers], 42.0),
                node("b", "x", &[answers, answers], 42.0),
            ],
            &["a has been unable to reach gateway 10.0.0.1 for 42 s: silent"],
        ),
        (
            "a switch died under three hundred hosts",
            vec![many(&[is_silent, unreachable], 42.0)],
            &[
                "gateway 10.0.0.1 has been down for 42 s: reported by all 300 hosts that probe it (silent)",
                "gateway 10.0.0.2 has been down for 42 s: reported by all 300 hosts that probe it (destination unreachable)",
                "all 100 hosts of cluster rack-0, all 100 hosts of cluster rack-1, all 100 hosts of cluster rack-2 \
                 have had no storage connectivity for 42 s: 2 of 2 gateways down (1 destination unreachable, 1 silent)",
            ],
        ),
        (
            "hosts that don't share a cluster, at about one time, and one long before",
            vec![
                many(&[answers], 9.0),
                (0..8)
                    .flat_map(|n| node(&format!("a{n}"), "x", &[is_silent], 40.0 + f64::from(n)))
                    .collect(),
                node("b", "x", &[answers], 9.0),
                node("c", "rack-1", &[unreachable], 7200.0),
            ],
            &[
                "a0, a1, a2, a3, a4 and 3 more have had no storage connectivity for up to 47 s: 1 of 1 gateways down (silent)",
                "c has had no storage connectivity for 2 h: 1 of 1 gateways down (destination unreachable)",
            ],
        ),
        (
            "many at many times",
            vec![
                node("z", "x", &[answers], 9.0),
                (1..9)
                    .flat_map(|n| node(&format!("a{n}"), "x", &[is_silent], 600.0 * f64::from(n)))
                    .collect(),
            ],
            &[
                "a1 has had no storage connectivity for 10 min: 1 of 1 gateways down (silent)",
                "a2 has had no storage connectivity for 20 min: 1 of 1 gateways down (silent)",
                "a3, a4, a5, a6, a7 and 1 more have had no storage connectivity for up to 80 min: 1 of 1 gateways down (silent)",
            ],
        ),
        (
            "a pipeline without heartbeat",
            vec![vec![storage("a", 1, 1.0, 91.0).with("interval", "")]],
            &["a has not reported for 91 s"],
        ),
        (
            "a router that serves as a witness",
            vec![seen("router", answers)],
            &["1 host at 2026-03-01 03:00:00 UTC: no problems"],
        ),
    ];
    for (case, states, expected) in cases {
        let matching = problem_lines(&Rows {
            states: states.concat(),
            ..Rows::default()
        });
        assert_eq!(matching, expected, "{case}");
    }

    // A silent host may be dead, or only its agent may be.
    let states = [
        silent("a", 12.0),
        silent("b", 12.0),
        seen("b", is_silent),
        silent("c", 12.0),
        seen("c", answers),
    ];
    let lines = problem_lines(&Rows {
        states: states.concat(),
        dead: &["b"],
        ..Rows::default()
    });
    let expected = [
        "b has been down or isolated for 12 s: no reply to pings from ctl",
        "a, c have not reported for 12 s: still replies to pings from ctl (1)",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn mixed_fleet_renders_at_80_columns() {
    let (states, paths) = mixed_fleet();
    assert_eq!(
        table(&states, &paths, 80),
        "\
node-2 has had no storage connectivity for 0.2 s: 1 of 1 gateways down (local
  link, address or route is missing)
node-3 has not reported for 12 s
storage state of node-4 has been unknown for 0.3 s: no permission for ICMP:
  grant CAP_NET_RAW or widen net.ipv4.ping_group_range
node-5 has been unable to reach gateway 10.0.0.10 for 0.4 s: silent
node-5 has been unable to reach gateway 10.0.0.9 for 0.4 s: code 17
no readings from node-5 have arrived via udp://192.168.0.6:4953 for 4 min

5 hosts at 2026-03-01 03:00:00 UTC

HOST    STORAGE    FOR      LAST SEEN    CLUSTER
node-2  LOST       0.2 s    0.2 s ago    prod
  fd00::1    100 %         -  local link, address or route is missing
node-3  unknown    12 s     12 s ago     prod
  ? no heartbeat for 12 s
  10.0.0.9       -         -  stale, 12 s ago: answers
node-4  unknown    0.3 s    0.3 s ago    prod
  ! storage_connectivity: no permission for ICMP: grant CAP_NET_RAW or widen
    net.ipv4.ping_group_range
node-5  reachable  0.4 s    0.4 s ago    prod
  10.0.0.9       -         -  code 17
  10.0.0.10      -         -  silent
  via udp://10.1.0.6:4953 0.4 s, udp://192.168.0.6:4953 stale 4 min
node-1  reachable  0.4 s    0.4 s ago    prod
  10.0.0.9     0 %     13 ms  answers
  10.0.0.10   25 %   0.41 ms  answers
  via udp://10.1.0.6:4953 0.5 s, udp://192.168.0.6:4953 0.4 s
"
    );
}

#[test]
fn long_names_get_their_own_line_and_are_not_truncated() {
    let host = "compute-0017.rack-12.row-b.datacentre-north.cloud.example.internal";
    let gateway_name = "storage-gateway-0002.storage.datacentre-north.cloud.example.internal";
    let states = [
        heartbeat(host, 2, 0.4),
        storage(host, 1, 1.0, 0.4).with("cluster", "a-cluster-tag-that-is-longer-than-the-room"),
        gateway(host, gateway_name, 3, 7.0, 0.4),
    ];
    assert_eq!(
        table(&states, &[path(host, "a", 0.0)], 80),
        "\
compute-0017.rack-12.row-b.datacentre-north.cloud.example.internal has been
  unable to reach gateway
  storage-gateway-0002.storage.datacentre-north.cloud.example.internal for 0.4
  s: answers only through another network

1 host at 2026-03-01 03:00:00 UTC

HOST                                 STORAGE    FOR      LAST SEEN    CLUSTER
compute-0017.rack-12.row-b.datacentre-north.cloud.example.internal
                                     reachable  0.4 s    0.4 s ago    a-cluster…
  storage-gateway-0002.storage.datacentre-north.cloud.example.internal
                                               -         -  answers only through
                                                            another network
  via a 0.0 s
"
    );
    assert!(
        table(&states, &[], 120).contains(&format!("\n{host}  reachable")),
        "the name fits at 120 columns"
    );
}

#[test]
fn an_empty_fleet_shows_troubleshooting_advice() {
    let text = table(&[], &[], 80);
    assert!(text.starts_with("No host has reported yet. Check that ceilometer-polling-ha runs"));
    assert!(text.contains("telemetry_secret"));
}

#[test]
fn colour_is_optional_and_does_not_change_the_text() {
    let (states, paths) = mixed_fleet();
    let fleet = view(&states, &paths);
    let plain = render_status(
        &fleet,
        &[],
        &TableOptions {
            width: 80,
            colour: false,
        },
    );
    let coloured = render_status(
        &fleet,
        &[],
        &TableOptions {
            width: 80,
            colour: true,
        },
    );
    assert!(!plain.contains('\u{1b}'));
    assert!(coloured.contains("\u{1b}[31mLOST     \u{1b}[0m"));
    let mut stripped = coloured;
    for code in ["\u{1b}[31m", "\u{1b}[32m", "\u{1b}[33m", "\u{1b}[0m"] {
        stripped = stripped.replace(code, "");
    }
    let without_trailing_blanks: Vec<_> = stripped.lines().map(str::trim_end).collect();
    assert_eq!(without_trailing_blanks, plain.lines().collect::<Vec<_>>());
}

#[test]
fn control_characters_in_received_readings_are_replaced() {
    let evil = "no\u{1b}]0;pwn\u{7}de\u{9b}2J\n\u{202e}1";
    let states = [
        heartbeat(evil, 2, 0.4).with("version", "\u{1b}[2J"),
        storage(evil, 1, 1.0, 0.4).with("cluster", "\u{1b}[31mprod"),
        gateway(evil, "10.0.0.1\r\u{1b}[A", 3, 0.0, 0.4),
        failed(evil, "p\u{8}\u{8}", 4, 99.0, 0.4)
            .with("reason", "\u{1b}c")
            .with("detail", "\u{85}"),
    ];
    let fleet = view(&states, &[path(evil, "udp\u{1}", 0.4)]);
    let json = serde_json::to_string(&fleet).unwrap();
    let text = render_status(
        &fleet,
        &[],
        &TableOptions {
            width: 80,
            colour: false,
        },
    );
    for shown in [json, text.replace('\n', "")] {
        let is_unsafe = |c: char| c.is_control() || c == '\u{202e}';
        assert!(!shown.contains(is_unsafe), "{shown:?}");
        assert!(
            !shown.contains("\\u00"),
            "JSON hides none behind an escape: {shown}"
        );
    }
    let (_, hosts) = text.split_once("\nHOST ").unwrap();
    let named = hosts.lines().filter(|line| line.contains("]0;pwn"));
    assert_eq!(named.count(), 1, "one line a host");
}

/// Each case has readings of `node-1` and the expected verdict, or the reason why it is unknown.
#[test]
fn storage_verdict_requires_a_valid_current_reading() {
    use UnknownReason::*;
    let beat = || heartbeat("node-1", 50, 0.4);
    let reported = |seconds| vec![beat(), storage("node-1", 20, 0.0, seconds)];
    let failing = |seq, age| {
        let failure =
            failed("node-1", "storage_connectivity", seq, 8.0, age).with("detail", "3 of 4");
        vec![beat(), storage("node-1", 20, 0.0, 0.4), failure]
    };
    let probe_failed = "the probe failed: not all probes could be sent (3 of 4)";
    let earlier = EPOCH - 1;
    type Expected<'a> = Result<StorageState, (UnknownReason, &'a str)>;
    let cases: Vec<(&str, Vec<StateRow>, Expected<'_>)> = vec![
        (
            "reachable",
            vec![beat(), storage("node-1", 20, 1.0, 0.4)],
            Ok(StorageState::Reachable),
        ),
        ("lost", reported(0.4), Ok(StorageState::Lost)),
        ("at the age limit", reported(3.0), Ok(StorageState::Lost)),
        (
            "too old",
            reported(3.2),
            Err((Stale, "the last reading is 3.2 s old")),
        ),
        (
            "no reading",
            vec![beat()],
            Err((NoReading, "no storage reading received")),
        ),
        (
            "the host is silent",
            vec![
                heartbeat("node-1", 50, 12.0),
                storage("node-1", 49, 0.0, 10.0).with("interval", "30"),
            ],
            Err((Silent, "no heartbeat for 12 s")),
        ),
        (
            "a heartbeat that was taken out of the pipeline",
            vec![
                heartbeat("node-1", 50, 12.0),
                storage("node-1", 99, 0.0, 0.4),
            ],
            Ok(StorageState::Lost),
        ),
        (
            "a reading with an interval of a day is valid for three minutes",
            vec![storage("node-1", 1, 1.0, 181.0).with("interval", "86400")],
            Err((Stale, "the last reading is 3 min old")),
        ),
        (
            "a newer failure",
            failing(21, 0.2),
            Err((ProbeFailed, probe_failed)),
        ),
        ("an older failure", failing(19, 0.6), Ok(StorageState::Lost)),
        (
            "a newer failure, but stale",
            failing(21, 3.5),
            Ok(StorageState::Lost),
        ),
        (
            "a failure of an earlier epoch",
            vec![
                beat(),
                storage("node-1", 1, 0.0, 0.4),
                failed("node-1", "storage_connectivity", 99, 8.0, 0.6).of_epoch(earlier),
            ],
            Ok(StorageState::Lost),
        ),
        (
            "a failure of another pollster",
            vec![
                beat(),
                storage("node-1", 20, 0.0, 0.4),
                failed("node-1", "other", 21, 8.0, 0.4),
            ],
            Ok(StorageState::Lost),
        ),
        (
            "a reading of an earlier epoch",
            vec![beat(), storage("node-1", 99, 0.0, 0.8).of_epoch(earlier)],
            Err((
                EarlierLife,
                "the last reading is from before the agent's restart",
            )),
        ),
        (
            "restarted, no heartbeat yet",
            vec![
                heartbeat("node-1", 99, 40.0).of_epoch(earlier),
                storage("node-1", 1, 0.0, 0.1),
            ],
            Ok(StorageState::Lost),
        ),
        (
            "a pipeline without heartbeat",
            vec![storage("node-1", 1, 0.0, 89.0).with("interval", "")],
            Ok(StorageState::Lost),
        ),
        (
            "the same, too old",
            vec![storage("node-1", 1, 0.0, 91.0).with("interval", "")],
            Err((Stale, "the last reading is 91 s old")),
        ),
        (
            "neither 0 nor 1",
            vec![beat(), storage("node-1", 20, 0.5, 0.4)],
            Err((StrangeValue, "the last reading is 5e-1, neither 0 nor 1")),
        ),
        (
            "from the future",
            reported(-600.0),
            Err((
                ClockWentBack,
                "the last reading is 10 min in the future: the database clock moved backwards",
            )),
        ),
        (
            "another host's",
            vec![
                beat(),
                StateRow {
                    observer: "node-1".into(),
                    ..storage("node-2", 20, 0.0, 0.4)
                },
            ],
            Err((NoReading, "no storage reading received")),
        ),
    ];
    for (case, states, expected) in cases {
        let storage = only_host(&states).storage;
        let verdict = match (&storage.reason, &storage.words) {
            (Some(reason), Some(words)) if storage.verdict == StorageState::Unknown => {
                Err((*reason, words.as_str()))
            }
            _ => Ok(storage.verdict),
        };
        assert_eq!(verdict, expected, "{case}");
    }
}

#[test]
fn gateway_without_a_valid_status_is_marked_stale_and_not_counted_as_answering() {
    let beat = || heartbeat("node-1", 50, 0.4);
    let seen = |age| gateway("node-1", "fd00::1", 20, 0.0, age);
    let failure = |seq| failed("node-1", "storage_gateway/fd00::1", seq, 8.0, 0.2);
    for (case, states, stale, failures) in [
        ("it answers", vec![beat(), seen(0.4)], false, 0),
        ("no longer probed", vec![beat(), seen(300.0)], true, 0),
        (
            "of an earlier epoch",
            vec![beat(), seen(0.8).of_epoch(EPOCH - 1)],
            true,
            0,
        ),
        (
            "could not be probed since",
            vec![beat(), seen(1.4), failure(21)],
            true,
            1,
        ),
        (
            "could be probed again",
            vec![beat(), seen(0.1), failure(19)],
            false,
            0,
        ),
    ] {
        let host = only_host(&states);
        let gateway = &host.gateways[0];
        assert_eq!(gateway.address, "fd00::1", "{case}");
        assert_eq!((gateway.stale, gateway.answers), (stale, !stale), "{case}");
        assert_eq!(host.failures.len(), failures, "{case}");
    }
}

#[test]
fn gateway_removed_from_the_configuration_disappears_after_a_minute() {
    let storage = || storage("node-1", 90, 1.0, 0.4);
    let seen = |age| gateway("node-1", "fd00::1", 20, 0.0, age);
    let failure = failed("node-1", "storage_gateway/fd00::1", 91, 8.0, 0.2);
    for (states, shown) in [
        (vec![storage(), seen(59.0)], 1),
        (vec![storage(), seen(61.0)], 0),
        (vec![storage(), seen(61.0), failure], 1),
    ] {
        assert_eq!(only_host(&states).gateways.len(), shown, "{states:?}");
    }
}

#[test]
fn host_cluster_comes_from_the_newest_tagged_reading() {
    let retagged = heartbeat("node-1", 10, 0.4).with("cluster", "new");
    let states = [
        retagged,
        storage("node-1", 9, 1.0, 0.4),
        heartbeat("node-2", 11, 0.4),
    ];
    let clusters: Vec<_> = view(&states, &[])
        .hosts
        .into_iter()
        .map(|host| (host.host, host.cluster))
        .collect();
    assert_eq!(
        clusters,
        [
            ("node-2".to_owned(), None),
            ("node-1".to_owned(), Some("new".to_owned()))
        ]
    );
}

#[test]
fn unknown_codes_from_a_newer_agent_are_shown_by_number() {
    let host = only_host(&[
        heartbeat("node-1", 50, 0.4),
        gateway("node-1", "10.0.0.1", 20, 99.0, 0.4),
        gateway("node-1", "10.0.0.2", 20, 0.5, 0.4),
        failed("node-1", "a", 21, 98.0, 0.4).with("reason", "moon_phase"),
        failed("node-1", "b", 21, 0.5, 0.4),
        failed("node-1", "c", 21, 8.0, 0.4).with("reason", "ignored"),
    ]);
    let gateways: Vec<_> = host
        .gateways
        .iter()
        .flat_map(|gateway| &gateway.status)
        .collect();
    let failures: Vec<_> = host
        .failures
        .iter()
        .map(|failure| &failure.reason)
        .collect();
    let shown: Vec<_> = gateways
        .into_iter()
        .chain(failures)
        .map(|code| (code.code, code.name.as_deref(), code.words.as_str()))
        .collect();
    assert_eq!(
        shown,
        [
            (Some(99), None, "code 99"),
            (None, None, "code 5e-1"),
            (Some(98), Some("moon_phase"), "code 98, moon_phase"),
            (None, None, "code 5e-1"),
            (
                Some(8),
                Some("probes_not_sent"),
                "not all probes could be sent"
            ),
        ]
    );
}

#[test]
fn host_is_silent_only_if_its_collector_was_receiving() {
    let silent = Some(UnknownReason::Silent);
    let unproven = Some(UnknownReason::CollectorSilent);
    let deaf = Some(UnknownReason::CollectorDeaf);
    for (collector, beat, expected) in [
        (Some([0.5, 600.0, 0.5]), 1.0, None),
        (Some([0.5, 600.0, 0.5]), 10.0, silent),
        (None, 10.0, silent),
        // The host does not count as silent if the collector started listening too late, or if the collector received
        // nothing from other hosts either.
        (Some([0.5, 2.0, 0.5]), 10.0, deaf),
        (Some([0.5, 600.0, 9.5]), 10.0, deaf),
        (Some([0.5, 600.0, 7.0]), 10.0, deaf),
        (Some([0.5, 600.0, 6.9]), 10.0, silent),
        (Some([6.0, 600.0, 6.0]), 10.0, unproven),
        (Some([6.0, 600.0, 6.0]), 1.0, unproven),
        // The database's clock was set back. The collector's timestamps are in the future until its next heartbeat.
        (Some([-6.0, 600.0, -6.0]), 1.0, None),
    ] {
        let fleet = shown(&Rows {
            states: vec![heartbeat("n", 2, beat), storage("n", 1, 1.0, beat)],
            collector,
            ..Rows::default()
        });
        let reason = fleet.hosts[0].storage.reason;
        assert_eq!(reason, expected, "{collector:?} {beat}");
        let trouble = reason.filter(|reason| reason.is_of_collector());
        let reported = fleet
            .collectors
            .first()
            .and_then(|collector| collector.trouble);
        assert_eq!(reported, trouble);
        let table = render_status(
            &fleet,
            &[],
            &TableOptions {
                width: 80,
                colour: false,
            },
        );
        assert_eq!(
            table.starts_with("collector c:1"),
            trouble.is_some(),
            "{table}"
        );
    }
}

#[test]
fn status_json_format_is_stable() {
    let states = [
        heartbeat("node-1", 12, 0.5),
        storage("node-1", 10, 1.0, 2.5),
        failed("node-1", "storage_connectivity", 11, 1.0, 0.5),
        gateway("node-1", "10.0.0.9", 7, 1.0, 2.5),
        row(
            "node-1",
            &meters::GATEWAY_LOSS_RATIO,
            "10.0.0.9",
            8,
            1.0,
            2.5,
        ),
        libvirt("node-1", 20, 1.0),
        instance("node-1", "a", 30, 1.0, "booted"),
        instance("node-1", "b", 31, 3.0, "ioerror").with("project", "p1"),
        instance("node-1", "c", 15, 5.0, "user"),
        round("node-1", 33, 3.0, 0.5),
    ];
    let networks = [("management", 0.0)];
    let mut states = [
        &states[..],
        &external_probe("controller-1", "node-1", 5, 0.5, &networks),
    ]
    .concat();
    for row in states.iter_mut().filter(|row| row.resource_id == "c") {
        row.confirmed_at = Some(ago(30.5));
    }
    for row in states.iter_mut().filter(|row| row.seq == 10) {
        row.since = Some(ago(62.5));
    }
    let fleet = shown(&Rows {
        states,
        paths: vec![path("node-1", "udp://192.168.0.6:4953", 0.5)],
        rounds: vec![("node-1".to_owned(), 29, 2, ago(30.5))],
        observers: vec![("node-1".to_owned(), 2.0, None)],
        collector: Some([0.5, 600.0, 0.5]),
        dead: &[],
    });
    let mut expected = serde_json::json!({
        "now": "2026-03-01T03:00:00.000000",
        "problems": [{
            "code": "storage_unknown",
            "kind": "storage_unknown",
            "urgent": false,
            "host": "node-1",
            "cluster": "prod",
            "subject": null,
            "since": "2026-03-01T02:59:59.500000",
            "words": "storage state of node-1 has been unknown for 0.5 s: no permission \
                      for ICMP: grant CAP_NET_RAW or widen net.ipv4.ping_group_range",
            "evidence": "no permission for ICMP: grant CAP_NET_RAW or widen \
                         net.ipv4.ping_group_range",
        }, {
            "code": "gateway_lost",
            "kind": "gateway_lost",
            "urgent": false,
            "host": "node-1",
            "cluster": "prod",
            "subject": "10.0.0.9",
            "since": "2026-03-01T02:59:57.500000",
            "words": "node-1 has been unable to reach gateway 10.0.0.9 for 2.5 s: silent",
            "evidence": "silent",
        }, {
            "code": "instance_trouble",
            "kind": "instance_trouble",
            "urgent": false,
            "host": "node-1",
            "cluster": "prod",
            "subject": "I/O errors",
            "since": "2026-03-01T02:59:59.600000",
            "words": "node-1 has had failed instances for 0.4 s (I/O errors): web-b",
            "evidence": "web-b",
        }],
        "hosts": [{
            "host": "node-1",
            "cluster": "prod",
            "hypervisor": {
                "value": 1.0,
                "age_seconds": 0.4,
                "held_seconds": 0.4,
                "stale": false,
                "answers": true,
            },
            "instances": {
                "there": 2,
                "by_state": { "paused": 1, "running": 1 },
                "troubled": [{
                    "uuid": "b",
                    "name": "web-b",
                    "project": "p1",
                    "state": { "code": 3, "name": "paused", "words": "paused" },
                    "reason": "ioerror",
                    "trouble": "io_error",
                    "age_seconds": 0.4,
                    "held_seconds": 0.4,
                    "confirmed_age_seconds": null,
                }],
                "unconfirmed": [{
                    "uuid": "c",
                    "name": "web-c",
                    "project": null,
                    "state": { "code": 5, "name": "shutoff", "words": "shutoff" },
                    "reason": "user",
                    "trouble": null,
                    "age_seconds": 0.4,
                    "held_seconds": 0.4,
                    "confirmed_age_seconds": 30.5,
                }],
                "round": { "instances": 3, "missing_readings": 1 },
                "complete_round": { "instances": 2, "age_seconds": 30.5 },
                "age_seconds": 0.5,
                "stale": false,
            },
            "outside": [{
                "observer": "controller-1",
                "answers": true,
                "age_seconds": 0.5,
                "stale": false,
                "networks": [{
                    "network": "management",
                    "address": "10.1.0.7",
                    "status": { "code": 0, "name": "answered", "words": "answers" },
                    "age_seconds": 0.5,
                    "held_seconds": 0.5,
                    "stale": false,
                    "answers": true,
                }],
            }],
            "storage": {
                "verdict": "unknown",
                "reason": "probe_failed",
                "words": "the probe failed: no permission for ICMP: grant CAP_NET_RAW or widen \
                          net.ipv4.ping_group_range",
                "value": 1.0,
                "age_seconds": 2.5,
                "held_seconds": 62.5,
                "rounds": 3,
                "verdict_seconds": 0.5,
            },
            "conflict": null,
            "clock_behind_seconds": 2.0,
            "quality": "shared_secret",
            "heard_seconds": 0.5,
            "heartbeat": {
                "epoch": EPOCH,
                "seq": 12,
                "age_seconds": 0.5,
                "interval_seconds": 1.0,
                "version": "0.1.0",
                "fresh": true,
                "silent": false,
                "earlier_life": false,
            },
            "gateways": [{
                "address": "10.0.0.9",
                "probed": null,
                "status": { "code": 1, "name": "silent", "words": "silent" },
                "loss_ratio": 1.0,
                "rtt_us": null,
                "age_seconds": 2.5,
                "held_seconds": 2.5,
                "stale": false,
                "answers": false,
            }],
            "failures": [{
                "pollster": "storage_connectivity",
                "reason": {
                    "code": 1,
                    "name": "no_permission",
                    "words": "no permission for ICMP: grant CAP_NET_RAW or widen \
                              net.ipv4.ping_group_range",
                },
                "detail": null,
                "age_seconds": 0.5,
                "held_seconds": 0.5,
            }],
            "paths": [{ "path": "udp://192.168.0.6:4953", "age_seconds": 0.5, "fresh": true }],
        }],
        "observers": [{
            "observer": "controller-1",
            "is_host": false,
            "hosts_answering": 1,
            "hosts_silent": 0,
            "hosts_unknown": 0,
            "age_seconds": 0.5,
            "stale": false,
            "conflict": null,
            "clock_behind_seconds": 0.0,
            "heartbeat": null,
            "failures": [],
            "outside": [],
            "paths": [],
        }],
        "instances": [
            {
                "uuid": "a",
                "name": "web-a",
                "project": null,
                "host": "node-1",
                "place": "there",
                "two_hosts": false,
                "state": { "code": 1, "name": "running", "words": "running" },
                "age_seconds": 0.4,
                "confirmed_age_seconds": null,
            },
            {
                "uuid": "b",
                "name": "web-b",
                "project": "p1",
                "host": "node-1",
                "place": "there",
                "two_hosts": false,
                "state": { "code": 3, "name": "paused", "words": "paused" },
                "age_seconds": 0.4,
                "confirmed_age_seconds": null,
            },
            {
                "uuid": "c",
                "name": "web-c",
                "project": null,
                "host": "node-1",
                "place": "unconfirmed",
                "two_hosts": false,
                "state": { "code": 5, "name": "shutoff", "words": "shutoff" },
                "age_seconds": 0.4,
                "confirmed_age_seconds": 30.5,
            },
        ],
        "collectors": [{
            "collector": "c:1",
            "age_seconds": 0.5,
            "heard_seconds": 0.5,
            "hosts": 1,
            "lag_seconds": 0.0,
            "refused": {},
            "unknown_hosts": 0,
            "trouble": null,
        }],
    });
    let details = serde_json::json!({
        "liveness": "up",
        "since": null,
        "unusable": null,
        "ignores_pings": false,
        "announced": null,
        "excused": false,
        "maintenance": null,
        "boot_id": null,
        "system_uuid": null,
        "addresses": [],
        "aliases": [],
        "ambiguous_names": [],
        "storage_network_paths": [],
        "mtu_failures": [],
        "disks": {},
        "lost_storage": [],
        "affected_instances": [],
        "possibly_affected": [],
    });
    expected["host_details"] = serde_json::json!({ "controller-1": details, "node-1": details });
    // The observer sends no heartbeat.
    expected["host_details"]["controller-1"]["liveness"] = "unknown".into();
    assert_eq!(serde_json::to_value(&fleet).unwrap(), expected);
}

/// A pipeline source may have a longer interval than the heartbeat's source.
#[test]
fn reading_expiry_depends_on_the_interval_declared_in_the_reading() {
    for (interval, age_seconds, expected) in [
        ("30", 89.0, StorageState::Lost),
        ("30", 91.0, StorageState::Unknown),
        ("1", 4.0, StorageState::Unknown),
    ] {
        let reading = storage("n", 1, 0.0, age_seconds).with("interval", interval);
        let states = [reading, heartbeat("n", 2, 0.5)];
        let verdict = view(&states, &[]).hosts[0].storage.verdict;
        assert_eq!(verdict, expected, "{interval} {age_seconds}");
    }
}

/// A fleet with one host for each combination of instance faults and external probe results.
fn fleet_with_instances_and_probes() -> Vec<StateRow> {
    let both = |code| [("management", code), ("storage", code)];
    let healthy = |host: &str| vec![heartbeat(host, 90, 0.4), storage(host, 91, 1.0, 0.4)];
    let probe_from = external_probe;
    let external_probe =
        |host: &str, seq, networks: &[(&str, f64)]| probe_from("ctl-1", host, seq, 0.6, networks);
    let mut states = Vec::new();
    // A healthy host. One of its two observers, `ctl-2`, gets replies from too few other hosts (witnesses) to rule out
    // a local fault.
    states.extend(healthy("node-1"));
    states.extend([
        instance("node-1", "a", 1, 1.0, "booted"),
        instance("node-1", "b", 2, 5.0, "user"),
    ]);
    states.extend([
        instance("node-1", "c", 3, 1.0, "booted"),
        round("node-1", 4, 3.0, 20.0),
    ]);
    states.extend(external_probe("node-1", 10, &both(0.0)));
    states.extend(probe_from("ctl-2", "node-1", 10, 0.5, &both(0.0)));
    // Dead: the agent is silent and external probes fail.
    states.extend([
        heartbeat("node-2", 9, 12.0),
        storage("node-2", 10, 1.0, 12.0),
    ]);
    states.extend([
        instance("node-2", "d", 1, 1.0, "booted"),
        round("node-2", 2, 1.0, 40.0),
    ]);
    states.extend(external_probe("node-2", 20, &both(1.0)));
    states.extend(probe_from("ctl-2", "node-2", 2, 8.0, &both(0.0)));
    states.push(failed("ctl-2", "host_network/management", 40, 24.0, 0.5).with("interval", "1"));
    // Only the agent is silent; external probes succeed.
    states.extend([
        heartbeat("node-3", 9, 50.0),
        storage("node-3", 10, 1.0, 50.0),
    ]);
    states.extend(external_probe("node-3", 30, &both(0.0)));
    // Faulty instances, and one unreachable network.
    states.extend(healthy("node-4"));
    states.extend([
        instance("node-4", "e", 1, 3.0, "ioerror"),
        instance("node-4", "f", 9, 6.0, "panicked"),
    ]);
    states.extend([
        round("node-4", 3, 2.0, 20.0),
        instance("node-4", "old", 0, 1.0, "booted"),
    ]);
    states.extend(external_probe(
        "node-4",
        40,
        &[("management", 0.0), ("storage", 2.0)],
    ));
    // libvirt hangs.
    states.extend(healthy("node-5"));
    states.extend([
        instance("node-5", "g", 1, 1.0, "booted"),
        round("node-5", 2, 1.0, 45.0),
    ]);
    states.extend([
        libvirt("node-5", 70, 0.0),
        failed("node-5", "instance.round", 71, 16.0, 0.4),
    ]);
    // This host has never reported. It may be a router that is probed only as a witness, or a host whose agent was
    // never started.
    states.extend(external_probe("router", 50, &[("management", 0.0)]));
    states
}

#[test]
fn instances_and_external_probes_render_at_80_columns() {
    let fleet = shown(&Rows {
        states: fleet_with_instances_and_probes(),
        paths: vec![path("ctl-1", "udp://10.1.0.6:4953", 0.6)],
        dead: &["node-2"],
        ..Rows::default()
    });
    let options = TableOptions {
        width: 80,
        colour: false,
    };
    assert_eq!(
        render_status(&fleet, &[], &options),
        "\
node-2 has been down or isolated for 12 s: no reply to pings from ctl-1
node-3 has not reported for 50 s: still replies to pings from ctl-1
libvirt on node-5 has not responded for 0.4 s
node-4 has had failed instances for 0.4 s (I/O errors): web-e
node-4 has had failed instances for 0.4 s (crashed): web-f
node-4 has been unreachable on network storage for 0.6 s: probed from ctl-1
ctl-2 has been unable to poll host_network/management for 0.5 s: too few hosts
  on this network answer to rule out a local fault

6 hosts at 2026-03-01 03:00:00 UTC

HOST    STORAGE    FOR      LAST SEEN    CLUSTER
node-2  unknown    12 s     12 s ago     prod
  ? no heartbeat for 12 s
  probe from ctl-1 0.6 s: unreachable: management silent, storage silent
  probe from ctl-2, stale, 8.0 s ago: management answers, storage answers
  instances 1, stale, 40 s ago: 1 running
node-3  unknown    50 s     50 s ago     prod
  ? no heartbeat for 50 s
  reachable from ctl-1 0.6 s
node-5  reachable  0.4 s    0.4 s ago    prod
  ! libvirt is not responding: instances cannot be polled
  instances 1, stale, 45 s ago: 1 running
node-4  reachable  0.4 s    0.4 s ago    prod
  probe from ctl-1 0.6 s: management answers, storage destination unreachable
  ! instance web-e (e): I/O errors
  ! instance web-f (f): crashed
  instances 2: 1 crashed, 1 paused; 1 of the last poll's 2 readings missing, 1
            not confirmed
router  unknown    -        -            -
  ? external probes only: no agent has reported from this host
  reachable from ctl-1 0.6 s
node-1  reachable  0.4 s    0.4 s ago    prod
  instances 3: 2 running, 1 shutoff
  reachable from ctl-1 0.6 s, ctl-2 0.5 s

observer ctl-2 0.5 s, 2 hosts: 1 reachable, 1 unknown
  ! host_network/management: too few hosts on this network answer to rule out a
    local fault
observer ctl-1 0.6 s, 5 hosts: 4 reachable, 1 unreachable
  via udp://10.1.0.6:4953 0.6 s
"
    );
}

#[test]
fn failed_instance_poll_marks_instances_stale_not_absent() {
    let healthy = || vec![heartbeat("n", 50, 0.4), storage("n", 51, 1.0, 0.4)];
    let reported = |age| {
        let mut rows = healthy();
        rows.extend([
            instance("n", "a", 8, 1.0, "booted"),
            round("n", 9, 1.0, age),
        ]);
        rows
    };
    let and = |mut rows: Vec<StateRow>, row: StateRow| {
        rows.push(row);
        rows
    };
    let failing = |seq| failed("n", "instance.round", seq, 16.0, 0.4);
    type Case<'a> = (&'a str, Vec<StateRow>, Option<(usize, bool)>, usize);
    let cases: Vec<Case<'_>> = vec![
        ("seen", reported(20.0), Some((1, false)), 0),
        ("no recent poll", reported(91.0), Some((1, true)), 0),
        (
            "libvirt hangs",
            and(reported(20.0), failing(60)),
            Some((1, true)),
            1,
        ),
        (
            "it hung before",
            and(reported(20.0), failing(5)),
            Some((1, false)),
            0,
        ),
        (
            "the agent restarted",
            and(reported(20.0), heartbeat("n", 1, 0.1).of_epoch(EPOCH + 1)),
            Some((1, true)),
            0,
        ),
        (
            "there are none",
            and(healthy(), round("n", 9, 0.0, 0.4)),
            Some((0, false)),
            0,
        ),
        ("never polled", healthy(), None, 0),
        ("every poll failed", and(healthy(), failing(60)), None, 1),
    ];
    for (case, states, expected, failures) in cases {
        let host = only_host(&states);
        let instances = host.instances.as_ref();
        let shown = instances.map(|instances| (instances.there, instances.stale));
        assert_eq!(shown, expected, "{case}");
        assert_eq!(host.failures.len(), failures, "{case}");
    }
}

#[test]
fn libvirt_is_reported_down_only_on_a_fresh_reading() {
    let failing = failed("n", "hypervisor.connectivity", 61, 13.0, 0.4);
    for (case, rows, stale, answers, problem) in [
        ("answers", vec![libvirt("n", 60, 1.0)], false, true, false),
        ("hangs", vec![libvirt("n", 60, 0.0)], false, false, true),
        (
            "hung before a restart",
            vec![libvirt("n", 60, 0.0).of_epoch(EPOCH - 1)],
            true,
            false,
            false,
        ),
        (
            "permission denied",
            vec![libvirt("n", 60, 1.0), failing],
            true,
            false,
            true,
        ),
    ] {
        let healthy = vec![heartbeat("n", 50, 0.4), storage("n", 51, 1.0, 0.4)];
        let fleet = view(&[rows, healthy].concat(), &[]);
        let hypervisor = fleet.hosts[0].hypervisor.as_ref().unwrap();
        let has_problem = !fleet.problems.is_empty();
        let shown = (hypervisor.stale, hypervisor.answers, has_problem);
        assert_eq!(shown, (stale, answers, problem), "{case}");
    }
}

/// The limit is needed because all instances of a host pause at once when the host loses its storage.
#[test]
fn table_lists_at_most_ten_faulty_instances_per_host() {
    for (number, listed, more) in [(10, 10, None), (11, 10, Some(1)), (500, 10, Some(490))] {
        let uuids: Vec<String> = (0..number).map(|n| format!("{n:03}")).collect();
        let mut states: Vec<_> = (1..)
            .zip(&uuids)
            .map(|(seq, uuid)| instance("n", uuid, seq, 3.0, "ioerror"))
            .collect();
        states.push(round(
            "n",
            number + 1,
            f64::from(u32::try_from(number).unwrap()),
            0.4,
        ));
        let text = table(&states, &[], 80);
        assert_eq!(text.matches("  ! instance ").count(), listed);
        let rest = more.map(|more| format!("  ! and {more} more instances, see --format json\n"));
        assert_eq!(text.contains("more instances"), rest.is_some());
        assert!(rest.is_none_or(|rest| text.contains(&rest)), "{text}");
        let fleet = view(&states, &[]);
        let all = fleet.hosts[0].instances.as_ref().unwrap();
        assert_eq!(all.troubled.len(), usize::try_from(number).unwrap());
    }
}

/// Each case lists the expected hosts and the expected observers.
#[test]
fn agent_that_only_probes_other_hosts_is_listed_as_an_observer() {
    let probes = || external_probe("ctl", "n", 1, 0.4, &[("net", 0.0)]);
    let and = |rows: Vec<StateRow>| [probes(), rows].concat();
    let no_witness = |pollster: &str| failed("ctl", pollster, 60, 24.0, 0.4);
    let seen = external_probe("other", "ctl", 1, 0.4, &[("net", 0.0)]);
    type Names<'a> = &'a [&'a str];
    let cases: Vec<(&str, Vec<StateRow>, Names<'_>, Names<'_>)> = vec![
        ("it probes a host", probes(), &["n"], &["ctl"]),
        (
            "with a heartbeat",
            and(vec![heartbeat("ctl", 50, 0.4)]),
            &["n"],
            &["ctl"],
        ),
        (
            "another observer probes it",
            and(seen),
            &["n"],
            &["ctl", "other"],
        ),
        (
            "a node of its own",
            and(vec![storage("ctl", 50, 1.0, 0.4)]),
            &["ctl", "n"],
            &["ctl"],
        ),
        (
            "a node that can't probe its storage",
            and(vec![failed("ctl", "storage_connectivity", 50, 1.0, 0.4)]),
            &["ctl", "n"],
            &["ctl"],
        ),
        (
            "a node with instances",
            and(vec![round("ctl", 50, 0.0, 0.4)]),
            &["ctl", "n"],
            &["ctl"],
        ),
        (
            "a node whose external probes fail",
            vec![storage("ctl", 50, 1.0, 0.4), no_witness("host_network/net")],
            &["ctl"],
            &["ctl"],
        ),
        (
            "its probes fail",
            vec![no_witness("host_network/net")],
            &[],
            &["ctl"],
        ),
        (
            "it has no targets",
            vec![no_witness("host.connectivity")],
            &[],
            &["ctl"],
        ),
        (
            "it probes only itself",
            external_probe("ctl", "ctl", 1, 0.4, &[("net", 0.0)]),
            &[],
            &["ctl"],
        ),
        (
            "a heartbeat alone",
            vec![heartbeat("ctl", 50, 0.4)],
            &["ctl"],
            &[],
        ),
    ];
    for (case, states, hosts, observers) in cases {
        let fleet = view(&states, &[]);
        let mut shown: Vec<_> = fleet.hosts.iter().map(|host| host.host.as_str()).collect();
        shown.sort_unstable();
        assert_eq!(shown, hosts, "{case}");
        let shown: Vec<_> = fleet
            .observers
            .iter()
            .map(|one| one.observer.as_str())
            .collect();
        assert_eq!(shown, observers, "{case}");
        for host in &fleet.hosts {
            let own = host
                .failures
                .iter()
                .all(|failure| !failure.pollster.starts_with("host"));
            assert!(own, "{case}: an observer's failure is no failure of a host");
        }
        let hosts = fleet.hosts.iter().map(|host| (&host.host, &host.outside));
        let observers = fleet
            .observers
            .iter()
            .map(|one| (&one.observer, &one.outside));
        for (name, outside) in hosts.chain(observers) {
            let itself = outside.iter().any(|view| view.observer == *name);
            assert!(!itself, "{case}: self-probes are ignored");
        }
    }
}

/// Each case lists the probes of host `n` on network `net`, the expected `(stale, answers)`, and the expected number of
/// observer failures.
#[test]
fn observer_failure_makes_its_probe_results_unknown() {
    let lost = |age| external_probe("ctl", "n", 10, age, &[("net", 1.0)]);
    let and = |mut rows: Vec<StateRow>, row: StateRow| {
        rows.push(row);
        rows
    };
    let failing =
        |pollster, seq, age| failed("ctl", pollster, seq, 24.0, age).with("interval", "1");
    type Case<'a> = (&'a str, Vec<StateRow>, (bool, Option<bool>), usize);
    let cases: Vec<Case<'_>> = vec![
        ("no answer", lost(0.4), (false, Some(false)), 0),
        ("too long ago", lost(3.2), (true, None), 0),
        (
            "no witness since",
            and(lost(1.4), failing("host_network/net", 50, 0.4)),
            (true, None),
            1,
        ),
        (
            "a failed poll since",
            and(lost(1.4), failing("host.connectivity", 50, 0.4)),
            (true, None),
            1,
        ),
        (
            "no buffers for it since",
            and(lost(1.4), failing("host_network/n/net", 50, 0.4)),
            (true, None),
            1,
        ),
        (
            "of another network",
            and(lost(1.4), failing("host_network/other", 50, 0.4)),
            (false, Some(false)),
            1,
        ),
        (
            "of another host",
            and(lost(1.4), failing("host_network/m/net", 50, 0.4)),
            (false, Some(false)),
            1,
        ),
        // The failure is from the same poll, so it concerns other hosts on the network. This host had a witness, and
        // its result is valid.
        (
            "in the same round",
            and(lost(0.4), failing("host_network/net", 50, 0.4)),
            (false, Some(false)),
            1,
        ),
        (
            "no witness before",
            and(lost(0.4), failing("host_network/net", 5, 1.4)),
            (false, Some(false)),
            0,
        ),
        (
            "a failed poll before",
            and(lost(0.4), failing("host.connectivity", 5, 1.4)),
            (false, Some(false)),
            0,
        ),
        (
            "an earlier failure for this host",
            and(lost(0.4), failing("host_network/n/net", 5, 1.4)),
            (false, Some(false)),
            0,
        ),
        (
            "of an earlier epoch",
            and(
                lost(0.4),
                probe_reading("ctl", &meters::HOST_CONNECTIVITY, "m", 1, 1.0, 0.1)
                    .of_epoch(EPOCH + 1),
            ),
            (true, None),
            0,
        ),
    ];
    for (case, states, expected, failures) in cases {
        let fleet = view(&states, &[]);
        let host = fleet.hosts.iter().find(|host| host.host == "n").unwrap();
        let seen = &host.outside[0];
        assert_eq!((seen.stale, seen.answers), expected, "{case}");
        assert_eq!(seen.networks[0].stale, expected.0, "{case}");
        assert!(!seen.networks[0].answers, "{case}");
        assert_eq!(
            host.storage.reason,
            Some(UnknownReason::NeverReported),
            "{case}"
        );
        assert_eq!(fleet.observers[0].failures.len(), failures, "{case}");
    }
}

#[test]
fn the_most_urgent_host_comes_first() {
    let silent = |host| vec![heartbeat(host, 9, 12.0), storage(host, 10, 1.0, 12.0)];
    let healthy = |host| vec![heartbeat(host, 9, 0.4), storage(host, 10, 1.0, 0.4)];
    let seen = |host: &str, code| external_probe("ctl", host, 1, 0.4, &[("net", code)]);
    let states = [
        healthy("a-well"),
        seen("b-never-reported", 0.0),
        healthy("c-seen-silent"),
        seen("c-seen-silent", 1.0),
        silent("d-silent"),
        silent("e-dead"),
        seen("e-dead", 1.0),
        vec![heartbeat("f-lost", 9, 0.4), storage("f-lost", 10, 0.0, 0.4)],
    ]
    .concat();
    let fleet = shown(&Rows {
        states,
        dead: &["e-dead"],
        ..Rows::default()
    });
    let order: Vec<_> = fleet.hosts.iter().map(|host| host.host.as_str()).collect();
    let expected = [
        "f-lost",
        "e-dead",
        "d-silent",
        "c-seen-silent",
        "b-never-reported",
        "a-well",
    ];
    assert_eq!(order, expected);
}

/// If two agents use the same host name, all their readings count as unknown, including their probes of other hosts.
/// Probes of that host by other observers stay valid.
#[test]
fn readings_of_a_duplicate_host_name_are_unknown() {
    let fleet = |rival_seconds: Option<f64>| {
        let observer = |name: &str| (name.to_owned(), 0.0, rival_seconds.map(ago));
        let own = vec![
            heartbeat("node-1", 9, 0.4),
            storage("node-1", 10, 0.0, 0.4),
            gateway("node-1", "10.0.0.9", 11, 1.0, 0.4),
            libvirt("node-1", 12, 0.0),
            instance("node-1", "a", 13, 1.0, "booted"),
            round("node-1", 14, 1.0, 0.4),
            storage("node-2", 10, 0.0, 0.4),
        ];
        let probes = [
            external_probe("controller-1", "node-2", 5, 0.4, &[("net", 1.0)]),
            external_probe("controller-2", "node-1", 5, 0.4, &[("net", 1.0)]),
        ];
        shown(&Rows {
            states: [own, probes.concat()].concat(),
            observers: vec![observer("node-1"), observer("controller-1")],
            ..Rows::default()
        })
    };
    let host = |fleet: &FleetView, name: &str| {
        let mut hosts = fleet.hosts.iter();
        hosts.find(|host| host.host == name).unwrap().clone()
    };
    for rival_seconds in [None, Some(60.1)] {
        let fleet = fleet(rival_seconds);
        let one = host(&fleet, "node-1");
        assert_eq!(
            (one.storage.verdict, one.conflict),
            (StorageState::Lost, None)
        );
        assert_eq!(fleet.instances[0].place, Place::There);
        assert_eq!(host(&fleet, "node-2").outside[0].answers, Some(false));
    }

    let fleet = fleet(Some(3.0));
    let one = host(&fleet, "node-1");
    assert_eq!(one.storage.verdict, StorageState::Unknown);
    assert_eq!(one.storage.reason, Some(UnknownReason::IdentityConflict));
    let conflict = one.conflict.clone().unwrap();
    assert_eq!((conflict.epoch, conflict.rival_epoch), (EPOCH, EPOCH - 1));
    assert!(one.gateways[0].stale && one.hypervisor.unwrap().stale);
    assert!(one.instances.unwrap().stale);
    assert_eq!(fleet.instances[0].place, Place::Unknown);
    assert_eq!(
        one.outside[0].answers,
        Some(false),
        "as controller-2 sees it"
    );
    let two = host(&fleet, "node-2");
    assert_eq!(
        two.storage.verdict,
        StorageState::Lost,
        "it has a name of its own"
    );
    assert_eq!((two.outside[0].answers, two.outside[0].stale), (None, true));
    let probers = &fleet.observers;
    assert_eq!(
        probers[0].observer, "controller-1",
        "the one with a problem is first"
    );
    assert!(probers[0].conflict.is_some() && probers[0].hosts_unknown == 1);

    let options = TableOptions {
        width: 80,
        colour: false,
    };
    let table = render_status(&fleet, &[], &options);
    let matching = table
        .lines()
        .filter(|line| line.contains("two agents use this name"));
    assert_eq!(matching.count(), 2, "{table}");
    assert!(table.contains(&format!("{}", EPOCH - 1)), "{table}");
}

/// Each case describes the instance on two hosts as (state, reason, seconds since last seen, seconds in that state).
/// The final flag indicates whether a conflict is expected.
#[test]
fn instance_on_two_hosts_is_a_conflict_unless_migrating() {
    let (running, paused, shutoff) = (1.0, 3.0, 5.0);
    type HostCase<'a> = (f64, &'a str, f64, f64);
    type Case<'a> = (&'a str, [HostCase<'a>; 2], bool);
    let cases: [Case<'_>; 8] = [
        (
            "both run it",
            [
                (running, "booted", 9.0, 900.0),
                (running, "booted", 5.0, 60.0),
            ],
            true,
        ),
        (
            "one is paused and could resume",
            [
                (paused, "ioerror", 9.0, 900.0),
                (running, "booted", 5.0, 60.0),
            ],
            true,
        ),
        (
            "it is about to arrive",
            [
                (running, "booted", 9.0, 900.0),
                (paused, "migration", 5.0, 60.0),
            ],
            false,
        ),
        (
            "it fetches the rest of its memory",
            [
                (paused, "postcopy", 9.0, 900.0),
                (running, "postcopy", 5.0, 60.0),
            ],
            false,
        ),
        (
            "it has arrived, and was last seen at the other before",
            [
                (running, "booted", 20.0, 900.0),
                (running, "migrated", 0.4, 19.0),
            ],
            false,
        ),
        (
            "it has arrived, and the other still has it",
            [
                (running, "booted", 10.0, 900.0),
                (running, "migrated", 0.4, 19.0),
            ],
            true,
        ),
        (
            "it stays defined where it was",
            [
                (shutoff, "migrated", 9.0, 60.0),
                (running, "migrated", 5.0, 60.0),
            ],
            false,
        ),
        (
            "the other is silent",
            [
                (running, "booted", 95.0, 900.0),
                (running, "booted", 5.0, 60.0),
            ],
            false,
        ),
    ];
    for (case, hosts, is_conflict) in cases {
        let rows = ["n1", "n2"].into_iter().zip(hosts);
        let rows = rows.flat_map(|(host, (state, reason, seen, since))| {
            let instance = StateRow {
                received_at: ago(seen),
                since: Some(ago(since)),
                ..instance(host, "a", 1, state, reason)
            };
            [instance, round(host, 2, 1.0, seen)]
        });
        let rows: Vec<StateRow> = rows.collect();
        let fleet = view(&rows, &[]);
        for placed in &fleet.instances {
            assert_eq!(placed.two_hosts, is_conflict, "{case}: {placed:?}");
        }
        for host in &fleet.hosts {
            let instances = host.instances.as_ref().unwrap();
            let reported = instances.troubled.iter().map(|instance| instance.trouble);
            let is_reported = reported
                .flatten()
                .any(|trouble| trouble == Trouble::TwoHosts);
            assert_eq!(is_reported, is_conflict, "{case}");
        }
    }
}

/// A host's clock skew is shown only if it exceeds one second and the host is reporting.
#[test]
fn clock_skew_is_shown_for_reporting_hosts() {
    for (behind, age_seconds, word) in [
        (0.4, 0.4, None),
        (4.0, 0.4, Some("host clock is 4.0 s behind")),
        (-90.0, 0.4, Some("host clock is 90 s ahead")),
        (4.0, 900.0, None),
    ] {
        let fleet = shown(&Rows {
            states: vec![heartbeat("node-1", 9, age_seconds)],
            observers: vec![("node-1".to_owned(), behind, None)],
            ..Rows::default()
        });
        let options = TableOptions {
            width: 80,
            colour: false,
        };
        let table = render_status(&fleet, &[], &options);
        assert_eq!(table.contains("host clock is"), word.is_some(), "{table}");
        assert!(word.is_none_or(|word| table.contains(word)), "{table}");
    }
}
