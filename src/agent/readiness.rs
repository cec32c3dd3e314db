//! Tracks pollster, publisher and state file failures for `/healthz` and `/readyz`.
//!
//! Pure: no I/O and no clock.
//!
//! Only a stuck pollster fails `/healthz`, because a restart fixes none of the other failures.
//!
//! A pollster is *stuck* if it has stopped completing its polling rounds. Any other lasting failure makes the agent
//! *unready*, which fails only `/readyz`. A pollster is identified by `labels`, the names of its source and of itself,
//! and a publisher by `path`, its destination.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ha_model::FailReason;
use ha_transport::publisher::amqp::delivery::Delivery;
use ha_transport::publisher::udp::Outcome;

use self::FailureKind::{Blocked, Disconnected, QueueOverflow, Refused, SendFailed};

/// Number of intervals without a completed round after which a pollster counts as stuck.
const STUCK_AFTER_INTERVALS: u32 = 3;
/// Minimum time before a pollster counts as stuck.
const STUCK_MIN: Duration = Duration::from_secs(5);

/// Consecutive rounds with the same failure before the agent is unready. This tolerates a single late round or a
/// briefly paused agent.
const UNREADY_AFTER_ROUNDS: u32 = 2;
/// Time for which a publisher may keep failing before the agent is unready. This is longer than a network switch needs
/// to learn a new topology.
const PUBLISHER_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Minimum time for which a refused send is remembered. After this time, a send without a refusal clears the failure.
/// The delay is needed because most sends to a closed port appear to succeed: kernels limit ICMP errors to one per
/// second for each sender, and a thousand per second in total.
const REFUSAL_REMEMBERED_FOR: Duration = Duration::from_secs(10);
/// How long a queue overflow keeps the agent unready: four scrapes at a typical Prometheus interval.
const OVERFLOW_REPORTED_FOR: Duration = Duration::from_secs(60);

/// Readiness state of all the agent's components.
#[derive(Debug, Default)]
pub struct Readiness {
    pollsters: BTreeMap<(String, String), PollsterStatus>,
    publishers: BTreeMap<String, PublisherStatus>,
    save_failure: Option<SaveFailure>,
    /// Why self-fencing is unavailable although it is configured.
    self_fencing_obstacle: Option<String>,
}

/// Since when the state file cannot be saved, and the first error.
#[derive(Debug, Clone)]
struct SaveFailure {
    since: Instant,
    why: String,
}

#[derive(Debug)]
struct PollsterStatus {
    started: Instant,
    interval: Duration,
    /// When the last round ended or the interval was set.
    last_progress: Instant,
    has_ended_a_round: bool,
    streaks: BTreeMap<FailReason, FailureStreak>,
}

/// Consecutive rounds in which a pollster has failed for the same reason.
#[derive(Debug, Clone, Copy)]
struct FailureStreak {
    since: Instant,
    /// The number of consecutive rounds with this failure.
    rounds: u32,
    /// The number of failures with this reason in the last round.
    count_in_last_round: usize,
}

/// A publisher's current failures, by kind.
#[derive(Debug, Default)]
struct PublisherStatus {
    failures: BTreeMap<FailureKind, PublisherFailure>,
}

#[derive(Debug)]
struct PublisherFailure {
    first_seen: Instant,
    last_seen: Instant,
    /// The most recent cause.
    why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FailureKind {
    /// The publisher has no connection to its message broker.
    Disconnected,
    /// The message broker has blocked the connection.
    Blocked,
    /// Sending fails.
    SendFailed,
    /// The destination refuses the datagrams.
    Refused,
    /// The publisher's queue overflowed.
    QueueOverflow,
}

impl Readiness {
    /// Registers a pollster that is expected to complete one round per `interval`.
    pub fn expect_pollster(
        &mut self,
        [source, pollster]: [&str; 2],
        interval: Duration,
        now: Instant,
    ) {
        let status = PollsterStatus {
            started: now,
            interval,
            last_progress: now,
            has_ended_a_round: false,
            streaks: BTreeMap::new(),
        };
        self.pollsters
            .insert((source.to_owned(), pollster.to_owned()), status);
    }

