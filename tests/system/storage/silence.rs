//! A seeded simulation of hosts and failing collectors on a real database with a virtual clock.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use ha_db::{CollectorHeartbeat, Database, ListeningCollector};
use ha_model::{Received, UtcTime, Value};
use ha_support::clock;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use crate::support::store::{Scratch, about, by_path, reading_of};

/// The number of simulation steps per second. Each host and each collector acts once a second, in its assigned step.
pub(super) const SECOND: i64 = 4;
const STEP_MICROS: i64 = 1_000_000 / SECOND;
pub(super) const START_MICROS: i64 = 1_800_000_000_000_000;
const STEPS: i64 = 36 * SECOND;
const TIMEOUT: i64 = 3 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The collector's network drops everything.
    CutOff,
    /// The collector is suspended, and later reads what arrived meanwhile.
    Paused,
    /// The collector is killed and restarted.
    Down,
}

/// Faults, each with the range of steps during which it is active.
type Faults = Vec<(Range<i64>, Fault)>;

#[derive(Debug, Clone)]
struct Scenario {
    /// For each host, the step within each second in which it reports. Host 0 is the one that dies.
    hosts: Vec<i64>,
    dies_at: i64,
    /// For each collector, the step within each second in which it acts, and its faults.
    collectors: Vec<(i64, Faults)>,
    loss: f64,
}

fn scenarios() -> impl Strategy<Value = Scenario> {
    let kind = prop::sample::select(&[Fault::CutOff, Fault::Paused, Fault::Down][..]);
    let fault = (3 * SECOND..24 * SECOND, 1..8 * SECOND, kind);
    let fault = fault.prop_map(|(from, lasts, kind)| (from..from + lasts, kind));
    let collector = (0..SECOND, prop::collection::vec(fault, 0..3));
    let hosts = prop_oneof![2..=3_usize, 2..=20_usize];
    (
        hosts.prop_flat_map(|count| prop::collection::vec(0..SECOND, count)),
        3 * SECOND..20 * SECOND,
        prop::collection::vec(collector, 1..=3),
        prop::sample::select(&[0.0, 0.3][..]),
        (3 * SECOND..16 * SECOND, SECOND..8 * SECOND),
    )
        .prop_map(|(hosts, dies_at, mut collectors, loss, (from, lasts))| {
            // One network outage hits all collectors at once.
            for (_, faults) in &mut collectors {
                faults.push((from..from + lasts, Fault::CutOff));
            }
            Scenario {
                hosts,
                dies_at,
                collectors,
                loss,
            }
        })
}

struct Collector {
    name: String,
    phase: i64,
    faults: Faults,
    process: Option<(Database, ListeningCollector)>,
    /// Arrivals as (host, step) pairs. `queue` holds those that are not stored yet, and `arrivals` holds all of them.
    queue: Vec<(usize, i64)>,
    arrivals: Vec<(usize, i64)>,
}

impl Collector {
    fn has(&self, fault: Fault, step: i64) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|(steps, kind)| *kind == fault && steps.contains(&step))
    }

    fn was_healthy(&self, steps: &Range<i64>) -> bool {
        let mut faults = self.faults.iter();
        faults.all(|(fault, _)| fault.end <= steps.start || fault.start >= steps.end)
    }

    /// Whether the collector was healthy throughout, with a reading from a live host in every second.
    fn was_listening(&self, steps: Range<i64>) -> bool {
        let has_arrival = |from| {
            let mut arrivals = self.arrivals.iter();
            arrivals.any(|(host, at)| *host != 0 && (from - SECOND..from).contains(at))
        };
        self.was_healthy(&steps) && steps.into_iter().all(has_arrival)
    }

    fn last_arrival(&self, host: usize) -> Option<i64> {
        let mut arrivals = self.arrivals.iter();
        arrivals.rfind(|it| it.0 == host).map(|it| it.1)
    }

    async fn act(&mut self, scratch: &Scratch, step: i64, stores_early: bool) {
        if self.has(Fault::Down, step) {
            self.queue.clear();
            if let Some((database, _)) = self.process.take() {
                database.close().await;
            }
            return;
        }
        if self.has(Fault::Paused, step) {
            return;
        }
        let is_starting = self.process.is_none();
        if is_starting {
            let database = Database::open(&scratch.url).await.unwrap();
            let listener = ListeningCollector::new(&self.name, &self.name);
            self.process = Some((database.of_collector(&self.name), listener));
        }
        let (database, listener) = self.process.as_mut().unwrap();
        let is_due = is_starting || step % SECOND == self.phase;
        if !is_starting && (is_due || stores_early) && !self.queue.is_empty() {
            let queue = self.queue.drain(..);
            let batch = queue.map(|(host, at)| heartbeat(host, at, step, &self.name));
            database.store(&Vec::from_iter(batch)).await.unwrap();
        }
        if is_due {
            let heartbeat = collector_heartbeat(is_starting);
            database.prove_listening(listener, heartbeat).await.unwrap();
        }
    }
}

