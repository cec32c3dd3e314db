//! Plays seeded timelines to one to three collectors, and compares the database with what was sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ha_support::clock;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};
use tokio::task::JoinHandle;

use super::agents::{Agent, SECONDS, Timeline};
use crate::collector::watermarks::{command, rows, wait_for_row};
use crate::support::loopback::Loopback;
use crate::support::process::Process;
use crate::support::run;
use crate::support::store::Scratch;

const HISTORY_SECONDS: i64 = 5;

/// A host whose agent reports once, and which an observer keeps probing.
pub(super) const SPARE: &str = "spare";

fn seed() -> u32 {
    std::env::var("CHANGES_SEED").map_or(1, |it| it.parse().unwrap())
}

pub(super) fn collectors(sites: &[Loopback], url: &str) -> Vec<Process> {
    let start = |(index, site): (usize, &Loopback)| {
        let lines = format!(
            "[DEFAULT]\nhost = ctl-{index}\n[database]\nhistory_interval = {HISTORY_SECONDS}\nconnection = {url}"
        );
        site.collector_config(&lines);
        run(&mut command("ceilometer-collector-ha", site, "dbsync"));
        site.collector_with(&lines)
    };
    sites.iter().enumerate().map(start).collect()
}

/// Timelines that are being played.
pub(super) struct Run {
    collectors: Vec<Process>,
    pub(super) sites: Arc<Vec<Loopback>>,
    url: String,
    random: TestRng,
    /// Whether the agents' datagrams are lost.
    is_cut_off: Arc<AtomicBool>,
    sender: JoinHandle<Played>,
}

struct Played {
    hosts: Vec<(Agent, Timeline)>,
    ended_at: i64,
}

impl Run {
    /// Returns after 8 to 14 s, when most hosts take the quiet route.
    pub(super) async fn start(url: &str) -> Run {
        let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed().to_le_bytes().repeat(8));
        let sites = Arc::new(Vec::from_iter((0..=seed() % 3).map(|_| Loopback::new())));
        let count: u32 = std::env::var("CHANGES_HOSTS").map_or(25, |it| it.parse().unwrap());
        let hosts = Vec::from_iter((0..count).map(|it| {
            (
                Agent::new(&format!("node-{it}")),
                Timeline::random(&mut random),
            )
        }));
        let is_cut_off = Arc::new(AtomicBool::new(false));
        let mut run = Run {
            collectors: collectors(&sites, url),
            sender: tokio::spawn(play(hosts, Arc::clone(&sites), Arc::clone(&is_cut_off))),
            url: url.to_owned(),
            sites,
            random,
            is_cut_off,
        };
        run.continue_for(8, 14).await;
        run
    }

    /// Lets a random number of seconds pass, which is a parameter of the fault.
    pub(super) async fn continue_for(&mut self, least: u64, most: u64) {
        let milliseconds = self.random.random_range(least * 1000..most * 1000);
        tokio::time::sleep(Duration::from_millis(milliseconds)).await;
    }

    /// Stops all collectors for longer than the hosts' timeout. `dbsync` runs before they start again.
    pub(super) async fn restart_collectors(&mut self) {
        self.is_cut_off.store(true, Ordering::Relaxed);
        self.continue_for(2, 3).await;
        for collector in self.collectors.drain(..) {
            assert!(collector.terminate().success());
        }
        self.continue_for(2, 3).await;
        self.collectors = collectors(&self.sites, &self.url);
        self.is_cut_off.store(false, Ordering::Relaxed);
    }

    pub(super) async fn assert_recorded(self, scratch: &Scratch) {
        let Played { hosts, ended_at } = self.sender.await.unwrap();
        let mut faults = Vec::new();
        for (agent, timeline) in &hosts {
            let of_changes = change_fault(scratch, agent);
            let of_history = timeline
                .step
                .is_none()
                .then(|| history_fault(scratch, agent));
            for fault in of_changes.into_iter().chain(of_history.flatten()) {
                faults.push(format!("{} {fault}: {timeline:?}", agent.name));
            }
        }
        if !faults.is_empty() {
            eprintln!("seed {}:\n{}", seed(), faults.join("\n"));
        }
        wait_for_row(
            scratch,
            &format!(
                "SELECT 'the unchanged probe' FROM ha_present WHERE meter = 'host.connectivity' AND observed_at > {ended_at} - 3000000"
            ),
        );
        assert_eq!(faults.len(), 0, "the database differs from what was sent");
    }
}

