//! Gives the probe, heartbeat and publisher threads real-time priority, so that a busy node still reports on time.
//!
//! They use the lowest `SCHED_RR` priority, below corosync and sbd. Each thread requests it at startup; its children
//! revert to normal scheduling.

mod sys;

use std::sync::Once;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// How long such a thread may compute without ever sleeping. The most that one has to do at a stretch is to sign
/// and pack all that waits for a publisher, some ten thousand readings at a few microseconds each. Beyond this
/// limit it is a bug that takes a core from everybody, and the kernel ends the process (SIGXCPU). Its own
/// limit for all such threads, `kernel.sched_rt_runtime_us`, may be switched off, and ends nothing.
const RUN_LIMIT: Duration = Duration::from_secs(10);

/// Whether the agent's urgent threads go first.
#[derive(Debug)]
pub(super) struct Realtime {
    is_wanted: bool,
    told: Once,
}

impl Realtime {
    /// Bounds what a thread that goes first can do, before there is one.
    pub(super) fn new(is_wanted: bool) -> Self {
        if is_wanted && let Err(error) = bound() {
            tracing::warn!(%error, "failed to limit the CPU time of real-time (SCHED_RR) threads");
        }
        Realtime {
            is_wanted,
            told: Once::new(),
        }
    }

    /// Makes the thread that calls this go first, where that is allowed.
    pub(super) fn begin(&self) {
        if !self.is_wanted {
            return;
        }
        let outcome = sys::go_first();
        self.told.call_once(|| match outcome {
            Ok(()) => tracing::debug!("probes and publishers run with SCHED_RR"),
            Err(error) => tracing::info!(
                %error,
                "real-time scheduling is unavailable; probes and publishers run at normal priority. SCHED_RR \
                 needs RLIMIT_RTPRIO or CAP_SYS_NICE, and a cgroup with a real-time budget"
            ),
        });
    }
}

/// A lower limit that somebody set stays.
fn bound() -> nix::Result<()> {
    let micros = u64::try_from(RUN_LIMIT.as_micros()).unwrap_or(u64::MAX);
    let (soft, hard) = getrlimit(Resource::RLIMIT_RTTIME)?;
    setrlimit(Resource::RLIMIT_RTTIME, soft.min(micros), hard)
}