    /// Changes a pollster's expected interval, starting at `now`.
    pub(crate) fn retimed(&mut self, labels: [&str; 2], interval: Duration, now: Instant) {
        if let Some(status) = self.pollsters.get_mut(&pollster_key(labels)) {
            status.interval = interval;
            status.last_progress = now;
        }
    }

    /// Removes a stopped pollster.
    pub(crate) fn forget_pollster(&mut self, labels: [&str; 2]) {
        self.pollsters.remove(&pollster_key(labels));
    }

    /// Records a completed round and its failures.
    pub fn round_ended(
        &mut self,
        labels: [&str; 2],
        failures: impl Iterator<Item = FailReason>,
        now: Instant,
    ) {
        let Some(status) = self.pollsters.get_mut(&pollster_key(labels)) else {
            return;
        };
        status.has_ended_a_round = true;
        status.last_progress = now;
        // A reason that is absent from this round is forgotten, so only consecutive rounds count.
        let previous_streaks = std::mem::take(&mut status.streaks);
        for reason in failures.filter(|reason| makes_unready(*reason)) {
            let previous = previous_streaks.get(&reason);
            let streak = status.streaks.entry(reason).or_insert(FailureStreak {
                since: previous.map_or(now, |previous| previous.since),
                rounds: previous.map_or(1, |previous| previous.rounds.saturating_add(1)),
                count_in_last_round: 0,
            });
            streak.count_in_last_round += 1;
        }
    }

    /// Registers a publisher.
    pub fn expect_publisher(&mut self, path: &str) {
        self.publishers.entry(path.to_owned()).or_default();
    }

    /// Registers a publisher that needs a message broker, initially as disconnected.
    pub fn expect_notifier(&mut self, path: &str, now: Instant) {
        let status = self.publishers.entry(path.to_owned()).or_default();
        status.record_failure(Disconnected, "not connected yet", now);
    }

    /// Removes a stopped publisher.
    pub(crate) fn forget_publisher(&mut self, path: &str) {
        self.publishers.remove(path);
    }

    /// Records the outcome of a UDP send.
    pub fn published(&mut self, path: &str, outcome: &Outcome, now: Instant) {
        let Some(status) = self.publishers.get_mut(path) else {
            return;
        };
        if outcome.sent > 0 {
            status.clear_failure(SendFailed);
        } else if let Some(error) = &outcome.error {
            status.record_failure(SendFailed, error, now);
        }
        // A send that appears to succeed does not show that the port is open again, so a refusal is cleared only after
        // `REFUSAL_REMEMBERED_FOR` without another one.
        if let Some(error) = &outcome.refused {
            status.record_failure(Refused, error, now);
        } else if let Some(refusal) = status.failures.get(&Refused)
            && outcome.sent > 0
            && now.saturating_duration_since(refusal.last_seen) >= REFUSAL_REMEMBERED_FOR
        {
            status.clear_failure(Refused);
        }
    }

    /// Records a publisher's message broker event.
    pub fn delivery(&mut self, path: &str, delivery: &Delivery<'_>, now: Instant) {
        let Some(status) = self.publishers.get_mut(path) else {
            return;
        };
        match delivery {
            Delivery::Connected { .. } => status.clear_failure(Disconnected),
            Delivery::Disconnected { why } => {
                status.clear_failure(Blocked);
                status.record_failure(Disconnected, why, now);
            }
            Delivery::Blocked { why } => status.record_failure(Blocked, why, now),
            Delivery::Unblocked => status.clear_failure(Blocked),
            Delivery::Confirmed { .. } => status.clear_failure(SendFailed),
            Delivery::Undelivered { reason, .. } => {
                status.record_failure(SendFailed, reason.words(), now);
            }
            Delivery::Lost { .. } | Delivery::Backlog { .. } => {}
        }
    }

    /// Whether the publisher is disconnected from its message broker.
    pub(crate) fn is_away(&self, path: &str) -> bool {
        let status = self.publishers.get(path);
        status.is_some_and(|status| status.failures.contains_key(&Disconnected))
    }

    /// Records why self-fencing is unavailable although it is configured; `None` if it is available.
    pub fn self_fencing(&mut self, obstacle: Option<String>) {
        self.self_fencing_obstacle = obstacle;
    }

    /// Records an overflow of a publisher's queue.
    pub fn queue_full(&mut self, path: &str, now: Instant) {
        if let Some(status) = self.publishers.get_mut(path) {
            // The message for an overflow includes no cause, so it is left empty.
            status.record_failure(QueueOverflow, "", now);
        }
    }

