//! Compares collectors that account for unchanged frames with collectors that store every reading. Both get the same
//! datagrams and faults, on real databases with a virtual clock.

mod instances;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::RandomState;
use std::time::Duration;

use ha_config::HistorySettings;
use ha_config::pipeline::Emitter;
use ha_model::{
    INTERVAL, Metadata, Reading, Sample, Secret, UtcTime, believed_for, declared_interval, meters,
};
use ha_wire::{PollPart, RepeatedFrame};
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};
use sqlx::{AssertSqlSafe, Connection as _, SqliteConnection};

use self::instances::{INSTANCE_SECONDS, Instances};
use crate::database::with_reader;
use crate::overdue::{OverdueSearch, TIMEOUT_MICROS_MIN};
use crate::plan::history::downsampling::{CHECKPOINT_MICROS, period_number};
use crate::plan::quiet::{Clock, Dropped, Publication, QuietFrames, StoredHost, StoredReadings};
use crate::plan::rows::ReadingOrder;
use crate::write::repeated_frames_tests::{repeated_frame, store_frames};
use crate::{CollectorHeartbeat, Database, ListeningCollector};

/// Hosts report every four steps, and collectors write every three.
const STEP_MICROS: i64 = 250_000;
const SECOND: i64 = 4;
const FLUSH: i64 = 3;
const STEPS: i64 = 50 * SECOND;
/// They also check their MTU, one step after every fourth report.
const MTU_SECONDS: i64 = 4;
const OUTAGE: i64 = 12 * SECOND;
/// The timeout, and two heartbeats.
const SILENT_WITHIN_MICROS: i64 = 4_500_000;
const START_SECONDS: i64 = 1_800_000_000;
const JUMP_MICROS: i64 = 3_600_000_000;
const HISTORY_SECONDS: u64 = 10;
/// One host dies, one changes, one is behind a bad link, and nothing happens to the last.
const HOSTS: [&str; 4] = ["dying", "changing", "lossy", "calm"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// The first collector is killed for good.
    Kill,
    /// All collectors restart after a host has died, and then get its last frames again.
    Replay,
    Restore,
    /// No collector can write for [`OUTAGE`], but all keep receiving.
    Outage,
    ClockJump(i64),
}

struct Collector {
    database: Database,
    listener: ListeningCollector,
    queue: Vec<RepeatedFrame>,
    /// The last frame of each layout, as the receiver remembers it.
    known: HashMap<u64, KnownFrame>,
}

/// The first reading of a frame.
#[derive(Clone, Copy)]
struct KnownFrame {
    volume: u64,
    seq: u64,
    observed_at: i64,
}

/// Remembers a frame, and returns whether it repeats the last one of its layout within the timeout.
fn note_frame(known: &mut HashMap<u64, KnownFrame>, frame: &RepeatedFrame) -> bool {
    let (first, _) = frame.measurements[0];
    let current = KnownFrame {
        volume: first.volume.to_bits(),
        seq: first.seq,
        observed_at: first.observed_at.unix_micros(),
    };
    let before = known.get(&frame.layout).copied();
    if before.is_none_or(|before| before.seq < current.seq) {
        known.insert(frame.layout, current);
    }
    let declared = ha_wire::entry(frame.readings()[0].metadata.as_map().unwrap(), INTERVAL)
        .and_then(declared_interval);
    let timeout = i64::try_from(believed_for(declared).as_micros()).unwrap();
    before.is_some_and(|before| {
        before.volume == current.volume
            && before.seq < current.seq
            && (current.observed_at - before.observed_at <= timeout
                || frame.poll_part != PollPart::None)
    })
}

/// A database with three collectors.
struct Cloud {
    url: Secret,
    sql: SqliteConnection,
    is_quiet: bool,
    collectors: Vec<Collector>,
    received_frames: usize,
    /// The number of frames that were accounted for without being stored.
    kept_frames: usize,
    /// The latest arrival that the database has ever shown of each state, host and path.
    arrivals: BTreeMap<String, i64>,
    overdue: OverdueSearch,
    /// The agents that were ever late while they were not overdue.
    late: BTreeSet<String>,
}

