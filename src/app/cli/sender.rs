//! Publishes readings for one-shot commands and reports how many were delivered.
//!
//! A command such as `send-sample` starts [`CommandPublishers`], sends polls, and calls `finish` for the totals. A UDP
//! publisher sends a poll at once. A broker publisher has a queue and a thread, which adds to the totals as the broker
//! confirms each delivery.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use ha_config::Settings;
use ha_config::pipeline::Publisher;
use ha_model::Shared;
use ha_support::clock;
use ha_transport::publisher::amqp::delivery::Delivery;
use ha_transport::publisher::amqp::{self, NotifierPublisher};
use ha_transport::publisher::queue::{Batch, Queue};
use ha_transport::publisher::udp::{Outcome, UdpPublisher};
use ha_wire::{Datagram, Signing};
use parking_lot::Mutex;

use crate::workers::Workers;
use crate::{DaemonError, Stop, files};

/// Maximum number of polls queued for the broker. Unlike the agent, a command blocks when the queue is full, so nothing
/// is lost.
const QUEUED_POLLS_MAX: usize = 256;
/// Interval between checks for free space in a full queue.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Timeout for delivering the remaining queued polls to a broker at exit.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);

/// A set of running publishers, each of which receives every reading.
pub struct CommandPublishers {
    /// The publishers' URLs, joined with "and", for messages to the user.
    joined_urls: String,
    /// The keys with which all publishers sign.
    signing: Shared<Signing>,
    /// The totals so far, shared with the threads of the broker publishers.
    totals: Arc<Mutex<Sent>>,
    transports: Vec<Transport>,
}

/// One running publisher.
enum Transport {
    Udp(UdpPublisher),
    /// A `notifier://` publisher: its queue, and the thread that delivers the queued polls to RabbitMQ.
    Broker {
        queue: Arc<Queue>,
        workers: Workers,
    },
}

/// Delivery statistics. Each reading counts once per publisher.
#[derive(Debug, Clone, Default)]
pub struct Sent {
    /// The number of readings submitted for sending.
    pub given: usize,
    /// The number of readings sent over UDP or confirmed by a broker.
    pub sent: usize,
    /// The number of datagrams and broker messages.
    pub messages: u64,
    /// The total size of the datagrams and messages, in bytes.
    pub bytes: u64,
    /// The most recent error, if any.
    pub last_error: Option<String>,
}

impl CommandPublishers {
    /// Starts the publishers. Each broker publisher connects in a thread of its own.
    pub fn start(
        publishers: &[Publisher],
        settings: &Settings,
        signing: Signing,
    ) -> Result<Self, DaemonError> {
        let signing = Shared::new(signing);
        let totals = Arc::<Mutex<Sent>>::default();
        let mut transports = Vec::new();
        for publisher in publishers {
            transports.push(Transport::start(publisher, settings, &signing, &totals)?);
        }
        let urls: Vec<_> = publishers.iter().map(Publisher::path).collect();
        Ok(CommandPublishers {
            joined_urls: urls.join(" and "),
            signing,
            totals,
            transports,
        })
    }

    /// Returns the publishers' URLs, joined with "and".
    pub fn path(&self) -> &str {
        &self.joined_urls
    }

    /// Makes all later sends appear to come from another host, so that one process can simulate a fleet. Readings are
    /// signed with `signing`, and datagrams to a loopback destination use `source` as their source address.
    pub fn pretend(&mut self, signing: &Signing, source: Ipv4Addr) {
        self.signing.set(signing.clone());
        for transport in &mut self.transports {
            if let Transport::Udp(publisher) = transport {
                publisher.pretend(source);
            }
        }
    }

    /// Sends one poll. Blocks while a broker's queue is full, unless shutdown is requested.
    pub fn send(&mut self, batch: &Batch, stop: &Stop) {
        self.send_together(std::slice::from_ref(batch), stop);
    }

    /// Sends several polls together, as an agent does when they finish at the same time.
    pub fn send_together(&mut self, polls: &[Batch], stop: &Stop) {
        let reading_count: usize = polls.iter().map(|poll| poll.len()).sum();
        for transport in &mut self.transports {
            self.totals.lock().given += reading_count;
            match transport {
                Transport::Udp(publisher) => {
                    let outcome = publisher.publish_polls(polls);
                    self.totals.lock().add_udp_outcome(outcome);
                }
                Transport::Broker { queue, .. } => {
                    wait_for_room(queue, stop);
                    for poll in polls {
                        queue.push(poll.clone());
                    }
                }
            }
        }
    }

