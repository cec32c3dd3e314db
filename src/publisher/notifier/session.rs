//! Publishes over one RabbitMQ connection.
//!
//! Messages are sent in groups, fresh readings before the backlog. The next group is sent once the broker has confirmed
//! or rejected the whole previous one.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt};
use lapin::options::BasicPublishOptions;
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Event};

use super::body::EncodedBatch;
use super::delivery::{Delivery, Undeliverable};
use super::undelivered::Undelivered;
use super::{LOOK, Lost, NotifierPublisher, declare};
use crate::broker::{Link, Queue};
use crate::clock;
use crate::wire::envelope;

/// Parcels that are sent together, and those that the last round has beyond it: more at once bring no more through, and all
/// of them are sent again if the connection ends.
const GROUP_MAX: usize = 128;
/// How long the broker may take to confirm a group. Then its member counts as hung.
const CONFIRM_LIMIT: Duration = Duration::from_secs(5);
/// The pause after a refusal until something is tried again: what is full is full for a while.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// What lives as long as the connection.
pub(super) struct Session<'a> {
    publisher: &'a mut NotifierPublisher,
    link: &'a Link,
    channel: Channel,
    /// When the backlog may be tried.
    backlog_from: Instant,
    is_blocked: bool,
}

/// A parcel that is being sent.
struct InFlight {
    parcel: EncodedBatch,
    tries: u32,
    is_live: bool,
}

impl InFlight {
    /// Whether one of its bodies is among these.
    fn is_among(&self, bodies: &[Vec<u8>]) -> bool {
        self.parcel.bodies.iter().any(|body| bodies.contains(body))
    }
}

/// The bodies of a group that the broker doesn't have.
#[derive(Default)]
struct Unconfirmed {
    /// No queue takes them.
    returned: Vec<Vec<u8>>,
    /// The broker said no.
    refused: Vec<Vec<u8>>,
}

impl<'a> Session<'a> {
    /// Lives until the connection is lost or nothing is left to do.
    pub(super) async fn open(
        publisher: &'a mut NotifierPublisher,
        link: &'a Link,
    ) -> Result<(), Lost> {
        let channel = link.confirming_channel().await?;
        let session = Session {
            publisher,
            link,
            channel,
            backlog_from: clock::now(),
            is_blocked: false,
        };
        session.run().await
    }

    async fn run(mut self) -> Result<(), Lost> {
        let mut events = self.link.connection().events_listener();
        let rounds = Arc::clone(&self.publisher.queue);
        while !self.publisher.is_over() {
            self.publisher.grow_old();
            let (mut group, last) = self.next_group();
            if group.is_empty() && last.is_none() {
                tokio::select! {
                    event = events.next() => self.heard(event)?,
                    () = rounds.changed() => {}
                    () = tokio::time::sleep(LOOK) => {}
                }
                continue;
            }
            if let Err(lost) = self.deliver(&mut group, &mut events).await {
                self.give_up(group, lost.reason);
                return Err(lost);
            }
            if let Some(last) = last {
                self.publisher.backlog.sent(last);
                self.publisher.tell_backlog();
            }
        }
        Ok(())
    }

    /// What is live, and behind it some of what waits, with the number of the last such round.
    fn next_group(&mut self) -> (Vec<InFlight>, Option<u64>) {
        let (mut group, mut last) = (Vec::new(), None);
        if self.is_blocked {
            return (group, last);
        }
        while group.len() < GROUP_MAX
            && let Some(batch) = self.publisher.queue.take()
        {
            self.add(&mut group, &Undelivered { batch, tries: 0 }, true);
        }
        let now = clock::now();
        if now >= self.backlog_from {
            let room = GROUP_MAX.saturating_sub(group.len());
            for (number, round) in self.publisher.backlog.peek(room, now) {
                self.add(&mut group, &round, false);
                last = Some(number);
            }
        }
        (group, last)
    }

    fn add(&self, group: &mut Vec<InFlight>, round: &Undelivered, is_live: bool) {
        for parcel in self.publisher.parcels(&round.batch) {
            if parcel.bodies.is_empty() {
                // Nobody can send this, however often it is tried.
                let (reason, readings) = (Undeliverable::TooLarge, parcel.batch.len());
                (self.publisher.tell)(&Delivery::Undelivered { reason, readings });
                self.publisher.lost(readings);
                continue;
            }
            group.push(InFlight {
                parcel,
                tries: round.tries,
                is_live,
            });
        }
    }

    /// Sends a group until the broker has all of it or has refused it; after an error what is left in it has neither.
    async fn deliver(
        &mut self,
        group: &mut Vec<InFlight>,
        events: &mut (impl Stream<Item = Event> + Unpin),
    ) -> Result<(), Lost> {
        self.send(group, events).await?;
        if group.is_empty() {
            return Ok(());
        }
        // Somebody deleted the queue.
        let topic = &self.publisher.target.topic;
        declare(&self.publisher.broker, self.link, topic).await?;
        self.send(group, events).await?;
        if group.is_empty() {
            return Ok(());
        }
        let queue = Queue::of_topic(&self.publisher.target.topic).name;
        Err(Lost {
            why: format!(
                "RabbitMQ cannot route messages to queue {queue}, even after it was declared again"
            ),
            reason: Undeliverable::NoRoute,
        })
    }