impl Cloud {
    async fn new(file: &str, is_quiet: bool) -> Self {
        let url = Secret::new(format!("sqlite:///{file}"));
        Database::dbsync(&url).await.unwrap();
        let mut cloud = Cloud {
            url,
            sql: SqliteConnection::connect(file).await.unwrap(),
            is_quiet,
            collectors: Vec::new(),
            received_frames: 0,
            kept_frames: 0,
            arrivals: BTreeMap::new(),
            overdue: OverdueSearch::default(),
            late: BTreeSet::new(),
        };
        cloud
            .run(
                "PRAGMA synchronous = OFF; CREATE TABLE test_clock (now BIGINT); INSERT INTO test_clock VALUES (0); \
                 DROP VIEW ha_clock; CREATE VIEW ha_clock AS SELECT now FROM test_clock",
            )
            .await;
        cloud.restart().await;
        cloud
    }

    async fn restart(&mut self) {
        self.collectors.clear();
        for name in ["ctl-0", "ctl-1", "ctl-2"] {
            let database = Database::open(&self.url).await.unwrap().of_collector(name);
            database.set_history(HistorySettings {
                interval: Some(Duration::from_secs(HISTORY_SECONDS)),
                ..HistorySettings::EVERYTHING
            });
            database.writer().unwrap().await.stores_every_reading = !self.is_quiet;
            self.collectors.push(Collector {
                database,
                listener: ListeningCollector::new(name, name),
                queue: Vec::new(),
                known: HashMap::new(),
            });
        }
    }

    async fn run(&mut self, text: &str) {
        let statements = sqlx::raw_sql(AssertSqlSafe(text.to_owned()));
        statements.execute(&mut self.sql).await.unwrap();
    }

    /// Runs a query that yields a name and a number.
    async fn rows(&mut self, text: &str) -> Vec<(String, i64)> {
        let query = sqlx::query_as(AssertSqlSafe(text.to_owned()));
        query.fetch_all(&mut self.sql).await.unwrap()
    }

    /// Runs a statement for each table, whose name replaces `{}`.
    async fn for_each_table(&mut self, template: &str) {
        let tables = "SELECT name, 0 FROM sqlite_master WHERE type = 'table' AND name LIKE 'ha\\_%' ESCAPE '\\'";
        for (table, _) in self.rows(tables).await {
            self.run(&template.replace("{}", &table)).await;
        }
    }

    /// Does what a fault requires at this many steps after its start.
    async fn inject(&mut self, fault: Fault, steps: i64) {
        match (fault, steps) {
            (Fault::Replay, 0) => self.restart().await,
            (Fault::Restore, -24) => {
                self.for_each_table("CREATE TABLE backup_{} AS SELECT * FROM {}")
                    .await;
            }
            (Fault::Restore, 0) => {
                self.for_each_table("DELETE FROM {}; INSERT INTO {} SELECT * FROM backup_{}")
                    .await;
            }
            _ => {}
        }
    }

    /// Does what a collector's receiver and writer do until a heartbeat. `ahead` is the database's clock minus theirs.
    async fn flush(&mut self, index: usize, ahead: i64) {
        let Collector {
            database,
            listener,
            queue,
            known,
        } = &mut self.collectors[index];
        self.received_frames += queue.len();
        let route = database.quiet_route();
        let mut frames = Vec::new();
        let mut others = Vec::new();
        for frame in queue.drain(..) {
            if note_frame(known, &frame) && self.is_quiet {
                frames.extend(route.offer(frame));
            } else {
                // A batch takes along the earlier frames of its hosts.
                frames.extend(route.announce(&frame.readings()));
                others.extend(frames.extract_if(.., |earlier| earlier.reporter == frame.reporter));
                others.push(frame);
            }
        }
        let mut writer = database.writer().unwrap().await;
        store_frames(&mut writer, &others, |transaction| {
            transaction.clock_lead = ahead;
        })
        .await;
        if self.is_quiet {
            let mut transaction = writer.begin().await.unwrap();
            transaction.clock_lead = ahead;
            let advanced = writer.advance_watermarks_in(transaction).await.unwrap();
            self.kept_frames += advanced.arrivals.len();
            frames.extend(advanced.returned);
        }
        store_frames(&mut writer, &frames, |transaction| {
            transaction.clock_lead = ahead;
        })
        .await;
        drop(writer);
        let heartbeat = CollectorHeartbeat {
            age: Duration::ZERO,
            lost: None,
            clocks_off: Vec::new(),
            refused: BTreeMap::new(),
        };
        // It fails once after a restore.
        let _ = database.prove_listening(listener, heartbeat).await;
    }
}