    /// Records the result of saving the state file.
    pub fn saved(&mut self, result: Result<(), String>, now: Instant) {
        match result {
            Ok(()) => self.save_failure = None,
            Err(why) => {
                self.save_failure
                    .get_or_insert(SaveFailure { since: now, why });
            }
        }
    }

    /// Returns one message for each pollster that has stopped completing rounds.
    pub fn stuck(&self, now: Instant) -> Vec<String> {
        let mut messages = Vec::new();
        for ((source, name), status) in &self.pollsters {
            let silent = now.saturating_duration_since(status.last_progress);
            let limit = (status.interval * STUCK_AFTER_INTERVALS).max(STUCK_MIN);
            if silent > limit {
                let seconds = silent.as_secs();
                messages.push(format!(
                    "{name} of source {source} has not completed a poll for {seconds} s"
                ));
            }
        }
        messages
    }

    /// Returns one message for each readiness failure, with its cause and duration.
    pub fn troubles(&self, now: Instant) -> Vec<String> {
        let mut troubles = Vec::new();
        for ((source, pollster), status) in &self.pollsters {
            let name = format!("{pollster} of source {source}");
            status.add_troubles(&name, now, &mut troubles);
        }
        for (path, status) in &self.publishers {
            status.add_troubles(path, now, &mut troubles);
        }
        if let Some(SaveFailure { since, why }) = &self.save_failure {
            let lasted = seconds_since(now, *since);
            troubles.push(format!(
                "unable to save the agent state for {lasted} s: {why}"
            ));
        }
        if let Some(why) = &self.self_fencing_obstacle {
            troubles.push(format!("self-fencing is unavailable: {why}"));
        }
        troubles
    }
}

impl PollsterStatus {
    fn add_troubles(&self, name: &str, now: Instant, troubles: &mut Vec<String>) {
        if !self.has_ended_a_round {
            let waited = seconds_since(now, self.started);
            troubles.push(format!(
                "{name} has not completed its first poll after {waited} s"
            ));
        }
        for (reason, streak) in &self.streaks {
            if streak.rounds >= UNREADY_AFTER_ROUNDS {
                let lasted = seconds_since(now, streak.since);
                let count = streak.count_in_last_round;
                let explanation = reason.words();
                troubles.push(format!(
                    "{name}: {reason} for {lasted} s, {count} failed in the last poll: {explanation}"
                ));
            }
        }
    }
}

impl PublisherStatus {
    /// Records a failure. A repeated failure keeps its start time and updates its cause.
    fn record_failure(&mut self, kind: FailureKind, why: &(impl ToString + ?Sized), now: Instant) {
        let earlier = self.failures.get(&kind);
        let failure = PublisherFailure {
            first_seen: earlier.map_or(now, |earlier| earlier.first_seen),
            last_seen: now,
            why: why.to_string(),
        };
        self.failures.insert(kind, failure);
    }

    fn clear_failure(&mut self, kind: FailureKind) {
        self.failures.remove(&kind);
    }

    /// Adds a message for each failure that makes the agent unready.
    fn add_troubles(&self, path: &str, now: Instant, troubles: &mut Vec<String>) {
        for (kind, failure) in &self.failures {
            if failure.is_reportable(*kind, now) {
                troubles.push(failure.message(*kind, path, now));
            }
        }
    }
}

impl PublisherFailure {
    fn is_reportable(&self, kind: FailureKind, now: Instant) -> bool {
        if kind == QueueOverflow {
            // Nothing clears an overflow, so it is reported for a fixed time after the latest one.
            now.saturating_duration_since(self.last_seen) < OVERFLOW_REPORTED_FOR
        } else {
            now.saturating_duration_since(self.first_seen) >= PUBLISHER_GRACE_PERIOD
        }
    }

