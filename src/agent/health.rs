//! Provides the agent's `/healthz`, `/readyz` and `/metrics` responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use ha_app::health::Health;
use ha_app::process_metrics;
use ha_support::clock;
use ha_support::metrics::{self, Metrics, metrics};
use ha_transport::publisher::queue::Queue;
use ha_transport::publisher::spool::Spool;
use ha_transport::publisher::spool::events::SpoolView;
use parking_lot::{Mutex, MutexGuard};

use super::readiness::Readiness;
use super::readings;

metrics! {
    /// Metrics that are sampled at scrape time.
    METRICS:
    QUEUED = Gauge::new("ceilometer_ha_publisher_queued_rounds", &["publisher"],
        "Polling rounds waiting in a publisher's queue (capacity 1,024)");
}

/// Health state of one agent.
pub(super) struct AgentHealth {
    metrics: &'static [Metrics],
    readiness: Mutex<Readiness>,
    /// Running publishers, keyed by publisher URL. A URL has several publishers if several sinks use it.
    publishers: Mutex<BTreeMap<String, Vec<PublisherBuffers>>>,
}

/// The in-memory queue and the optional on-disk spool that feed a running publisher.
struct PublisherBuffers {
    queue: Arc<Queue>,
    spool: Option<Arc<Spool>>,
}

impl AgentHealth {
    /// Creates the health state of an agent that exports `metrics`.
    pub(super) fn new(metrics: &'static [Metrics]) -> Self {
        metrics::begin(metrics, &[]);
        AgentHealth {
            metrics,
            readiness: Mutex::default(),
            publishers: Mutex::default(),
        }
    }

    /// Locks and returns the readiness tracker.
    pub(super) fn readiness(&self) -> MutexGuard<'_, Readiness> {
        self.readiness.lock()
    }

    /// Drops the readiness state and metrics of a pollster that a reload removed, once its last round has ended.
    pub(super) fn pollster_stopped(&self, labels: [&str; 2]) {
        let [source, pollster] = labels;
        self.readiness().forget_pollster(labels);
        readings::remove(source, pollster);
        metrics::forget(self.metrics, &[("source", source), ("pollster", pollster)]);
        tracing::info!(source, pollster, "pollster stopped");
    }

    /// Registers a publisher that reads from `queue`. `url` identifies its destination.
    pub(super) fn publisher_started(
        &self,
        url: &str,
        queue: Arc<Queue>,
        spool: Option<Arc<Spool>>,
    ) {
        let mut publishers = self.publishers.lock();
        let running = publishers.entry(url.to_owned()).or_default();
        running.push(PublisherBuffers { queue, spool });
    }

    /// Unregisters the publisher that read from `queue`. If no other publisher uses the same URL, also drops the
    /// readiness state and metrics of that URL.
    pub(super) fn publisher_ended(&self, url: &str, queue: &Arc<Queue>) {
        // Hold the lock throughout, so that the state of a new publisher with this URL is not dropped by mistake.
        let mut publishers = self.publishers.lock();
        let running = publishers.entry(url.to_owned()).or_default();
        running.retain(|publisher| !Arc::ptr_eq(&publisher.queue, queue));
        if running.is_empty() {
            publishers.remove(url);
            self.readiness().forget_publisher(url);
            metrics::forget(self.metrics, &[("publisher", url)]);
            tracing::info!(publisher = url, "publisher stopped");
        }
    }

    /// Sets the metrics that are sampled at scrape time: those of the process, the queues and the spools.
    fn update_gauges(&self, is_ready: bool, now: Instant) {
        process_metrics::measure(is_ready);
        for (url, running) in self.publishers.lock().iter() {
            let waiting: usize = running.iter().map(|publisher| publisher.queue.len()).sum();
            QUEUED.set(&[url], waiting);
            let spool = running
                .iter()
                .find_map(|publisher| publisher.spool.as_ref());
            SpoolView::show(spool.map(|spool| spool.view(now)), url);
        }
    }
}

impl Health for AgentHealth {
    fn stuck(&self) -> Vec<String> {
        self.readiness().stuck(clock::now())
    }

    fn not_ready(&self) -> Vec<String> {
        self.readiness().troubles(clock::now())
    }

    fn metrics(&self, is_ready: bool) -> String {
        let now = clock::now();
        metrics::render(self.metrics, now, || self.update_gauges(is_ready, now))
    }
}
