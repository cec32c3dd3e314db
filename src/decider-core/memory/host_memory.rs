//! Holds the volatile state of a host that is not healthy. A new leader rebuilds it by repeating the reads.

use ha_model::UtcTime;

use super::attempts::Attempts;
use super::duplicates::{Sighting, Sightings};
use super::faulty_paths::FaultyPaths;
use super::fence_round::FenceRound;
use super::journalled::Journalled;
use super::observations::Observations;
use super::progress::{Checks, Evacuation, Release, Watchdog};
use super::reads::Reads;
use super::requests::Finished;
use super::stopwatch::Stopwatch;
use super::storage_loss::{Doubt, Losses};
use crate::{Action, Host, Outcome, Power};

/// The volatile state of one host. Each part has private fields, so only its own operations change them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct HostMemory {
    /// When this leader began to watch the host.
    since: UtcTime,
    /// The host's guests that also run on another host.
    duplicates: Sightings,
    /// What successive steps have shown about the host's outage, power and verdict.
    pub(crate) observed: Observations,
    /// Measures `Case::unreachable_for`.
    pub(crate) unreachable: Stopwatch,
    /// When each of the host's storage backends was lost.
    pub(crate) losses: Losses,
    /// Whether a storage loss may only be filtered pings.
    pub(crate) doubt: Doubt,
    pub(crate) faulty_paths: FaultyPaths,
    /// The latest result of each kind of read, such as the power state.
    pub(crate) reads: Reads,
    /// The effects that were sent, such as a power-off, and how they ended.
    pub(crate) attempts: Attempts,
    /// The progress of the fence through the host's levels.
    pub(crate) round: FenceRound,
    pub(crate) evacuation: Evacuation,
    pub(crate) release: Release,
    pub(crate) watchdog: Watchdog,
    /// Whether an `explain` command waits for reads. The next two fields do the same for `drain` and `drill`.
    pub(crate) explain_checks: Checks,
    pub(crate) drain_checks: Checks,
    pub(crate) drill_checks: Checks,
    pub(crate) journalled: Journalled,
}

impl HostMemory {
    pub(crate) fn new(now: UtcTime) -> HostMemory {
        HostMemory {
            since: now,
            ..HostMemory::default()
        }
    }

    /// When this leader began to watch the host.
    pub(crate) fn since(&self) -> UtcTime {
        self.since
    }

    pub(crate) fn duplicates(&self) -> &Sightings {
        &self.duplicates
    }

    /// Removes all sightings. Those that still apply are added again.
    pub(crate) fn take_duplicates(&mut self) -> Sightings {
        std::mem::take(&mut self.duplicates)
    }

    pub(crate) fn on_duplicate_seen(&mut self, instance: String, sighting: Sighting) {
        self.duplicates.insert(instance, sighting);
    }

    /// Takes in this step's evidence about the host.
    pub(crate) fn observe(&mut self, host: &Host, now: UtcTime) {
        self.observed.observe(host, now);
        self.reads.discard_contradicted(host, now);
        self.round.discard_future_off(now);
        self.losses.update(host, now);
    }

    /// Stores the result of an action on this host.
    pub(crate) fn record(
        &mut self,
        action: Action,
        finished: Finished<Outcome>,
        last_request_id: u64,
    ) {
        if action.is_effect() {
            self.attempts
                .record_result(&action, finished.narrow(|_| Some(())), last_request_id);
            return;
        }
        if matches!(action, Action::PowerStatus { .. })
            && matches!(finished.result, Ok(Outcome::Power(Power::Off)))
        {
            self.observed.on_seen_fenced(finished.at);
        }
        self.reads.record(action, finished);
    }

    /// Discards what applied only to the previous phase.
    pub(crate) fn on_phase_change(&mut self, last_request_id: u64, keeps_reads: bool) {
        self.reads.on_phase_change(last_request_id, keeps_reads);
        self.attempts.on_phase_change();
        self.round = FenceRound::default();
        self.evacuation.discard_settled_survey();
        self.journalled.on_phase_change();
    }
}
