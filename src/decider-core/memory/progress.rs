//! Holds what the evacuation, the release, the watchdog and a command's checks carry from one step to the next.
//!
//! The *release* returns a host to service. The *watchdog* raises a *need*, which asks an operator for help, when an
//! incident makes no progress.

use std::time::Duration;

use ha_model::UtcTime;

use crate::Timer;

/// What the evacuation of one host compares with earlier steps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Evacuation {
    /// The request ID of the survey that first showed nothing left to evacuate.
    first_empty_survey: Option<u64>,
    /// The number of hosts that could receive instances in the previous step.
    target_count: Option<usize>,
}

impl Evacuation {
    /// Whether `count` is more target hosts than there were in the previous step.
    pub(crate) fn has_gained_target(&self, count: usize) -> bool {
        self.target_count.is_some_and(|previous| count > previous)
    }

    pub(crate) fn set_target_count(&mut self, count: usize) {
        self.target_count = Some(count);
    }

    /// Records that the survey with this request ID shows nothing left to evacuate, unless an earlier one did.
    pub(crate) fn on_empty_survey(&mut self, survey_id: Option<u64>) {
        if self.first_empty_survey.is_none() {
            self.first_empty_survey = survey_id;
        }
    }

    /// Whether this is the first survey that showed nothing left to evacuate. One survey alone may be incomplete.
    pub(crate) fn is_first_empty_survey(&self, survey_id: Option<u64>) -> bool {
        self.first_empty_survey == survey_id
    }

    pub(crate) fn forget_empty_survey(&mut self) {
        self.first_empty_survey = None;
    }
}

/// The progress of the `releasing` phase.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Release {
    /// When the host was last found restored to service. The phase's timeout counts from then.
    restored_at: Option<UtcTime>,
}

impl Release {
    pub(crate) fn restored_at(&self) -> Option<UtcTime> {
        self.restored_at
    }

    pub(crate) fn on_restored(&mut self, now: UtcTime) {
        self.restored_at = Some(now);
    }
}

/// What the watchdog remembers of an incident's needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Watchdog {
    /// When the incident last had a need other than the watchdog's. The watchdog stays quiet for a while after that.
    other_need_at: Option<UtcTime>,
    /// When a grace period or an escalated cause last held up the host's fence.
    fence_held_at: Option<UtcTime>,
}

impl Watchdog {
    pub(crate) fn fence_held_at(&self) -> Option<UtcTime> {
        self.fence_held_at
    }

    pub(crate) fn on_fence_held(&mut self, now: UtcTime) {
        self.fence_held_at = Some(now);
    }

    pub(crate) fn other_need_at(&self) -> Option<UtcTime> {
        self.other_need_at
    }

    pub(crate) fn on_other_need(&mut self, now: UtcTime) {
        self.other_need_at = Some(now);
    }
}

/// Tracks whether an operator's command, such as `drill`, is waiting for reads before it can be answered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Checks {
    /// None while no command is waiting.
    started_at: Option<UtcTime>,
}

impl Checks {
    pub(crate) fn are_running(&self) -> bool {
        self.started_at.is_some()
    }

    pub(crate) fn started_at(&self) -> Option<UtcTime> {
        self.started_at
    }

    /// Starts the checks unless they are running, and returns when they started.
    pub(crate) fn start(&mut self, at: UtcTime) -> UtcTime {
        *self.started_at.get_or_insert(at)
    }

    pub(crate) fn stop(&mut self) {
        self.started_at = None;
    }

    /// Stops the checks if they have run for longer than `age_max`.
    pub(crate) fn expire(&mut self, age_max: Duration, timer: Timer) {
        if self.started_at.is_some_and(|at| timer.age(at) > age_max) {
            self.stop();
        }
    }
}
