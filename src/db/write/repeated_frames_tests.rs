//! Checks that frames written with the cache store the same data as individual messages written without it.

use std::hash::RandomState;
use std::time::Duration;

use ha_config::HistorySettings;
use ha_config::pipeline::Emitter;
use ha_model::{Proof, Reading, Received, Sample, Secret, UtcTime, Volume, metadata, meters};
use ha_support::clock;
use ha_wire::{Frame, PollPart, RepeatedFrame, Signing, Verifier, Via};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use sqlx::{AssertSqlSafe, Connection as _, SqliteConnection};

use super::report::StoreReport;
use super::transaction::Transaction;
use super::writer::Writer;
use crate::Database;
use crate::plan::quarantine::bisect::BatchParts;

const SECOND: i64 = 1_000_000;
const PATHS: [&str; 2] = ["udp://storage:4953", "udp://management:4953"];

/// Queries for all of a host's data in the documented tables and views. Arrival times are rounded to seconds.
const QUERIES: [&str; 6] = [
    "SELECT json_array(meter, resource, value, round(since / 1e6), rounds, place, epoch, seq, quality, observed_at, \
     metadata, paths, cluster, round(now / 1e6 - age), round(now / 1e6 - confirmed_age)) \
     FROM ha_present, ha_clock WHERE observer = ?",
    "SELECT json_array(name, resource.resource_id, resource_metadata, volume, timestamp, message_id) FROM sample \
     JOIN meter ON meter.id = meter_id JOIN resource ON internal_id = sample.resource_id \
     WHERE json_extract(resource_metadata, '$.node') = ?",
    "SELECT json_array(meter, resource_id, epoch, seq, volume, before_volume, round(before_until / 1e6)) \
     FROM ha_change WHERE observer = ?",
    "SELECT json_array(path, epoch, seq, round(received_at / 1e6)) FROM ha_path WHERE observer = ?",
    "SELECT json_array(epoch, seq, instances, missing) FROM ha_instance_round WHERE observer = ?",
    "SELECT json_array(agent.epoch, seq, observed_at, seen.epoch, hex(runs)) \
     FROM ha_observer AS agent JOIN ha_seen AS seen USING (observer) WHERE observer = ?",
];

/// One simulated second of a host, including the faults that affect its datagrams.
#[derive(Debug, Clone, Default)]
struct Tick {
    toggles_storage: bool,
    rtt: i64,
    /// The new states of the host's instances; None if they are unchanged.
    instances: Option<Vec<i64>>,
    libvirt_fails: bool,
    is_retagged: bool,
    agent_restarts: bool,
    collector_restarts: bool,
    /// The number of seconds without any poll before this tick.
    pause: i64,
    /// The fate of each datagram on each path: 0 means lost, 1 late and 2 duplicated. With any other value it arrives
    /// once.
    fates: Vec<u8>,
    shares_batch_with_next: bool,
}

fn ticks() -> impl Strategy<Value = Vec<Tick>> {
    let rarely = || prop::bool::weighted(0.04);
    let instances = prop::option::weighted(0.1, prop::collection::vec(1..3_i64, 0..5));
    let pause = prop_oneof![30 => Just(0), 1 => 1..9_i64];
    let fates = prop::collection::vec(0..80_u8, 8);
    let changes = (rarely(), 1..3_i64, instances, rarely(), rarely());
    let faults = (rarely(), rarely(), pause, fates, prop::bool::weighted(0.2));
    let tick = (changes, faults).prop_map(|(changes, faults)| {
        let (toggles_storage, rtt, instances, libvirt_fails, is_retagged) = changes;
        let (agent_restarts, collector_restarts, pause, fates, shares_batch_with_next) = faults;
        Tick {
            toggles_storage,
            rtt,
            instances,
            libvirt_fails,
            is_retagged,
            agent_restarts,
            collector_restarts,
            pause,
            fates,
            shares_batch_with_next,
        }
    });
    prop::collection::vec(tick, 1..30)
}

