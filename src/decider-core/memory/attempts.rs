//! Tracks the effects that were sent for a host, and how they ended. An effect is an action that changes
//! something, such as a power-off, as opposed to a read.

use std::collections::BTreeMap;

use ha_model::UtcTime;

use super::requests::Finished;
use crate::Action;

/// The attempts at effects on one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Attempts {
    /// The latest attempt at each effect.
    latest: BTreeMap<Action, Attempt>,
    /// How often each of those effects has been attempted in the current phase.
    counts: BTreeMap<Action, u32>,
}

/// An effect that was sent.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Attempt {
    Pending,
    Ended {
        finished: Finished<()>,
        /// The ID of the newest request at that time. Only a read with a greater ID can show the effect's result.
        last_request_id: u64,
    },
}

impl Attempts {
    pub(crate) fn get(&self, action: &Action) -> Option<&Attempt> {
        self.latest.get(action)
    }

    pub(crate) fn actions(&self) -> impl Iterator<Item = &Action> {
        self.latest.keys()
    }

    /// How often an effect has been attempted since it was last forgotten.
    pub(crate) fn count(&self, action: &Action) -> u32 {
        if self.latest.contains_key(action) {
            self.counts.get(action).copied().unwrap_or(1)
        } else {
            0
        }
    }

    /// When a fence device last accepted `on` in the current phase.
    pub(crate) fn switched_on_at(&self) -> Option<UtcTime> {
        let mut latest: Option<UtcTime> = None;
        for (action, attempt) in &self.latest {
            if matches!(action, Action::PowerOn { .. })
                && let Attempt::Ended { finished, .. } = attempt
                && finished.result.is_ok()
            {
                latest = latest.max(Some(finished.at));
            }
        }
        latest
    }

    /// Records that an effect is being sent.
    pub(crate) fn begin(&mut self, action: &Action) {
        let count = self.count(action) + 1;
        self.counts.insert(action.clone(), count);
        self.latest.insert(action.clone(), Attempt::Pending);
    }

    /// Stores the result of an effect, unless it has been forgotten.
    pub(crate) fn record_result(
        &mut self,
        action: &Action,
        finished: Finished<()>,
        last_request_id: u64,
    ) {
        if let Some(attempt) = self.latest.get_mut(action) {
            *attempt = Attempt::Ended {
                finished,
                last_request_id,
            };
        }
    }

    /// Makes the effect count as never attempted.
    pub(crate) fn forget(&mut self, action: &Action) {
        self.latest.remove(action);
    }

    /// Forgets the attempts that have ended, and resets all counts, so that the new phase starts afresh.
    pub(crate) fn on_phase_change(&mut self) {
        // The result of a request to move an instance is kept, because it decides whether that request may be repeated.
        self.latest.retain(|action, attempt| {
            *attempt == Attempt::Pending || action.moved_instance().is_some()
        });
        self.counts.clear();
    }
}