fn poll(emitter: &Emitter, host: &str, storage: i64, at: UtcTime) -> Vec<Reading> {
    let rtt = Sample::of_host(
        meters::GATEWAY_RTT,
        at.unix_micros() / 1_000_000 % 7,
        host,
        at,
    );
    let mut polls = [
        vec![
            Sample::of_host(meters::STORAGE_CONNECTIVITY, storage, host, at),
            rtt,
        ],
        vec![Sample::of_host(meters::HEARTBEAT, 0, host, at)],
    ];
    // An observer's registrations are read in another way.
    if ["changing", "dying"].contains(&host) {
        polls[0].push(Sample::of_host(meters::HOST_CONNECTIVITY, 1, "unknown", at));
    }
    let mut readings = Vec::new();
    for samples in polls {
        emitter.emit(Duration::from_secs(1), samples, |emitted| {
            readings.extend(emitted);
        });
    }
    readings
}

fn mtu_check(emitter: &Emitter, host: &str, at: UtcTime) -> Vec<Reading> {
    let samples = vec![Sample::of_host(meters::GATEWAY_MTU, 1, host, at)];
    let mut readings = Vec::new();
    let interval = Duration::from_secs(MTU_SECONDS.unsigned_abs());
    emitter.emit(interval, samples, |emitted| readings.extend(emitted));
    readings
}

/// Times that must not be later than when every reading is stored.
const ARRIVALS: &str = "SELECT observer || ' ' || meter || ' ' || resource, now - CAST(round(age * 1e6) AS INTEGER) FROM ha_present, ha_clock \
     UNION ALL SELECT observer, received_at FROM ha_observer \
     UNION ALL SELECT observer || ' ' || path, received_at FROM ha_path";
const SILENT: &str = "SELECT host, since FROM ha_host WHERE state = 'silent'";
const CALM: &str = "SELECT meter, rounds FROM ha_present WHERE observer = 'calm' AND reason IS NULL ORDER BY meter, resource";
/// What the query `present` of release 0.1 and the query `paths` find outdated.
const CALM_BUT_OLD: &str = "SELECT meter, 0 FROM ha_state, ha_clock WHERE observer = 'calm' AND received_at < now - believed_for \
     UNION ALL SELECT path, 0 FROM ha_path, ha_clock \
     WHERE observer = 'calm' AND path <> 'udp://ctl-0' AND received_at < now - 3000000";

/// Checks that the search for overdue agents finds the same ones as the view.
async fn compare_overdue(quiet: &mut Cloud, context: &str) {
    let now = quiet.rows("SELECT '', now FROM ha_clock").await[0].1;
    let text = format!(
        "SELECT agent.observer, 0 FROM ha_observer AS agent WHERE agent.received_at < {now} - {TIMEOUT_MICROS_MIN}"
    );
    let expected: BTreeMap<_, _> = quiet.rows(&text).await.into_iter().collect();
    let database = &quiet.collectors.last().unwrap().database;
    let found = async {
        with_reader!(database, |session| async {
            quiet.overdue.prepare(session, now).await?;
            let late = quiet.overdue.late(session, now).await?;
            quiet
                .late
                .extend(late.into_iter().filter(|host| !expected.contains_key(host)));
            quiet.overdue.fetch(session, text, Vec::new()).await
        })
    };
    let found: Vec<(String, i64)> = found.await.unwrap();
    let found: BTreeMap<_, _> = found.into_iter().collect();
    assert_eq!(found, expected, "{context}");
}

async fn compare(quiet: &mut Cloud, exact: &mut Cloud, is_calm: bool, context: &str) {
    compare_arrivals(quiet, exact, context).await;
    compare_overdue(quiet, context).await;
    compare_silence(quiet, exact, is_calm, context).await;
    if is_calm {
        compare_calm_host(quiet, exact, context).await;
    }
}

/// Checks that nothing appears fresher than when every reading is stored.
async fn compare_arrivals(quiet: &mut Cloud, exact: &mut Cloud, context: &str) {
    // A restore makes the exact database forget arrivals, and a clock jump shifts only the later ones.
    let unshifted = |at: i64| {
        if at > START_SECONDS * 1_000_000 + 1_800_000_000 {
            at - JUMP_MICROS
        } else {
            at
        }
    };
    for (what, at) in exact.rows(ARRIVALS).await {
        let latest = exact.arrivals.entry(what).or_default();
        *latest = unshifted(at).max(*latest);
    }
    for (what, at) in quiet.rows(ARRIVALS).await {
        let latest = exact.arrivals.get(&what);
        assert!(
            latest.is_some_and(|latest| unshifted(at) <= *latest),
            "{what} is fresher at {context}"
        );
    }
}

