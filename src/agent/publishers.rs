//! Manages the publisher threads and their queues, one for each publisher of each sink.
//!
//! A queue closes when its last sender is dropped; its thread then drains it and exits.
//!
//! A notifier keeps undelivered rounds in a backlog, either in memory or in the spool.

use std::collections::BTreeMap;
use std::sync::Arc;

use ha_app::workers::Workers;
use ha_app::{DRAIN_LIMIT, DaemonError};
use ha_config::Settings;
use ha_config::pipeline::{DeliveryPolicy, NotifierTarget, Pipeline, Publisher, UdpTarget};
use ha_support::clock;
use ha_support::metrics::{self, metrics};
use ha_transport::publisher::amqp::backlog::Backlog;
use ha_transport::publisher::amqp::delivery::{self, Delivery};
use ha_transport::publisher::amqp::{self, NotifierPublisher};
use ha_transport::publisher::queue::{Batch, Queue};
use ha_transport::publisher::spool::disk::{DiskFolder, folder_of};
use ha_transport::publisher::spool::events::{self, SpoolEvent};
use ha_transport::publisher::spool::{Spool, worker};
use ha_transport::publisher::udp::{self, UdpPublisher};

use super::Common;
use super::health::AgentHealth;
use super::storage_paths::Endpoints;

metrics! {
    /// Queue metrics of each publisher.
    METRICS:
    DROPPED = Counter::new("ceilometer_ha_publisher_dropped_readings_total", &["publisher"],
        "Readings dropped, oldest first, because a publisher's queue was full");
}

/// Publishers by sink name and URL.
pub(super) type PublisherMap = BTreeMap<(String, String), Arc<PublisherHandle>>;

/// The sending side of one publisher. Dropping it closes the queue.
pub(super) struct PublisherHandle {
    /// Identifies the publisher in metrics and messages, such as `udp://192.0.2.6:4953`.
    pub(super) path: String,
    pub(super) queue: Arc<Queue>,
    /// The source and destination addresses of a UDP publisher's socket. `None` for a notifier.
    pub(super) endpoints: Option<Endpoints>,
}

impl Drop for PublisherHandle {
    fn drop(&mut self) {
        self.queue.close();
    }
}

impl PublisherHandle {
    pub(super) fn is_udp(&self) -> bool {
        self.endpoints.is_some()
    }

    /// Queues the readings of one round without blocking.
    pub(super) fn push(&self, batch: Batch, health: &AgentHealth) {
        let dropped = self.queue.push(batch);
        if dropped > 0 {
            DROPPED.add(&[&self.path], dropped);
            health.readiness().queue_full(&self.path, clock::now());
        }
    }
}

/// A publisher that is ready to run in its thread.
struct PreparedPublisher {
    /// The body of the thread. It returns after the publisher's queue is closed.
    run: Box<dyn FnOnce() + Send>,
    /// A notifier's backlog on disk, which is passed to the health report.
    spool: Option<Arc<Spool>>,
}

/// Where a notifier keeps its undelivered rounds.
struct NotifierBacklog {
    backlog: Box<dyn Backlog>,
    /// The same backlog as a spool, if it is on disk.
    spool: Option<Arc<Spool>>,
}

/// Starts publishers.
pub(super) struct Publishers {
    pub(super) workers: Workers,
    /// The settings at agent startup. A change to a setting that publishers use takes effect only after a restart.
    pub(super) settings: Arc<Settings>,
    pub(super) common: Arc<Common>,
}

impl Publishers {
    /// Returns the publishers of a pipeline, reusing those that are running and starting the others.
    pub(super) fn reconcile(
        &mut self,
        running: &PublisherMap,
        pipeline: &Pipeline,
    ) -> Result<PublisherMap, DaemonError> {
        let mut publisher_handles = PublisherMap::new();
        for sink in &pipeline.sinks {
            for publisher in &sink.publishers {
                let key = (sink.name.clone(), publisher.url());
                let publisher_handle = match running.get(&key) {
                    Some(publisher_handle) => Arc::clone(publisher_handle),
                    None => self.start(publisher)?,
                };
                publisher_handles.insert(key, publisher_handle);
            }
        }
        Ok(publisher_handles)
    }

    /// Creates a publisher's queue and starts the thread that sends from it.
    fn start(&mut self, publisher: &Publisher) -> Result<Arc<PublisherHandle>, DaemonError> {
        let path = publisher.path().to_owned();
        let queue = Arc::<Queue>::default();
        let endpoints = Endpoints::new(None);
        let publisher_handle = Arc::new(PublisherHandle {
            path: path.clone(),
            queue: Arc::clone(&queue),
            endpoints: matches!(publisher, Publisher::Udp(_)).then(|| endpoints.clone()),
        });
        let publisher_metrics = [ha_transport::publisher::METRICS, METRICS];
        metrics::begin(&publisher_metrics, &[("publisher", &path)]);
        let PreparedPublisher { run, spool } = match publisher {
            Publisher::Udp(target) => self.prepare_udp(target, Arc::clone(&queue), endpoints),
            Publisher::Notifier(target) => self.prepare_notifier(target, Arc::clone(&queue))?,
        };
        let common = Arc::clone(&self.common);
        common
            .health
            .publisher_started(&path, Arc::clone(&queue), spool);
        self.workers.spawn(format!("publish {path}"), move || {
            common.realtime.apply_to_current_thread();
            run();
            // If the agent is not stopping, a reload has removed this publisher.
            if !common.stop.is_set() {
                common.health.publisher_ended(&path, &queue);
            }
        })?;
        Ok(publisher_handle)
    }