    fn message(&self, kind: FailureKind, path: &str, now: Instant) -> String {
        let lasted = seconds_since(now, self.first_seen);
        let why = &self.why;
        let with_cause = |what: String| format!("{what} for {lasted} s: {why}");
        match kind {
            Disconnected => with_cause(format!("{path} has no connection to the message broker")),
            Blocked => with_cause(format!("the message broker has blocked {path}")),
            SendFailed => with_cause(format!("{path} has failed to send")),
            Refused => with_cause(format!("destination {path} has been unreachable")),
            QueueOverflow => {
                let ago = seconds_since(now, self.last_seen);
                format!(
                    "the queue of publisher {path} overflowed {ago} s ago: readings were dropped"
                )
            }
        }
    }
}

/// Whether a persistent failure with this reason makes the agent unready. This is true for faults of the agent, its
/// host or its configuration. It is false for faults of a monitored target.
pub fn makes_unready(reason: FailReason) -> bool {
    !matches!(
        reason,
        FailReason::HypervisorSilent
            | FailReason::HypervisorError
            | FailReason::InstanceSilent
            | FailReason::NoWitness
            | FailReason::BmcSilent
    )
}

fn pollster_key([source, pollster]: [&str; 2]) -> (String, String) {
    (source.to_owned(), pollster.to_owned())
}

fn seconds_since(now: Instant, since: Instant) -> u64 {
    now.saturating_duration_since(since).as_secs()
}

#[cfg(test)]
mod tests {
    use std::io;

    use ha_support::clock;
    use ha_transport::publisher::amqp::delivery::Undeliverable;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const STORAGE: [&str; 2] = ["ha_fast", "storage_connectivity"];
    const PATH: &str = "udp://192.0.2.6:4953";

    fn outcome(sent: usize, error: Option<i32>, refused: Option<i32>) -> Outcome {
        Outcome {
            sent,
            error: error.map(io::Error::from_raw_os_error),
            refused: refused.map(io::Error::from_raw_os_error),
            ..Outcome::default()
        }
    }

    #[test]
    fn pollster_is_unready_before_its_first_round_and_after_two_failed_rounds() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        readiness.expect_pollster(STORAGE, SECOND, start);
        assert_eq!(
            readiness.troubles(start + SECOND),
            ["storage_connectivity of source ha_fast has not completed its first poll after 1 s"]
        );
        let refused = || [FailReason::NoPermission, FailReason::NoPermission].into_iter();
        readiness.round_ended(STORAGE, refused(), start + SECOND);
        assert!(
            readiness.troubles(start + SECOND).is_empty(),
            "a single failure is tolerated"
        );
        readiness.round_ended(STORAGE, refused(), start + SECOND * 2);
        assert_eq!(
            readiness.troubles(start + SECOND * 4),
            [
                "storage_connectivity of source ha_fast: no_permission for 3 s, 2 failed in the last poll: no permission for ICMP: grant CAP_NET_RAW or widen net.ipv4.ping_group_range"
            ]
        );
        readiness.round_ended(STORAGE, std::iter::empty(), start + SECOND * 5);
        assert!(readiness.troubles(start + SECOND * 6).is_empty());
        readiness.round_ended(STORAGE, refused(), start + SECOND * 7);
        assert!(
            readiness.troubles(start + SECOND * 7).is_empty(),
            "a successful round resets the count"
        );
    }