    /// Sends a group once. Only what no queue takes stays in it.
    async fn send(
        &mut self,
        group: &mut Vec<InFlight>,
        events: &mut (impl Stream<Item = Event> + Unpin),
    ) -> Result<(), Lost> {
        let Unconfirmed { returned, refused } = self.answers(group, events).await?;
        // RabbitMQ 3.10 goes on refusing what comes by a channel that was opened while a quorum queue had no leader.
        let is_all_refused =
            !refused.is_empty() && group.iter().all(|flight| flight.is_among(&refused));
        if is_all_refused {
            self.channel = self.link.confirming_channel().await?;
        }
        for flight in std::mem::take(group) {
            if flight.is_among(&returned) {
                group.push(flight);
            } else if flight.is_among(&refused) {
                let (batch, tries) = (flight.parcel.batch, flight.tries.saturating_add(1));
                self.publisher
                    .set_aside(batch, Undeliverable::Refused, tries);
                self.backlog_from = clock::now() + REFUSED_PAUSE;
            } else {
                self.confirmed(&flight.parcel);
            }
        }
        Ok(())
    }

    /// Waits for the broker's answers; rounds grow old meanwhile.
    async fn answers(
        &mut self,
        group: &[InFlight],
        events: &mut (impl Stream<Item = Event> + Unpin),
    ) -> Result<Unconfirmed, Lost> {
        let declared = &self.publisher.broker.settings().declared;
        let exchange = self.link.exchange(declared).to_owned();
        let queue = Queue::of_topic(&self.publisher.target.topic).name;
        let channel = self.channel.clone();
        let mut publishing = pin!(publish(&channel, &exchange, &queue, group));
        let mut since = clock::now();
        loop {
            tokio::select! {
                unconfirmed = &mut publishing => return Ok(unconfirmed?),
                event = events.next() => self.heard(event)?,
                () = tokio::time::sleep(LOOK) => {}
            }
            self.publisher.grow_old();
            let now = clock::now();
            if self.is_blocked {
                // One that says that it takes nothing may.
                since = now;
            }
            if now.saturating_duration_since(since) >= CONFIRM_LIMIT {
                let (member, seconds) = (self.link.member(), CONFIRM_LIMIT.as_secs());
                return Err(Lost {
                    why: format!("RabbitMQ at {member} sent no publisher confirm for {seconds} s"),
                    reason: Undeliverable::Late,
                });
            }
            if !self.publisher.has_time() {
                return Err(Lost::new(
                    &"shutdown timed out while waiting for publisher confirms",
                ));
            }
        }
    }

    fn confirmed(&mut self, parcel: &EncodedBatch) {
        self.publisher.backoff.worked();
        let EncodedBatch { batch, bodies } = parcel;
        let bytes: usize = bodies.iter().map(Vec::len).sum();
        (self.publisher.tell)(&Delivery::Confirmed {
            readings: batch,
            messages: u64::try_from(bodies.len()).unwrap_or(u64::MAX),
            bytes: u64::try_from(bytes).unwrap_or(u64::MAX),
        });
    }

    /// Nobody waits for answers any more: news is the policy's, and what waited goes on waiting.
    fn give_up(&mut self, group: Vec<InFlight>, reason: Undeliverable) {
        for flight in group {
            let batch = flight.parcel.batch;
            if flight.is_live {
                self.publisher.set_aside(batch, reason, 1);
            } else {
                let readings = batch.len();
                (self.publisher.tell)(&Delivery::Undelivered { reason, readings });
            }
        }
    }

    fn heard(&mut self, event: Option<Event>) -> Result<(), Lost> {
        match event {
            Some(Event::ConnectionBlocked(why)) => {
                self.is_blocked = true;
                (self.publisher.tell)(&Delivery::Blocked { why: &why });
            }
            Some(Event::ConnectionUnblocked) => {
                self.is_blocked = false;
                (self.publisher.tell)(&Delivery::Unblocked);
            }
            Some(Event::Error(error)) => return Err(error.into()),
            Some(_) => {}
            None => return Err(Lost::new(&"the connection was closed")),
        }
        Ok(())
    }
}

/// Publishes a group and waits for every answer. lapin hangs a message that came back to whichever is confirmed next,
/// so only who has all answers knows by its body which one it was.
async fn publish(
    channel: &Channel,
    exchange: &str,
    queue: &str,
    group: &[InFlight],
) -> lapin::Result<Unconfirmed> {
    let options = BasicPublishOptions {
        mandatory: true,
        immediate: false,
    };
    let mut sent = Vec::new();
    for flight in group {
        // The default exchange leads to the queue alone, and past everybody who waits for news.
        let exchange = if flight.is_live { exchange } else { "" };
        for body in &flight.parcel.bodies {
            let (exchange, key) = (exchange.into(), queue.into());
            let publishing = channel.basic_publish(exchange, key, options, body, properties());
            sent.push((body, publishing.await?));
        }
    }
    let mut unconfirmed = Unconfirmed::default();
    for (body, answer) in sent {
        let answer = answer.await?;
        if !answer.is_ack() {
            unconfirmed.refused.push(body.clone());
        }
        let returned = answer.take_message();
        let returned = returned.map(|message| message.delivery.data);
        unconfirmed.returned.extend(returned);
    }
    Ok(unconfirmed)
}

/// What oslo.messaging says of a body.
fn properties() -> BasicProperties {
    BasicProperties::default()
        .with_content_type(envelope::CONTENT_TYPE.into())
        .with_content_encoding(envelope::CONTENT_ENCODING.into())
        .with_headers(FieldTable::default())
        .with_delivery_mode(envelope::DELIVERY_MODE)
        .with_priority(0)
}
