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
const NOT_READY_AFTER_LOSS_FOR: Duration = Duration::from_secs(60);
/// How long a topic may be without a consumer before readiness fails. Connecting or redeclaring a queue takes a moment.
const OUTAGE_GRACE: Duration = Duration::from_secs(1);

/// The health of all receivers of one collector.
#[derive(Debug, Default)]
pub struct ReceiverHealth(Mutex<HealthState>);

#[derive(Debug, Default)]
struct HealthState {
    /// When messages were last dropped because the write queue was full.
    queue_full_at: Option<Instant>,
    /// When datagrams were last dropped before they were verified.
    unverified_drop_at: Option<Instant>,
    /// When a datagram or a current-state update was last lost.
    last_loss_at: Option<Instant>,
    /// The topics that currently have no consumer, by name.
    outages: BTreeMap<String, TopicOutage>,
    clocks: Clocks,
    /// The hosts whose messages were refused recently.
    refused: RefusedHosts,
}

/// The outage of a topic's consumer: its start time, its cause, and whether it has been logged.
#[derive(Debug)]
struct TopicOutage {
    since: Instant,
    why: String,
    is_logged: bool,
}

impl ReceiverHealth {
    /// Records that messages were dropped because the queue was full, including `lost_states` updates of the current
    /// state. Only those count for [`Self::last_loss_at`]; the other messages were lost only as history.
    pub fn record_queue_full(&self, lost_states: usize, now: Instant) {
        let mut state = self.0.lock();
        state.queue_full_at = Some(now);
        if lost_states > 0 {
            state.last_loss_at = Some(now);
        }
    }

    /// Records that datagrams were dropped before they were verified.
    pub fn record_unverified_drop(&self, now: Instant) {
        let mut state = self.0.lock();
        state.unverified_drop_at = Some(now);
        state.last_loss_at = Some(now);
    }

    /// When a datagram or a current-state update was last lost.
    pub(crate) fn last_loss_at(&self) -> Option<Instant> {
        self.0.lock().last_loss_at
    }

    /// Registers a topic whose consumer is about to connect.
    pub fn expect_topic(&self, topic: &str, now: Instant) {
        let connecting = TopicOutage {
            since: now,
            why: "connecting".to_owned(),
            is_logged: false,
        };
        self.0.lock().outages.insert(topic.to_owned(), connecting);
    }

    /// Records that a topic is being consumed.
    pub(crate) fn record_topic_consumed(&self, topic: &str) {
        self.0.lock().outages.remove(topic);
    }

    /// Records why a topic is not being consumed. Returns true for the first failure of an outage.
    pub(crate) fn record_topic_outage(&self, topic: &str, why: &str, now: Instant) -> bool {
        let mut state = self.0.lock();
        let topic = state.outages.entry(topic.to_owned());
        let outage = topic.or_insert_with(|| TopicOutage {
            since: now,
            why: String::new(),
            is_logged: false,
        });
        why.clone_into(&mut outage.why);
        let is_first_failure = !outage.is_logged;
        outage.is_logged = true;
        is_first_failure
    }

    /// Whether every topic is being consumed.
    pub(crate) fn consumes_all(&self) -> bool {
        self.0.lock().outages.is_empty()
    }

    /// Records the result of a new reading's timestamp check. Logs a warning if the host's clock skew has started,
    /// changed direction or ended.
    pub fn record_timestamp_check(&self, message: &Received, now: Instant) {
        let Some(identity) = &message.identity else {
            return;
        };
        let Some(observed) = message.timestamp else {
            return;
        };
        let standing = message.evidence.standing;
        let change = self
            .0
            .lock()
            .clocks
            .record_timestamp_check(identity, standing, now);
        if let Some(warning) = change {
            tracing::warn!(observer = identity.reporter, %observed, "{warning}");
        }
    }

