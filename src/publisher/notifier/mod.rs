//! The `notifier://` publisher: sends signed messages to a RabbitMQ topic, with publisher confirms.
//!
//! Each publisher runs on its own thread ([`NotifierPublisher::run`]). Each connection gets a new tokio runtime, so an
//! abandoned connection leaks no tasks. Fresh readings are sent first, to the exchange. Delayed and retried readings
//! follow, directly to the history queue, so that no collector mistakes them for current state.

mod body;
pub mod delivery;
mod session;
pub mod undelivered;

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use self::body::{BodyEncoder, EncodedBatch};
use self::delivery::{Delivery, Undeliverable};
use self::session::Session;
use self::undelivered::{Backlog, Memory, Undelivered};
use super::queue::{Batch, Queue};
use crate::broker::{self, Backoff, Broker, BrokerError, Link};
use crate::clock;
use crate::config::BrokerSettings;
use crate::log::Chain;
use crate::model::Shared;
use crate::pipeline::{NotifierTarget, Policy};
use crate::wire::Signing;

/// How long a round may wait and still be sent as news. A collector that heard it later would call an old
/// state the present.
pub const LIVE_LIMIT: Duration = Duration::from_secs(3);
/// What a publisher that is told to end leaves itself to send what waits. The rest is the policy's.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(4);
/// How long the broker may take for a goodbye.
const GOODBYE_LIMIT: Duration = Duration::from_millis(500);
/// The longest pause between two attempts to connect: how late a broker that is back is noticed.
const PAUSE_LIMIT: Duration = Duration::from_secs(5);
/// How often it is looked whether a round has waited for too long.
const LOOK: Duration = Duration::from_millis(250);

