//! Consumes a topic over one RabbitMQ connection, until it fails or the collector stops.
//!
//! A topic has two queues that receive the same messages. The history queue is stored completely, however far behind it
//! is, and each delivery is acknowledged only once it is stored. The live queue holds only recent messages, which
//! update the current state and are acknowledged at once.
//!
//! Each message of a history delivery is queued with a [`Receipt`], which the writer settles once the message is
//! stored. A delivery is acknowledged when all of its receipts are settled.

use std::pin::pin;
use std::time::Instant;

use ha_model::{Received, Standing, UtcTime, Value};
use ha_support::backoff::Backoff;
use ha_support::clock;
use ha_transport::broker::{BrokerError, Link};
use ha_wire::{Refusal, Verifier, Via, envelope};
use lapin::Channel;
use lapin::message::Delivery;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

use super::super::delay::Delays;
use super::super::intake::{DROPPED, Inlet};
use super::super::known_frames::KnownFrames;
use super::super::receipt::{Receipt, Settled, Tickets, receipts};
use super::acks::Unacked;
use super::consumer::{ConsumeError, Consumer, stopped};
use super::live::without_kept;
use super::quarantine::Quarantine;
use super::queues;
use super::subscription::{Subscription, arbitrary_priority, send_ack};

/// Maximum number of bytes read from the live queue before yielding to other tasks. The history consumer yields after
/// each message, so current state has priority under load.
const LIVE_BYTES_AT_ONCE: usize = 1 << 20;
/// The prefetch count of the live queue. Live deliveries are acknowledged immediately, so a small value is enough to
/// keep the connection busy.
const LIVE_PREFETCH: u16 = 100;
/// Maximum number of messages of one body that are processed before yielding to other tasks.
const CHUNK_MAX: usize = 256;

/// A topic consumer and its current connection.
pub(super) struct Session<'a> {
    pub(super) consumer: &'a Consumer,
    pub(super) link: &'a Link,
}

/// The state of a topic consumer that outlives its connections.
pub(super) struct ConsumerState {
    /// The receivers' end of the write queue. It is dropped at shutdown, so that the writer sees the queue close.
    pub(super) inlet: Option<Inlet>,
    /// The senders' clock offsets, which show how long a message has waited while the consumer was disconnected.
    pub(super) delays: Delays,
    /// The latest reading of each state from the live queue.
    pub(super) known: KnownFrames,
    /// The pause before the next connection attempt.
    pub(super) backoff: Backoff,
}

/// Why a session stops consuming.
enum Ending {
    Shutdown,
    Failed(ConsumeError),
}

