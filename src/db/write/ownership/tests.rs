//! Simulates collectors that leave frames to each other, on a real database with a virtual clock.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::RandomState;
use std::ops::Range;
use std::time::Duration;

use ha_config::pipeline::Emitter;
use ha_model::{Metadata, Sample, Secret, UtcTime, meters};
use ha_wire::RepeatedFrame;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};
use sqlx::{AssertSqlSafe, Connection as _, SqliteConnection};

use crate::write::repeated_frames_tests::{repeated_frame, store_frames};
use crate::{CollectorHeartbeat, Database, ListeningCollector};

/// Hosts report every four steps, and collectors write every three.
const STEP_MICROS: i64 = 250_000;
const SECOND: i64 = 4;
const FLUSH: i64 = 3;
const TIMEOUT: i64 = 3 * SECOND;
const STEPS: i64 = 24 * SECOND;
const START_MICROS: i64 = 1_800_000_000_000_000;
const HOSTS: usize = 4;

struct Collector {
    name: String,
    database: Database,
    listener: ListeningCollector,
    phase: i64,
    killed_at: i64,
    /// The steps in which host 1 cannot reach this collector.
    cut: Range<i64>,
    queue: Vec<RepeatedFrame>,
    /// Each received frame's host and step.
    arrivals: BTreeSet<(String, i64)>,
}

impl Collector {
    /// Starts a collector and draws its faults. Only the first one is ever killed.
    async fn start(number: usize, url: &Secret, has_faults: bool, random: &mut TestRng) -> Self {
        let name = format!("ctl-{number}");
        let cut_at = random.random_range(2 * SECOND..12 * SECOND);
        let cut_steps = if has_faults { 5 * SECOND } else { 0 };
        Collector {
            database: Database::open(url).await.unwrap().of_collector(&name),
            listener: ListeningCollector::new(&name, &name),
            name,
            phase: random.random_range(0..FLUSH),
            killed_at: if has_faults && number == 0 {
                random.random_range(4 * SECOND..14 * SECOND)
            } else {
                STEPS
            },
            cut: cut_at..cut_at + cut_steps,
            queue: Vec::new(),
            arrivals: BTreeSet::new(),
        }
    }
    /// Does what the collector's writer does at a heartbeat.
    async fn flush(&mut self, is_overloaded: bool) {
        let mut writer = self.database.writer().unwrap().await;
        // The frames' arrival times are already by the database's virtual clock.
        let frames = std::mem::take(&mut self.queue);
        store_frames(&mut writer, &frames, |transaction| {
            transaction.clock_lead = 0;
            transaction.is_overloaded = is_overloaded;
        })
        .await;
        drop(writer);
        let heartbeat = CollectorHeartbeat {
            age: Duration::ZERO,
            lost: None,
            clocks_off: Vec::new(),
            refused: BTreeMap::new(),
        };
        let proved = self.database.prove_listening(&mut self.listener, heartbeat);
        proved.await.unwrap();
    }
}

fn micros(step: i64) -> i64 {
    START_MICROS + step * STEP_MICROS
}

/// Runs a query that yields a text and a number.
async fn rows(connection: &mut SqliteConnection, text: &str) -> Vec<(String, i64)> {
    let query = sqlx::query_as(AssertSqlSafe(text.to_owned()));
    query.fetch_all(connection).await.unwrap()
}

fn survivors(collectors: &[Collector]) -> impl Iterator<Item = &Collector> {
    collectors
        .iter()
        .filter(|collector| collector.killed_at == STEPS)
}

/// Checks that no surviving collector has received a host during the timeout that made it silent.
fn assert_not_received(silent: &[(String, i64)], collectors: &[Collector], context: &str) {
    for (host, since) in silent {
        let from = (since - START_MICROS) / STEP_MICROS + 1;
        let period = (host.clone(), from + 1)..(host.clone(), from + TIMEOUT - 1);
        let is_received = survivors(collectors)
            .any(|collector| collector.arrivals.range(period.clone()).next().is_some());
        assert!(
            !is_received,
            "{host} was received but is silent at {context}"
        );
    }
}

/// Checks that history has each frame exactly once that a surviving collector received after the contention.
async fn assert_stored_once(
    sql: &mut SqliteConnection,
    collectors: &[Collector],
    contended_until: i64,
    seed: u8,
) {
    let history = "SELECT resource.resource_id, CAST(round(unixepoch(timestamp, 'subsec') * 1e3) AS INTEGER) * 1000 \
         FROM sample JOIN resource ON internal_id = sample.resource_id";
    let history = rows(sql, history).await;
    for (host, step) in survivors(collectors).flat_map(|collector| &collector.arrivals) {
        if (contended_until..STEPS - TIMEOUT).contains(step) {
            let copies = history
                .iter()
                .filter(|(name, at)| name == host && *at == micros(*step));
            assert_eq!(copies.count(), 1, "{host} at step {step} of seed {seed}");
        }
    }
}