    #[test]
    fn target_failures_do_not_make_the_agent_unready() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        readiness.expect_pollster(["s", "instances"], SECOND, start);
        for _ in 0..3 {
            let failures = [FailReason::InstanceSilent, FailReason::HypervisorSilent];
            readiness.round_ended(["s", "instances"], failures.into_iter(), start);
        }
        assert!(readiness.troubles(start).is_empty());
    }

    #[test]
    fn a_publisher_that_fails_or_is_refused_for_five_seconds_is_not_ready() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        readiness.expect_publisher(PATH);
        readiness.published(PATH, &outcome(0, Some(101), None), start);
        readiness.published(PATH, &outcome(0, Some(101), None), start + SECOND * 4);
        assert!(readiness.troubles(start + SECOND * 4).is_empty());
        assert_eq!(
            readiness.troubles(start + SECOND * 5),
            [
                "udp://192.0.2.6:4953 has failed to send for 5 s: Network is unreachable (os error 101)"
            ]
        );
        readiness.published(PATH, &outcome(1, None, Some(111)), start + SECOND * 6);
        assert!(
            readiness.troubles(start + SECOND * 6).is_empty(),
            "it sends again"
        );
        // Most refusals are never reported, because ICMP errors are rate-limited.
        readiness.published(PATH, &outcome(1, None, None), start + SECOND * 7);
        readiness.published(PATH, &outcome(1, None, Some(111)), start + SECOND * 11);
        readiness.published(PATH, &outcome(1, None, None), start + SECOND * 20);
        assert_eq!(
            readiness.troubles(start + SECOND * 20),
            [
                "destination udp://192.0.2.6:4953 has been unreachable for 14 s: Connection refused (os error 111)"
            ]
        );
        readiness.published(PATH, &outcome(1, None, None), start + SECOND * 21);
        assert!(readiness.troubles(start + SECOND * 21).is_empty());
    }

    #[test]
    fn broker_failures_are_reported_until_recovery() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        let path = "notifier://?topic=t";
        readiness.expect_notifier(path, start);
        assert!(readiness.troubles(start + SECOND * 4).is_empty());
        let disconnected = |why| Delivery::Disconnected { why };
        readiness.delivery(path, &disconnected("no route to host"), start + SECOND * 4);
        assert_eq!(
            readiness.troubles(start + SECOND * 5),
            [
                "notifier://?topic=t has no connection to the message broker for 5 s: no route to host"
            ]
        );
        readiness.delivery(
            path,
            &Delivery::Connected { member: "m" },
            start + SECOND * 6,
        );
        assert!(readiness.troubles(start + SECOND * 60).is_empty());
        readiness.delivery(
            path,
            &Delivery::Blocked {
                why: "low on memory",
            },
            start,
        );
        assert_eq!(
            readiness.troubles(start + SECOND * 7),
            ["the message broker has blocked notifier://?topic=t for 7 s: low on memory"]
        );
        readiness.delivery(path, &Delivery::Unblocked, start + SECOND * 8);
        let refused = Delivery::Undelivered {
            reason: Undeliverable::Refused,
            readings: 3,
        };
        readiness.delivery(path, &refused, start + SECOND * 8);
        assert_eq!(
            readiness.troubles(start + SECOND * 13),
            [
                "notifier://?topic=t has failed to send for 5 s: the broker rejected the message; its queue may be full"
            ]
        );
        let confirmed = Delivery::Confirmed {
            readings: &[],
            messages: 1,
            bytes: 1,
        };
        readiness.delivery(path, &confirmed, start + SECOND * 14);
        assert!(readiness.troubles(start + SECOND * 60).is_empty());
    }

    #[test]
    fn queue_overflow_and_state_save_failure_are_reported() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        readiness.expect_publisher(PATH);
        readiness.queue_full(PATH, start);
        readiness.saved(Err("writing agent.json: disk full".to_owned()), start);
        readiness.saved(Err("another error".to_owned()), start + SECOND);
        assert_eq!(
            readiness.troubles(start + SECOND * 2),
            [
                "the queue of publisher udp://192.0.2.6:4953 overflowed 2 s ago: readings were dropped",
                "unable to save the agent state for 2 s: writing agent.json: disk full"
            ]
        );
        readiness.saved(Ok(()), start + SECOND * 3);
        assert!(readiness.troubles(start + OVERFLOW_REPORTED_FOR).is_empty());
    }

    #[test]
    fn pollster_is_not_reported_as_stuck_after_an_interval_change_or_removal() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        readiness.expect_pollster(STORAGE, SECOND * 3600, start);
        let later = start + SECOND * 600;
        assert!(readiness.stuck(later).is_empty());
        readiness.retimed(STORAGE, SECOND, later);
        assert!(readiness.stuck(later + STUCK_MIN).is_empty());
        assert_eq!(
            readiness.stuck(later + STUCK_MIN * 2),
            ["storage_connectivity of source ha_fast has not completed a poll for 10 s"]
        );
        readiness.forget_pollster(STORAGE);
        assert!(readiness.stuck(later + STUCK_MIN * 2).is_empty());
    }

    #[test]
    fn removed_pollsters_and_publishers_are_not_reported() {
        let start = clock::now();
        let mut readiness = Readiness::default();
        readiness.expect_pollster(["s", "p"], SECOND, start);
        readiness.expect_publisher(PATH);
        readiness.queue_full(PATH, start);
        readiness.forget_pollster(["s", "p"]);
        readiness.forget_publisher(PATH);
        assert!(readiness.troubles(start).is_empty());
    }
}