pub(super) fn collector_heartbeat(is_first: bool) -> CollectorHeartbeat {
    CollectorHeartbeat {
        age: Duration::ZERO,
        lost: is_first.then_some(Duration::ZERO),
        clocks_off: Vec::new(),
        refused: BTreeMap::new(),
    }
}

pub(super) fn heartbeat(host: usize, sent: i64, now: i64, collector: &str) -> Received {
    let name = host.to_string();
    let reading = reading_of(&name, 1, sent.unsigned_abs() + 1);
    let reading = about("compute.heartbeat", &name, sent as f64, reading);
    let arrived = clock::utc().unix_micros() - (now - sent) * STEP_MICROS;
    Received {
        arrived_at: Some(UtcTime::from_unix_micros(arrived)),
        metadata: Value::Map(vec![("interval".to_owned(), Value::from(1.0))]).into(),
        ..by_path(&format!("udp://{collector}"), reading)
    }
}

/// Runs one scenario. Returns the number of steps in which the dead host was required to be reported as silent.
async fn simulate(scratch: &Scratch, scenario: &Scenario, random: &mut TestRng) -> usize {
    scratch.empty().await;
    let tables = "DELETE FROM ha_collector; DELETE FROM ha_listener; DELETE FROM ha_liveness";
    scratch.run(tables).await;
    let collectors = scenario.collectors.iter().cloned().enumerate();
    let mut collectors = Vec::from_iter(collectors.map(|(n, (phase, faults))| Collector {
        name: format!("ctl-{n}"),
        phase,
        faults,
        process: None,
        queue: Vec::new(),
        arrivals: Vec::new(),
    }));
    let (mut silent, mut checked) = (BTreeMap::new(), 0);
    for step in 0..STEPS {
        let now = START_MICROS + step * STEP_MICROS;
        scratch
            .run(&format!("UPDATE test_clock SET now = {now}"))
            .await;
        for collector in &mut collectors {
            let is_open = !collector.has(Fault::CutOff, step) && !collector.has(Fault::Down, step);
            for (host, phase) in scenario.hosts.iter().enumerate() {
                let sends = step % SECOND == *phase && (host != 0 || step < scenario.dies_at);
                if sends && is_open && !random.random_bool(scenario.loss) {
                    collector.queue.push((host, step));
                    collector.arrivals.push((host, step));
                }
            }
        }
        let first = random.random_range(0..collectors.len());
        collectors.rotate_left(first);
        for collector in &mut collectors {
            collector.act(scratch, step, random.random_bool(0.2)).await;
        }

        let rows = scratch.cells("SELECT host, since FROM ha_host WHERE state = 'silent'");
        let number = |cell: &Option<String>| cell.as_ref().unwrap().parse::<i64>().unwrap();
        let rows = rows.await.into_iter();
        let before = std::mem::replace(
            &mut silent,
            rows.map(|row| (usize::try_from(number(&row[0])).unwrap(), number(&row[1])))
                .collect(),
        );
        for (host, since) in &silent {
            let is_dead = *host == 0 && step >= scenario.dies_at;
            let context = format!("host {host} at step {step} of {scenario:?}");
            assert!(
                is_dead || scenario.loss > 0.0,
                "silent without loss: {context}"
            );
            if before.get(host) != Some(since) {
                let from = (since - START_MICROS) / STEP_MICROS + 1;
                let running = collectors
                    .iter()
                    .filter(|it| it.was_healthy(&(0..step + 1)));
                let mut arrivals = running.flat_map(|it| &it.arrivals);
                let is_received =
                    |it: &(usize, i64)| it.0 == *host && it.1 > from && it.1 < from + TIMEOUT;
                assert!(!arrivals.any(is_received), "received but silent: {context}");
            }
        }
        let last = collectors.iter().filter_map(|it| it.last_arrival(0)).max();
        let can_vouch = |collector: &Collector| {
            let is_stored = |at: i64| collector.was_healthy(&(at..at + SECOND + 1));
            let seen = collector.last_arrival(0).filter(|at| is_stored(*at));
            seen.zip(last)
                .is_some_and(|(seen, last)| seen > last - TIMEOUT)
                && collector.was_listening(step - 8 * SECOND..step + 1)
        };
        // If a paused collector resumes and stores an old reading of the host, the host's timeout restarts.
        let resumed = |it: &Collector| {
            it.has(Fault::Paused, scenario.dies_at - 1)
                && !it.was_healthy(&(step - 8 * SECOND..step + 1))
        };
        if step >= scenario.dies_at + 8 * SECOND
            && collectors.iter().any(can_vouch)
            && !collectors.iter().any(resumed)
        {
            assert!(
                silent.contains_key(&0),
                "not silent at step {step} of {scenario:?}"
            );
            checked += 1;
        }
    }
    for (database, _) in collectors.into_iter().filter_map(|it| it.process) {
        database.close().await;
    }
    checked
}