    /// Encodes the polls without sending them, and returns one list of datagrams per publisher. Returns `None` unless
    /// all publishers use the compact UDP format, whose datagrams are called frames.
    ///
    /// The load test `simulate-fleet` uses the result as a template for later polls, instead of encoding each one.
    pub fn frames(&self, polls: &[Batch]) -> Option<Vec<Vec<Datagram>>> {
        let mut frames_by_publisher = Vec::with_capacity(self.transports.len());
        for transport in &self.transports {
            let Transport::Udp(publisher) = transport else {
                return None;
            };
            frames_by_publisher.push(publisher.frames(polls)?);
        }
        Some(frames_by_publisher)
    }

    /// Sends frames that are already encoded: one list per publisher, in the order of [`Self::frames`].
    pub fn send_frames(&mut self, frames_by_publisher: Vec<Vec<Datagram>>) {
        for (transport, frames) in self.transports.iter_mut().zip(frames_by_publisher) {
            if let Transport::Udp(publisher) = transport {
                let reading_count: usize = frames.iter().map(|frame| frame.messages).sum();
                let outcome = publisher.send_all(frames);
                let mut totals = self.totals.lock();
                totals.given += reading_count;
                totals.add_udp_outcome(outcome);
            }
        }
    }

    /// Flushes the broker queues, for at most `FLUSH_LIMIT` each, and returns the statistics.
    pub fn finish(self) -> Sent {
        for transport in self.transports {
            if let Transport::Broker { queue, workers } = transport {
                queue.close();
                workers.join(FLUSH_LIMIT);
            }
        }
        self.totals.lock().clone()
    }
}

/// Blocks until the queue has room for another poll, or shutdown is requested.
fn wait_for_room(queue: &Queue, stop: &Stop) {
    while queue.len() >= QUEUED_POLLS_MAX {
        let is_stopping = stop.wait_until(clock::now() + QUEUE_CHECK_INTERVAL);
        if is_stopping {
            return;
        }
    }
}

impl Transport {
    /// Starts one publisher. A broker publisher adds the outcome of each delivery to `totals`.
    fn start(
        publisher: &Publisher,
        settings: &Settings,
        signing: &Shared<Signing>,
        totals: &Arc<Mutex<Sent>>,
    ) -> Result<Self, DaemonError> {
        match publisher {
            Publisher::Udp(target) => Ok(Transport::Udp(UdpPublisher::to(target, signing))),
            Publisher::Notifier(target) => {
                let queue = Arc::<Queue>::default();
                let broker = files::usable_broker(settings)?;
                let totals = Arc::clone(totals);
                let on_event = move |event: &Delivery<'_>| totals.lock().add_broker_event(event);
                let publisher = NotifierPublisher::new(
                    target,
                    &settings.host,
                    (&broker, signing),
                    amqp::in_memory(target.policy),
                    Arc::clone(&queue),
                    Box::new(on_event),
                );
                let mut workers = Workers::default();
                workers.spawn(format!("publish {}", target.path), move || publisher.run())?;
                Ok(Transport::Broker { queue, workers })
            }
        }
    }
}

impl Sent {
    /// Adds the outcome of a UDP send.
    fn add_udp_outcome(&mut self, outcome: Outcome) {
        self.sent += outcome.sent;
        self.messages += outcome.datagrams;
        self.bytes += outcome.bytes;
        if let Some(error) = outcome.error.or(outcome.refused) {
            self.last_error = Some(error.to_string());
        }
    }

    /// Adds an event that a broker publisher has reported.
    fn add_broker_event(&mut self, event: &Delivery<'_>) {
        match event {
            Delivery::Confirmed {
                readings,
                messages,
                bytes,
            } => {
                self.sent += readings.len();
                self.messages += messages;
                self.bytes += bytes;
            }
            Delivery::Disconnected { why } => self.last_error = Some((*why).to_owned()),
            Delivery::Blocked { why } => {
                self.last_error = Some(format!("the broker is blocking publishers: {why}"));
            }
            Delivery::Undelivered { reason, .. } => {
                // Keep an earlier error, such as a lost connection, because it may name the cause.
                self.last_error.get_or_insert_with(|| {
                    format!("reading not delivered to the broker: {}", reason.as_str())
                });
            }
            Delivery::Connected { .. }
            | Delivery::Unblocked
            | Delivery::Lost { .. }
            | Delivery::Backlog { .. } => {}
        }
    }

    /// Returns the number of readings that were not sent or not confirmed.
    pub fn failed(&self) -> usize {
        self.given.saturating_sub(self.sent)
    }
}
