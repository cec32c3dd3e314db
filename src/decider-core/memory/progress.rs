//! Holds what the evacuation, the release, the watchdog and a command's checks carry from one step to the next.
//!
//! A *survey* is one reading of a host's instances from Nova. The *release* returns a host to service. The *watchdog*
//! raises a *need*, which asks an operator for help, when an incident makes no progress.

use std::time::Duration;

use ha_model::UtcTime;

use crate::Timer;

/// What the evacuation of one host compares with earlier steps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Evacuation {
    /// The survey that first showed nothing left to evacuate.
    settled_survey: Option<u64>,
    /// The number of target hosts in the previous step.
    targets: Option<usize>,
}

impl Evacuation {
    /// Returns whether there are more target hosts than in the previous step.
    pub(crate) fn update_target_count(&mut self, targets: usize) -> bool {
        let previous = self.targets.replace(targets);
        previous.is_some_and(|previous| targets > previous)
    }

    /// Notes that the `latest` survey, given by its request ID, shows nothing left to evacuate. Returns whether an
    /// earlier survey showed the same, so that the finding rests on two surveys.
    pub(crate) fn note_settled(&mut self, latest: Option<u64>) -> bool {
        self.settled_survey = self.settled_survey.or(latest);
        self.settled_survey != latest
    }

    pub(crate) fn discard_settled_survey(&mut self) {
        self.settled_survey = None;
    }
}

/// The progress of the `releasing` phase.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Release {
    /// When the host was last in the state that `releasing` wants.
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
    /// When the incident last had a need other than the watchdog's.
    other_need_at: Option<UtcTime>,
}

impl Watchdog {
    pub(crate) fn other_need_at(&self) -> Option<UtcTime> {
        self.other_need_at
    }

    pub(crate) fn on_other_need(&mut self, now: UtcTime) {
        self.other_need_at = Some(now);
    }
}

/// The reads that a command waits for before it is answered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Checks {
    since: Option<UtcTime>,
}

impl Checks {
    pub(crate) fn are_running(&self) -> bool {
        self.since.is_some()
    }

    pub(crate) fn started_at(&self) -> Option<UtcTime> {
        self.since
    }

    /// Starts the checks unless they are running, and returns when they started.
    pub(crate) fn start(&mut self, at: UtcTime) -> UtcTime {
        *self.since.get_or_insert(at)
    }

    pub(crate) fn stop(&mut self) {
        self.since = None;
    }

    pub(crate) fn expire(&mut self, age_max: Duration, timer: Timer) {
        self.since.take_if(|since| timer.age(*since) > age_max);
    }
}
