//! Publishes over one RabbitMQ connection.
//!
//! Messages are sent in groups, fresh readings before the backlog. The next group is sent once the broker has confirmed
//! or rejected the whole previous one.
//!
//! A round is encoded as one or more batches, and a batch as one or more message bodies. A group is all the batches
//! that are published before waiting for the broker. A fresh (live) round has just been polled and updates the
//! collector's current state. Rounds from the backlog are sent later, as history only.
//!
//! For each message, the broker either confirms it, rejects it (for example because the queue is full), or returns it
//! as unroutable because no queue is bound to its routing key.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt};
use ha_support::clock;
use ha_wire::envelope;
use lapin::options::BasicPublishOptions;
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Event};

use super::backlog::Undelivered;
use super::body::EncodedBatch;
use super::delivery::{Delivery, Undeliverable};
use super::{ConnectionLost, NotifierPublisher, POLL_INTERVAL, declare_topic_queue};
use crate::broker::{Link, Queue};

/// The number of encoded batches at which a group is full. The last round added is never split, so a group may exceed
/// this number. Larger groups would not improve throughput, and a group must be resent in full if the connection is
/// lost.
const GROUP_MAX: usize = 128;
/// Timeout for the broker to confirm a group. When the timeout expires, the cluster node is considered hung.
const CONFIRM_LIMIT: Duration = Duration::from_secs(5);
/// The pause before the backlog is retried after a rejection, because a full queue stays full for a while.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// AMQP's default exchange, which delivers a message only to the queue that its routing key names.
const DEFAULT_EXCHANGE: &str = "";

/// The publishing state of one connection.
pub(super) struct Session<'a> {
    publisher: &'a mut NotifierPublisher,
    link: &'a Link,
    channel: Channel,
    /// The earliest time to retry the backlog.
    retry_backlog_at: Instant,
    /// Whether the broker currently blocks publishing on this connection.
    is_blocked: bool,
}

/// An encoded batch that is being sent.
struct InFlight {
    encoded: EncodedBatch,
    /// The number of earlier delivery attempts.
    tries: u32,
    origin: Origin,
}

/// Where a round comes from.
#[derive(Clone, Copy)]
enum Origin {
    /// It has just been polled, and is sent as current state.
    Live,
    /// It was delayed or undelivered, and is sent only as history.
    Backlog,
}

/// The batches that are published before waiting for the broker.
#[derive(Default)]
struct Group {
    batches: Vec<InFlight>,
    /// The number of the last round that was taken from the backlog, if any. After delivery, the rounds up to this
    /// number are removed from the backlog.
    last_backlog_round: Option<u64>,
}

impl Group {
    /// Whether there is nothing to do. A backlog round whose readings are all too large adds no batch, but must still
    /// be removed from the backlog.
    fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.last_backlog_round.is_none()
    }
}

impl InFlight {
    /// Whether any of the batch's bodies is in `bodies`.
    fn has_body_in(&self, bodies: &[Vec<u8>]) -> bool {
        self.encoded.bodies.iter().any(|body| bodies.contains(body))
    }
}

/// The bodies of a group that the broker did not accept.
#[derive(Default)]
struct FailedBodies {
    /// Bodies returned as unroutable.
    unroutable: Vec<Vec<u8>>,
    /// Bodies that the broker rejected.
    rejected: Vec<Vec<u8>>,
}

impl<'a> Session<'a> {
    /// Publishes until the connection is lost or shutdown is complete.
    pub(super) async fn open_and_run(
        publisher: &'a mut NotifierPublisher,
        link: &'a Link,
    ) -> Result<(), ConnectionLost> {
        let channel = link.confirming_channel().await?;
        let session = Session {
            publisher,
            link,
            channel,
            retry_backlog_at: clock::now(),
            is_blocked: false,
        };
        session.run().await
    }

    async fn run(mut self) -> Result<(), ConnectionLost> {
        let mut events = self.link.connection().events_listener();
        let queue = Arc::clone(&self.publisher.queue);
        loop {
            let is_shutdown_complete = self.publisher.advance_shutdown();
            if is_shutdown_complete {
                return Ok(());
            }
            self.publisher.move_stale_rounds_to_backlog();
            let mut group = self.next_group();
            if group.is_empty() {
                // Wait for a connection event or a new round, and check the backlog again after a short time.
                tokio::select! {
                    event = events.next() => self.handle_event(event)?,
                    () = queue.changed() => {}
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                }
                continue;
            }
            if let Err(lost) = self.deliver(&mut group.batches, &mut events).await {
                self.abandon_group(group.batches, lost.reason);
                return Err(lost);
            }
            if let Some(number) = group.last_backlog_round {
                self.publisher.backlog.sent(number);
                self.publisher.report_backlog();
            }
        }
    }

