//! Adds instances to the comparison, and checks the stored lists against what the hosts really had.

use std::collections::BTreeMap;
use std::hash::RandomState;
use std::time::Duration;

use ha_config::HistorySettings;
use ha_config::pipeline::Emitter;
use ha_model::{Metadata, Reading, Sample, UtcTime, meters};
use proptest::prelude::*;
use proptest::test_runner::TestRng;

use super::{Cloud, START_SECONDS};
use crate::write::repeated_frames_tests::repeated_frame;

/// The polling interval.
pub(super) const INSTANCE_SECONDS: i64 = 4;

/// How far apart the polls that share a watermark may be.
const SPREAD_MICROS: i64 = 3_000_000;

/// Each instance's state, by name.
type List = BTreeMap<String, i64>;

/// The instances of one host.
pub(super) struct Instances {
    host: &'static str,
    list: List,
    /// Every list that the host has had when it sent a poll or an event, with that time.
    reported: Vec<(i64, List)>,
}

impl Instances {
    pub(super) fn of(host: &'static str) -> Self {
        Instances {
            host,
            list: (0..3)
                .map(|number| (format!("{host}-{number}"), 1))
                .collect(),
            reported: Vec::new(),
        }
    }

    /// The frames for one second: a poll if one is due, and otherwise perhaps an event.
    pub(super) fn report(
        &mut self,
        agent: &Emitter,
        second: i64,
        at: UtcTime,
        random: &mut TestRng,
    ) -> Vec<Vec<Reading>> {
        let sample = |(name, state): (&String, &i64)| {
            Sample::of_host(meters::INSTANCE_STATE, *state, name, at)
        };
        // The changes come in bursts, between which the polls settle.
        let is_changing = self.host == "changing" && second % 24 >= 17;
        let guest = format!("{}-guest", self.host);
        let mut samples = Vec::new();
        if second % INSTANCE_SECONDS == 0 {
            self.list.remove(&guest);
            // A replacement leaves the count, and so the poll's last frame, unchanged.
            if is_changing && random.random_bool(0.3) {
                self.list.pop_first();
                self.list.insert(format!("{}-0-{second}", self.host), 1);
            }
            samples.extend(self.list.iter().map(sample));
            let count = self.list.len().try_into().unwrap();
            samples.push(Sample::of_host(
                meters::INSTANCE_ROUND,
                count,
                self.host,
                at,
            ));
        } else if is_changing && random.random_bool(0.4) {
            // An instance appears that no poll will list.
            self.list.insert(guest.clone(), 1);
            samples.push(sample((&guest, &1)));
        }
        if !samples.is_empty() {
            self.reported.push((at.unix_micros(), self.list.clone()));
        }
        let mut frames = Vec::new();
        let interval = Duration::from_secs(INSTANCE_SECONDS.unsigned_abs());
        agent.emit(interval, samples, |readings| {
            frames.extend(readings.chunks(2).map(<[Reading]>::to_vec));
        });
        frames
    }

    /// Checks that an instance is `there` or `gone` only if it was so at or after the time of the host's newest poll.
    pub(super) async fn assert_list_is_true(&self, cloud: &mut Cloud, context: &str) {
        let host = self.host;
        let poll = format!(
            "SELECT '', observed_at FROM ha_present WHERE observer = '{host}' AND meter = 'instance.round'"
        );
        let Some(&(_, polled_at)) = cloud.rows(&poll).await.first() else {
            return;
        };
        let places = format!(
            "SELECT resource, place = 'there' FROM ha_present WHERE observer = '{host}' AND place <> 'unconfirmed'"
        );
        for (name, is_there) in cloud.rows(&places).await {
            let mut since_poll = self.reported.iter().filter(|(at, _)| *at >= polled_at);
            assert!(
                since_poll.any(|(_, list)| list.contains_key(&name) == (is_there == 1)),
                "{name} is wrongly listed or omitted at {context}"
            );
        }
    }
}

/// Checks that an unchanged list stays complete, and is at most one poll behind, even if one collector loses frames.
pub(super) async fn compare_unchanged_polls(quiet: &mut Cloud, exact: &mut Cloud, context: &str) {
    for host in ["calm", "dying"] {
        let complete_poll = format!(
            "SELECT '', now - CAST(round(age * 1e6) AS INTEGER) FROM ha_clock, ha_present \
             JOIN ha_instance_round USING (observer, epoch, seq) WHERE observer = '{host}' AND missing = 0"
        );
        if let Some(&(_, polled_at)) = exact.rows(&complete_poll).await.first() {
            let found = quiet.rows(&complete_poll).await;
            let allowed = polled_at - INSTANCE_SECONDS * 1_000_000 - SPREAD_MICROS..=polled_at;
            assert!(
                matches!(found[..], [(_, at)] if allowed.contains(&at)),
                "{host} has {found:?} for {polled_at} at {context}"
            );
        }
    }
}