/// Checks that no host is silent earlier than when every reading is stored, and a dead one not much later.
async fn compare_silence(quiet: &mut Cloud, exact: &mut Cloud, is_calm: bool, context: &str) {
    let silent: BTreeMap<_, _> = exact.rows(SILENT).await.into_iter().collect();
    let found: BTreeMap<_, _> = quiet.rows(SILENT).await.into_iter().collect();
    let now = quiet.rows("SELECT '', now FROM ha_clock").await[0].1;
    if is_calm
        && let Some(since) = silent.get("dying")
        && now - since > SILENT_WITHIN_MICROS
    {
        assert!(
            found.contains_key("dying"),
            "a dead host is not silent at {context}"
        );
    }
    for (host, since) in found {
        assert!(
            silent.get(&host).is_some_and(|exact| since >= *exact),
            "{host} is silent earlier at {context}"
        );
    }
}

async fn compare_calm_host(quiet: &mut Cloud, exact: &mut Cloud, context: &str) {
    let found = quiet.rows(CALM).await;
    let expected = exact.rows(CALM).await;
    // Four meters of its own, three instances and their count.
    assert_eq!(found.len(), 8, "a healthy host is unknown at {context}");
    for ((meter, rounds), (_, all)) in found.iter().zip(expected) {
        assert!(
            (all - 6..=all).contains(rounds),
            "{meter} has {rounds} of {all} rounds at {context}"
        );
    }
    assert_eq!(quiet.rows(CALM_BUT_OLD).await, [], "{context}");
    instances::compare_unchanged_polls(quiet, exact, context).await;
}

/// A datagram on its way to a collector.
struct Datagram {
    arrives_in_step: i64,
    collector: usize,
    readings: Vec<Reading>,
    sent_at: UtcTime,
}

/// The agents of [`HOSTS`], and their datagrams in transit.
struct Senders {
    agents: [Emitter; 4],
    /// The storage value of the changing host.
    storage: i64,
    /// The step in which the dying host stops.
    dies_at: i64,
    /// The frames of the dying host.
    recorded: Vec<Vec<Reading>>,
    instances: [Instances; 4],
    transit: Vec<Datagram>,
}

impl Senders {
    fn send(
        &mut self,
        arrives_in_step: i64,
        collector: usize,
        readings: &[Reading],
        sent_at: UtcTime,
    ) {
        self.transit.push(Datagram {
            arrives_in_step,
            collector,
            readings: readings.to_vec(),
            sent_at,
        });
    }

    /// Sends the poll of the host whose turn it is.
    fn send_poll(&mut self, step: i64, at: UtcTime, random: &mut TestRng) {
        let index = usize::try_from(step % SECOND).unwrap();
        let host = HOSTS[index];
        let agent = &mut self.agents[index];
        if host == "changing" && random.random_bool(0.15) {
            if random.random_bool(0.2) {
                agent.begin(agent.epoch() + 1);
            } else {
                self.storage ^= 1;
            }
        }
        if host == "dying" && step >= self.dies_at {
            return;
        }
        let storage = if host == "changing" { self.storage } else { 1 };
        let readings = poll(agent, host, storage, at);
        if host == "dying" {
            self.recorded.push(readings.clone());
        }
        for collector in 0..3 {
            // A delayed datagram is dated by its timestamp, as the receiver does.
            let delay = match (host, random.random_range(0..20)) {
                ("changing" | "lossy", 0..3) => continue,
                ("lossy", 3) => SECOND + 1,
                _ => 0,
            };
            self.send(step + delay, collector, &readings, at);
        }
    }

    /// Sends the MTU check of the host that polled in the previous step, if one is due.
    fn send_mtu_check(&mut self, step: i64, at: UtcTime) {
        let index = usize::try_from((step - 1).rem_euclid(SECOND)).unwrap();
        let host = HOSTS[index];
        let is_due = (1..=SECOND).contains(&(step % (MTU_SECONDS * SECOND)));
        let is_dead = host == "dying" && step >= self.dies_at;
        if is_due && !is_dead {
            let readings = mtu_check(&self.agents[index], host, at);
            for collector in 0..3 {
                self.send(step, collector, &readings, at);
            }
        }
    }