/// The readings of one datagram, and its path.
type Delivery = (Vec<Reading>, &'static str);

struct Agent {
    host: String,
    emitter: Emitter,
    storage: i64,
    instances: Vec<i64>,
}

impl Agent {
    fn new(host: &str) -> Self {
        Agent {
            host: host.to_owned(),
            emitter: Emitter::new(host, 1, metadata([("cluster", "west".into())])),
            storage: 1,
            instances: vec![1, 1, 1],
        }
    }

    /// Builds the datagrams for one second: one with the health readings and, every other second, the instance readings
    /// in groups of three.
    fn poll(&mut self, tick: &Tick, second: i64) -> Vec<Vec<Reading>> {
        if tick.toggles_storage {
            self.storage ^= 1;
        }
        if let Some(instances) = &tick.instances {
            self.instances.clone_from(instances);
        }
        if tick.is_retagged {
            let cluster = second.to_string().into();
            self.emitter.retag(metadata([("cluster", cluster)]));
        }
        if tick.agent_restarts {
            self.emitter.begin(self.emitter.epoch() + 1);
        }
        let host = self.host.as_str();
        let at = |micros| UtcTime::from_unix_micros(second * SECOND + micros);
        let own = |meter, volume, micros| Sample::of_host(meter, volume, host, at(micros));
        let about = |resource: String, sample| Sample {
            resource_id: resource,
            ..sample
        };
        // Readings expire after three intervals. The extra 167 ms per interval puts the expiry halfway between two
        // arrivals, so that jitter cannot affect the result.
        let emit = |seconds: u64, samples| {
            let mut all = Vec::new();
            let interval = Duration::from_millis(seconds * 1000 + 167);
            self.emitter
                .emit(interval, samples, |readings| all = readings);
            all
        };
        let rtt = about(format!("{host}/g"), own(meters::GATEWAY_RTT, tick.rtt, 0));
        let mut health = emit(
            1,
            vec![own(meters::STORAGE_CONNECTIVITY, self.storage, 0), rtt],
        );
        health.extend(emit(1, vec![own(meters::HEARTBEAT, 0, 1)]));
        let mut samples = Vec::new();
        if tick.libvirt_fails {
            let failure = own(meters::POLLSTER_FAILED, 1, 2);
            samples.push(about(format!("{host}/instance.round"), failure));
        } else if second % 2 == 0 {
            let mut count = 0;
            for state in &self.instances {
                let sample = own(meters::INSTANCE_STATE, *state, 2);
                samples.push(about(format!("{host}-vm-{count}"), sample));
                count += 1;
            }
            samples.push(Sample {
                volume: Volume::Int(count),
                ..own(meters::INSTANCE_ROUND, 0, 2)
            });
        }
        let instances = emit(2, samples);
        let instances = instances.chunks(3).map(<[Reading]>::to_vec);
        [health].into_iter().chain(instances).collect()
    }
}

pub(super) fn repeated_frame(
    readings: &[Reading],
    path: &str,
    arrived_at: UtcTime,
    hasher: &RandomState,
) -> RepeatedFrame {
    let signing = Signing::new("openstack", Secret::new("secret"));
    let bytes = ha_wire::frames(readings, path, &signing, 1200)
        .remove(0)
        .bytes;
    let frame = Frame::open(&bytes).unwrap();
    let measurements = frame.measurements().unwrap().into_iter();
    RepeatedFrame {
        reporter: frame.reporter.to_owned(),
        epoch: frame.epoch,
        path: frame.path.to_owned(),
        proof: Proof::SharedSecret,
        layout: frame.layout_id(hasher),
        poll_part: PollPart::of(&frame.readings(Proof::SharedSecret).unwrap()),
        measurements: measurements
            .map(|measurement| (measurement, arrived_at))
            .collect(),
        content: ha_wire::FrameContent::Compact(bytes.into()),
    }
}

/// Stores frames in one transaction, which `adjust` may change first.
pub(super) async fn store_frames(
    writer: &mut Writer,
    frames: &[RepeatedFrame],
    adjust: impl FnOnce(&mut Transaction),
) {
    let readings: Vec<Received> = frames.iter().flat_map(RepeatedFrame::readings).collect();
    if let Some(whole) = BatchParts::of(readings.len()).take() {
        let mut transaction = writer.begin().await.unwrap();
        adjust(&mut transaction);
        let batch: Vec<&Received> = readings.iter().collect();
        let mut report = StoreReport::default();
        let stored = transaction.store(&batch, &whole, &mut report).await;
        writer
            .commit_or_roll_back(transaction, stored)
            .await
            .unwrap();
    }
}

/// Two databases that get the same readings: one as frames, the other as messages and without a cache.
struct Pair {
    directory: tempfile::TempDir,
    databases: [Database; 2],
    signing: Signing,
    hasher: RandomState,
}

impl Pair {
    async fn new(history_seconds: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let open = async |index: usize| {
            let url = Secret::new(format!("sqlite:///{}/{index}", directory.path().display()));
            Database::dbsync(&url).await.unwrap();
            let database = Database::open(&url).await.unwrap();
            database.set_history(HistorySettings {
                interval: Some(Duration::from_secs(history_seconds)),
                ..HistorySettings::EVERYTHING
            });
            database
        };
        Pair {
            databases: [open(0).await, open(1).await],
            directory,
            signing: Signing::new("openstack", Secret::new("secret")),
            hasher: RandomState::new(),
        }
    }

    async fn run(&mut self, host: &str, ticks: &[Tick], paths: usize) {
        let mut agent = Agent::new(host);
        let mut second = clock::utc().unix_micros() / SECOND - 400;
        let mut batch = Vec::new();
        let mut late = Vec::new();
        for (index, tick) in ticks.iter().enumerate() {
            second += 1 + tick.pause;
            let mut arriving = Vec::new();
            let mut fates = tick.fates.iter();
            let overdue: Vec<Delivery> = std::mem::take(&mut late);
            for readings in agent.poll(tick, second) {
                for path in &PATHS[..paths] {
                    let delivery = (readings.clone(), *path);
                    match fates.next() {
                        Some(0) => {}
                        Some(1) => late.push(delivery),
                        Some(2) => arriving.extend([delivery.clone(), delivery]),
                        _ => arriving.push(delivery),
                    }
                }
            }
            for delivery in arriving.into_iter().chain(overdue) {
                batch.push((delivery, second));
            }
            if tick.collector_restarts {
                self.databases[0].close().await;
            }
            if !tick.shares_batch_with_next || index + 1 == ticks.len() {
                self.store(&std::mem::take(&mut batch)).await;
            }
        }
    }

    async fn store(&mut self, batch: &[(Delivery, i64)]) {
        let verifier = Verifier::new(Secret::new("secret"));
        let mut frames = Vec::new();
        let mut messages: Vec<Received> = Vec::new();
        for ((readings, path), second) in batch {
            let arrived_at = UtcTime::from_unix_micros(second * SECOND);
            frames.push(repeated_frame(readings, path, arrived_at, &self.hasher));
            for reading in readings {
                let datagram = ha_wire::encode(reading, path, &self.signing);
                let mut message = ha_wire::receive(&datagram, &verifier, Via::Anywhere)
                    .0
                    .remove(0);
                message.arrived_at = Some(arrived_at);
                messages.push(message);
            }
        }
        let decoded: Vec<Received> = frames.iter().flat_map(RepeatedFrame::readings).collect();
        let report = self.databases[0].store(&decoded).await.unwrap();
        self.databases[1].close().await;
        let expected = self.databases[1].store(&messages).await.unwrap();
        let counts = |report: &StoreReport| (report.stored, report.duplicates, report.thinned);
        assert_eq!(counts(&report), counts(&expected));
    }

    async fn rows(&self, database: usize, query: &str, host: &str) -> Vec<String> {
        let file = format!("{}/{database}", self.directory.path().display());
        let mut connection = SqliteConnection::connect(&file).await.unwrap();
        let query = sqlx::query_scalar(AssertSqlSafe(format!("{query} ORDER BY 1"))).bind(host);
        query.fetch_all(&mut connection).await.unwrap()
    }

    async fn assert_same(&self, host: &str) {
        for query in QUERIES {
            let found = self.rows(0, query, host).await;
            assert_eq!(found, self.rows(1, query, host).await, "{query}");
        }
    }
}

fn converges(history_seconds: u64) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let pair = std::cell::RefCell::new((runtime.block_on(Pair::new(history_seconds)), 0));
    let config = Config {
        cases: 16,
        max_shrink_iters: 50,
        ..Config::default()
    };
    let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(config, random);
    let outcome = runner.run(&(ticks(), 1..3_usize), |(ticks, paths)| {
        let (pair, cases) = &mut *pair.borrow_mut();
        *cases += 1;
        let host = format!("node-{cases}");
        runtime.block_on(pair.run(&host, &ticks, paths));
        runtime.block_on(pair.assert_same(&host));
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn frames_and_messages_store_the_same_data_despite_delivery_faults_and_restarts() {
    converges(30);
}

#[test]
fn frames_and_messages_store_the_same_data_with_a_short_history_interval() {
    converges(2);
}

#[test]
fn frames_and_messages_store_the_same_data_without_downsampling() {
    converges(0);
}
