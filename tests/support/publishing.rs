//! Runs a RabbitMQ publisher on its own thread, as the agent does, and records its events.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use ha_app::{ConfigArgs, load_settings};
use ha_config::pipeline::{DeliveryPolicy, NotifierTarget};
use ha_config::{BrokerSettings, Scope};
use ha_model::{Secret, Shared};
use ha_support::clock;
use ha_transport::publisher::amqp::delivery::{Delivery, Undeliverable};
use ha_transport::publisher::amqp::{self, NotifierPublisher};
use ha_transport::publisher::queue::Queue;
use ha_wire::Signing;

use super::loopback::{HOST, SECRET, reading};
use super::wait_until;

/// The topic that the publisher sends to.
pub const TOPIC: &str = "metering_ha";
/// The topic's queue.
pub const QUEUE: &str = "metering_ha.sample";
/// The publisher's URL, as included in its messages.
pub const PATH: &str = "notifier://?topic=metering_ha";

/// A summary of a publisher's events so far.
#[derive(Debug, Clone, Default)]
pub struct PublisherEvents {
    pub members: Vec<String>,
    pub disconnected: Vec<String>,
    pub is_blocked: bool,
    pub confirmed: usize,
    pub undelivered: BTreeMap<Undeliverable, usize>,
    pub lost: usize,
    pub backlog: usize,
}

impl PublisherEvents {
    fn record(&mut self, delivery: &Delivery<'_>) {
        match delivery {
            Delivery::Connected { member } => self.members.push((*member).to_owned()),
            Delivery::Disconnected { why } => self.disconnected.push((*why).to_owned()),
            Delivery::Blocked { .. } => self.is_blocked = true,
            Delivery::Unblocked => self.is_blocked = false,
            Delivery::Confirmed { readings, .. } => self.confirmed += readings.len(),
            Delivery::Undelivered { reason, readings } => {
                *self.undelivered.entry(*reason).or_default() += readings;
            }
            Delivery::Lost { readings } => self.lost += readings,
            Delivery::Backlog { rounds } => self.backlog = *rounds,
        }
    }
}

/// A publisher running on its own thread, as in the agent.
pub struct Publishing {
    pub queue: Arc<Queue>,
    events: Arc<Mutex<PublisherEvents>>,
    thread: Option<JoinHandle<()>>,
    seq: u64,
}

impl Publishing {
    pub fn start(url: &str, options: &str, policy: DeliveryPolicy) -> Self {
        let target = NotifierTarget {
            topic: TOPIC.to_owned(),
            policy,
            per_meter: false,
            path: PATH.to_owned(),
        };
        let signing = Shared::new(Signing::new("openstack", Secret::new(SECRET)));
        let (queue, events) = (
            Arc::<Queue>::default(),
            Arc::<Mutex<PublisherEvents>>::default(),
        );
        let recorded = Arc::clone(&events);
        let publisher = NotifierPublisher::new(
            &target,
            HOST,
            (&Arc::new(broker(url, options)), &signing),
            amqp::in_memory(policy),
            Arc::clone(&queue),
            Box::new(move |delivery| recorded.lock().unwrap().record(delivery)),
        );
        Publishing {
            queue,
            events,
            thread: Some(std::thread::spawn(move || publisher.run())),
            seq: 0,
        }
    }

    /// Queues this many rounds of one reading each, numbered consecutively. Returns the last sequence number.
    pub fn push(&mut self, rounds: u64) -> u64 {
        for _ in 0..rounds {
            self.seq += 1;
            let dropped = self.queue.push([reading("n", self.seq)].into());
            assert_eq!(dropped, 0);
        }
        self.seq
    }

    pub fn events_so_far(&self) -> PublisherEvents {
        self.events.lock().unwrap().clone()
    }

    #[track_caller]
    pub fn wait(
        &self,
        what: &str,
        condition: impl Fn(&PublisherEvents) -> bool,
    ) -> PublisherEvents {
        wait_until(what, || match self.events_so_far() {
            events if condition(&events) => Ok(events),
            events => Err(format!("{events:?}")),
        })
    }

    /// Shuts the publisher down, and returns its events and how long the shutdown took.
    pub fn end(mut self) -> (PublisherEvents, Duration) {
        let begin = clock::now();
        self.queue.close();
        self.thread.take().unwrap().join().expect("no panic");
        (self.events_so_far(), begin.elapsed())
    }
}

impl Drop for Publishing {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// Loads the broker settings for this URL and these `[oslo_messaging_rabbit]` options.
pub fn broker(url: &str, options: &str) -> BrokerSettings {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("agent.conf");
    let text = format!(
        "[DEFAULT]\ntransport_url = {url}\n[oslo_messaging_rabbit]\n{options}\n[publisher]\ntelemetry_secret = {SECRET}\nallow_weak_secret = true\n"
    );
    fs::write(&config, text).unwrap();
    let args = ConfigArgs {
        config_file: vec![config],
        config_dir: vec![],
        strict: false,
        check_config: false,
    };
    load_settings(&args, Scope::Agent).unwrap().settings.broker
}

/// The sequence numbers that an agent's debug log reports as accepted, by epoch.
pub fn accepted(log: &str) -> BTreeMap<u64, BTreeSet<u64>> {
    let mut accepted: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
    // Keep the newlines. The last line may be partly written, so a number counts as complete only if another character
    // follows it.
    let lines = log.split_inclusive('\n');
    for line in lines.filter(|line| line.contains("readings accepted")) {
        let (epoch, first, last) = (
            field(line, "epoch"),
            field(line, "first"),
            field(line, "last"),
        );
        let (Some(epoch), Some(first), Some(last)) = (epoch, first, last) else {
            // The agent was killed while writing this line.
            continue;
        };
        accepted.entry(epoch).or_default().extend(first..=last);
    }
    accepted
}

/// The number after `name=` in a log line.
fn field(line: &str, name: &str) -> Option<u64> {
    let (_, rest) = line.split_once(&format!(" {name}="))?;
    let end = rest.find(|c: char| !c.is_ascii_digit())?;
    rest.get(..end)?.parse().ok()
}