    /// Builds the next group: fresh rounds first, then backlog rounds. It is empty while the broker blocks publishing.
    fn next_group(&mut self) -> Group {
        let mut group = Group::default();
        if self.is_blocked {
            return group;
        }
        while group.batches.len() < GROUP_MAX
            && let Some(batch) = self.publisher.queue.take()
        {
            self.add_round(&mut group, &Undelivered { batch, tries: 0 }, Origin::Live);
        }
        let now = clock::now();
        if now >= self.retry_backlog_at {
            let room = GROUP_MAX.saturating_sub(group.batches.len());
            for (number, round) in self.publisher.backlog.peek(room, now) {
                self.add_round(&mut group, &round, Origin::Backlog);
                group.last_backlog_round = Some(number);
            }
        }
        group
    }

    /// Encodes a round and adds its batches to the group. A reading that is too large is reported as lost instead.
    fn add_round(&self, group: &mut Group, round: &Undelivered, origin: Origin) {
        for encoded in self.publisher.encode_batches(&round.batch) {
            if encoded.is_too_large() {
                let reason = Undeliverable::TooLarge;
                let readings = encoded.batch.len();
                (self.publisher.on_event)(&Delivery::Undelivered { reason, readings });
                self.publisher.report_lost(readings);
                continue;
            }
            group.batches.push(InFlight {
                encoded,
                tries: round.tries,
                origin,
            });
        }
    }

    /// Sends a group until the broker has confirmed or rejected every batch. After an error, `group` holds the batches
    /// that were neither confirmed nor rejected.
    async fn deliver(
        &mut self,
        group: &mut Vec<InFlight>,
        events: &mut (impl Stream<Item = Event> + Unpin),
    ) -> Result<(), ConnectionLost> {
        self.send_and_keep_unroutable(group, events).await?;
        if group.is_empty() {
            return Ok(());
        }
        // The remaining batches were unroutable, which means that the queue was deleted. Declare it again.
        let topic = &self.publisher.target.topic;
        declare_topic_queue(&self.publisher.broker, self.link, topic).await?;
        self.send_and_keep_unroutable(group, events).await?;
        if group.is_empty() {
            return Ok(());
        }
        let queue = Queue::of_topic(&self.publisher.target.topic).name;
        Err(ConnectionLost {
            why: format!(
                "RabbitMQ cannot route messages to queue {queue}, even after it was declared again"
            ),
            reason: Undeliverable::NoRoute,
        })
    }

    /// Sends a group once. Confirmed batches are reported, rejected ones move to the backlog, and unroutable ones stay
    /// in `group`.
    async fn send_and_keep_unroutable(
        &mut self,
        group: &mut Vec<InFlight>,
        events: &mut (impl Stream<Item = Event> + Unpin),
    ) -> Result<(), ConnectionLost> {
        let FailedBodies {
            unroutable,
            rejected,
        } = self.publish_with_timeout(group, events).await?;
        // Open a new channel if everything was rejected. RabbitMQ 3.10 keeps rejecting messages on a channel that was
        // opened while a quorum queue had no leader.
        let is_all_rejected = !rejected.is_empty()
            && group
                .iter()
                .all(|in_flight| in_flight.has_body_in(&rejected));
        if is_all_rejected {
            self.channel = self.link.confirming_channel().await?;
        }
        for in_flight in std::mem::take(group) {
            if in_flight.has_body_in(&unroutable) {
                group.push(in_flight);
            } else if in_flight.has_body_in(&rejected) {
                let batch = in_flight.encoded.batch;
                let tries = in_flight.tries.saturating_add(1);
                self.publisher
                    .move_to_backlog(batch, Undeliverable::Refused, tries);
                self.retry_backlog_at = clock::now() + REFUSED_PAUSE;
            } else {
                self.report_confirmed(&in_flight.encoded);
            }
        }
        Ok(())
    }

