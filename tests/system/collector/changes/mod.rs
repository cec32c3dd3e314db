//! Sends seeded timelines to real collectors, and compares what they store with what was sent.
//!
//! Each host has a timeline of its own, so one run tries many. `CHANGES_SEED` selects another run, and
//! `CHANGES_HOSTS` its size.

use std::ops::Range;
use std::time::Duration;

use ha_config::pipeline::Emitter;
use ha_model::{Metadata, Sample, Secret, UtcTime, meters};
use ha_support::clock;
use ha_wire::Signing;
use nix::sys::signal::Signal;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::watermarks::{command, rows, wait_for_row};
use crate::support::mariadb::Cluster;
use crate::support::process::Process;
use crate::support::run;
use crate::support::site::{EPOCH, Lock, SECRET, Site};
use crate::support::store::{Scratch, on_each_engine};

const SECONDS: i64 = 30;
const HISTORY_SECONDS: i64 = 5;

/// An agent that reports once a second.
struct Agent {
    name: String,
    emitter: Emitter,
    /// When its first poll was taken, by its clock.
    began_at: i64,
    is_lost: bool,
    /// The changes of its storage as `ha_change` should list them, with the first reading.
    changes: Vec<String>,
    /// The datagrams of each poll, one for each collector.
    sent: Vec<Vec<Vec<u8>>>,
}

impl Agent {
    fn new(name: String) -> Self {
        Agent {
            emitter: Emitter::new(&name, EPOCH, Metadata::new()),
            name,
            began_at: clock::utc().unix_micros(),
            is_lost: false,
            changes: Vec::new(),
            sent: Vec::new(),
        }
    }

    fn poll(&mut self, second: i64, is_lost: bool, sites: &[Site]) {
        let at = UtcTime::from_unix_micros(self.began_at + second * 1_000_000);
        let mut storage = Sample::of_host(
            meters::STORAGE_CONNECTIVITY,
            (!is_lost).into(),
            &self.name,
            at,
        );
        // A real loss changes the metadata, and so the frame's layout.
        if is_lost && !self.name.ends_with('0') {
            storage.metadata.insert("lost_storage".into(), "*".into());
        }
        let mut readings = Vec::new();
        for sample in [
            Sample::of_host(meters::HEARTBEAT, second, &self.name, at),
            storage,
        ] {
            self.emitter
                .emit(Duration::from_secs(1), vec![sample], |it| {
                    readings.extend(it);
                });
        }
        if self.sent.is_empty() || is_lost != self.is_lost {
            self.changes.push(readings[1].identity.seq.to_string());
        }
        self.is_lost = is_lost;
        let signing = Signing::new("openstack", Secret::new(SECRET));
        let frame = |site: &Site| {
            ha_wire::frames(&readings, &site.url(), &signing, 1200)
                .remove(0)
                .bytes
        };
        self.sent.push(sites.iter().map(frame).collect());
        self.send(self.sent.len() - 1, sites);
    }

    fn send(&self, poll: usize, sites: &[Site]) {
        for (site, datagram) in sites.iter().zip(&self.sent[poll]) {
            site.send(datagram);
        }
    }
}

fn collector(site: &Site, url: &str, index: usize) -> Process {
    let lines = format!(
        "[DEFAULT]\nhost = ctl-{index}\n[database]\nhistory_interval = {HISTORY_SECONDS}\nconnection = {url}"
    );
    site.collector_config(&lines);
    run(&mut command("ceilometer-collector-ha", site, "dbsync"));
    site.collector_with(&lines)
}

/// The faults of one host, in seconds of the run.
#[derive(Debug)]
struct Timeline {
    losses: Vec<Range<i64>>,
    /// When an earlier datagram arrives again, and how old it is.
    copy: Option<(i64, i64)>,
    /// When the host's clock is stepped, and how far.
    step: Option<(i64, i64)>,
}

impl Timeline {
    fn random(random: &mut TestRng) -> Self {
        let losses = (0..random.random_range(0..4)).map(|_| {
            let from = random.random_range(6..SECONDS);
            from..from + random.random_range(1..8)
        });
        Timeline {
            losses: losses.collect(),
            copy: random
                .random_bool(0.4)
                .then(|| (random.random_range(10..SECONDS), random.random_range(2..10))),
            step: random.random_bool(0.2).then(|| {
                (
                    random.random_range(6..SECONDS),
                    [-60, 60][random.random_range(0..2)],
                )
            }),
        }
    }

    fn play(&self, agent: &mut Agent, second: i64, sites: &[Site]) {
        if let Some((_, seconds)) = self.step.filter(|(at, _)| *at == second) {
            agent.began_at += seconds * 1_000_000;
        }
        // The last poll is a change, which shows when all are stored.
        let is_lost = if second == SECONDS {
            !agent.is_lost
        } else {
            self.losses.iter().any(|it| it.contains(&second))
        };
        agent.poll(second, is_lost, sites);
        if let Some((_, age)) = self.copy.filter(|(at, _)| *at == second) {
            agent.send(usize::try_from(second - age).unwrap(), sites);
        }
    }
}

fn seed() -> u8 {
    std::env::var("CHANGES_SEED").map_or(1, |it| it.parse().unwrap())
}