    /// Creates a UDP publisher. Registers its metrics and readiness state, before its thread can update them.
    fn prepare_udp(
        &self,
        target: &UdpTarget,
        queue: Arc<Queue>,
        endpoints: Endpoints,
    ) -> PreparedPublisher {
        let health = Arc::clone(&self.common.health);
        let publisher = UdpPublisher::to(target, &self.common.signing);
        let path = target.path.clone();
        metrics::begin(&[udp::METRICS], &[("publisher", &path)]);
        health.readiness().expect_publisher(&path);

        let run = move || publish_loop(publisher, &path, &queue, &health, &endpoints);
        PreparedPublisher {
            run: Box::new(run),
            spool: None,
        }
    }

    /// Creates a notifier and its backlog. Registers its metrics and readiness state, before its thread can update
    /// them.
    fn prepare_notifier(
        &self,
        target: &NotifierTarget,
        queue: Arc<Queue>,
    ) -> Result<PreparedPublisher, DaemonError> {
        let health = Arc::clone(&self.common.health);
        let path = target.path.clone();
        delivery::begin(&path);
        health.readiness().expect_notifier(&path, clock::now());
        let on_event = move |event: &Delivery<'_>| {
            let now = clock::now();
            event.record(&path, now);
            health.readiness().delivery(&path, event, now);
        };

        let mut spool_thread = Workers::default();
        let NotifierBacklog { backlog, spool } = self.create_backlog(target, &mut spool_thread)?;
        let broker = Arc::new(self.settings.broker.clone());
        let publisher = NotifierPublisher::new(
            target,
            &self.settings.host,
            (&broker, &self.common.signing),
            backlog,
            queue,
            Box::new(on_event),
        );
        let run = move || {
            publisher.run();
            // The spool thread exits once the backlog is on disk.
            spool_thread.join(DRAIN_LIMIT);
        };
        Ok(PreparedPublisher {
            run: Box::new(run),
            spool,
        })
    }

    /// Creates the backlog for a notifier's undelivered rounds. For a spool, also starts its thread in `spool_thread`.
    fn create_backlog(
        &self,
        target: &NotifierTarget,
        spool_thread: &mut Workers,
    ) -> Result<NotifierBacklog, DaemonError> {
        let is_spool_enabled = self.settings.publisher_notifier.spool_bytes() > 0;
        match target.policy {
            DeliveryPolicy::Queue(rounds_max) if is_spool_enabled => {
                let spool = self.start_spool(target, rounds_max, spool_thread)?;
                Ok(NotifierBacklog {
                    backlog: Box::new(Arc::clone(&spool)),
                    spool: Some(spool),
                })
            }
            policy => Ok(NotifierBacklog {
                backlog: amqp::in_memory(policy),
                spool: None,
            }),
        }
    }

    /// Creates a notifier's spool, and starts the thread that writes it to disk.
    fn start_spool(
        &self,
        target: &NotifierTarget,
        rounds_max: usize,
        spool_thread: &mut Workers,
    ) -> Result<Arc<Spool>, DaemonError> {
        let bytes_max = self.settings.publisher_notifier.spool_bytes();
        let path = target.path.clone();
        metrics::begin(&[events::METRICS], &[("publisher", &path)]);
        let on_event = move |event: SpoolEvent| event.record(&path, clock::now());
        let spool = Arc::new(Spool::new(rounds_max, Box::new(on_event)));
        let directory = folder_of(&self.settings.state_path, &target.path);
        let thread_spool = Arc::clone(&spool);
        spool_thread.spawn("spool".into(), move || {
            worker::work(&thread_spool, bytes_max, || DiskFolder::open(&directory));
        })?;
        Ok(spool)
    }
}

/// The body of a UDP publisher's thread: sends the queued polls until the queue is closed.
fn publish_loop(
    mut publisher: UdpPublisher,
    path: &str,
    queue: &Queue,
    health: &AgentHealth,
    endpoints: &Endpoints,
) {
    while let Some(polls) = queue.pop_together(publisher.linger()) {
        let outcome = publisher.publish_polls(&polls);
        let now = clock::now();
        endpoints.set(publisher.endpoints());
        outcome.record(path, now);
        health.readiness().published(path, &outcome, now);
    }
}