    /// Publishes a group and waits for its confirms, moving stale rounds to the backlog in the meantime.
    async fn publish_with_timeout(
        &mut self,
        group: &[InFlight],
        events: &mut (impl Stream<Item = Event> + Unpin),
    ) -> Result<FailedBodies, ConnectionLost> {
        let declared = &self.publisher.broker.settings().declared;
        let exchange = self.link.exchange(declared).to_owned();
        let queue = Queue::of_topic(&self.publisher.target.topic).name;
        let channel = self.channel.clone();
        let mut publishing = pin!(publish(&channel, &exchange, &queue, group));
        let mut waiting_since = clock::now();
        loop {
            tokio::select! {
                failed = &mut publishing => return Ok(failed?),
                event = events.next() => self.handle_event(event)?,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            self.publisher.move_stale_rounds_to_backlog();
            let now = clock::now();
            if self.is_blocked {
                // The confirm timeout doesn't run while the broker blocks publishing.
                waiting_since = now;
            }
            if now.saturating_duration_since(waiting_since) >= CONFIRM_LIMIT {
                let member = self.link.member();
                let seconds = CONFIRM_LIMIT.as_secs();
                return Err(ConnectionLost {
                    why: format!("RabbitMQ at {member} sent no publisher confirm for {seconds} s"),
                    reason: Undeliverable::Late,
                });
            }
            self.publisher.start_drain_timer_if_closed();
            if self.publisher.is_past_drain_deadline() {
                return Err(ConnectionLost::new(
                    &"shutdown timed out while waiting for publisher confirms",
                ));
            }
        }
    }

    /// Reports a batch that the broker has confirmed, and resets the reconnection backoff.
    fn report_confirmed(&mut self, encoded: &EncodedBatch) {
        self.publisher.backoff.worked();
        let EncodedBatch { batch, bodies } = encoded;
        let bytes: usize = bodies.iter().map(Vec::len).sum();
        (self.publisher.on_event)(&Delivery::Confirmed {
            readings: batch,
            messages: u64::try_from(bodies.len()).unwrap_or(u64::MAX),
            bytes: u64::try_from(bytes).unwrap_or(u64::MAX),
        });
    }

    /// Abandons a group after a connection error. Fresh rounds go to the backlog. Rounds from the backlog are still in
    /// it, because `peek` does not remove them, so they are only reported.
    fn abandon_group(&mut self, group: Vec<InFlight>, reason: Undeliverable) {
        for in_flight in group {
            let batch = in_flight.encoded.batch;
            match in_flight.origin {
                Origin::Live => {
                    let tries = 1;
                    self.publisher.move_to_backlog(batch, reason, tries);
                }
                Origin::Backlog => {
                    let readings = batch.len();
                    (self.publisher.on_event)(&Delivery::Undelivered { reason, readings });
                }
            }
        }
    }

    /// Handles an event of the connection. `None` means that the event stream has ended because the connection was
    /// closed.
    fn handle_event(&mut self, event: Option<Event>) -> Result<(), ConnectionLost> {
        match event {
            Some(Event::ConnectionBlocked(why)) => {
                self.is_blocked = true;
                (self.publisher.on_event)(&Delivery::Blocked { why: &why });
            }
            Some(Event::ConnectionUnblocked) => {
                self.is_blocked = false;
                (self.publisher.on_event)(&Delivery::Unblocked);
            }
            Some(Event::Error(error)) => return Err(error.into()),
            Some(_) => {}
            None => return Err(ConnectionLost::new(&"the connection was closed")),
        }
        Ok(())
    }
}

/// Publishes a group and waits for all confirms. lapin attaches a returned message to the next confirm that arrives,
/// which may belong to another message. Returned messages are therefore identified by their bodies, after all confirms
/// have arrived.
async fn publish(
    channel: &Channel,
    exchange: &str,
    queue: &str,
    group: &[InFlight],
) -> lapin::Result<FailedBodies> {
    let options = BasicPublishOptions {
        // Makes the broker return an unroutable message instead of silently dropping it.
        mandatory: true,
        immediate: false,
    };
    let mut pending_confirms = Vec::new();
    for in_flight in group {
        // Backlog rounds go only to the history queue, so that old readings never reach the queues for current state.
        let exchange = match in_flight.origin {
            Origin::Live => exchange,
            Origin::Backlog => DEFAULT_EXCHANGE,
        };
        for body in &in_flight.encoded.bodies {
            // The queue's name is also the routing key that the queue is bound with.
            let publishing = channel.basic_publish(
                exchange.into(),
                queue.into(),
                options,
                body,
                message_properties(),
            );
            pending_confirms.push((body, publishing.await?));
        }
    }
    let mut failed = FailedBodies::default();
    for (body, confirm) in pending_confirms {
        let confirm = confirm.await?;
        if !confirm.is_ack() {
            failed.rejected.push(body.clone());
        }
        if let Some(returned) = confirm.take_message() {
            failed.unroutable.push(returned.delivery.data);
        }
    }
    Ok(failed)
}

/// The AMQP properties that oslo.messaging sets on a message.
fn message_properties() -> BasicProperties {
    BasicProperties::default()
        .with_content_type(envelope::CONTENT_TYPE.into())
        .with_content_encoding(envelope::CONTENT_ENCODING.into())
        .with_headers(FieldTable::default())
        .with_delivery_mode(envelope::DELIVERY_MODE)
        .with_priority(0)
}
