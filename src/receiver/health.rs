//! Tracks receiver problems for `/readyz`: dropped messages, topics without a consumer, and clock skew.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::clocks::Clocks;
use super::refused::RefusedHosts;
use crate::model::{ClockOff, Identity, Received, Standing, Value};
use crate::wire::{Refusal, entry};

/// How long a loss counts: four scrapes of a usual Prometheus.
const LOSS_FOR: Duration = Duration::from_secs(60);
/// How long a topic may go without being consumed before it counts: connecting takes a moment, and so does
/// declaring a queue anew.
const UNCONSUMED_AFTER: Duration = Duration::from_secs(1);

/// The health of all receivers of one collector.
#[derive(Debug, Default)]
pub struct ReceiverHealth(Mutex<HealthState>);

#[derive(Debug, Default)]
struct HealthState {
    queue_full: Option<Instant>,
    dropped_unread: Option<Instant>,
    /// When something was lost that had arrived.
    lost: Option<Instant>,
    unconsumed: BTreeMap<String, Unconsumed>,
    clocks: Clocks,
    refused: RefusedHosts,
}

/// A topic that isn't consumed: since when, why, and whether that has been logged.
#[derive(Debug)]
struct Unconsumed {
    since: Instant,
    why: String,
    is_told: bool,
}

impl ReceiverHealth {
    /// Messages found no place in the queue, and the newest of so many states neither.
    pub fn queue_full(&self, states: usize, now: Instant) {
        let mut facts = self.0.lock();
        facts.queue_full = Some(now);
        if states > 0 {
            facts.lost = Some(now);
        }
    }

    /// Datagrams were dropped before anybody read them.
    pub fn dropped_unread(&self, now: Instant) {
        let mut facts = self.0.lock();
        (facts.dropped_unread, facts.lost) = (Some(now), Some(now));
    }

    /// When something was last lost that had arrived.
    pub fn lost(&self) -> Option<Instant> {
        self.0.lock().lost
    }

    /// A topic is to be consumed from now on.
    pub fn expect_topic(&self, topic: &str, now: Instant) {
        let connecting = Unconsumed {
            since: now,
            why: "connecting".to_owned(),
            is_told: false,
        };
        self.0
            .lock()
            .unconsumed
            .insert(topic.to_owned(), connecting);
    }

    /// A topic is being consumed.
    pub fn consumed(&self, topic: &str) {
        self.0.lock().unconsumed.remove(topic);
    }

    /// A topic isn't consumed, and why. True if that is news since it was.
    pub fn unconsumed(&self, topic: &str, why: &str, now: Instant) -> bool {
        let mut facts = self.0.lock();
        let topic = facts.unconsumed.entry(topic.to_owned());
        let unconsumed = topic.or_insert_with(|| Unconsumed {
            since: now,
            why: String::new(),
            is_told: false,
        });
        why.clone_into(&mut unconsumed.why);
        !std::mem::replace(&mut unconsumed.is_told, true)
    }

    /// Whether every topic is being consumed.
    pub fn consumes_all(&self) -> bool {
        self.0.lock().unconsumed.is_empty()
    }

    /// The time of a reading that came just now was judged.
    pub fn dated(&self, message: &Received, now: Instant) {
        let (Some(identity), Some(observed)) = (&message.identity, message.timestamp) else {
            return;
        };
        let standing = message.evidence.standing;
        let news = self.0.lock().clocks.judged(identity, standing, now);
        if let Some(words) = news {
            tracing::warn!(observer = identity.observer, %observed, "{words}");
        }
    }

    /// Like [`Self::dated`], for a reading whose time is within the tolerance.
    pub(super) fn in_time(&self, identity: &Identity, now: Instant) {
        let news = self.0.lock().clocks.judged(identity, Standing::Live, now);
        if let Some(words) = news {
            tracing::warn!(observer = identity.observer, "{words}");
        }
    }

    /// Records that a datagram or broker message, which begins with `first`, was refused entirely.
    pub(super) fn refused<K: AsRef<str>>(&self, first: &[(K, Value)], why: Refusal, now: Instant) {
        if let Some(host) = entry(first, "ha_observer").and_then(Value::as_str) {
            self.refused_host(host, why, now);
        }
    }

    /// Records that a datagram which names `host` as its sender was refused entirely.
    pub(super) fn refused_host(&self, host: &str, why: Refusal, now: Instant) {
        self.0.lock().refused.note(host, why, now);
    }

    /// The hosts whose messages were just refused, with the reason and age of the last refusal.
    pub(crate) fn refused_hosts(&self, now: Instant) -> Vec<(String, &'static str, Duration)> {
        self.0.lock().refused.recent(now)
    }

    /// Who has just now said something with a time that is off.
    pub fn clocks_off(&self, now: Instant) -> Vec<ClockOff> {
        self.0.lock().clocks.off(now)
    }

    /// What is to be said of our own clock; `heard` are those with some reading about now.
    pub fn clock_trouble<'h>(
        &self,
        heard: impl Iterator<Item = &'h str>,
        now: Instant,
    ) -> Option<String> {
        self.0.lock().clocks.trouble(heard, now)
    }

    /// What isn't ready, why and since when, one text each.
    pub fn troubles(&self, now: Instant) -> Vec<String> {
        let facts = self.0.lock();
        let mut troubles = Vec::new();
        for (topic, Unconsumed { since, why, .. }) in &facts.unconsumed {
            let lasted = now.saturating_duration_since(*since);
            if lasted >= UNCONSUMED_AFTER {
                let lasted = lasted.as_secs();
                troubles.push(format!(
                    "topic {topic} has not been consumed for {lasted} s: {why}"
                ));
            }
        }
        for (at, lost, why) in [
            (
                facts.queue_full,
                "messages",
                "the database write queue was full",
            ),
            (
                facts.dropped_unread,
                "datagrams",
                "the collector was overloaded",
            ),
        ] {
            let ago = at.map(|at| now.saturating_duration_since(at));
            if let Some(ago) = ago.filter(|ago| *ago < LOSS_FOR) {
                let ago = ago.as_secs();
                troubles.push(format!("{lost} were dropped {ago} s ago: {why}"));
            }
        }
        troubles
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_topic_that_is_not_consumed_is_told_once_and_shown_with_its_latest_reason() {
        let start = clock::now();
        let health = ReceiverHealth::default();
        health.expect_topic("t", start);
        assert!(
            health.troubles(start).is_empty(),
            "connecting takes a moment"
        );
        assert!(health.unconsumed("t", "refused", start + SECOND));
        assert!(!health.unconsumed("t", "no route", start + SECOND));
        assert_eq!(
            health.troubles(start + SECOND * 2),
            ["topic t has not been consumed for 2 s: no route"]
        );
        health.consumed("t");
        assert!(health.troubles(start + SECOND * 2).is_empty());
        assert!(
            health.unconsumed("t", "gone", start + SECOND * 3),
            "news again"
        );
    }

    #[test]
    fn losses_are_told_for_a_minute() {
        let start = clock::now();
        let health = ReceiverHealth::default();
        health.queue_full(0, start);
        assert_eq!(health.lost(), None, "the states are there");
        health.dropped_unread(start + SECOND);
        assert_eq!(
            health.troubles(start + SECOND * 3),
            [
                "messages were dropped 3 s ago: the database write queue was full",
                "datagrams were dropped 2 s ago: the collector was overloaded"
            ]
        );
        assert_eq!(health.troubles(start + LOSS_FOR).len(), 1);
        assert!(health.troubles(start + LOSS_FOR + SECOND).is_empty());
    }
}
