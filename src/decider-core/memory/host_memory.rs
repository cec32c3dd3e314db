//! Holds the volatile state of a host that is not healthy.
//!
//! Nothing here is stored in the database. When another decider takes over as the leader, it rebuilds this state by
//! reading Nova and the fence devices again.

use ha_model::UtcTime;

use super::attempts::Attempts;
use super::duplicates::{Sighting, Sightings};
use super::faulty_paths::FaultyPaths;
use super::fence_round::FenceRound;
use super::journalled::Journalled;
use super::observations::Observations;
use super::progress::{Checks, Evacuation, Release, Watchdog};
use super::purges::Purges;
use super::reads::Reads;
use super::requests::Finished;
use super::stopwatch::Stopwatch;
use super::storage_loss::Losses;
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
    /// Measures how long the host has been unreachable.
    pub(crate) unreachable: Stopwatch,
    /// When each of the host's storage backends was lost.
    pub(crate) losses: Losses,
    /// The storage paths that are down or keep failing.
    pub(crate) faulty_paths: FaultyPaths,
    /// The latest result of each kind of read, such as the power state.
    pub(crate) reads: Reads,
    /// The effects that were sent, such as a power-off, and how they ended.
    pub(crate) attempts: Attempts,
    /// Which of the host's fence devices have been tried, and what they have reported.
    pub(crate) round: FenceRound,
    /// The purges of its queues.
    pub(crate) purges: Purges,
    /// The progress of the evacuation of its instances.
    pub(crate) evacuation: Evacuation,
    /// The progress of its return to service.
    pub(crate) release: Release,
    /// The state of the check for an incident that makes no progress.
    pub(crate) watchdog: Watchdog,
    /// Whether an `explain` command waits for reads. The next two fields do the same for `drain` and `drill`.
    pub(crate) explain_checks: Checks,
    pub(crate) drain_checks: Checks,
    pub(crate) drill_checks: Checks,
    /// Whether this leader has found the Nova service forced down for an incident, and has yet to check its records.
    pub(crate) was_found_forced_down: bool,
    /// What has been written to the journal already, so that it is not repeated.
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

    /// Stores the result of an action on this host. `last_request_id` is the ID of the newest request so far.
    pub(crate) fn record(
        &mut self,
        action: Action,
        finished: Finished<Outcome>,
        last_request_id: u64,
    ) {
        if action.is_effect() {
            if let (Action::PowerOff { level }, Ok(Outcome::Power(was))) =
                (&action, &finished.result)
            {
                self.round.on_switched_off(level, *was);
            }
            // Otherwise, only an effect's success or failure matters.
            let finished = finished.try_map(|_outcome| Some(()));
            self.attempts
                .record_result(&action, finished, last_request_id);
            return;
        }
        let reports_power_off = matches!(action, Action::PowerStatus { .. })
            && matches!(finished.result, Ok(Outcome::Power(Power::Off)));
        if reports_power_off {
            self.observed.on_seen_fenced(finished.at);
        }
        self.reads.record(action, finished);
    }

    /// Forgets the readings from before the host was switched on.
    pub(crate) fn on_switched_on(&mut self) {
        self.reads.discard_power();
        self.observed.on_switched_on();
    }

    /// Discards what applied only to the incident's previous phase, such as `fencing`. The reads up to
    /// `last_request_id` become too old to act on, unless `keeps_reads` is set.
    pub(crate) fn on_phase_change(&mut self, last_request_id: u64, keeps_reads: bool) {
        self.reads.on_phase_change(last_request_id, keeps_reads);
        self.attempts.on_phase_change();
        self.round = FenceRound::default();
        self.evacuation.forget_empty_survey();
        self.journalled.on_phase_change();
    }
}
