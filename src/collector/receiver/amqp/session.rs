//! Consumes a topic over one RabbitMQ connection, until it fails or the collector stops.
//!
//! A topic has two queues that receive the same messages. The *history queue* is stored completely, however far behind
//! it is, and each delivery is acknowledged only once it is stored. The *live queue* holds only recent messages, which
//! update the current state and are acknowledged at once. A *delivery* is one AMQP message, whose body may contain many
//! metering messages.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::stream::Fuse;
use futures_util::{FutureExt, StreamExt};
use ha_model::{Received, Standing, UtcTime, Value};
use ha_support::clock;
use ha_transport::broker::{Backoff, BrokerError, Link, REPLY_LIMIT, in_time};
use ha_wire::{Refusal, Verifier, Via, envelope};
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicRejectOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Channel, Consumer as Deliveries};
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;

use super::super::delay::Delays;
use super::super::intake::{DROPPED, Inlet};
use super::super::receipt::{Receipt, Settled, Tickets, receipts};
use super::acks::{Ack, Unacked};
use super::consumer::{ConsumeError, Consumer, stopped};
use super::quarantine::Quarantine;
use super::queues;

/// The prefetch count of the live queue. Live deliveries are acknowledged immediately, so a small value is enough to
/// keep the connection busy.
const LIVE_PREFETCH: u16 = 100;
/// Maximum number of bytes read from the live queue before yielding to other tasks. The history consumer yields after
/// each message, so current state has priority under load.
const LIVE_TURN_BYTES_MAX: usize = 1 << 20;
/// Maximum number of messages of one body that are processed before yielding to other tasks.
const CHUNK_MAX: usize = 256;
/// How often an idle consumer checks that the broker and queue still exist. A hung broker sends nothing, and AMQP
/// heartbeats may be disabled.
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(15);

/// The minimum time between two checks for the shared exchange. The checks are rate-limited because old messages in a
/// backlog may name an exchange that no longer exists.
const REBIND_INTERVAL: Duration = Duration::from_secs(1);

/// A topic consumer and its current connection.
pub(super) struct Session<'a> {
    pub(super) consumer: &'a Consumer,
    pub(super) link: &'a Link,
}

/// A subscription to one queue.
pub(super) struct Subscription {
    queue: String,
    channel: Channel,
    /// Fused, because lapin signals the end of the stream only once, and [`Self::ready`] may consume that signal.
    deliveries: Fuse<Deliveries>,
}

impl Subscription {
    /// Starts consuming from a queue.
    pub(super) async fn begin(
        link: &Link,
        queue: &str,
        prefetch: u16,
    ) -> Result<Self, BrokerError> {
        Self::begin_with(link, queue, prefetch, FieldTable::default()).await
    }

    /// Starts consuming from the live queue, with a priority that no other collector is likely to have.
    ///
    /// With distinct priorities, one collector receives the messages of all hosts until it falls behind. With
    /// round-robin delivery, all messages of one host could go to a hung collector. A working collector would then
    /// receive only the other hosts and wrongly report that host as silent.
    async fn begin_live(link: &Link, queue: &str) -> Result<Self, BrokerError> {
        // The current time in microseconds serves as an arbitrary number that differs between collectors.
        let priority = clock::utc().unix_micros() % i64::from(i32::MAX);
        let mut arguments = FieldTable::default();
        arguments.insert("x-priority".into(), AMQPValue::LongLongInt(priority));
        Self::begin_with(link, queue, LIVE_PREFETCH, arguments).await
    }

    async fn begin_with(
        link: &Link,
        queue: &str,
        prefetch: u16,
        arguments: FieldTable,
    ) -> Result<Self, BrokerError> {
        let options = BasicConsumeOptions::default();
        let consuming = link.consume_with(queue, prefetch, options, arguments);
        let (channel, deliveries) = consuming.await?;
        Ok(Subscription {
            queue: queue.to_owned(),
            channel,
            deliveries: deliveries.fuse(),
        })
    }

    /// Waits for the next delivery. While idle, periodically checks that the broker responds and the queue exists.
    pub(super) async fn next(&mut self, link: &Link) -> Result<Delivery, ConsumeError> {
        loop {
            match tokio::time::timeout(IDLE_CHECK_EVERY, self.deliveries.next()).await {
                Ok(Some(Ok(delivery))) => return Ok(delivery),
                Ok(Some(Err(source))) => {
                    let doing = format!("failed to consume from queue {}", self.queue);
                    return Err(BrokerError::Failed { doing, source }.into());
                }
                Ok(None) => return Err(self.cancelled_error(link)),
                // Nothing has arrived for `IDLE_CHECK_EVERY`.
                Err(_) => {
                    if link.queue_state(&self.queue).await?.is_none() {
                        return Err(self.cancelled_error(link));
                    }
                }
            }
        }
    }

