//! Defines the obstacles that prevent an instance's evacuation, and the remedy for each.

use crate::{Access, Right, VmState};

/// Why an instance cannot be evacuated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("Nova does not evacuate an instance in state {0}")]
    State(VmState),
    #[error("the agent has not reported its disks")]
    UnreportedDisks,
    #[error("its disk {0} is not known to be on shared storage")]
    Disk(String),
    #[error("no other host that is up and enabled is known to have its storage, {0}")]
    NoStorage(String),
    #[error("Nova does not evacuate an instance with a vTPM")]
    Vtpm,
    #[error("Nova does not evacuate an instance with a Manila share")]
    Share,
    #[error("its server group {0} has the policy affinity, so the scheduler accepts no other host")]
    Affinity(String),
    #[error("{}", .1.problem(*.0).unwrap_or_default())]
    Right(Right, Access),
    #[error("opt_in is set, and the evacuable marks of its image or aggregates cannot be read")]
    UnreadMarks,
}

impl Obstacle {
    /// Describes how an operator can resolve the obstacle once the host is fenced.
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Obstacle::State(_) => "set its state to error to have it evacuated",
            Obstacle::UnreportedDisks | Obstacle::Disk(_) => {
                "repair the host, since evacuating it by hand may lose a disk"
            }
            Obstacle::NoStorage(_) => "enable such a host, or repair this one",
            Obstacle::Vtpm | Obstacle::Share => "repair the host",
            Obstacle::Affinity(_) => "delete the group to have it evacuated",
            Obstacle::UnreadMarks => "it is evacuated once Nova and Glance show that it is marked",
            Obstacle::Right(..) => "it is evacuated once that is fixed",
        }
    }
}
