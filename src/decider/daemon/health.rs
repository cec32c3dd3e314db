//! Provides the decider's responses to `/healthz`, `/readyz` and `/metrics`.
//!
//! Health depends on how the latest pass of the decider's main loop ended, and how long ago that was.

use std::time::{Duration, Instant};

use ha_app::health::Health;
use ha_app::process_metrics;
use ha_support::clock;
use ha_support::metrics::{self, Metrics};
use parking_lot::Mutex;

/// The loop is reported as stuck if no pass has finished for this long. An unavailable database does not reach this
/// limit, because a pass then fails much sooner.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// The decider is reported as not ready if no pass has finished for this long, because its lease has expired by then.
const NOT_READY_AFTER: Duration = Duration::from_secs(10);

pub(super) struct DeciderHealth {
    metrics: &'static [Metrics],
    latest: Mutex<LatestPass>,
}

struct LatestPass {
    ended_at: Instant,
    /// The problem that prevented the decider from acting, if any.
    problem: Option<String>,
}

impl DeciderHealth {
    pub(super) fn new(metrics: &'static [Metrics]) -> Self {
        let problem = "the decider has not read the evidence yet".to_owned();
        DeciderHealth {
            metrics,
            latest: Mutex::new(LatestPass {
                ended_at: clock::now(),
                problem: Some(problem),
            }),
        }
    }

    /// Records that a pass has just ended, with the problem that prevents the decider from acting, if any.
    pub(super) fn record_pass(&self, problem: Option<String>) {
        *self.latest.lock() = LatestPass {
            ended_at: clock::now(),
            problem,
        };
    }

    fn time_since_last_pass(&self) -> Duration {
        clock::now().saturating_duration_since(self.latest.lock().ended_at)
    }
}

impl Health for DeciderHealth {
    fn stuck(&self) -> Vec<String> {
        let idle = self.time_since_last_pass();
        if idle > STUCK_AFTER {
            vec![describe_stall(idle)]
        } else {
            Vec::new()
        }
    }

    fn not_ready(&self) -> Vec<String> {
        let idle = self.time_since_last_pass();
        let mut reasons = Vec::new();
        if let Some(problem) = &self.latest.lock().problem {
            reasons.push(problem.clone());
        }
        // Beyond `STUCK_AFTER`, `stuck` reports the idle time.
        if idle > NOT_READY_AFTER && idle <= STUCK_AFTER {
            reasons.push(describe_stall(idle));
        }
        reasons
    }

    fn metrics(&self, is_ready: bool) -> String {
        metrics::render(self.metrics, clock::now(), || {
            process_metrics::measure(is_ready);
        })
    }
}

fn describe_stall(idle: Duration) -> String {
    format!(
        "the decider has not finished a pass for {} s",
        idle.as_secs()
    )
}