    /// Returns the next delivery if it has already arrived.
    pub(super) fn ready(&mut self) -> Option<Delivery> {
        match self.deliveries.next().now_or_never() {
            Some(Some(Ok(delivery))) => Some(delivery),
            _ => None,
        }
    }

    /// Acknowledges this delivery and all earlier ones.
    pub(super) async fn acknowledge_up_to(&self, delivery: u64) -> Result<(), BrokerError> {
        send_ack(&self.channel, Ack::AcknowledgeUpTo(delivery)).await
    }

    fn cancelled_error(&self, link: &Link) -> ConsumeError {
        ConsumeError::Cancelled {
            member: link.member().to_owned(),
            queue: self.queue.clone(),
        }
    }
}

impl Session<'_> {
    /// Consumes both queues. Returns `Ok` after `stop` is set and all received deliveries are acknowledged or
    /// abandoned.
    pub(super) async fn run(
        &self,
        inlet: &mut Option<Inlet>,
        delays: &mut Delays,
        quarantine: &mut Quarantine<'_>,
        backoff: &mut Backoff,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<(), ConsumeError> {
        let Some(open_inlet) = inlet.as_ref() else {
            return Ok(());
        };
        let events = &self.consumer.events;
        let (mut history, mut live) = tokio::select! {
            biased;
            () = stopped(stop) => return Ok(()),
            begun = self.subscribe(delays) => begun?,
        };
        events.connected(self.link.member());
        backoff.worked();

        // `tickets` issues the receipts for each history delivery. Once all receipts of a delivery are settled, because
        // its messages are stored or quarantined, the delivery appears in `settlements` and is acknowledged.
        let (tickets, settlements) = receipts();
        let unacked = Mutex::default();
        let channel = history.channel.clone();
        let mut acknowledging = pin!(self.acknowledge(&channel, settlements, &unacked));
        // Run the two consumers and the acknowledgements until one of them fails. `None` means that shutdown was
        // requested.
        let failure = tokio::select! {
            biased;
            () = stopped(stop) => None,
            result = &mut acknowledging => match result {
                Ok(()) => Some(history.cancelled_error(self.link)),
                Err(error) => Some(error.into()),
            },
            error = self.consume_live(&mut live, delays, open_inlet) => Some(error),
            error = self.consume_history(&mut history, &tickets, &unacked, open_inlet, quarantine) => Some(error),
        };
        let result = match failure {
            Some(error) => Err(error),
            None => {
                // Dropping the inlet and the tickets tells the writer and the acknowledging task that no more messages
                // will arrive.
                *inlet = None;
                drop(tickets);
                cancel_subscription(&live).await?;
                cancel_subscription(&history).await?;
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
        let live = Subscription::begin_live(self.link, &live.name).await?;
        let history = Subscription::begin(self.link, &history.name, *prefetch).await?;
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
        let mut rebind_from = clock::now();
        loop {
            // Yield while no delivery is in progress, so that other tasks run and shutdown can cancel this loop safely.
            tokio::task::yield_now().await;
            let delivery = match subscription.next(self.link).await {
                Ok(delivery) => delivery,
                Err(error) => return error,
            };
            unacked.lock().insert(delivery.delivery_tag);
            let ticket = tickets.open(delivery.delivery_tag);
            match self.process_delivery(&delivery, &ticket, inlet).await {
                Some(reason) => quarantine.keep(&delivery, reason, ticket).await,
                None => ticket.settle(),
            }
            if let Err(error) = self.rebind(&delivery, &mut rebind_from).await {
                return error.into();
            }
        }
    }

    /// Binds both queues to the configured exchange, which other services share, if this connection uses another
    /// exchange and a delivery shows that the configured one exists by now. `not_before` limits how often this is
    /// tried.
    ///
    /// Older agents bind only the history queue to the configured exchange. Without this step, their readings would
    /// never reach the live queue, and so would never update the current state.
    async fn rebind(
        &self,
        delivery: &Delivery,
        not_before: &mut Instant,
    ) -> Result<(), BrokerError> {
        let declared = &self.consumer.settings.declared;
        if self.link.exchange(declared) != declared.exchange
            && delivery.exchange.as_str() == declared.exchange
            && clock::now() >= *not_before
        {
            let queues = queues::of_topic(&self.consumer.topic);
            self.link.declare(declared, &queues).await?;
            *not_before = clock::now() + REBIND_INTERVAL;
        }
        Ok(())
    }

    /// Verifies a delivery's messages and queues them for the writer, waiting for space. Returns the first reason for a
    /// refusal, if any.
    async fn process_delivery(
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
        let mut refusals = Vec::new();
        match envelope::open(&delivery.data) {
            Err(refusal) => refusals.push(refusal),
            Ok(body) => {
                let mut messages = body.messages().peekable();
                while messages.peek().is_some() {
                    let mut chunk = Vec::new();
                    for message in messages.by_ref().take(CHUNK_MAX) {
                        let accepted = message
                            .and_then(|message| accept_as_history(message, &verifier, topic, wall));
                        match accepted {
                            Ok(message) => chunk.push((message, ticket.another())),
                            Err(refusal) => refusals.push(refusal),
                        }
                    }
                    events.verdicts.accepted(chunk.len());
                    inlet.deliver(chunk, now).await;
                    if messages.peek().is_some() {
                        // Yield, so that a large body doesn't starve other tasks.
                        tokio::task::yield_now().await;
                    }
                }
            }
        }
        // A run of equal refusals is counted and logged in one step.
        for equal_refusals in refusals.chunk_by(|refusal, next| refusal == next) {
            if let [refusal, ..] = equal_refusals {
                events.refused(*refusal, equal_refusals.len(), now);
            }
        }
        refusals.first().copied()
    }

    /// Updates the current state from the live queue. Only losses are counted here, because every message is also
    /// counted when it arrives as history.
    async fn consume_live(
        &self,
        subscription: &mut Subscription,
        delays: &mut Delays,
        inlet: &Inlet,
    ) -> ConsumeError {
        loop {
            let mut delivery = match subscription.next(self.link).await {
                Ok(delivery) => delivery,
                Err(error) => return error,
            };
            self.queue_states(&delivery, delays, inlet);
            let mut bytes = delivery.data.len();
            // The deliveries that have already arrived share one acknowledgement.
            while bytes < LIVE_TURN_BYTES_MAX
                && let Some(next) = subscription.ready()
            {
                delivery = next;
                self.queue_states(&delivery, delays, inlet);
                bytes += delivery.data.len();
            }
            if let Err(error) = subscription.acknowledge_up_to(delivery.delivery_tag).await {
                return error.into();
            }
            tokio::task::yield_now().await;
        }
    }

    /// Verifies a delivery from the live queue, and queues its readings as updates of the current state.
    fn queue_states(&self, delivery: &Delivery, delays: &mut Delays, inlet: &Inlet) {
        let Consumer { topic, events, .. } = self.consumer;
        let wall = clock::utc();
        let now = clock::now();
        let verifier = self.consumer.verifier.get();
        let (messages, refusals) =
            ha_wire::receive_body(&delivery.data, &verifier, Via::Topic(topic));
        // If every message was refused, record the host that the first message names. That host is still sending, for
        // example with the wrong secret, and must not be reported as silent.
        if messages.is_empty()
            && let Some(why) = refusals.first()
            && let Ok(body) = envelope::open(&delivery.data)
            && let Some(Ok(first)) = body.messages().next()
        {
            events.health.refused(&first, *why, now);
        }
        // Check each timestamp against the collector's clock, record any clock skew, and backdate the arrival time by
        // the estimated transit delay.
        let messages = messages.into_iter().filter_map(|mut message| {
            let judged = verifier.judge(&mut message, wall);
            events.health.dated(&message, now);
            if judged.is_err() {
                return None;
            }
            delays.date(&mut message, now, wall);
            Some(message)
        });
        let lost = inlet.show(messages, now);
        DROPPED.add(&["state_lost"], lost);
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
                self.consumer.events.answered(settlement.is_lost);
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

/// Sends an acknowledgement or rejection to the broker.
async fn send_ack(channel: &Channel, ack: Ack) -> Result<(), BrokerError> {
    let (delivery, multiple) = match ack {
        Ack::Acknowledge(delivery) => (delivery, false),
        Ack::AcknowledgeUpTo(delivery) => (delivery, true),
        Ack::Reject(delivery) => {
            let rejecting = channel.basic_reject(delivery, BasicRejectOptions { requeue: false });
            return in_time(
                "failed to reject a RabbitMQ message",
                REPLY_LIMIT,
                rejecting,
            )
            .await;
        }
    };
    let acknowledging = channel.basic_ack(delivery, BasicAckOptions { multiple });
    in_time(
        "failed to acknowledge a RabbitMQ message",
        REPLY_LIMIT,
        acknowledging,
    )
    .await
}

async fn cancel_subscription(subscription: &Subscription) -> Result<(), BrokerError> {
    let tag = subscription.deliveries.get_ref().tag();
    let cancelling = subscription
        .channel
        .basic_cancel(tag, BasicCancelOptions::default());
    let doing = format!(
        "failed to cancel the consumer of queue {}",
        subscription.queue
    );
    in_time(doing, REPLY_LIMIT, cancelling).await
}