/// Checks that the calm host's latest polls have written no instance's row.
pub(super) async fn assert_calm_polls_were_kept(quiet: &mut Cloud, context: &str) {
    let unwritten = "SELECT resource, present.rounds - stored.rounds FROM ha_present AS present \
         JOIN ha_state_stored AS stored ON stored.resource_id = present.resource \
         WHERE present.observer = 'calm' AND present.meter = 'instance.state' AND confirmed_age = age";
    let unwritten = quiet.rows(unwritten).await;
    assert_eq!(unwritten.len(), 3, "{context}");
    assert!(
        unwritten.iter().all(|(_, polls)| *polls > 0),
        "{unwritten:?} with {context}"
    );
}

/// Hosts with polls every 30 s, whose frames a test sends one second at a time.
struct Script {
    cloud: Cloud,
    agents: BTreeMap<&'static str, Emitter>,
    hasher: RandomState,
    second: i64,
    _directory: tempfile::TempDir,
}

impl Script {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = format!("{}/quiet", directory.path().display());
        let mut script = Script {
            cloud: Cloud::new(&file, true).await,
            agents: BTreeMap::new(),
            hasher: RandomState::new(),
            second: -1,
            _directory: directory,
        };
        script.advance_to(0).await;
        script
    }

    fn now(&self) -> UtcTime {
        UtcTime::from_unix_micros((START_SECONDS + self.second) * 1_000_000)
    }

    /// Lets the first two collectors write once a second.
    async fn advance_to(&mut self, second: i64) {
        while self.second < second {
            self.second += 1;
            let set_clock = format!("UPDATE test_clock SET now = {}", self.now().unix_micros());
            self.cloud.run(&set_clock).await;
            for collector in 0..2 {
                self.cloud.flush(collector, 0).await;
            }
        }
    }

    /// Emits the states of these instances, and their count if it is a poll. Each reading has a frame of its own.
    fn emit(
        &mut self,
        host: &'static str,
        instances: &[(&str, i64)],
        is_poll: bool,
    ) -> Vec<Reading> {
        let at = self.now();
        let state =
            |(name, state): &(&str, i64)| Sample::of_host(meters::INSTANCE_STATE, *state, name, at);
        let mut samples: Vec<Sample> = instances.iter().map(state).collect();
        if is_poll {
            let count = instances.len().try_into().unwrap();
            samples.push(Sample::of_host(meters::INSTANCE_ROUND, count, host, at));
        }
        let agent = self
            .agents
            .entry(host)
            .or_insert_with(|| Emitter::new(host, 1, Metadata::new()));
        let mut readings = Vec::new();
        agent.emit(Duration::from_secs(30), samples, |emitted| {
            readings = emitted;
        });
        readings
    }

    fn send(&mut self, collector: usize, readings: &[Reading]) {
        for reading in readings.chunks(1) {
            let frame = repeated_frame(
                reading,
                &format!("udp://ctl-{collector}"),
                self.now(),
                &self.hasher,
            );
            self.cloud.collectors[collector].queue.push(frame);
        }
    }

    /// Sends a poll to the first collector at this second.
    async fn poll(&mut self, second: i64, host: &'static str, instances: &[(&str, i64)]) {
        self.advance_to(second).await;
        let readings = self.emit(host, instances, true);
        self.send(0, &readings);
    }

    /// Each instance with its place and state, and the second at which a complete poll last listed it.
    async fn shown_at(&mut self, second: i64) -> Vec<String> {
        self.advance_to(second).await;
        let query = format!(
            "SELECT resource || ' ' || place || ' ' || CAST(value AS INTEGER), \
             {second} - CAST(coalesce(confirmed_age, {second}) AS INTEGER) FROM ha_present \
             WHERE meter = 'instance.state' AND reason IS NULL ORDER BY resource"
        );
        let rows = self.cloud.rows(&query).await;
        rows.iter()
            .map(|(state, at)| format!("{state} at {at}"))
            .collect()
    }

    /// The second at which an instance's row was last written.
    async fn written_at(&mut self, instance: &str) -> i64 {
        let query =
            format!("SELECT '', received_at FROM ha_state_stored WHERE resource_id = '{instance}'");
        self.cloud.rows(&query).await[0].1 / 1_000_000 - START_SECONDS
    }
}

const TWO: [(&str, i64); 2] = [("a", 1), ("b", 1)];

/// A host with two instances whose polls up to second 90 were the same.
async fn settled() -> Script {
    let mut script = Script::new().await;
    for second in [0, 30, 60, 90] {
        script.poll(second, "n", &TWO).await;
    }
    assert_eq!(
        script.shown_at(92).await,
        ["a there 1 at 90", "b there 1 at 90"]
    );
    assert_eq!(script.written_at("a").await, 30);
    script
}

