//! Provides the decider's responses to `/healthz`, `/readyz` and `/metrics`.

use std::time::{Duration, Instant};

use ha_app::health::Health;
use ha_app::process_metrics;
use ha_support::clock;
use ha_support::metrics::{self, Metrics};
use parking_lot::Mutex;

/// The loop is reported as stuck if no pass has finished for this long. An unavailable database does not reach this
/// limit, because a pass then fails much sooner.
const PASS_LIMIT: Duration = Duration::from_secs(60);

/// The decider is reported as not ready if no pass has finished for this long, because its lease has expired by then.
const READY_LIMIT: Duration = Duration::from_secs(10);

pub(super) struct DeciderHealth {
    metrics: &'static [Metrics],
    /// The end time of the latest pass, and the problem that prevented the decider from acting, if any.
    latest: Mutex<(Instant, Option<String>)>,
}

impl DeciderHealth {
    pub(super) fn new(metrics: &'static [Metrics]) -> Self {
        let problem = "the decider has not read the evidence yet".to_owned();
        DeciderHealth {
            metrics,
            latest: Mutex::new((clock::now(), Some(problem))),
        }
    }

    pub(super) fn pass_ended(&self, problem: Option<String>) {
        *self.latest.lock() = (clock::now(), problem);
    }

    fn idle_time(&self) -> Duration {
        clock::now().saturating_duration_since(self.latest.lock().0)
    }
}

impl Health for DeciderHealth {
    fn stuck(&self) -> Vec<String> {
        let idle = self.idle_time();
        Vec::from_iter((idle > PASS_LIMIT).then(|| no_pass(idle)))
    }

    fn not_ready(&self) -> Vec<String> {
        let idle = self.idle_time();
        let slow = (idle > READY_LIMIT && idle <= PASS_LIMIT).then(|| no_pass(idle));
        let failure = self.latest.lock().1.clone();
        failure.into_iter().chain(slow).collect()
    }

    fn metrics(&self, is_ready: bool) -> String {
        metrics::render(self.metrics, clock::now(), || {
            process_metrics::measure(is_ready);
        })
    }
}

fn no_pass(idle: Duration) -> String {
    format!(
        "the decider has not finished a pass for {} s",
        idle.as_secs()
    )
}
