//! Defines how far a guest is from its goal, and how long that may last before an operator is notified.

use std::time::Duration;

use crate::BLOCKED_MAX;
use crate::WAIT_MAX;

/// How far a guest is from its goal. The text of a variant gives the reason, and must not change from step to step.
pub(super) enum Progress {
    /// The entry has reached its goal.
    Reached,
    /// Nova or the host is working on it.
    Waiting(&'static str),
    /// Its ports and volumes are being read. That happens again and again while something else prevents the start.
    Checking,
    /// Something prevents the start, but may end by itself.
    Blocked(String),
    /// The start guard objects, so that a start by hand could add a second writer.
    Guarded(String),
    /// Its ports or volumes are not known to belong to its host. Starting it would not repair that, so the text tells
    /// the operator what does.
    Disconnected(String),
    /// Nothing is attempted until a person acts, or a limit or maintenance has ended.
    Stuck(String),
    /// Its owner or an operator has ruled a restart out.
    Declined(String),
}

/// The reason for [`Progress::Checking`].
pub(super) const NOT_CHECKED: &str = "the ports and volumes of a guest have not been checked yet";

impl Progress {
    pub(super) const AWAITS_RUNNING_PERIOD: Progress =
        Progress::Waiting("a guest has not run for 30 s yet");

    /// How long a guest may stay in this state before an operator is notified.
    pub(super) fn time_limit(&self) -> Duration {
        match self {
            Progress::Reached | Progress::Stuck(_) | Progress::Declined(_) => Duration::ZERO,
            Progress::Blocked(_) | Progress::Guarded(_) | Progress::Disconnected(_) => BLOCKED_MAX,
            Progress::Waiting(_) | Progress::Checking => WAIT_MAX,
        }
    }
}
