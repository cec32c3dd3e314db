//! Publishes readings for one-shot commands and reports how many were delivered.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock;
use crate::config::Settings;
use crate::model::Shared;
use crate::pipeline::Publisher;
use crate::program::workers::Workers;
use crate::program::{DaemonError, Stop, files};
use crate::publisher::notifier::delivery::Delivery;
use crate::publisher::notifier::{self, NotifierPublisher};
use crate::publisher::queue::{Batch, Queue};
use crate::publisher::udp::{Outcome, UdpPublisher};
use crate::wire::{Datagram, Signing};

/// How many rounds may wait for the broker before whoever makes more waits too. Nothing is lost here: a
/// tool waits, other than an agent.
const WAITING_MAX: usize = 256;
/// How often it is looked whether there is room again.
const LOOK: Duration = Duration::from_millis(5);
/// What a broker is given for what still waits at the end.
const FINISH_LIMIT: Duration = Duration::from_secs(10);

/// Publishers at work. Each gets every reading.
pub(crate) struct Sending {
    path: String,
    signing: Shared<Signing>,
    sent: Arc<Mutex<Sent>>,
    transports: Vec<Transport>,
}

enum Transport {
    Udp(UdpPublisher),
    Notifier(Arc<Queue>, Workers),
}

/// What became of readings, each of which counts once for every publisher.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sent {
    /// Readings that were to be sent.
    pub(crate) given: usize,
    /// Readings that left or, with a broker, that it has confirmed.
    pub(crate) sent: usize,
    /// Datagrams, or messages to the broker.
    pub(crate) messages: u64,
    /// Their bytes.
    pub(crate) bytes: u64,
    /// What went wrong last.
    pub(crate) trouble: Option<String>,
}

impl Sending {
    /// Begins; for each broker a thread is started that connects.
    pub(crate) fn start(
        publishers: &[Publisher],
        settings: &Settings,
        signing: Signing,
    ) -> Result<Self, DaemonError> {
        let (signing, sent) = (Shared::new(signing), Arc::<Mutex<Sent>>::default());
        let transport = |publisher: &Publisher| match publisher {
            Publisher::Udp(to) => Ok(Transport::Udp(UdpPublisher::to(to, &signing))),
            Publisher::Notifier(target) => {
                let (queue, mut workers) = (Arc::<Queue>::default(), Workers::default());
                let told = Arc::clone(&sent);
                let publisher = NotifierPublisher::new(
                    target,
                    &settings.host,
                    (&files::usable_broker(settings)?, &signing),
                    notifier::in_memory(target.policy),
                    Arc::clone(&queue),
                    Box::new(move |delivery: &Delivery<'_>| told.lock().note(delivery)),
                );
                workers.spawn(format!("publish {}", target.path), move || publisher.run())?;
                Ok(Transport::Notifier(queue, workers))
            }
        };
        let transports: Result<_, DaemonError> = publishers.iter().map(transport).collect();
        let transports = transports?;
        let paths = publishers.iter().map(Publisher::path);
        Ok(Sending {
            path: Vec::from_iter(paths).join(" and "),
            signing,
            sent,
            transports,
        })
    }

    /// What readings call this transport.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Sends as somebody else from now on, who has this address where a collector on this machine takes it.
    pub(crate) fn pretend(&mut self, signing: &Signing, source: Ipv4Addr) {
        self.signing.set(signing.clone());
        for transport in &mut self.transports {
            if let Transport::Udp(publisher) = transport {
                publisher.pretend(source);
            }
        }
    }

    /// Sends a round. Waits for room, unless it is time to end.
    pub(crate) fn send(&mut self, batch: &Batch, stop: &Stop) {
        self.send_together(std::slice::from_ref(batch), stop);
    }

    /// Sends polls that an agent would have finished at the same time.
    pub(crate) fn send_together(&mut self, polls: &[Batch], stop: &Stop) {
        for transport in &mut self.transports {
            self.sent.lock().given += polls.iter().map(|poll| poll.len()).sum::<usize>();
            match transport {
                Transport::Udp(publisher) => {
                    let outcome = publisher.publish_polls(polls);
                    self.sent.lock().add(outcome);
                }
                Transport::Notifier(queue, _) => {
                    while queue.len() >= WAITING_MAX && !stop.wait_until(clock::now() + LOOK) {}
                    for poll in polls {
                        queue.push(poll.clone());
                    }
                }
            }
        }
    }

    /// The compact frame of these polls, if they take exactly one and there is only one publisher.
    pub(crate) fn single_frame(&self, polls: &[Batch]) -> Option<Datagram> {
        match self.transports.as_slice() {
            [Transport::Udp(publisher)] => publisher.single_frame(polls),
            _ => None,
        }
    }

    /// Sends a frame that was derived from [`Self::single_frame`].
    pub(crate) fn send_frame(&mut self, frame: Datagram) {
        self.sent.lock().given += frame.messages;
        if let [Transport::Udp(publisher)] = self.transports.as_mut_slice() {
            let outcome = publisher.send_all(vec![frame]);
            self.sent.lock().add(outcome);
        }
    }

    /// Ends: what waits for a broker is sent, for as long as that may take.
    pub(crate) fn finish(self) -> Sent {
        for transport in self.transports {
            if let Transport::Notifier(queue, workers) = transport {
                queue.close();
                workers.join(FINISH_LIMIT);
            }
        }
        self.sent.lock().clone()
    }
}

impl Sent {
    fn add(&mut self, outcome: Outcome) {
        self.sent += outcome.sent;
        self.messages += outcome.datagrams;
        self.bytes += outcome.bytes;
        let trouble = outcome.error.or(outcome.refused);
        self.trouble = trouble.map(|it| it.to_string()).or(self.trouble.take());
    }

    fn note(&mut self, delivery: &Delivery<'_>) {
        match delivery {
            Delivery::Confirmed {
                readings,
                messages,
                bytes,
            } => {
                self.sent += readings.len();
                self.messages += messages;
                self.bytes += bytes;
            }
            Delivery::Disconnected { why } => self.trouble = Some((*why).to_owned()),
            Delivery::Blocked { why } => {
                self.trouble = Some(format!("the broker is blocking publishers: {why}"));
            }
            Delivery::Undelivered { reason, .. } => {
                self.trouble.get_or_insert_with(|| {
                    format!("reading not delivered to the broker: {}", reason.as_str())
                });
            }
            Delivery::Connected { .. }
            | Delivery::Unblocked
            | Delivery::Lost { .. }
            | Delivery::Backlog { .. } => {}
        }
    }

    /// Readings that didn't leave, or that nobody has confirmed.
    pub(crate) fn failed(&self) -> usize {
        self.given.saturating_sub(self.sent)
    }
}