/// Tells what happens, to logs and metrics.
pub type Tell = Box<dyn Fn(&Delivery<'_>) + Send>;

/// Sends to one topic.
pub struct NotifierPublisher {
    target: NotifierTarget,
    host: String,
    signing: Shared<Signing>,
    broker: Arc<Broker>,
    backlog: Box<dyn Backlog>,
    queue: Arc<Queue>,
    tell: Tell,
    backoff: Backoff,
    /// When it was told to end.
    closed: Option<Instant>,
    /// How many rounds wait, as it was told last.
    told_backlog: usize,
}

/// There is no connection, or none any more.
struct Lost {
    /// In words.
    why: String,
    /// What that makes of what was on its way.
    reason: Undeliverable,
}

impl Lost {
    fn new(why: &dyn Display) -> Self {
        Lost {
            why: why.to_string(),
            reason: Undeliverable::Disconnected,
        }
    }
}

impl<E: std::error::Error> From<E> for Lost {
    fn from(error: E) -> Self {
        Lost::new(&Chain(&error))
    }
}

/// The place where rounds wait that a policy keeps.
pub fn in_memory(policy: Policy) -> Box<dyn Backlog> {
    Box::new(match policy {
        Policy::Drop => Memory::new(0, None),
        Policy::Retry(tries) => Memory::new(super::queue::ROUNDS_MAX, Some(tries)),
        Policy::Queue(rounds) => Memory::new(rounds, None),
    })
}

impl NotifierPublisher {
    /// A publisher for this target that takes rounds from the queue; `host` is who sends.
    pub fn new(
        target: &NotifierTarget,
        host: &str,
        (broker, signing): (&Arc<BrokerSettings>, &Shared<Signing>),
        backlog: Box<dyn Backlog>,
        queue: Arc<Queue>,
        tell: Tell,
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
            tell,
            backoff: Backoff::up_to(PAUSE_LIMIT),
            closed: None,
            told_backlog: 0,
        }
    }

    /// Publishes until the queue is closed, and what waits then is sent, or the time for that is over.
    pub fn run(mut self) {
        let mut pause = Duration::ZERO;
        while let Err(Lost { why, .. }) = self.live(pause) {
            (self.tell)(&Delivery::Disconnected { why: &why });
            self.tried();
            if self.closed().is_some() {
                break;
            }
            pause = self.backoff.pause();
        }
        while let Some(batch) = self.queue.take() {
            self.set_aside(batch, Undeliverable::Disconnected, 0);
        }
        let lost = self.backlog.close();
        self.lost(lost);
    }

    /// Lives with one connection, after a pause, until it is lost or nothing is left to do.
    fn live(&mut self, pause: Duration) -> Result<(), Lost> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| {
                Lost::new(&format_args!("failed to start the async runtime: {error}"))
            })?;
        let end = runtime.block_on(self.connected(pause));
        runtime.shutdown_background();
        end
    }

    async fn connected(&mut self, pause: Duration) -> Result<(), Lost> {
        let (queue, broker) = (Arc::clone(&self.queue), Arc::clone(&self.broker));
        let topic = self.target.topic.clone();
        let connecting = async {
            // Who is told to end tries once more, and at once.
            let _ = timeout(pause, queue.closed()).await;
            let queues = [broker::Queue::of_topic(&topic)];
            let declared = &broker.settings().declared;
            broker.connect_and_declare(declared, &queues).await
        };
        let Some(link) = self.meanwhile(connecting).await else {
            return Ok(());
        };
        let link = link?;
        let member = link.member();
        (self.tell)(&Delivery::Connected { member });
        Session::open(self, &link).await?;
        // Who doesn't answer a goodbye is gone as well.
        let _ = timeout(GOODBYE_LIMIT, link.close()).await;
        Ok(())
    }

    /// Waits for something; rounds grow old meanwhile. None if nothing is left to do before it comes.
    async fn meanwhile<T>(&mut self, something: impl Future<Output = T>) -> Option<T> {
        let mut something = pin!(something);
        loop {
            // What is there counts, however late it is looked at.
            if let Ok(there) = timeout(LOOK, something.as_mut()).await {
                return Some(there);
            }
            self.grow_old();
            if self.is_over() {
                return None;
            }
        }
    }

    /// When it was seen that it is to end.
    fn closed(&mut self) -> Option<Instant> {
        if self.queue.is_closed() {
            self.closed.get_or_insert_with(clock::now);
        }
        self.closed
    }

    /// Whether, told to end, it has no round left or no time.
    fn is_over(&mut self) -> bool {
        let has_nothing =
            self.queue.is_empty() && (self.backlog.is_empty() || self.backlog.is_kept());
        self.closed().is_some() && (has_nothing || !self.has_time())
    }

    fn has_time(&mut self) -> bool {
        let closed = self.closed();
        closed.is_none_or(|closed| clock::now() < closed + DRAIN_LIMIT)
    }

    /// Rounds that waited for too long are no news any more.
    fn grow_old(&mut self) {
        let Some(since) = clock::now().checked_sub(LIVE_LIMIT) else {
            return;
        };
        while let Some(batch) = self.queue.take_older(since) {
            self.set_aside(batch, Undeliverable::Late, 0);
        }
    }

    /// A round wasn't delivered: the policy has it, or nobody.
    fn set_aside(&mut self, batch: Batch, reason: Undeliverable, tries: u32) {
        let readings = batch.len();
        (self.tell)(&Delivery::Undelivered { reason, readings });
        let lost = self.backlog.put(Undelivered { batch, tries }, clock::now());
        self.lost(lost);
        self.tell_backlog();
    }

    /// An attempt to connect, or a connection, ended.
    fn tried(&mut self) {
        let lost = self.backlog.tried();
        self.lost(lost);
        self.tell_backlog();
    }

    fn lost(&self, readings: usize) {
        if readings > 0 {
            (self.tell)(&Delivery::Lost { readings });
        }
    }

    fn tell_backlog(&mut self) {
        let rounds = self.backlog.len();
        if self.told_backlog != rounds {
            self.told_backlog = rounds;
            (self.tell)(&Delivery::Backlog { rounds });
        }
    }

    /// A round as the bodies that bring it.
    fn parcels(&self, batch: &Batch) -> Vec<EncodedBatch> {
        let signing = self.signing.get();
        let maker = BodyEncoder {
            host: &self.host,
            target: &self.target,
            signing: &signing,
        };
        maker.parcels(batch, clock::utc())
    }
}

async fn declare(broker: &Broker, link: &Link, topic: &str) -> Result<Vec<String>, BrokerError> {
    let queues = [broker::Queue::of_topic(topic)];
    link.declare(&broker.settings().declared, &queues).await
}