#[tokio::test]
async fn unchanged_polls_keep_their_own_times_without_being_written() {
    let mut script = Script::new().await;
    for start in [0, 30, 60, 90] {
        script.poll(start, "n", &[("a", 1)]).await;
        script.poll(start + 15, "m", &[("b", 1)]).await;
    }
    assert_eq!(
        script.shown_at(107).await,
        ["a there 1 at 90", "b there 1 at 105"]
    );
    assert_eq!(
        [script.written_at("a").await, script.written_at("b").await],
        [30, 45]
    );

    // A poll that is off the schedule would hold back the others of its watermark.
    script.poll(110, "n", &[("a", 1)]).await;
    script.advance_to(112).await;
    assert_eq!(script.written_at("a").await, 110);
}

#[tokio::test]
async fn a_replaced_instance_is_gone_although_the_count_is_the_same() {
    let mut script = settled().await;
    script.poll(120, "n", &[("a", 1), ("c", 1)]).await;
    assert_eq!(
        script.shown_at(121).await,
        ["a there 1 at 120", "b gone 1 at 90", "c there 1 at 120"]
    );
}

#[tokio::test]
async fn an_instance_that_only_another_collector_has_seen_is_gone_after_the_next_poll() {
    let mut script = settled().await;
    let event = script.emit("n", &[("c", 1)], false);
    script.send(1, &event);
    script.poll(120, "n", &TWO).await;
    assert_eq!(
        script.shown_at(122).await,
        ["a there 1 at 120", "b there 1 at 120", "c gone 1 at 0"]
    );
}

#[tokio::test]
async fn an_event_that_equals_an_earlier_frame_is_stored() {
    let mut script = settled().await;
    for (second, collector, state) in [(92, 1, 5), (94, 0, 1)] {
        let event = script.emit("n", &[("a", state)], false);
        script.send(collector, &event);
        assert_eq!(
            script.shown_at(second + 2).await[0],
            format!("a there {state} at 90")
        );
    }
    let changes = "SELECT '', CAST(before_until / 1e6 AS INTEGER) FROM ha_change WHERE volume = 5";
    assert_eq!(script.cloud.rows(changes).await[0].1, START_SECONDS + 90);
}

#[tokio::test]
async fn one_incomplete_poll_is_dropped_and_the_parts_of_the_next_add_up() {
    let mut script = settled().await;
    for (second, confirmed_at) in [(120, 90), (150, 150)] {
        script.advance_to(second).await;
        let readings = script.emit("n", &TWO, true);
        script.send(0, &readings[1..]);
        if second == 150 {
            script.send(1, &readings[..1]);
        }
        let expected = ["a", "b"].map(|name| format!("{name} there 1 at {confirmed_at}"));
        assert_eq!(script.shown_at(second + 2).await, expected);
    }
}

#[tokio::test]
async fn an_unchanged_poll_is_stored_once_more_for_a_deferred_first_sample() {
    let mut script = Script::new().await;
    for second in [0, 30] {
        script.poll(second, "n", &TWO).await;
    }
    script.advance_to(32).await;
    let defer = "DELETE FROM sample; UPDATE ha_state_stored SET history_at = NULL";
    script.cloud.run(defer).await;
    for second in [60, 90, 120, 150] {
        script.poll(second, "n", &TWO).await;
    }
    assert_eq!(
        script.shown_at(152).await,
        ["a there 1 at 150", "b there 1 at 150"]
    );
    assert_eq!(script.written_at("a").await, 90);
    let sampled = "SELECT DISTINCT resource.resource_id, 0 FROM sample JOIN resource ON internal_id = sample.resource_id";
    assert_eq!(script.cloud.rows(sampled).await.len(), 3);
}

#[tokio::test]
async fn a_kept_frame_supplies_a_deferred_first_sample_before_its_period_ends() {
    let mut script = Script::new().await;
    let agent = Emitter::new("n", 1, Metadata::new());
    let samples = "SELECT '', count(*) FROM sample";
    script.cloud.collectors[0]
        .database
        .set_history(HistorySettings {
            interval: Some(Duration::from_hours(24)),
            ..HistorySettings::EVERYTHING
        });
    for second in 0..45 {
        script.advance_to(second).await;
        if second == 10 {
            let defer = "DELETE FROM sample; UPDATE ha_state_stored SET history_at = NULL";
            script.cloud.run(defer).await;
        }
        let storage = Sample::of_host(meters::STORAGE_CONNECTIVITY, 1, "n", script.now());
        agent.emit(Duration::from_secs(1), vec![storage], |readings| {
            script.send(0, &readings);
        });
    }
    assert_eq!(script.cloud.rows(samples).await[0].1, 1);
}
