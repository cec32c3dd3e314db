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

    pub(super) fn pass_ended(&self, problem: Option<String>) {
        *self.latest.lock() = LatestPass {
            ended_at: clock::now(),
            problem,
        };
    }

    fn idle_time(&self) -> Duration {
        clock::now().saturating_duration_since(self.latest.lock().ended_at)
    }
}

impl Health for DeciderHealth {
    fn stuck(&self) -> Vec<String> {
        let idle = self.idle_time();
        if idle > PASS_LIMIT {
            vec![describe_stall(idle)]
        } else {
            Vec::new()
        }
    }

    fn not_ready(&self) -> Vec<String> {
        let idle = self.idle_time();
        let mut reasons = Vec::new();
        if let Some(problem) = &self.latest.lock().problem {
            reasons.push(problem.clone());
        }
        // Beyond `PASS_LIMIT`, `stuck` reports the idle time.
        if idle > READY_LIMIT && idle <= PASS_LIMIT {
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