async fn run_seeds(scratch: Scratch, seeds: Range<u8>) {
    scratch.use_test_clock().await;
    let mut checked = 0;
    for seed in seeds {
        println!("seed {seed}");
        let random = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
        let mut runner = TestRunner::new_with_rng(ProptestConfig::default(), random);
        let scenario = scenarios().new_tree(&mut runner).unwrap().current();
        checked += simulate(&scratch, &scenario, runner.rng()).await;
    }
    assert!(
        checked > 0,
        "no scenario required the dead host to be silent"
    );
}

#[tokio::test]
async fn a_host_is_silent_only_if_no_collector_receives_from_it_on_mariadb() {
    run_seeds(Scratch::mariadb(), 1..3).await;
}

mod quick {
    use super::*;

    #[tokio::test]
    async fn a_host_is_silent_only_if_no_collector_receives_from_it_on_sqlite() {
        run_seeds(Scratch::sqlite(), 0..4).await;
    }

    #[tokio::test]
    async fn listening_period_restarts_if_the_database_loses_a_heartbeat_on_sqlite() {
        let scratch = Scratch::sqlite();
        scratch.use_test_clock().await;
        let database = scratch.open().await;
        let mut listener = ListeningCollector::new("ctl", "ctl");
        let mut listened_since_at = async |second: i64| {
            let now = START_MICROS + second * 1_000_000;
            let set_clock = format!("UPDATE test_clock SET now = {now}");
            scratch.run(&set_clock).await;
            let heartbeat = collector_heartbeat(false);
            let proved = database.prove_listening(&mut listener, heartbeat);
            proved.await.unwrap();
            let rows = scratch.cells("SELECT listened_since FROM ha_collector");
            let since: i64 = rows.await[0][0].as_ref().unwrap().parse().unwrap();
            (since - START_MICROS) / 1_000_000
        };
        for second in 0..3 {
            assert_eq!(listened_since_at(second).await, 0);
        }
        // Simulate a failover to a replica that is one second behind.
        let roll_back = "UPDATE ha_collector SET sent_at = sent_at - 1000000; \
             UPDATE ha_listener SET listened_until = listened_until - 1000000";
        scratch.run(roll_back).await;
        assert_eq!(listened_since_at(3).await, 3);
        assert_eq!(listened_since_at(4).await, 3);
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn reporting_hosts_are_never_marked_silent_in_many_random_scenarios() {
        run_seeds(Scratch::sqlite(), 4..64).await;
    }
}
