//! The `notifier://` publisher: sends signed messages to a RabbitMQ topic, with publisher confirms.
//!
//! Rounds arrive through a [`Queue`]. One that cannot be delivered in time moves to the [`Backlog`], which keeps it for
//! a retry or drops it, according to the publisher's policy.
//!
//! Each publisher runs on its own thread ([`NotifierPublisher::run`]). Each connection gets a new tokio runtime, so an
//! abandoned connection leaks no tasks. Fresh readings are sent first, to the exchange. Delayed and retried readings
//! are sent afterwards. They go directly to the history queue, so that no collector mistakes them for current state.

pub mod backlog;
mod body;
pub mod delivery;
mod session;

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_config::BrokerSettings;
use ha_config::pipeline::{DeliveryPolicy, NotifierTarget};
use ha_model::Shared;
use ha_support::backoff::Backoff;
use ha_support::clock;
use ha_support::log::Chain;
use ha_wire::Signing;
use tokio::time::timeout;

use self::backlog::{Backlog, Memory, Undelivered};
use self::body::{BodyEncoder, EncodedBatch};
use self::delivery::{Delivery, Undeliverable};
use self::session::Session;
use super::queue::{Batch, Queue};
use crate::broker::{self, Broker, BrokerError, Link};

/// How long a round may wait and still be sent as current state. If an older round were sent that way, the collector
/// would mistake outdated readings for the current state.
pub(crate) const LIVE_LIMIT: Duration = Duration::from_secs(3);
/// How long a publisher keeps sending queued rounds during shutdown. The publisher's policy decides what happens to the
/// rounds that remain unsent.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(4);
/// Timeout for closing the connection gracefully.
const CLOSE_LIMIT: Duration = Duration::from_millis(500);
/// The maximum pause between connection attempts. It limits how long it takes to notice that a broker has recovered.
const PAUSE_LIMIT: Duration = Duration::from_secs(5);
/// How often to check for rounds older than [`LIVE_LIMIT`].
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A callback that logs and counts delivery events.
pub type Tell = Box<dyn Fn(&Delivery<'_>) + Send>;

/// Publishes to one RabbitMQ topic.
pub struct NotifierPublisher {
    target: NotifierTarget,
    host: String,
    signing: Shared<Signing>,
    broker: Arc<Broker>,
    backlog: Box<dyn Backlog>,
    queue: Arc<Queue>,
    on_event: Tell,
    backoff: Backoff,
    /// When to stop sending during shutdown. It is set when the publisher first sees that its queue is closed.
    drain_deadline: Option<Instant>,
    /// The last reported backlog size, in rounds.
    reported_backlog: usize,
}

/// A failed connection attempt or a lost connection.
struct ConnectionLost {
    /// The error message.
    why: String,
    /// The failure reason to report for readings in flight.
    reason: Undeliverable,
}

impl ConnectionLost {
    fn new(why: &dyn Display) -> Self {
        ConnectionLost {
            why: why.to_string(),
            reason: Undeliverable::Disconnected,
        }
    }
}

impl<E: std::error::Error> From<E> for ConnectionLost {
    fn from(error: E) -> Self {
        ConnectionLost::new(&Chain(&error))
    }
}

/// Creates the in-memory backlog for a policy.
pub fn in_memory(policy: DeliveryPolicy) -> Box<dyn Backlog> {
    Box::new(match policy {
        // A backlog without capacity drops every round at once.
        DeliveryPolicy::Drop => Memory::new(0, None),
        DeliveryPolicy::Retry(tries) => Memory::new(super::queue::ROUNDS_MAX, Some(tries)),
        DeliveryPolicy::Queue(rounds) => Memory::new(rounds, None),
    })
}

impl NotifierPublisher {
    /// Creates a publisher that sends the rounds from `queue` to `target`. `host` is the sender's name.
    pub fn new(
        target: &NotifierTarget,
        host: &str,
        (broker, signing): (&Arc<BrokerSettings>, &Shared<Signing>),
        backlog: Box<dyn Backlog>,
        queue: Arc<Queue>,
        on_event: Tell,
    ) -> Self {
        NotifierPublisher {
            target: target.clone(),
            host: host.to_owned(),
            signing: signing.clone(),
            broker: Arc::new(Broker::new(
                Arc::clone(broker),
                format!("{host} {}", target.path),
            )),
            backlog,
            queue,
            on_event,
            backoff: Backoff::for_reconnecting(PAUSE_LIMIT),
            drain_deadline: None,
            reported_backlog: 0,
        }
    }

    /// Publishes until the queue is closed and drained, or until [`DRAIN_LIMIT`] expires.
    pub fn run(mut self) {
        let mut pause = Duration::ZERO;
        while let Err(ConnectionLost { why, .. }) = self.run_connection(pause) {
            (self.on_event)(&Delivery::Disconnected { why: &why });
            self.count_failed_attempt();
            if self.queue.is_closed() {
                break;
            }
            pause = self.backoff.pause();
        }
        // Pass the unsent rounds to the backlog, which either persists them or counts them as lost.
        while let Some(batch) = self.queue.take() {
            let tries = 0;
            self.move_to_backlog(batch, Undeliverable::Disconnected, tries);
        }
        let lost = self.backlog.close();
        self.report_lost(lost);
    }

    /// Waits for `pause`, then connects and publishes until the connection is lost or shutdown is complete.
    fn run_connection(&mut self, pause: Duration) -> Result<(), ConnectionLost> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| {
                ConnectionLost::new(&format_args!("failed to start the async runtime: {error}"))
            })?;
        let result = runtime.block_on(self.connect_and_publish(pause));
        runtime.shutdown_background();
        result
    }

    async fn connect_and_publish(&mut self, pause: Duration) -> Result<(), ConnectionLost> {
        // `await_while_expiring` borrows `self` mutably, so the future needs its own handles.
        let queue = Arc::clone(&self.queue);
        let broker = Arc::clone(&self.broker);
        let topic = self.target.topic.clone();
        let connecting = async {
            // Shutdown ends the pause early, for one last attempt.
            let _ = timeout(pause, queue.closed()).await;
            let queues = [broker::Queue::of_topic(&topic)];
            let declared = &broker.settings().declared;
            broker.connect_and_declare(declared, &queues).await
        };
        let Some(connect_result) = self.await_while_expiring(connecting).await else {
            // Shutdown completed while the publisher was still connecting.
            return Ok(());
        };
        let link = connect_result?;
        let member = link.member();
        (self.on_event)(&Delivery::Connected { member });
        Session::open_and_run(self, &link).await?;
        // The connection is abandoned anyway, so a timeout doesn't matter.
        let _ = timeout(CLOSE_LIMIT, link.close()).await;
        Ok(())
    }

    /// Awaits `future`, moving stale rounds to the backlog in the meantime. Returns `None` if shutdown completes first.
    async fn await_while_expiring<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        loop {
            // `timeout` polls the future first, so a result that is ready is never discarded.
            if let Ok(output) = timeout(POLL_INTERVAL, future.as_mut()).await {
                return Some(output);
            }
            self.move_stale_rounds_to_backlog();
            let is_shutdown_complete = self.advance_shutdown();
            if is_shutdown_complete {
                return None;
            }
        }
    }

    /// Starts the [`DRAIN_LIMIT`] timer if the queue has been closed, unless the timer is already running.
    fn start_drain_timer_if_closed(&mut self) {
        if self.queue.is_closed() && self.drain_deadline.is_none() {
            self.drain_deadline = Some(clock::now() + DRAIN_LIMIT);
        }
    }

    /// Starts the shutdown if the queue has been closed. Returns whether the shutdown is complete: either nothing is
    /// left to send, or [`DRAIN_LIMIT`] has expired.
    fn advance_shutdown(&mut self) -> bool {
        let is_drained = self.is_drained();
        self.start_drain_timer_if_closed();
        let is_shutting_down = self.drain_deadline.is_some();
        if !is_shutting_down {
            return false;
        }
        is_drained || self.is_past_drain_deadline()
    }

    /// Whether nothing is left that must be sent before shutdown. A persistent backlog survives the shutdown.
    fn is_drained(&self) -> bool {
        if !self.queue.is_empty() {
            return false;
        }
        self.backlog.is_empty() || self.backlog.is_kept()
    }

    fn is_past_drain_deadline(&self) -> bool {
        self.drain_deadline
            .is_some_and(|deadline| clock::now() >= deadline)
    }

    /// Moves rounds older than [`LIVE_LIMIT`] to the backlog, because they are no longer current state.
    fn move_stale_rounds_to_backlog(&mut self) {
        let Some(cutoff) = clock::now().checked_sub(LIVE_LIMIT) else {
            return;
        };
        while let Some(batch) = self.queue.take_older(cutoff) {
            let tries = 0;
            self.move_to_backlog(batch, Undeliverable::Late, tries);
        }
    }

    /// Passes an undelivered round to the backlog, which keeps or drops it according to the policy. `tries` is the
    /// number of delivery attempts so far.
    fn move_to_backlog(&mut self, batch: Batch, reason: Undeliverable, tries: u32) {
        let readings = batch.len();
        (self.on_event)(&Delivery::Undelivered { reason, readings });
        let lost = self.backlog.put(Undelivered { batch, tries }, clock::now());
        self.report_lost(lost);
        self.report_backlog();
    }

    /// Counts a failed or lost connection as one attempt for each round in the backlog.
    fn count_failed_attempt(&mut self) {
        let lost = self.backlog.tried();
        self.report_lost(lost);
        self.report_backlog();
    }

    fn report_lost(&self, readings: usize) {
        if readings > 0 {
            (self.on_event)(&Delivery::Lost { readings });
        }
    }

    /// Reports the backlog's size if it has changed since the last report.
    fn report_backlog(&mut self) {
        let rounds = self.backlog.len();
        if self.reported_backlog != rounds {
            self.reported_backlog = rounds;
            (self.on_event)(&Delivery::Backlog { rounds });
        }
    }

    /// Signs and encodes a round as message bodies.
    fn encode_batches(&self, batch: &Batch) -> Vec<EncodedBatch> {
        let signing = self.signing.get();
        let encoder = BodyEncoder {
            host: &self.host,
            target: &self.target,
            signing: &signing,
        };
        encoder.encode_batches(batch, clock::utc())
    }
}

/// Declares a topic's queue and the exchange on an open connection, and binds them.
async fn declare_topic_queue(
    broker: &Broker,
    link: &Link,
    topic: &str,
) -> Result<Vec<String>, BrokerError> {
    let queues = [broker::Queue::of_topic(topic)];
    link.declare(&broker.settings().declared, &queues).await
}