async fn play(
    mut hosts: Vec<(Agent, Timeline)>,
    sites: Arc<Vec<Loopback>>,
    is_cut_off: Arc<AtomicBool>,
) -> Played {
    Agent::new(SPARE).poll(false, &sites);
    let mut reporter = Agent::new("observer");
    let mut ticks =
        tokio::time::interval(Duration::from_secs(1) / u32::try_from(hosts.len()).unwrap());
    let mut second = 0;
    while second <= SECONDS {
        let reached = if is_cut_off.load(Ordering::Relaxed) {
            &[]
        } else {
            &sites[..]
        };
        reporter.probe(SPARE, reached);
        for (agent, timeline) in &mut hosts {
            ticks.tick().await;
            timeline.play(agent, second, reached);
        }
        // However long a restart takes, ten seconds remain after it.
        second += i64::from(!reached.is_empty() || second < SECONDS - 10);
    }
    Played {
        hosts,
        ended_at: clock::utc().unix_micros(),
    }
}

fn change_fault(scratch: &Scratch, agent: &Agent) -> Option<String> {
    let of_host = format!(
        "FROM ha_change WHERE observer = '{}' AND meter = 'storage_connectivity'",
        agent.name
    );
    let column = |expression: &str| {
        rows(
            scratch,
            &format!("SELECT {expression} {of_host} ORDER BY seq"),
        )
    };
    let expected = Vec::from_iter(agent.changes.iter().map(|it| it.seq.to_string()));
    wait_for_row(
        scratch,
        &format!("SELECT 1 {of_host} AND seq = {}", expected.last().unwrap()),
    );
    let found = column("seq");
    if found != expected {
        return Some(format!("has the changes {found:?}, not {expected:?}"));
    }
    let times = column("since")
        .into_iter()
        .zip(column("coalesce(since - before_until, 0)"));
    agent
        .changes
        .iter()
        .zip(times)
        .find_map(|(change, (since, gap))| {
            let error = since.parse::<i64>().unwrap() - change.sent_at;
            if error.abs() > 2_000_000 {
                return Some(format!("has change {} misdated by {error} us", change.seq));
            }
            let is_invented = gap.parse::<i64>().unwrap() > 3_000_000 && !change.follows_gap;
            is_invented.then(|| format!("has a gap before change {}", change.seq))
        })
}

fn history_fault(scratch: &Scratch, agent: &Agent) -> Option<String> {
    let times = sample_times(scratch, &agent.name);
    let is_crowded = times
        .windows(3)
        .any(|it| it[2] - it[0] <= HISTORY_SECONDS * 1000);
    (is_crowded || times.len() < 4).then(|| format!("has samples at {times:?}"))
}

fn sample_times(scratch: &Scratch, host: &str) -> Vec<i64> {
    let millisecond = if scratch.is_sqlite() {
        "CAST((julianday(timestamp) - 2440587.5) * 86400000 AS INTEGER)"
    } else {
        "CAST(floor(timestamp * 1000) AS SIGNED)"
    };
    let query = format!(
        "SELECT {millisecond} FROM sample JOIN meter ON meter.id = meter_id JOIN resource ON internal_id = sample.resource_id \
         WHERE resource.resource_id = '{host}' AND name = 'storage_connectivity' ORDER BY timestamp"
    );
    rows(scratch, &query)
        .iter()
        .map(|it| it.parse().unwrap())
        .collect()
}