impl Session<'_> {
    /// Consumes both queues. Returns `Ok` after `stop` is set and all received deliveries are acknowledged or
    /// abandoned.
    pub(super) async fn run(
        &self,
        state: &mut ConsumerState,
        quarantine: &mut Quarantine<'_>,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<(), ConsumeError> {
        let ConsumerState {
            inlet,
            delays,
            known,
            backoff,
        } = state;
        let Some(open_inlet) = inlet.as_ref() else {
            // An earlier session has already begun the shutdown.
            return Ok(());
        };
        let events = &self.consumer.events;
        let (mut history, mut live) = tokio::select! {
            biased;
            () = stopped(stop) => return Ok(()),
            begun = self.subscribe(delays) => begun?,
        };
        events.connected(self.link.member());
        // The connection works, so reset the pause between connection attempts.
        backoff.worked();

        // A delivery appears in `settlements` once all of its receipts are settled.
        let (tickets, settlements) = receipts();
        let unacked = Mutex::default();
        let channel = history.channel.clone();
        let mut acknowledging = pin!(self.acknowledge(&channel, settlements, &unacked));
        // Run the two consumers and the acknowledgements until one of them fails, or shutdown is requested.
        let ending = tokio::select! {
            biased;
            () = stopped(stop) => Ending::Shutdown,
            result = &mut acknowledging => match result {
                Ok(()) => Ending::Failed(history.cancelled_error(self.link)),
                Err(error) => Ending::Failed(error.into()),
            },
            error = self.consume_live(&mut live, delays, known, open_inlet) => Ending::Failed(error),
            error = self.consume_history(&mut history, &tickets, &unacked, open_inlet, quarantine) => {
                Ending::Failed(error)
            }
        };
        let result = match ending {
            Ending::Failed(error) => Err(error),
            Ending::Shutdown => {
                // Dropping the inlet and the tickets tells the writer and the acknowledging task that no more messages
                // will arrive.
                *inlet = None;
                drop(tickets);
                live.cancel().await?;
                history.cancel().await?;
                acknowledging.await.map_err(ConsumeError::from)
            }
        };
        events.disconnected();
        result
    }

    /// Subscribes to both queues of the topic. Returns the history subscription first, and then the live one.
    async fn subscribe(
        &self,
        delays: &Delays,
    ) -> Result<(Subscription, Subscription), BrokerError> {
        let Consumer {
            topic, prefetch, ..
        } = self.consumer;
        let [history, live] = queues::of_topic(topic);
        if delays.is_empty() {
            // Purge the live queue. Without known clock offsets, the age of its messages is unknown, and a dead host
            // would look alive. Nothing is lost, because the history queue has a copy of each message.
            self.link.purge(&live.name).await?;
        }
        // Subscribe to the live queue first, so that no new reading arrives only as history.
        let priority = arbitrary_priority();
        let live =
            Subscription::start_with_priority(self.link, &live.name, LIVE_PREFETCH, priority)
                .await?;
        // The collector that has seen a reading in the live queue can skip its copy.
        let history =
            Subscription::start_with_priority(self.link, &history.name, *prefetch, priority)
                .await?;
        Ok((history, live))
    }

    /// Queues the deliveries of the history queue for the writer, and quarantines invalid ones. Returns only on an
    /// error.
    async fn consume_history(
        &self,
        subscription: &mut Subscription,
        tickets: &Tickets,
        unacked: &Mutex<Unacked>,
        inlet: &Inlet,
        quarantine: &mut Quarantine<'_>,
    ) -> ConsumeError {
        loop {
            // Yield while no delivery is in progress, so that other tasks run and shutdown can cancel this loop safely.
            tokio::task::yield_now().await;
            let delivery = match subscription.next(self.link).await {
                Ok(delivery) => delivery,
                Err(error) => return error,
            };
            unacked.lock().insert(delivery.delivery_tag);
            let ticket = tickets.open(delivery.delivery_tag);
            let refusal = self.queue_history(&delivery, &ticket, inlet).await;
            match refusal {
                Some(reason) => quarantine.copy_and_settle(&delivery, reason, ticket).await,
                None => ticket.settle(),
            }
        }
    }

    /// Verifies a delivery's messages and queues them for the writer, waiting for space. Returns the first reason for a
    /// refusal, if any.
    async fn queue_history(
        &self,
        delivery: &Delivery,
        ticket: &Receipt,
        inlet: &Inlet,
    ) -> Option<Refusal> {
        let Consumer { topic, events, .. } = self.consumer;
        let now = clock::now();
        events.delivered(delivery.data.len(), delivery.redelivered);
        let verifier = self.consumer.verifier.get();
        let wall = clock::utc();
        let body = match envelope::open(&delivery.data) {
            Ok(body) => body,
            Err(refusal) => {
                events.refused(refusal, 1, now);
                return Some(refusal);
            }
        };

        let mut refusals = Vec::new();
        let mut messages = body.messages().peekable();
        while messages.peek().is_some() {
            let mut chunk = Vec::new();
            for message in messages.by_ref().take(CHUNK_MAX) {
                let verified =
                    message.and_then(|message| accept_as_history(message, &verifier, topic, wall));
                match verified {
                    Ok(message) => chunk.push((message, ticket.another())),
                    Err(refusal) => refusals.push(refusal),
                }
            }
            events.verdicts.count_accepted(chunk.len());
            inlet.push_backlog(chunk, now).await;
            if messages.peek().is_some() {
                // Yield, so that a large body doesn't starve other tasks.
                tokio::task::yield_now().await;
            }
        }
        self.record_refusals(&refusals, now);
        refusals.first().copied()
    }

    /// Logs and counts refusals. A run of equal refusals takes one log line.
    fn record_refusals(&self, refusals: &[Refusal], now: Instant) {
        for run in refusals.chunk_by(|refusal, next| refusal == next) {
            if let Some(&refusal) = run.first() {
                self.consumer.events.refused(refusal, run.len(), now);
            }
        }
    }

    /// Updates the current state from the live queue. Only losses are counted here, because every message is also
    /// counted when it arrives as history.
    async fn consume_live(
        &self,
        subscription: &mut Subscription,
        delays: &mut Delays,
        known: &mut KnownFrames,
        inlet: &Inlet,
    ) -> ConsumeError {
        loop {
            let mut delivery = match subscription.next(self.link).await {
                Ok(delivery) => delivery,
                Err(error) => return error,
            };
            self.queue_states(&delivery, delays, known, inlet);
            let mut bytes = delivery.data.len();
            // The deliveries that have already arrived share one acknowledgement.
            while bytes < LIVE_BYTES_AT_ONCE
                && let Some(next) = subscription.try_next()
            {
                delivery = next;
                self.queue_states(&delivery, delays, known, inlet);
                bytes += delivery.data.len();
            }
            if let Err(error) = subscription.acknowledge_up_to(delivery.delivery_tag).await {
                return error.into();
            }
            tokio::task::yield_now().await;
        }
    }

    /// Verifies a delivery from the live queue, and queues its readings as updates of the current state.
    fn queue_states(
        &self,
        delivery: &Delivery,
        delays: &mut Delays,
        known: &mut KnownFrames,
        inlet: &Inlet,
    ) {
        let Consumer { topic, events, .. } = self.consumer;
        let wall = clock::utc();
        let now = clock::now();
        let verifier = self.consumer.verifier.get();
        let (messages, refusals) =
            ha_wire::receive_body(&delivery.data, &verifier, Via::Topic(topic));
        if messages.is_empty()
            && let Some(&why) = refusals.first()
        {
            self.record_refused_host(delivery, why, now);
        }
        let accepted = messages.into_iter().filter_map(|mut message| {
            // Check the timestamp against the collector's clock. Any skew is recorded, even for a refused message.
            let checked = verifier.judge(&mut message, wall);
            events.health.record_timestamp_check(&message, now);
            if checked.is_err() {
                return None;
            }
            // Subtract the time spent in the broker, so that an old message does not make its host look alive.
            delays.backdate(&mut message, now, wall);
            Some(message)
        });
        let changed = without_kept(accepted.collect(), delivery.data.len(), known, inlet, now);
        let lost = inlet.push_states(changed, now);
        DROPPED.add(&["state_lost"], lost);
    }

    /// Records the host that the first message of a wholly refused delivery names. That host is still sending, for
    /// example with the wrong secret, and must not be reported as silent.
    fn record_refused_host(&self, delivery: &Delivery, why: Refusal, now: Instant) {
        if let Ok(body) = envelope::open(&delivery.data)
            && let Some(Ok(first)) = body.messages().next()
        {
            self.consumer
                .events
                .health
                .record_refused_message(&first, why, now);
        }
    }

    /// Acknowledges or rejects settled deliveries, until the `Tickets` and all receipts are dropped.
    async fn acknowledge(
        &self,
        channel: &Channel,
        mut settlements: UnboundedReceiver<Settled>,
        unacked: &Mutex<Unacked>,
    ) -> Result<(), BrokerError> {
        let mut settled = Vec::new();
        while settlements.recv_many(&mut settled, usize::MAX).await > 0 {
            let acks = unacked.lock().settle(&settled);
            for ack in acks {
                send_ack(channel, ack).await?;
            }
            for settlement in settled.drain(..) {
                self.consumer.events.settled(settlement.is_lost);
            }
        }
        Ok(())
    }
}

/// Verifies a message from the history queue. `wall` is the current wall-clock time.
fn accept_as_history<K: AsRef<str>>(
    message: Vec<(K, Value)>,
    verifier: &Verifier,
    topic: &str,
    wall: UtcTime,
) -> Result<Received, Refusal> {
    let mut message = ha_wire::accept(message, verifier, Via::Topic(topic))?;
    // The message may have been queued for any length of time, so it must not update the current state.
    if message.evidence.standing == Standing::Live {
        message.evidence.standing = Standing::Backlog;
    }
    verifier.judge(&mut message, wall)?;
    Ok(message)
}