    /// Like [`Self::record_timestamp_check`], for a reading whose time is within the tolerance.
    pub(super) fn record_valid_timestamp(&self, identity: &Identity, now: Instant) {
        let change = self
            .0
            .lock()
            .clocks
            .record_timestamp_check(identity, Standing::Live, now);
        if let Some(warning) = change {
            tracing::warn!(observer = identity.reporter, "{warning}");
        }
    }

    /// Records that all messages in a datagram or broker message were refused. `first` is the first of those messages,
    /// and identifies the host.
    pub(super) fn record_refused_message<K: AsRef<str>>(
        &self,
        first: &[(K, Value)],
        why: Refusal,
        now: Instant,
    ) {
        if let Some(host) = entry(first, "ha_observer").and_then(Value::as_str) {
            self.record_refused_host(host, why, now);
        }
    }

    /// Records that all messages in a datagram were refused. `host` is the sender named in the datagram.
    pub(super) fn record_refused_host(&self, host: &str, why: Refusal, now: Instant) {
        self.0.lock().refused.note(host, why, now);
    }

    /// The hosts whose messages were just refused, with the reason and age of the last refusal.
    pub(crate) fn refused_hosts(&self, now: Instant) -> Vec<(String, &'static str, Duration)> {
        self.0.lock().refused.recent(now)
    }

    /// The reporters that sent a reading with a skewed timestamp in the last few seconds.
    pub(crate) fn clocks_off(&self, now: Instant) -> Vec<ClockOff> {
        self.0.lock().clocks.recently_skewed(now)
    }

    /// Returns a warning if the collector's own clock appears to be wrong. `recently_seen` lists the hosts that
    /// recently sent a reading with a valid timestamp.
    pub fn clock_trouble<'h>(
        &self,
        recently_seen: impl Iterator<Item = &'h str>,
        now: Instant,
    ) -> Option<String> {
        self.0.lock().clocks.own_clock_warning(recently_seen, now)
    }

    /// Returns one message for each reason that the receivers are not ready.
    pub fn troubles(&self, now: Instant) -> Vec<String> {
        let state = self.0.lock();
        let mut troubles = Vec::new();
        for (topic, TopicOutage { since, why, .. }) in &state.outages {
            let lasted = now.saturating_duration_since(*since);
            if lasted >= OUTAGE_GRACE {
                let lasted = lasted.as_secs();
                troubles.push(format!(
                    "topic {topic} has not been consumed for {lasted} s: {why}"
                ));
            }
        }
        if let Some(ago) = seconds_since_recent_loss(state.queue_full_at, now) {
            troubles.push(format!(
                "messages were dropped {ago} s ago: the database write queue was full"
            ));
        }
        if let Some(ago) = seconds_since_recent_loss(state.unverified_drop_at, now) {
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
    (ago < NOT_READY_AFTER_LOSS_FOR).then_some(ago.as_secs())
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
        assert!(health.record_topic_outage("t", "refused", start + SECOND));
        assert!(!health.record_topic_outage("t", "no route", start + SECOND));
        assert_eq!(
            health.troubles(start + SECOND * 2),
            ["topic t has not been consumed for 2 s: no route"]
        );
        health.record_topic_consumed("t");
        assert!(health.troubles(start + SECOND * 2).is_empty());
        assert!(
            health.record_topic_outage("t", "gone", start + SECOND * 3),
            "a new outage is logged again"
        );
    }

    #[test]
    fn dropped_messages_are_reported_for_a_minute() {
        let start = clock::now();
        let health = ReceiverHealth::default();
        health.record_queue_full(0, start);
        assert_eq!(health.last_loss_at(), None, "no current state was lost");
        health.record_unverified_drop(start + SECOND);
        assert_eq!(
            health.troubles(start + SECOND * 3),
            [
                "messages were dropped 3 s ago: the database write queue was full",
                "datagrams were dropped 2 s ago: the collector was overloaded"
            ]
        );
        assert_eq!(health.troubles(start + NOT_READY_AFTER_LOSS_FOR).len(), 1);
        assert!(
            health
                .troubles(start + NOT_READY_AFTER_LOSS_FOR + SECOND)
                .is_empty()
        );
    }
}