    /// Sends what the host whose turn it is has to report about its instances. Each frame can be lost on its own.
    fn send_instances(&mut self, step: i64, at: UtcTime, random: &mut TestRng) {
        let index = usize::try_from(step % SECOND).unwrap();
        let host = HOSTS[index];
        if host == "dying" && step >= self.dies_at {
            return;
        }
        let second = step / SECOND;
        for frame in self.instances[index].report(&self.agents[index], second, at, random) {
            for collector in 0..3 {
                let loss = match (host, collector) {
                    ("changing" | "lossy", _) => 0.15,
                    // One bad link must not disturb what the other collectors receive.
                    ("dying", 2) if second > 2 * INSTANCE_SECONDS => 0.5,
                    _ => 0.0,
                };
                if !random.random_bool(loss) {
                    self.send(step, collector, &frame, at);
                }
            }
        }
    }

    /// Sends the `nth` of the dying host's last twelve frames to the second collector again.
    fn replay(&mut self, nth: i64, step: i64, at: UtcTime) {
        let index = self.recorded.len().saturating_sub(12) + usize::try_from(nth).unwrap();
        if let Some(readings) = self.recorded.get(index).cloned() {
            self.send(step, 1, &readings, at);
        }
    }
}

/// A start time from which the calm host is due for a checkpoint during the run.
fn start_micros() -> i64 {
    let checkpoint = |at| period_number("calm", at, CHECKPOINT_MICROS);
    (START_SECONDS..)
        .map(|second| second * 1_000_000)
        .find(|at| checkpoint(*at) != checkpoint(at + 12_000_000))
        .unwrap()
}

async fn simulate(seed: u8, fault: Fault) {
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
    let directory = tempfile::tempdir().unwrap();
    let file = |name| format!("{}/{name}", directory.path().display());
    let mut clouds = [
        Cloud::new(&file("quiet"), true).await,
        Cloud::new(&file("exact"), false).await,
    ];
    let start = start_micros();
    let phases: [i64; 3] = std::array::from_fn(|_| random.random_range(0..FLUSH));
    let dies_at = random.random_range(21 * SECOND..27 * SECOND);
    let fails_at = match fault {
        Fault::Replay => dies_at + random.random_range(0..2 * SECOND),
        _ => random.random_range(15 * SECOND..25 * SECOND),
    };
    let mut senders = Senders {
        agents: HOSTS.map(|host| Emitter::new(host, 1, Metadata::new())),
        storage: 1,
        dies_at,
        recorded: Vec::new(),
        instances: HOSTS.map(Instances::of),
        transit: Vec::new(),
    };
    let hasher = RandomState::new();
    let mut ahead = 0;
    for step in 0..STEPS {
        let at = UtcTime::from_unix_micros(start + step * STEP_MICROS);
        senders.send_poll(step, at, &mut random);
        senders.send_mtu_check(step, at);
        senders.send_instances(step, at, &mut random);
        if fault == Fault::Replay && step >= fails_at + 3 * SECOND && step % SECOND == 0 {
            senders.replay((step - fails_at) / SECOND - 3, step, at);
        }
        if let Fault::ClockJump(micros) = fault
            && step == fails_at
        {
            ahead = micros;
        }
        let arrived: Vec<Datagram> = senders
            .transit
            .extract_if(.., |datagram| datagram.arrives_in_step == step)
            .collect();
        for cloud in &mut clouds {
            let set_clock = format!("UPDATE test_clock SET now = {}", at.unix_micros() + ahead);
            cloud.run(&set_clock).await;
            cloud.inject(fault, step - fails_at).await;
            for datagram in &arrived {
                let collector = datagram.collector;
                let path = format!("udp://ctl-{collector}");
                let frame = repeated_frame(&datagram.readings, &path, datagram.sent_at, &hasher);
                cloud.collectors[collector].queue.push(frame);
            }
            for (collector, phase) in phases.into_iter().enumerate() {
                let is_killed = fault == Fault::Kill && collector == 0 && step >= fails_at;
                let is_down = fault == Fault::Outage && (0..OUTAGE).contains(&(step - fails_at));
                if step % FLUSH == phase && !is_killed && !is_down {
                    cloud.flush(collector, ahead).await;
                }
            }
        }
        let is_undisturbed = matches!(fault, Fault::None | Fault::Kill) || step < fails_at;
        let [quiet, exact] = &mut clouds;
        let context = format!("step {step} of seed {seed} with {fault:?} at {fails_at}");
        // Times from before the clock was set back stay in the future, in both databases.
        if ahead >= 0 {
            compare(quiet, exact, is_undisturbed && step > 2 * SECOND, &context).await;
        }
        if ahead == 0 {
            for instances in &senders.instances {
                instances.assert_list_is_true(quiet, &context).await;
            }
        }
    }
    let [quiet, exact] = &mut clouds;
    compare_outcomes(quiet, exact, fault, &format!("seed {seed} with {fault:?}")).await;
}

