//! Tracks pollster, publisher and state file failures for `/healthz` and `/readyz`.
//!
//! Pure: no I/O and no clock.
//!
//! Only a stuck pollster fails `/healthz`, because a restart fixes none of the other failures.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::PublisherTrouble::{Blocked, Disconnected, Full, Refused, Unsent};
use crate::model::FailReason;
use crate::publisher::notifier::delivery::Delivery;
use crate::publisher::udp::Outcome;

/// Intervals without an ended round after which a pollster counts as stuck.
const STUCK_AFTER: u32 = 3;
/// Never called stuck sooner than this.
const STUCK_MIN: Duration = Duration::from_secs(5);

/// Rounds in a row with the same failure before it counts: one that was late, or an agent that was
/// stopped for a moment, is no lasting trouble.
const FAILED_ROUNDS: u32 = 2;
/// How long a publisher may fail before it counts: a switch that learns a new topology takes less.
const UNSENT_AFTER: Duration = Duration::from_secs(5);
/// How long a refusal counts, unless something is sent later and none comes back. Kernels tell one sender of one refusal
/// a second, and a thousand senders of a thousand together, so that most of what is sent to a dead port seems well.
const REFUSED_FOR: Duration = Duration::from_secs(10);
/// How long a queue that overflowed counts: four scrapes of a usual Prometheus.
const FULL_FOR: Duration = Duration::from_secs(60);

/// Facts about everything that the agent runs.
#[derive(Debug, Default)]
pub struct Readiness {
    pollsters: BTreeMap<(String, String), PollsterFacts>,
    publishers: BTreeMap<String, PublisherFacts>,
    unkept: Option<Since>,
    /// Why this node can't reset itself, although it is asked to.
    unfenced: Option<String>,
}

/// A trouble that began at a time.
#[derive(Debug, Clone)]
struct Since {
    at: Instant,
    why: String,
}

#[derive(Debug)]
struct PollsterFacts {
    started: Instant,
    /// How often it should end a round, and since when it is waited for.
    expected: (Duration, Instant),
    has_ended_a_round: bool,
    failing: BTreeMap<FailReason, Failing>,
}

#[derive(Debug, Clone, Copy)]
struct Failing {
    since: Instant,
    rounds: u32,
    readings: usize,
}