/// Runs three collectors while host 0 dies. With faults, the first collector is killed, frames are lost, and host 1 is
/// cut off from each collector for a while. The write lock counts as contended until the given step.
async fn simulate(seed: u8, has_faults: bool, contended_until: i64) {
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
    let directory = tempfile::tempdir().unwrap();
    let file = format!("{}/ha", directory.path().display());
    let url = Secret::new(format!("sqlite:///{file}"));
    Database::dbsync(&url).await.unwrap();
    let sql = &mut SqliteConnection::connect(&file).await.unwrap();
    let test_clock = "CREATE TABLE test_clock (now BIGINT); INSERT INTO test_clock VALUES (0); \
         DROP VIEW ha_clock; CREATE VIEW ha_clock AS SELECT now FROM test_clock";
    sqlx::raw_sql(test_clock).execute(&mut *sql).await.unwrap();

    let mut collectors = Vec::new();
    for number in 0..3 {
        collectors.push(Collector::start(number, &url, has_faults, &mut random).await);
    }
    let dies_at = random.random_range(6 * SECOND..14 * SECOND);
    let agents: Vec<Emitter> = (0..HOSTS)
        .map(|host| Emitter::new(&host.to_string(), 1, Metadata::new()))
        .collect();
    let hasher = RandomState::new();
    let mut silent = Vec::new();
    let mut owners = BTreeMap::new();
    for step in 0..STEPS {
        let set_clock = format!("UPDATE test_clock SET now = {}", micros(step));
        rows(sql, &set_clock).await;
        let host = usize::try_from(step % SECOND).unwrap();
        if host != 0 || step < dies_at {
            let name = host.to_string();
            let at = UtcTime::from_unix_micros(micros(step));
            let samples = vec![Sample::of_host(meters::HEARTBEAT, 0, &name, at)];
            let mut readings = Vec::new();
            agents[host].emit(Duration::from_secs(1), samples, |emitted| {
                readings = emitted;
            });
            for collector in &mut collectors {
                let is_lost = has_faults && host < 2 && random.random_bool(0.3);
                let is_cut = host == 1 && collector.cut.contains(&step);
                if !is_lost && !is_cut {
                    let path = format!("udp://{}", collector.name);
                    collector
                        .queue
                        .push(repeated_frame(&readings, &path, at, &hasher));
                    collector.arrivals.insert((name.clone(), step));
                }
            }
        }
        for collector in &mut collectors {
            if step < collector.killed_at && step % FLUSH == collector.phase {
                collector.flush(step < contended_until).await;
            }
        }

        let context = format!("step {step} of seed {seed}");
        let text = "SELECT observer, CAST(substr(collector, 5) AS INTEGER) FROM ha_observer";
        for (host, owner) in rows(sql, text).await {
            let first = *owners.entry(host).or_insert(owner);
            assert!(has_faults || owner == first, "a new owner at {context}");
        }
        let text = "SELECT host, since FROM ha_host WHERE state = 'silent'";
        silent = rows(sql, text).await;
        assert_not_received(&silent, &collectors, &context);
        let overdue = "SELECT host, 0 FROM ha_host WHERE state <> 'up' AND host IN ('2', '3')";
        let settled_after = if contended_until == 0 {
            FLUSH
        } else {
            contended_until + SECOND + FLUSH
        };
        if step > settled_after {
            assert_eq!(rows(sql, overdue).await, [], "{context}");
        }
        let stale = "SELECT path, 0 FROM ha_path, ha_clock \
             WHERE observer IN ('2', '3') AND path <> 'udp://ctl-0' AND received_at < now - 2000000";
        assert_eq!(rows(sql, stale).await, [], "{context}");
    }
    assert!(silent.iter().any(|(host, _)| host == "0"), "seed {seed}");
    assert_stored_once(sql, &collectors, contended_until, seed).await;
}

#[tokio::test]
async fn no_received_frame_is_lost_or_taken_for_silence_when_owners_change() {
    for seed in 0..4 {
        simulate(seed, true, 0).await;
    }
}

#[tokio::test]
async fn hosts_keep_their_owners_during_contention() {
    for seed in 0..2 {
        simulate(seed, false, STEPS).await;
    }
}

#[tokio::test]
async fn a_host_whose_frames_are_discarded_during_contention_is_not_silent() {
    for seed in 0..4 {
        simulate(seed, true, 17 * SECOND).await;
    }
}