async fn compare_outcomes(quiet: &mut Cloud, exact: &mut Cloud, fault: Fault, context: &str) {
    // Without these rows, the reference's views show only what was stored.
    let repeats = "SELECT observer, 0 FROM ha_steady UNION ALL SELECT '', id FROM ha_watermark";
    assert_eq!(exact.rows(repeats).await, [], "{context}");
    let states =
        "SELECT host || ' ' || state, 0 FROM ha_host WHERE host IN ('calm', 'dying') ORDER BY host";
    let found = quiet.rows(states).await;
    assert_eq!(found[0].0, "calm up", "{context}");
    match fault {
        Fault::ClockJump(..0) => assert_ne!(found[1].0, "dying up", "{context}"),
        _ => assert_eq!(found[1].0, "dying silent", "{context}"),
    }
    let changes = "SELECT observer || ' ' || epoch || ' ' || volume, seq FROM ha_change WHERE volume <> before_volume \
         AND meter = 'storage_connectivity'";
    let found = quiet.rows(changes).await;
    for (change, seq) in exact.rows(changes).await {
        let is_found = found
            .iter()
            .any(|(name, found_seq)| *name == change && (found_seq - seq).abs() <= 3);
        assert!(
            is_found,
            "the change {change} at {seq} is missing with {context}"
        );
    }
    if matches!(fault, Fault::None | Fault::Kill | Fault::Outage) {
        let history = "SELECT name || ' ' || timestamp, 0 FROM sample JOIN meter ON meter.id = meter_id \
             JOIN resource ON internal_id = sample.resource_id WHERE resource.resource_id LIKE 'calm%' ORDER BY 1";
        assert_eq!(
            quiet.rows(history).await,
            exact.rows(history).await,
            "{context}"
        );
        let changes = "SELECT observer || meter, count(*) FROM ha_change WHERE observer = 'calm' OR observer = 'dying' AND meter NOT LIKE 'instance.%' \
             GROUP BY observer, meter";
        assert_eq!(
            quiet.rows(changes).await,
            exact.rows(changes).await,
            "{context}"
        );
    }
    if fault == Fault::None {
        instances::assert_calm_polls_were_kept(quiet, context).await;
        let late = ["dying", "calm"].map(|host| quiet.late.contains(host));
        assert_eq!(late, [true, false], "{context}");
    }
    let received = quiet.received_frames;
    let kept = quiet.kept_frames;
    assert!(
        3 * kept > received,
        "only {kept} of {received} frames were kept with {context}"
    );
}

/// Runs one seed, or as many as `QUIET_SEEDS` says.
async fn simulate_seeds(fault: Fault) {
    let seeds = std::env::var("QUIET_SEEDS").map_or(1, |count| count.parse().unwrap());
    for seed in 0..seeds {
        simulate(seed, fault).await;
    }
}

#[tokio::test]
async fn quiet_layout_matches_storing_under_loss_and_reordering() {
    simulate_seeds(Fault::None).await;
}

#[tokio::test]
async fn quiet_layout_matches_storing_when_a_collector_is_killed() {
    simulate_seeds(Fault::Kill).await;
}

#[tokio::test]
async fn replayed_frames_do_not_revive_a_host_after_the_collectors_restart() {
    simulate_seeds(Fault::Replay).await;
}

#[tokio::test]
async fn quiet_layout_resumes_after_a_restore() {
    simulate_seeds(Fault::Restore).await;
}

#[tokio::test]
async fn a_database_outage_interrupts_no_unchanged_state_and_loses_no_history() {
    simulate_seeds(Fault::Outage).await;
}

/// Frames of one host, one for each second, each with one reading.
fn heartbeats(seconds: i64) -> Vec<RepeatedFrame> {
    let agent = Emitter::new("calm", 1, Metadata::new());
    let hasher = RandomState::new();
    let frame = |second| {
        let at = UtcTime::from_unix_micros((START_SECONDS + second) * 1_000_000);
        let readings = poll(&agent, "calm", 1, at);
        repeated_frame(&readings[2..], "udp://ctl-0", at, &hasher)
    };
    (0..seconds).map(frame).collect()
}