/// What is wrong with a publisher, and when each trouble was heard of last.
#[derive(Debug, Default)]
struct PublisherFacts(BTreeMap<PublisherTrouble, (Since, Instant)>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PublisherTrouble {
    /// It needs a message broker, and has no connection to one.
    Disconnected,
    /// The message broker takes nothing.
    Blocked,
    /// Nothing leaves.
    Unsent,
    /// The other end refuses what is sent.
    Refused,
    /// Its queue was full.
    Full,
}

impl Readiness {
    /// A pollster of a source begins, which ends a round in each interval.
    pub fn expect_pollster(
        &mut self,
        [source, pollster]: [&str; 2],
        interval: Duration,
        now: Instant,
    ) {
        let facts = PollsterFacts {
            started: now,
            expected: (interval, now),
            has_ended_a_round: false,
            failing: BTreeMap::new(),
        };
        self.pollsters
            .insert((source.to_owned(), pollster.to_owned()), facts);
    }

    /// Another interval holds from now on.
    pub fn retimed(&mut self, labels: [&str; 2], interval: Duration, now: Instant) {
        if let Some(facts) = self.pollsters.get_mut(&labels.map(str::to_owned).into()) {
            facts.expected = (interval, now);
        }
    }

    /// It is no more.
    pub fn forget_pollster(&mut self, labels: [&str; 2]) {
        self.pollsters.remove(&labels.map(str::to_owned).into());
    }

    /// A round ended with these failures.
    pub fn round_ended(
        &mut self,
        labels: [&str; 2],
        failures: impl Iterator<Item = FailReason>,
        now: Instant,
    ) {
        let Some(facts) = self.pollsters.get_mut(&labels.map(str::to_owned).into()) else {
            return;
        };
        facts.has_ended_a_round = true;
        facts.expected.1 = now;
        let before = std::mem::take(&mut facts.failing);
        for reason in failures.filter(|reason| makes_unready(*reason)) {
            let before = before.get(&reason);
            let (since, rounds) = before.map_or((now, 0), |before| (before.since, before.rounds));
            let failing = facts.failing.entry(reason).or_insert(Failing {
                since,
                rounds: rounds.saturating_add(1),
                readings: 0,
            });
            failing.readings += 1;
        }
    }

    /// A publisher begins.
    pub fn expect_publisher(&mut self, path: &str) {
        self.publishers.entry(path.to_owned()).or_default();
    }

    /// The same of one that needs a message broker, and has no connection yet.
    pub fn expect_notifier(&mut self, path: &str, now: Instant) {
        let facts = self.publishers.entry(path.to_owned()).or_default();
        facts.begin(Disconnected, "not connected yet", now);
    }

    /// It is no more.
    pub fn forget_publisher(&mut self, path: &str) {
        self.publishers.remove(path);
    }

    /// A publisher was given readings.
    pub fn published(&mut self, path: &str, outcome: &Outcome, now: Instant) {
        let Some(facts) = self.publishers.get_mut(path) else {
            return;
        };
        if outcome.sent > 0 {
            facts.end(Unsent);
        } else if let Some(error) = &outcome.error {
            facts.begin(Unsent, error, now);
        }
        if let Some(error) = &outcome.refused {
            facts.begin(Refused, error, now);
        } else if let Some((_, last)) = facts.0.get(&Refused)
            && outcome.sent > 0
            && now.saturating_duration_since(*last) >= REFUSED_FOR
        {
            facts.end(Refused);
        }
    }

    /// A publisher told something of its message broker.
    pub fn delivery(&mut self, path: &str, delivery: &Delivery<'_>, now: Instant) {
        let Some(facts) = self.publishers.get_mut(path) else {
            return;
        };
        match delivery {
            Delivery::Connected { .. } => facts.end(Disconnected),
            Delivery::Disconnected { why } => {
                facts.end(Blocked);
                facts.begin(Disconnected, why, now);
            }
            Delivery::Blocked { why } => facts.begin(Blocked, why, now),
            Delivery::Unblocked => facts.end(Blocked),
            Delivery::Confirmed { .. } => facts.end(Unsent),
            Delivery::Undelivered { reason, .. } => facts.begin(Unsent, reason.words(), now),
            Delivery::Lost { .. } | Delivery::Backlog { .. } => {}
        }
    }

    /// Whether a publisher that needs a message broker has none.
    pub fn is_away(&self, path: &str) -> bool {
        let facts = self.publishers.get(path);
        facts.is_some_and(|facts| facts.0.contains_key(&Disconnected))
    }

    /// Why this node can't reset itself, although it is asked to; None if it can.
    pub fn self_fencing(&mut self, obstacle: Option<String>) {
        self.unfenced = obstacle;
    }

    /// A publisher's queue was full.
    pub fn queue_full(&mut self, path: &str, now: Instant) {
        if let Some(facts) = self.publishers.get_mut(path) {
            facts.begin(Full, "", now);
        }
    }

    /// The state was saved, or not and why.
    pub fn saved(&mut self, result: Result<(), String>, now: Instant) {
        match result {
            Ok(()) => self.unkept = None,
            Err(why) => {
                self.unkept.get_or_insert(Since { at: now, why });
            }
        }
    }

    /// Who ends no rounds any more, one text each.
    pub fn stuck(&self, now: Instant) -> Vec<String> {
        let stuck = self.pollsters.iter().filter_map(|((source, name), facts)| {
            let (interval, last) = facts.expected;
            let silent = now.saturating_duration_since(last);
            let is_stuck = silent > (interval * STUCK_AFTER).max(STUCK_MIN);
            let silent = silent.as_secs();
            is_stuck.then(|| {
                format!("{name} of source {source} has not completed a poll for {silent} s")
            })
        });
        stuck.collect()
    }

    /// What isn't ready, why and since when, one text each.
    pub fn troubles(&self, now: Instant) -> Vec<String> {
        let mut troubles = Vec::new();
        for ((source, pollster), facts) in &self.pollsters {
            let name = format!("{pollster} of source {source}");
            facts.tell(&name, now, &mut troubles);
        }
        for (path, facts) in &self.publishers {
            facts.tell(path, now, &mut troubles);
        }
        if let Some(Since { at, why }) = &self.unkept {
            let lasted = secs(now, *at);
            troubles.push(format!(
                "unable to save the agent state for {lasted} s: {why}"
            ));
        }
        if let Some(why) = &self.unfenced {
            troubles.push(format!("self-fencing is unavailable: {why}"));
        }
        troubles
    }
}

impl PollsterFacts {
    fn tell(&self, name: &str, now: Instant, troubles: &mut Vec<String>) {
        if !self.has_ended_a_round {
            let waited = secs(now, self.started);
            troubles.push(format!(
                "{name} has not completed its first poll after {waited} s"
            ));
        }
        for (reason, failing) in &self.failing {
            if failing.rounds >= FAILED_ROUNDS {
                let (lasted, missing) = (secs(now, failing.since), failing.readings);
                let words = reason.words();
                troubles.push(format!(
                    "{name}: {reason} for {lasted} s, {missing} failed in the last poll: {words}"
                ));
            }
        }
    }
}

impl PublisherFacts {
    /// Since when stays; why is what was heard last.
    fn begin(&mut self, trouble: PublisherTrouble, why: &(impl ToString + ?Sized), now: Instant) {
        let why = why.to_string();
        let before = self.0.get(&trouble);
        let at = before.map_or(now, |(since, _)| since.at);
        self.0.insert(trouble, (Since { at, why }, now));
    }

    fn end(&mut self, trouble: PublisherTrouble) {
        self.0.remove(&trouble);
    }

    fn tell(&self, path: &str, now: Instant, troubles: &mut Vec<String>) {
        for (trouble, (Since { at, why }, last)) in &self.0 {
            let (lasted, ago) = (secs(now, *at), secs(now, *last));
            let what = match trouble {
                Disconnected => format!("{path} has no connection to the message broker"),
                Blocked => format!("the message broker has blocked {path}"),
                Unsent => format!("{path} has failed to send"),
                Refused => format!("destination {path} has been unreachable"),
                Full => {
                    let text = format!(
                        "the queue of publisher {path} overflowed {ago} s ago: readings were dropped"
                    );
                    troubles.extend((ago < FULL_FOR.as_secs()).then_some(text));
                    continue;
                }
            };
            if lasted >= UNSENT_AFTER.as_secs() {
                troubles.push(format!("{what} for {lasted} s: {why}"));
            }
        }
    }
}

/// Whether a failure that stays makes the agent unready: it is the agent's, its host's or its
/// configuration's. The others say something about what is watched, which the agent found out.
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

fn secs(now: Instant, since: Instant) -> u64 {
    now.saturating_duration_since(since).as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::publisher::notifier::delivery::Undeliverable;
    use std::io;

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
    fn a_pollster_is_ready_with_its_first_round_unless_two_fail_in_a_row() {
        let start = clock::now();
        let mut book = Readiness::default();
        book.expect_pollster(STORAGE, SECOND, start);
        assert_eq!(
            book.troubles(start + SECOND),
            ["storage_connectivity of source ha_fast has not completed its first poll after 1 s"]
        );
        let refused = || [FailReason::NoPermission, FailReason::NoPermission].into_iter();
        book.round_ended(STORAGE, refused(), start + SECOND);
        assert!(book.troubles(start + SECOND).is_empty(), "once is no state");
        book.round_ended(STORAGE, refused(), start + SECOND * 2);
        assert_eq!(
            book.troubles(start + SECOND * 4),
            [
                "storage_connectivity of source ha_fast: no_permission for 3 s, 2 failed in the last poll: no permission for ICMP: grant CAP_NET_RAW or widen net.ipv4.ping_group_range"
            ]
        );
        book.round_ended(STORAGE, std::iter::empty(), start + SECOND * 5);
        assert!(book.troubles(start + SECOND * 6).is_empty());
        book.round_ended(STORAGE, refused(), start + SECOND * 7);
        assert!(
            book.troubles(start + SECOND * 7).is_empty(),
            "counted anew after a round that was well"
        );
    }

    #[test]
    fn what_is_watched_may_fail_without_the_agent_being_unready() {
        let start = clock::now();
        let mut book = Readiness::default();
        book.expect_pollster(["s", "instances"], SECOND, start);
        for _ in 0..3 {
            let failures = [FailReason::InstanceSilent, FailReason::HypervisorSilent];
            book.round_ended(["s", "instances"], failures.into_iter(), start);
        }
        assert!(book.troubles(start).is_empty());
    }

    #[test]
    fn a_publisher_that_fails_or_is_refused_for_five_seconds_is_not_ready() {
        let start = clock::now();
        let mut book = Readiness::default();
        book.expect_publisher(PATH);
        book.published(PATH, &outcome(0, Some(101), None), start);
        book.published(PATH, &outcome(0, Some(101), None), start + SECOND * 4);
        assert!(book.troubles(start + SECOND * 4).is_empty());
        assert_eq!(
            book.troubles(start + SECOND * 5),
            [
                "udp://192.0.2.6:4953 has failed to send for 5 s: Network is unreachable (os error 101)"
            ]
        );
        book.published(PATH, &outcome(1, None, Some(111)), start + SECOND * 6);
        assert!(
            book.troubles(start + SECOND * 6).is_empty(),
            "it sends again"
        );
        // Most refusals are never told.
        book.published(PATH, &outcome(1, None, None), start + SECOND * 7);
        book.published(PATH, &outcome(1, None, Some(111)), start + SECOND * 11);
        book.published(PATH, &outcome(1, None, None), start + SECOND * 20);
        assert_eq!(
            book.troubles(start + SECOND * 20),
            [
                "destination udp://192.0.2.6:4953 has been unreachable for 14 s: Connection refused (os error 111)"
            ]
        );
        book.published(PATH, &outcome(1, None, None), start + SECOND * 21);
        assert!(book.troubles(start + SECOND * 21).is_empty());
    }

    #[test]
    fn a_message_broker_that_is_away_or_takes_nothing_is_told_until_it_is_back() {
        let start = clock::now();
        let mut book = Readiness::default();
        let path = "notifier://?topic=t";
        book.expect_notifier(path, start);
        assert!(book.troubles(start + SECOND * 4).is_empty());
        let gone = |why| Delivery::Disconnected { why };
        book.delivery(path, &gone("no route to host"), start + SECOND * 4);
        assert_eq!(
            book.troubles(start + SECOND * 5),
            [
                "notifier://?topic=t has no connection to the message broker for 5 s: no route to host"
            ]
        );
        book.delivery(
            path,
            &Delivery::Connected { member: "m" },
            start + SECOND * 6,
        );
        assert!(book.troubles(start + SECOND * 60).is_empty());
        book.delivery(
            path,
            &Delivery::Blocked {
                why: "low on memory",
            },
            start,
        );
        assert_eq!(
            book.troubles(start + SECOND * 7),
            ["the message broker has blocked notifier://?topic=t for 7 s: low on memory"]
        );
        book.delivery(path, &Delivery::Unblocked, start + SECOND * 8);
        let refused = Delivery::Undelivered {
            reason: Undeliverable::Refused,
            readings: 3,
        };
        book.delivery(path, &refused, start + SECOND * 8);
        assert_eq!(
            book.troubles(start + SECOND * 13),
            [
                "notifier://?topic=t has failed to send for 5 s: the broker rejected the message; its queue may be full"
            ]
        );
        let confirmed = Delivery::Confirmed {
            readings: &[],
            messages: 1,
            bytes: 1,
        };
        book.delivery(path, &confirmed, start + SECOND * 14);
        assert!(book.troubles(start + SECOND * 60).is_empty());
    }

    #[test]
    fn a_queue_that_overflowed_and_a_state_that_is_not_kept_are_told() {
        let start = clock::now();
        let mut book = Readiness::default();
        book.expect_publisher(PATH);
        book.queue_full(PATH, start);
        book.saved(Err("writing agent.json: disk full".to_owned()), start);
        book.saved(Err("another error".to_owned()), start + SECOND);
        assert_eq!(
            book.troubles(start + SECOND * 2),
            [
                "the queue of publisher udp://192.0.2.6:4953 overflowed 2 s ago: readings were dropped",
                "unable to save the agent state for 2 s: writing agent.json: disk full"
            ]
        );
        book.saved(Ok(()), start + SECOND * 3);
        assert!(book.troubles(start + FULL_FOR).is_empty());
    }

    #[test]
    fn a_shorter_interval_makes_nobody_stuck_at_once_and_who_is_gone_is_forgotten() {
        let start = clock::now();
        let mut book = Readiness::default();
        book.expect_pollster(STORAGE, SECOND * 3600, start);
        let later = start + SECOND * 600;
        assert!(book.stuck(later).is_empty());
        book.retimed(STORAGE, SECOND, later);
        assert!(book.stuck(later + STUCK_MIN).is_empty());
        assert_eq!(
            book.stuck(later + STUCK_MIN * 2),
            ["storage_connectivity of source ha_fast has not completed a poll for 10 s"]
        );
        book.forget_pollster(STORAGE);
        assert!(book.stuck(later + STUCK_MIN * 2).is_empty());
    }

    #[test]
    fn what_is_forgotten_is_told_no_more() {
        let start = clock::now();
        let mut book = Readiness::default();
        book.expect_pollster(["s", "p"], SECOND, start);
        book.expect_publisher(PATH);
        book.queue_full(PATH, start);
        book.forget_pollster(["s", "p"]);
        book.forget_publisher(PATH);
        assert!(book.troubles(start).is_empty());
    }
}
