//! Counts running instances from the instance pollster's samples, so that shutdown need not wait for libvirt.
//!
//! Pure: no I/O and no clock.
//!
//! A poll yields one `instance.state` sample per instance, followed by an `instance.round` sample with their number.
//! Between polls, libvirt's events yield single `instance.state` samples.

use std::collections::BTreeSet;

use ha_model::storage_probe::INSTANCES_PATH;
use ha_model::{Sample, Volume, instance_state_name, meters};

/// The IDs of the running instances. `None` until a poll completes, and after a poll fails.
#[derive(Debug, Default)]
pub(crate) struct RunningInstances {
    ids: Option<BTreeSet<String>>,
}

impl RunningInstances {
    /// Applies the samples of one poll or of a batch of events.
    pub(crate) fn update(&mut self, samples: &[Sample]) {
        // The states are applied at the end, because only a later sample shows whether they belong to a poll.
        let mut states: Vec<&Sample> = Vec::new();
        for sample in samples {
            if sample.meter == meters::INSTANCE_STATE {
                states.push(sample);
            } else if is_failed_poll(sample) {
                self.ids = None;
            } else if let Some(polled_count) = polled_instance_count(sample) {
                // A poll lists every instance, so it replaces the set. Any states before the poll's own come from
                // events, and may refer to instances that no longer exist.
                let event_count = states.len().saturating_sub(polled_count);
                states.drain(..event_count);
                self.ids = Some(BTreeSet::new());
            }
        }

        // Events alone cannot give a complete count.
        let Some(running) = &mut self.ids else {
            return;
        };
        for state in states {
            if is_running(state) {
                running.insert(state.resource_id.clone());
            } else {
                running.remove(&state.resource_id);
            }
        }
    }

    /// Returns the number of running instances, if it is known.
    pub(super) fn count(&self) -> Option<u64> {
        u64::try_from(self.ids.as_ref()?.len()).ok()
    }
}

/// Whether the sample reports that the instances could not be listed. A failure that only reports a lost mount of
/// Nova's instances directory does not affect the list.
fn is_failed_poll(sample: &Sample) -> bool {
    sample.meter == meters::POLLSTER_FAILED && !sample.resource_id.ends_with(INSTANCES_PATH)
}

/// If the sample ends a poll, returns the number of instances that the poll found.
fn polled_instance_count(sample: &Sample) -> Option<usize> {
    match sample.volume {
        Volume::Int(count) if sample.meter == meters::INSTANCE_ROUND => {
            Some(usize::try_from(count).unwrap_or_default())
        }
        _ => None,
    }
}

/// Whether an `instance.state` sample counts as running. In libvirt, `shutdown` means that it is still shutting down.
fn is_running(state: &Sample) -> bool {
    let Volume::Int(code) = state.volume else {
        return false;
    };
    matches!(
        instance_state_name(code),
        Some("running" | "blocked" | "paused" | "shutdown" | "pmsuspended")
    )
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;

    #[test]
    fn running_instance_count_is_updated_by_polls_events_and_failures() {
        let at = UtcTime::from_unix_micros(0);
        let state = |uuid, code| Sample::of_host(meters::INSTANCE_STATE, code, uuid, at);
        let round = |count| Sample::of_host(meters::INSTANCE_ROUND, count, "n", at);
        let failed = Sample::of_host(meters::POLLSTER_FAILED, 13, "n", at);
        let unmounted = Sample::of_host(meters::POLLSTER_FAILED, 12, "n/instances_path", at);
        let mut running = RunningInstances::default();
        for (samples, expected) in [
            (vec![state("a", 1)], None),
            (
                vec![state("a", 1), state("b", 3), state("c", 5), round(3)],
                Some(2),
            ),
            (vec![state("a", 5)], Some(1)),
            (vec![state("d", 1), state("c", 5), round(1)], Some(0)),
            (vec![state("a", 1), round(1), unmounted], Some(1)),
            (vec![failed], None),
        ] {
            running.update(&samples);
            assert_eq!(running.count(), expected, "{samples:?}");
        }
    }
}