fn keeper() -> QuietFrames {
    let mut quiet_frames = QuietFrames::default();
    quiet_frames.configure(Some(Duration::from_secs(HISTORY_SECONDS).into()));
    quiet_frames
}

#[test]
fn frames_that_arrive_during_a_publication_are_taken_in_after_it() {
    let mut quiet_frames = keeper();
    let frames = heartbeats(2);
    quiet_frames.pause();
    for frame in &frames {
        assert_eq!(quiet_frames.keep_or_forward(frame.clone()), []);
    }
    assert!(!quiet_frames.has_work());
    quiet_frames.resume();
    assert_eq!(quiet_frames.take_frames_to_store(), frames);
}

#[test]
fn a_sample_is_either_recorded_or_stored_as_usual_after_a_failed_publication() {
    // One of these lengths ends with the first frame of a period.
    for seconds in 20..30 {
        let mut quiet_frames = keeper();
        let stored: Vec<RepeatedFrame> = heartbeats(seconds)
            .into_iter()
            .flat_map(|frame| quiet_frames.keep_or_forward(frame))
            .collect();
        let (base, arrived_at) = stored.last().unwrap().measurements[0];
        let order = ReadingOrder {
            epoch: 1,
            seq: base.seq.cast_signed(),
        };
        let readings = StoredReadings {
            arrivals: BTreeMap::from([(order, arrived_at.unix_micros())]),
            ..StoredReadings::default()
        };
        let host = StoredHost {
            epoch: Some(1),
            ..StoredHost::default()
        };
        let clock = Clock {
            now: (START_SECONDS + seconds) * 1_000_000,
            ahead: 0,
        };
        let mut out = Publication::default();
        quiet_frames.register("calm", &host, &readings, clock, &mut || 1, &mut out);

        quiet_frames.forget_registrations();
        quiet_frames.advance_watermarks(clock, &mut out);
        let due = quiet_frames.claim_due_samples("calm", |_| false).unwrap();
        let is_recorded = |frame: &RepeatedFrame| due.seqs.contains(frame.measurements[0].0.seq);
        assert!(!due.frames.is_empty());
        assert!(due.frames.iter().all(|kept| is_recorded(&kept.frame)));
        assert!(!is_recorded(&quiet_frames.take_frames_to_store()[0]));
    }
}

#[test]
fn a_large_fleet_keeps_few_frames_while_nothing_can_be_written() {
    let mut quiet_frames = keeper();
    let frames = heartbeats(100);
    for host in 0..10_000 {
        quiet_frames.keep_or_forward(RepeatedFrame {
            reporter: host.to_string(),
            ..frames[0].clone()
        });
    }
    let stored = frames
        .iter()
        .flat_map(|frame| quiet_frames.keep_or_forward(frame.clone()))
        .count();
    let kept = quiet_frames.pending_readings();
    let clock = Clock { now: 0, ahead: 0 };
    let mut out = Publication::default();
    quiet_frames.record_arrivals(clock, &mut out);
    quiet_frames.advance_watermarks(clock, &mut out);
    let returned = quiet_frames.take_frames_to_store();
    assert_eq!((kept, returned.last()), (4, frames.last()));
    let Dropped {
        repeats, samples, ..
    } = out.dropped;
    assert!(repeats > 70 && samples > 0, "{:?}", out.dropped);
    assert_eq!(stored + kept + repeats + samples, frames.len());

    // The dropped frames leave no gap.
    let readings = returned[0].readings();
    let messages: Vec<_> = readings.iter().collect();
    let rows = crate::plan::rows::rows_of(&messages, &mut Vec::new());
    let clock = Clock {
        now: i64::MAX,
        ahead: 0,
    };
    let since = quiet_frames.start_of_unchanged_run(&readings[0], &rows[0].reading.unwrap(), clock);
    assert_eq!(since, Some(START_SECONDS * 1_000_000));
}

#[tokio::test]
async fn quiet_layout_resumes_after_the_clock_jumps() {
    simulate_seeds(Fault::ClockJump(JUMP_MICROS)).await;
    simulate_seeds(Fault::ClockJump(-JUMP_MICROS)).await;
}
