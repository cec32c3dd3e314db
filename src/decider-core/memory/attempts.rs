//! Tracks the effects that were sent for a host, and how they ended. An effect is an action that changes
//! something, such as a power-off, as opposed to a read.

use std::collections::BTreeMap;

use ha_model::UtcTime;

use super::requests::Finished;
use crate::Action;

/// The attempts at effects on one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Attempts {
    by_action: BTreeMap<Action, AttemptHistory>,
}

/// The attempts at one effect.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct AttemptHistory {
    latest: Attempt,
    /// The number of attempts in the incident's current phase. One that is kept from an earlier phase counts too.
    count: u32,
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
    pub(crate) fn has_power_off(&self) -> bool {
        self.actions()
            .any(|action| matches!(action, Action::PowerOff { .. }))
    }

    /// Returns the latest attempt at an effect.
    pub(crate) fn get(&self, action: &Action) -> Option<&Attempt> {
        self.by_action.get(action).map(|history| &history.latest)
    }

    pub(crate) fn actions(&self) -> impl Iterator<Item = &Action> {
        self.by_action.keys()
    }

    /// How often an effect has been attempted since it was last forgotten.
    pub(crate) fn count(&self, action: &Action) -> u32 {
        self.by_action
            .get(action)
            .map_or(0, |history| history.count)
    }

    /// When a fence device last accepted `on` in the current phase.
    pub(crate) fn switched_on_at(&self) -> Option<UtcTime> {
        let mut switched_on_at: Option<UtcTime> = None;
        for (action, history) in &self.by_action {
            if matches!(action, Action::PowerOn { .. })
                && let Attempt::Ended { finished, .. } = &history.latest
                && finished.result.is_ok()
            {
                switched_on_at = switched_on_at.max(Some(finished.at));
            }
        }
        switched_on_at
    }

    /// Records that an effect is being sent.
    pub(crate) fn begin(&mut self, action: &Action) {
        let history = AttemptHistory {
            latest: Attempt::Pending,
            count: self.count(action) + 1,
        };
        self.by_action.insert(action.clone(), history);
    }

    /// Stores the result of an effect, unless it has been forgotten.
    pub(crate) fn record_result(
        &mut self,
        action: &Action,
        finished: Finished<()>,
        last_request_id: u64,
    ) {
        if let Some(history) = self.by_action.get_mut(action) {
            history.latest = Attempt::Ended {
                finished,
                last_request_id,
            };
        }
    }

    /// Makes the effect count as never attempted.
    pub(crate) fn forget(&mut self, action: &Action) {
        self.by_action.remove(action);
    }

    /// Forgets the attempts that have ended, so that the incident's new phase starts afresh.
    pub(crate) fn on_phase_change(&mut self) {
        // The result of a request to move an instance is kept, because it decides whether that request may be repeated.
        self.by_action.retain(|action, history| {
            history.latest == Attempt::Pending || action.moved_instance().is_some()
        });
        // Of each effect that is kept, only the latest attempt still counts.
        for history in self.by_action.values_mut() {
            history.count = 1;
        }
    }
}
