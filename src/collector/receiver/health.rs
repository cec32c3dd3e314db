//! Tracks receiver problems for `/readyz`: dropped messages, topics without a consumer, and clock skew.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ha_model::{ClockOff, Identity, Received, Standing, Value};
use ha_wire::{Refusal, entry};
use parking_lot::Mutex;

use super::clocks::Clocks;
use super::refused::RefusedHosts;

/// How long the collector stays not ready after dropping messages. This covers four scrapes at a typical Prometheus
/// interval.
const LOSS_FOR: Duration = Duration::from_secs(60);
/// How long a topic may be without a consumer before readiness fails. Connecting or redeclaring a queue takes a moment.
const UNCONSUMED_AFTER: Duration = Duration::from_secs(1);

/// The health of all receivers of one collector.
#[derive(Debug, Default)]
pub struct ReceiverHealth(Mutex<HealthState>);

#[derive(Debug, Default)]
struct HealthState {
    /// When messages were last dropped because the write queue was full.
    queue_full: Option<Instant>,
    /// When datagrams were last dropped before they were verified.
    dropped_unread: Option<Instant>,
    /// When a datagram or a current-state update was last lost.
    lost: Option<Instant>,
    /// The topics that currently have no consumer, by name.
    unconsumed: BTreeMap<String, Unconsumed>,
    clocks: Clocks,
    refused: RefusedHosts,
}

/// The outage of a topic's consumer: its start time, its cause, and whether it has been logged.
#[derive(Debug)]
struct Unconsumed {
    since: Instant,
    why: String,
    is_logged: bool,
}

impl ReceiverHealth {
    /// Records that messages were dropped because the queue was full, including `states` current-state updates.
    pub fn queue_full(&self, states: usize, now: Instant) {
        let mut state = self.0.lock();
        state.queue_full = Some(now);
        if states > 0 {
            state.lost = Some(now);
        }
    }

    /// Records that datagrams were dropped before they were verified.
    pub fn dropped_unread(&self, now: Instant) {
        let mut state = self.0.lock();
        state.dropped_unread = Some(now);
        state.lost = Some(now);
    }

    /// When a datagram or a current-state update was last lost.
    pub fn lost(&self) -> Option<Instant> {
        self.0.lock().lost
    }

    /// Registers a topic whose consumer is about to connect.
    pub fn expect_topic(&self, topic: &str, now: Instant) {
        let connecting = Unconsumed {
            since: now,
            why: "connecting".to_owned(),
            is_logged: false,
        };
        self.0
            .lock()
            .unconsumed
            .insert(topic.to_owned(), connecting);
    }

    /// Records that a topic is being consumed.
    pub fn consumed(&self, topic: &str) {
        self.0.lock().unconsumed.remove(topic);
    }

    /// Records why a topic is not being consumed. Returns true for the first failure of an outage.
    pub fn unconsumed(&self, topic: &str, why: &str, now: Instant) -> bool {
        let mut state = self.0.lock();
        let topic = state.unconsumed.entry(topic.to_owned());
        let unconsumed = topic.or_insert_with(|| Unconsumed {
            since: now,
            why: String::new(),
            is_logged: false,
        });
        why.clone_into(&mut unconsumed.why);
        let is_first_failure = !unconsumed.is_logged;
        unconsumed.is_logged = true;
        is_first_failure
    }

    /// Whether every topic is being consumed.
    pub fn consumes_all(&self) -> bool {
        self.0.lock().unconsumed.is_empty()
    }

    /// Records the result of a new reading's timestamp check. Logs a warning if the host's clock skew has started,
    /// changed direction or ended.
    pub fn dated(&self, message: &Received, now: Instant) {
        let Some(identity) = &message.identity else {
            return;
        };
        let Some(observed) = message.timestamp else {
            return;
        };
        let standing = message.evidence.standing;
        let change = self.0.lock().clocks.judged(identity, standing, now);
        if let Some(warning) = change {
            tracing::warn!(observer = identity.observer, %observed, "{warning}");
        }
    }

    /// Like [`Self::dated`], for a reading whose time is within the tolerance.
    pub(super) fn in_time(&self, identity: &Identity, now: Instant) {
        let change = self.0.lock().clocks.judged(identity, Standing::Live, now);
        if let Some(warning) = change {
            tracing::warn!(observer = identity.observer, "{warning}");
        }
    }

    /// Records that all messages in a datagram or broker message were refused. `first` is the first of those messages,
    /// and identifies the host.
    pub(super) fn refused<K: AsRef<str>>(&self, first: &[(K, Value)], why: Refusal, now: Instant) {
        if let Some(host) = entry(first, "ha_observer").and_then(Value::as_str) {
            self.refused_host(host, why, now);
        }
    }

    /// Records that all messages in a datagram were refused. `host` is the sender named in the datagram.
    pub(super) fn refused_host(&self, host: &str, why: Refusal, now: Instant) {
        self.0.lock().refused.note(host, why, now);
    }

    /// The hosts whose messages were just refused, with the reason and age of the last refusal.
    pub(crate) fn refused_hosts(&self, now: Instant) -> Vec<(String, &'static str, Duration)> {
        self.0.lock().refused.recent(now)
    }

    /// The observers that sent a reading with a skewed timestamp in the last few seconds.
    pub fn clocks_off(&self, now: Instant) -> Vec<ClockOff> {
        self.0.lock().clocks.off(now)
    }

    /// Returns a warning if the collector's own clock appears to be wrong. `recently_seen` lists the hosts that
    /// recently sent a reading with a valid timestamp.
    pub fn clock_trouble<'h>(
        &self,
        recently_seen: impl Iterator<Item = &'h str>,
        now: Instant,
    ) -> Option<String> {
        self.0.lock().clocks.trouble(recently_seen, now)
    }

    /// Returns one message for each reason that the receivers are not ready.
    pub fn troubles(&self, now: Instant) -> Vec<String> {
        let state = self.0.lock();
        let mut troubles = Vec::new();
        for (topic, Unconsumed { since, why, .. }) in &state.unconsumed {
            let lasted = now.saturating_duration_since(*since);
            if lasted >= UNCONSUMED_AFTER {
                let lasted = lasted.as_secs();
                troubles.push(format!(
                    "topic {topic} has not been consumed for {lasted} s: {why}"
                ));
            }
        }
        if let Some(ago) = seconds_since_recent_loss(state.queue_full, now) {
            troubles.push(format!(
                "messages were dropped {ago} s ago: the database write queue was full"
            ));
        }
        if let Some(ago) = seconds_since_recent_loss(state.dropped_unread, now) {
            troubles.push(format!(
                "datagrams were dropped {ago} s ago: the collector was overloaded"
            ));
        }
        troubles
    }
}

/// The age of a loss in seconds, if it is recent enough to affect readiness.
fn seconds_since_recent_loss(lost_at: Option<Instant>, now: Instant) -> Option<u64> {
    let ago = now.saturating_duration_since(lost_at?);
    (ago < LOSS_FOR).then_some(ago.as_secs())
}

#[cfg(test)]
mod tests {
    use ha_support::clock;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn consumer_outage_is_logged_once_and_reports_the_latest_error() {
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
            "a new outage is logged again"
        );
    }

    #[test]
    fn dropped_messages_are_reported_for_a_minute() {
        let start = clock::now();
        let health = ReceiverHealth::default();
        health.queue_full(0, start);
        assert_eq!(health.lost(), None, "no current state was lost");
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