/// Plays the timelines. `set_stalled` stops the database for a part of them.
async fn play(url: &str, mut set_stalled: impl FnMut(bool)) -> Played {
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed(); 32]);
    let sites = Vec::from_iter((0..=seed() % 3).map(|_| Site::new()));
    let collectors = Vec::from_iter(
        sites
            .iter()
            .enumerate()
            .map(|(index, it)| collector(it, url, index)),
    );
    let count: u32 = std::env::var("CHANGES_HOSTS").map_or(25, |it| it.parse().unwrap());
    let mut hosts = Vec::from_iter((0..count).map(|it| {
        (
            Agent::new(format!("node-{it}")),
            Timeline::random(&mut random),
        )
    }));
    let sender = tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / count);
        for second in 0..=SECONDS {
            for (agent, timeline) in &mut hosts {
                ticks.tick().await;
                timeline.play(agent, second, &sites);
            }
        }
        Played {
            hosts,
            _collectors: collectors,
            _sites: sites,
        }
    });
    // These pauses are parameters of the fault.
    for (milliseconds, is_stalled) in [(8_000..14_000, true), (4_000..13_000, false)] {
        tokio::time::sleep(Duration::from_millis(random.random_range(milliseconds))).await;
        set_stalled(is_stalled);
    }
    sender.await.unwrap()
}

struct Played {
    hosts: Vec<(Agent, Timeline)>,
    _collectors: Vec<Process>,
    _sites: Vec<Site>,
}

impl Played {
    fn assert_recorded(&self, scratch: &Scratch) {
        let mut faults = Vec::new();
        for (Agent { name, changes, .. }, timeline) in &self.hosts {
            let of_host = format!(
                "FROM ha_change WHERE observer = '{name}' AND meter = 'storage_connectivity'"
            );
            wait_for_row(
                scratch,
                &format!("SELECT 1 {of_host} AND seq = {}", changes.last().unwrap()),
            );
            let found = rows(scratch, &format!("SELECT seq {of_host} ORDER BY seq"));
            if found != *changes {
                faults.push(format!(
                    "{name} has the changes {found:?}, not {changes:?}: {timeline:?}"
                ));
            }
            let gaps = rows(
                scratch,
                &format!("SELECT seq {of_host} AND since > before_until + 3000000"),
            );
            if !gaps.is_empty() {
                faults.push(format!("{name} has gaps before {gaps:?}: {timeline:?}"));
            }
            let times = sample_times(scratch, name);
            let is_crowded = times.windows(3).any(|it| it[2] - it[0] <= HISTORY_SECONDS);
            if timeline.step.is_none() && (is_crowded || times.len() < 4) {
                faults.push(format!("{name} has samples at {times:?}: {timeline:?}"));
            }
        }
        assert!(faults.is_empty(), "seed {}:\n{}", seed(), faults.join("\n"));
    }
}

fn sample_times(scratch: &Scratch, host: &str) -> Vec<i64> {
    let second = if scratch.is_sqlite() {
        "strftime('%s', substr(timestamp, 1, 19))"
    } else {
        "CAST(floor(timestamp) AS SIGNED)"
    };
    let query = format!(
        "SELECT {second} FROM sample JOIN meter ON meter.id = meter_id JOIN resource ON internal_id = sample.resource_id \
         WHERE resource.resource_id = '{host}' AND name = 'storage_connectivity' ORDER BY timestamp"
    );
    rows(scratch, &query)
        .iter()
        .map(|it| it.parse().unwrap())
        .collect()
}

on_each_engine! {
    async fn every_change_and_no_gap_is_recorded_through_a_stall(scratch: Scratch) {
        let (url, mut scratch, mut lock) = (scratch.url.clone(), scratch, None);
        let set_stalled = |is_stalled: bool| {
            if !scratch.is_sqlite() {
                scratch.server().signal(if is_stalled { Signal::SIGSTOP } else { Signal::SIGCONT });
            } else if is_stalled {
                lock = Some(Lock::hold(scratch.file()));
            } else {
                lock.take().unwrap().release();
            }
        };
        let played = play(url.expose(), set_stalled).await;
        played.assert_recorded(&scratch);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_change_is_recorded_while_the_writer_is_killed_on_galera() {
    let mut cluster = Cluster::start();
    let url = cluster.url(&[0, 1, 2]);
    let played = play(&url, |is_stalled| {
        if is_stalled {
            cluster.nodes[0].kill();
        } else {
            cluster.nodes[0].start_again();
        }
    })
    .await;
    let mut nodes = cluster.nodes.into_iter();
    played.assert_recorded(&Scratch::of(nodes.next_back().unwrap()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_whose_clock_was_set_back_is_live_after_the_collector_restarts() {
    let (scratch, sites) = (Scratch::sqlite(), [Site::new()]);
    let first = collector(&sites[0], scratch.url.expose(), 0);
    let mut agent = Agent::new("node-1".to_owned());
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    for second in 0..9 {
        ticks.tick().await;
        agent.began_at -= if second == 7 { 60_000_000 } else { 0 };
        agent.poll(second, false, &sites);
    }
    first.terminate();
    let _second = collector(&sites[0], scratch.url.expose(), 0);
    wait_for_row(
        &scratch,
        "SELECT 1 FROM ha_observer, ha_clock WHERE received_at < now - 3000000",
    );
    let sent_at = clock::utc().unix_micros();
    agent.poll(12, true, &sites);
    let since = wait_for_row(
        &scratch,
        "SELECT since FROM ha_change WHERE meter = 'storage_connectivity' AND volume = 0",
    );
    assert!(
        since.parse::<i64>().unwrap() > sent_at - 10_000_000,
        "the loss was taken for a replay"
    );
}
