//! Announces an orderly stop with `compute.shutdown`, the agent's last reading.

mod instances;
mod reason;

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use ha_model::{Sample, meters};
use ha_support::clock;
use ha_transport::publisher::queue::Batch;

pub(super) use self::instances::RunningInstances;
use self::reason::Reason;
use super::Common;
use super::publishers::PublisherHandle;

/// Maximum time that the announcement waits for systemd and for polls in progress. Samples from polls that finish later
/// are discarded.
const WAIT_LIMIT: Duration = Duration::from_secs(1);
/// The polling interval that the shutdown reading declares. No later reading replaces it, so it uses the longest
/// interval that collectors accept.
const INTERVAL: Duration = Duration::from_secs(60);
/// Number of extra copies of the reading that are sent over UDP, which has no acknowledgements. Collectors store only
/// one copy.
const REPEATS: usize = 4;
const REPEAT_SPACING: Duration = Duration::from_millis(25);

/// The shutdown announcement for the current configuration.
#[derive(Default)]
pub(super) struct Announcement {
    pub(super) publisher_handles: Vec<Arc<PublisherHandle>>,
    /// Whether the agent polls instances; otherwise their count is unknown or outdated.
    pub(super) counts_instances: bool,
}

impl Announcement {
    /// Sends the shutdown reading once the pollsters have stopped, or after [`WAIT_LIMIT`].
    pub(super) fn send(&self, host: &str, common: &Common, pollsters_stopped: &Receiver<()>) {
        if self.publisher_handles.is_empty() {
            return;
        }
        let deadline = clock::now() + WAIT_LIMIT;
        let reason = reason::from_systemd(deadline);
        // Nothing is ever sent on this channel. Its sender is dropped when the pollsters have stopped.
        let _ = pollsters_stopped.recv_timeout(deadline.saturating_duration_since(clock::now()));
        tracing::info!(reason = reason.as_str(), "announcing shutdown");

        let sample = self.build_sample(host, reason, common);
        let batch = Batch::from([common.emitter.emit_last(INTERVAL, sample)]);
        for publisher_handle in &self.publisher_handles {
            publisher_handle.push(Arc::clone(&batch), &common.health);
        }
        self.repeat_over_udp(&batch, common);
    }

    fn build_sample(&self, host: &str, reason: Reason, common: &Common) -> Sample {
        let mut sample = Sample::of_host(meters::SHUTDOWN, reason as i64, host, clock::utc());
        let metadata = &mut sample.metadata;
        metadata.insert("reason".to_owned(), reason.as_str().into());
        let running = common.running_instances.lock().count();
        if self.counts_instances
            && let Some(count) = running
        {
            metadata.insert("running_instances".to_owned(), count.into());
        }
        sample
    }

    fn repeat_over_udp(&self, batch: &Batch, common: &Common) {
        for _ in 0..REPEATS {
            // The copies are spaced so that one loss burst cannot drop them all.
            #[allow(clippy::disallowed_methods)]
            std::thread::sleep(REPEAT_SPACING);
            for publisher_handle in &self.publisher_handles {
                if publisher_handle.is_udp() {
                    publisher_handle.push(Arc::clone(batch), &common.health);
                }
            }
        }
    }
}
