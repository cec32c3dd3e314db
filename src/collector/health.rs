//! Provides the collector's answers to `/healthz`, `/readyz` and `/metrics`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_app::health::Health;
use ha_app::process_metrics;
use ha_support::clock;
use ha_support::metrics::{self, Metrics};
use parking_lot::{Mutex, MutexGuard};

use super::fleet;
use super::readiness::Readiness;
use super::reporters::Reporters;
use crate::receiver::health::ReceiverHealth;
use crate::receiver::intake::Outlet;

/// The state behind `/healthz`, `/readyz` and `/metrics`.
pub(super) struct CollectorHealth {
    pub(super) receivers: Arc<ReceiverHealth>,
    metrics: &'static [Metrics],
    readiness: Mutex<Readiness>,
    reporters: Mutex<Reporters>,
    /// The write queue, which is held only to report its length.
    intake: Outlet,
}

impl CollectorHealth {
    /// Creates the health state of a collector that exports these metrics.
    pub(super) fn new(metrics: &'static [Metrics], intake: Outlet) -> Self {
        metrics::begin(metrics, &[]);
        CollectorHealth {
            receivers: Arc::default(),
            metrics,
            readiness: Mutex::default(),
            reporters: Mutex::default(),
            intake,
        }
    }

    /// Locks the readiness state, which tracks problems with storing readings and with the collector heartbeat.
    pub(super) fn readiness(&self) -> MutexGuard<'_, Readiness> {
        self.readiness.lock()
    }

    /// Locks the table of hosts that readings were received from.
    pub(super) fn reporters(&self) -> MutexGuard<'_, Reporters> {
        self.reporters.lock()
    }

    /// Time since a received message was last dropped. Zero while the collector's own clock is wrong, because every
    /// reading is then rejected for its timestamp.
    pub(super) fn time_since_message_loss(&self, now: Instant) -> Option<Duration> {
        if self.clock_trouble(now).is_some() {
            return Some(Duration::ZERO);
        }
        let lost_at = self.receivers.last_loss_at()?;
        Some(now.saturating_duration_since(lost_at))
    }

    /// Returns a warning if so many hosts show clock skew that the collector's own clock is probably wrong.
    fn clock_trouble(&self, now: Instant) -> Option<String> {
        self.receivers
            .clock_trouble(self.reporters().names(now), now)
    }
}

impl Health for CollectorHealth {
    /// The reasons for `/healthz` to fail.
    fn stuck(&self) -> Vec<String> {
        let stuck = self.readiness().stuck(clock::now());
        stuck.into_iter().collect()
    }

    /// The reasons for `/readyz` to fail.
    fn not_ready(&self) -> Vec<String> {
        let now = clock::now();
        let mut troubles = self.readiness().troubles(now);
        troubles.extend(self.receivers.troubles(now));
        troubles.extend(self.clock_trouble(now));
        troubles
    }

    fn metrics(&self, is_ready: bool) -> String {
        let now = clock::now();
        // The closure updates the gauges that are computed only when they are scraped.
        metrics::render(self.metrics, now, || {
            process_metrics::measure(is_ready);
            self.intake.measure();
            self.reporters().measure(now);
            fleet::expire_stale_series(now);
        })
    }
}
