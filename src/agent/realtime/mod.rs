//! Gives the probe, heartbeat and publisher threads real-time priority, so that a busy node still reports on time.
//!
//! These threads use the lowest `SCHED_RR` priority, below corosync and sbd. Each thread requests the priority when it
//! starts. Its child threads and processes use normal scheduling.

mod sys;

use std::sync::Once;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Maximum CPU time that a real-time thread may use without sleeping. At this limit, the kernel kills the process with
/// `SIGXCPU`.
///
/// The longest legitimate burst is signing and encoding a publisher's whole queue, which is about ten thousand readings
/// at a few microseconds each. A longer burst is a bug that starves a core. The system-wide limit,
/// `kernel.sched_rt_runtime_us`, is not enough, because it may be disabled and never kills a process.
const CPU_TIME_LIMIT: Duration = Duration::from_secs(10);

/// Real-time scheduling policy for the agent's latency-critical threads.
#[derive(Debug)]
pub(super) struct Realtime {
    is_enabled: bool,
    /// Only the first thread logs whether it got the priority.
    logged: Once,
}

impl Realtime {
    /// Applies the CPU time limit, before any real-time thread starts.
    pub(super) fn new(is_enabled: bool) -> Self {
        if is_enabled && let Err(error) = limit_cpu_time() {
            tracing::warn!(%error, "failed to limit the CPU time of real-time (SCHED_RR) threads");
        }
        Realtime {
            is_enabled,
            logged: Once::new(),
        }
    }

    /// Gives the calling thread real-time priority, if enabled and permitted.
    pub(super) fn apply_to_current_thread(&self) {
        if !self.is_enabled {
            return;
        }
        let outcome = sys::set_realtime();
        self.logged.call_once(|| match outcome {
            Ok(()) => tracing::debug!("probes and publishers run with SCHED_RR"),
            Err(error) => tracing::info!(
                %error,
                "real-time scheduling is unavailable; probes and publishers run at normal priority. SCHED_RR \
                 needs RLIMIT_RTPRIO or CAP_SYS_NICE, and a cgroup with a real-time budget"
            ),
        });
    }
}

/// Sets `RLIMIT_RTTIME`, keeping an existing lower limit.
fn limit_cpu_time() -> nix::Result<()> {
    let micros = u64::try_from(CPU_TIME_LIMIT.as_micros()).unwrap_or(u64::MAX);
    let (soft, hard) = getrlimit(Resource::RLIMIT_RTTIME)?;
    setrlimit(Resource::RLIMIT_RTTIME, soft.min(micros), hard)
}
