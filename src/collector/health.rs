//! Provides the collector's answers to `/healthz`, `/readyz` and `/metrics`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::fleet;
use super::observers::Observers;
use super::readiness::Readiness;
use crate::clock;
use crate::metrics::{self, Metrics};
use crate::program::process_metrics;
use crate::receiver::health::ReceiverHealth;
use crate::receiver::intake::Outlet;
use crate::web::Health;

/// What `/healthz`, `/readyz` and `/metrics` show.
pub(super) struct CollectorHealth {
    pub(super) receivers: Arc<ReceiverHealth>,
    metrics: &'static [Metrics],
    readiness: Mutex<Readiness>,
    observers: Mutex<Observers>,
    intake: Outlet,
}

impl CollectorHealth {
    /// Of a collector that serves these metrics.
    pub(super) fn new(metrics: &'static [Metrics], intake: Outlet) -> Self {
        metrics::begin(metrics, &[]);
        CollectorHealth {
            receivers: Arc::default(),
            metrics,
            readiness: Mutex::default(),
            observers: Mutex::default(),
            intake,
        }
    }

    /// What keeps it from storing and from knowing that it hears.
    pub(super) fn readiness(&self) -> MutexGuard<'_, Readiness> {
        self.readiness.lock()
    }

    /// Who is heard.
    pub(super) fn observers(&self) -> MutexGuard<'_, Observers> {
        self.observers.lock()
    }

    /// How long ago something was lost that had arrived. With a wrong clock of our own everything is, because
    /// nothing seems to be about now.
    pub(super) fn lost_ago(&self, now: Instant) -> Option<Duration> {
        if self.clock_trouble(now).is_some() {
            return Some(Duration::ZERO);
        }
        let lost = self.receivers.lost()?;
        Some(now.saturating_duration_since(lost))
    }

    fn clock_trouble(&self, now: Instant) -> Option<String> {
        self.receivers
            .clock_trouble(self.observers().names(now), now)
    }
}

impl Health for CollectorHealth {
    fn stuck(&self) -> Vec<String> {
        let stuck = self.readiness().stuck(clock::now());
        stuck.into_iter().collect()
    }

    fn not_ready(&self) -> Vec<String> {
        let now = clock::now();
        let mut troubles = self.readiness().troubles(now);
        troubles.extend(self.receivers.troubles(now));
        troubles.extend(self.clock_trouble(now));
        troubles
    }

    fn metrics(&self, is_ready: bool) -> String {
        let now = clock::now();
        metrics::render(self.metrics, now, || {
            process_metrics::measure(is_ready);
            self.intake.measure();
            self.observers().measure(now);
            fleet::measure(now);
        })
    }
}
