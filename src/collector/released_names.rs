//! Keeps the method names of the released Rust API working. Each method only forwards to the one that the collector
//! itself uses.

use std::error::Error;
use std::time::Instant;

use ha_model::{ClockOff, Identity, Received, Standing, UtcTime};

use crate::readiness::{Readiness, TotalSilence};
use crate::receiver::amqp::events::ConsumerEvents;
use crate::receiver::clocks::Clocks;
use crate::receiver::delay::Delays;
use crate::receiver::health::ReceiverHealth;
use crate::receiver::intake::{Inlet, Outlet};
use crate::receiver::receipt::Receipt;
use crate::receiver::udp::UdpReceiver;
use crate::receiver::write_queue::States;

impl Readiness {
    /// Records that no transport is configured, so nothing can be received.
    pub fn deaf(&mut self) {
        self.record_no_transport();
    }

    /// Records a successful write. If writes had been failing, returns the time of the first failure.
    pub fn stored(&mut self) -> Option<Instant> {
        self.record_write_success()
    }

    /// Records a failed write.
    pub fn unstored(&mut self, why: String, now: Instant) {
        self.record_write_failure(why, now);
    }

    /// Records the start of a database write.
    pub fn asked(&mut self, now: Instant) {
        self.record_write_start(now);
    }

    /// Records the end of a database write, whether or not it succeeded.
    pub fn answered(&mut self) {
        self.record_write_end();
    }

    /// Starts expecting collector heartbeats.
    pub fn expect_signs(&mut self, now: Instant) {
        self.expect_heartbeats(now);
    }

    /// Records that a collector heartbeat reached the writer.
    pub fn sign_came_back(&mut self, now: Instant) {
        self.record_heartbeat_received(now);
    }

    /// Records the result of storing a heartbeat. `Ok(Some((since, hosts)))` means that no host has been seen since the
    /// time `since`, although `hosts` hosts are expected to report.
    pub fn proven(&mut self, result: Result<Option<(Instant, u64)>, String>, now: Instant) {
        match result {
            Ok(silence) => {
                let silence = silence.map(|(since, hosts)| TotalSilence { since, hosts });
                self.record_heartbeat_stored(silence, now);
            }
            Err(why) => self.record_heartbeat_error(why),
        }
    }
}

impl ReceiverHealth {
    /// Records that messages were dropped because the queue was full, including `states` current-state updates.
    pub fn queue_full(&self, states: usize, now: Instant) {
        self.record_queue_full(states, now);
    }

    /// Records that datagrams were dropped before they were verified.
    pub fn dropped_unread(&self, now: Instant) {
        self.record_unverified_drop(now);
    }

    /// When a datagram or a current-state update was last lost.
    pub fn lost(&self) -> Option<Instant> {
        self.last_loss_at()
    }

    /// Records that a topic is being consumed.
    pub fn consumed(&self, topic: &str) {
        self.record_topic_consumed(topic);
    }

    /// Records why a topic is not being consumed. Returns true for the first failure of an outage.
    pub fn unconsumed(&self, topic: &str, why: &str, now: Instant) -> bool {
        self.record_topic_outage(topic, why, now)
    }

    /// Records the result of a new reading's timestamp check, and logs any change in the host's clock skew.
    pub fn dated(&self, message: &Received, now: Instant) {
        self.record_timestamp_check(message, now);
    }
}

impl Clocks {
    /// Records the result of a reading's timestamp check. Returns a log message if the result has changed.
    pub fn judged(
        &mut self,
        identity: &Identity,
        standing: Standing,
        now: Instant,
    ) -> Option<&'static str> {
        self.record_timestamp_check(identity, standing, now)
    }

    /// The hosts that sent a reading with a skewed timestamp in the last few seconds.
    pub fn off(&self, now: Instant) -> Vec<ClockOff> {
        self.recently_skewed(now)
    }

    /// Returns a warning about the collector's own clock if most recently seen hosts are skewed.
    pub fn trouble<'h>(
        &self,
        recently_seen: impl Iterator<Item = &'h str>,
        now: Instant,
    ) -> Option<String> {
        self.own_clock_warning(recently_seen, now)
    }
}

impl Delays {
    /// Backdates a message's arrival time by its estimated transit delay. `wall` is the wall-clock time, read
    /// immediately before `now`.
    pub fn date(&mut self, message: &mut Received, now: Instant, wall: UtcTime) {
        self.backdate(message, now, wall);
    }
}

impl Inlet {
    /// Queues the collector heartbeat with this number.
    pub fn sign(&self, sign: u64) {
        self.push_heartbeat(sign);
    }

    /// Queues messages from RabbitMQ, waiting for free space if necessary.
    pub async fn deliver(&self, messages: Vec<(Received, Receipt)>, at: Instant) {
        self.push_backlog(messages, at).await;
    }

    /// Queues readings that only update the current state. Returns the number dropped for lack of space.
    pub fn show(&self, messages: impl IntoIterator<Item = Received>, at: Instant) -> usize {
        self.push_states(messages, at)
    }
}

impl Outlet {
    /// Records that the writer has committed a transaction.
    pub fn committed(&self, now: Instant) {
        self.record_commit(now);
    }

    /// Requeues states that could not be stored. Returns the number dropped for lack of space.
    pub fn take_back(&self, states: States) -> usize {
        self.requeue_states(states)
    }

    /// The number of queued messages that RabbitMQ would not redeliver.
    pub fn only_here(&self) -> usize {
        self.count_without_broker_copy()
    }
}

impl ConsumerEvents {
    /// Records a lost connection or a failed connection attempt.
    pub fn away(&self, error: &dyn Error, now: Instant) {
        self.connection_failed(error, now);
    }

    /// Counts a delivery as acknowledged, or as rejected if `is_lost` is true.
    pub fn answered(&self, is_lost: bool) {
        self.settled(is_lost);
    }
}

impl UdpReceiver {
    /// Logs the listening address and the size of the receive buffer.
    pub fn tell(&self) {
        self.log_listening();
    }
}
