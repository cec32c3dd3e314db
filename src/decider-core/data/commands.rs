//! Defines operator commands and the leader's answers. Commands reach the leader through the database.

use serde::{Deserialize, Serialize};

use super::explanation::{HostReport, Prospect};
use super::states::InstanceState;
use ha_model::UtcTime;

/// An operator's command. It is answered in the step that receives it, except that `Explain` may wait a few seconds for
/// Nova.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Command {
    pub id: u64,
    /// The operator, as `user@host`.
    pub by: String,
    pub reason: String,
    pub order: Order,
}

/// The operation that an operator requests. Host names may be spelled as in Nova.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "command")]
pub enum Order {
    /// Asks why a host is or is not fenced.
    Explain {
        host: String,
    },
    /// Approves fencing for all these incidents. If any ID is invalid, nothing is approved. If an incident's host is
    /// already fenced, the approval retries the evacuations that are waiting for an operator.
    Approve {
        incidents: Vec<u64>,
        until: UtcTime,
    },
    /// States that the host is powered off.
    ConfirmOff {
        incident: u64,
    },
    /// Powers an evacuated host on and returns it to service.
    Recover {
        incident: u64,
        /// Proceed even if disks were replaced or could not be compared. The host then deletes the original disks.
        #[serde(default)]
        accepts_disks: bool,
        /// States that the host's message queue was purged after its instances had left.
        #[serde(default)]
        is_queue_purged: bool,
    },
    /// Closes an incident without changing the host or Nova.
    Abandon {
        incident: u64,
    },
    /// Asks for a new coverage report. The core only acknowledges it; the daemon makes the report.
    RefreshCoverage,
    /// Asks for a check of these agents' fence devices, ahead of the hourly one.
    CheckDevices {
        hosts: Vec<String>,
    },
    /// States that the configured fence devices belong to this host.
    ConfirmIdentity {
        host: String,
    },
    /// Rehearses a failover.
    Drill(DrillOrder),
    /// Empties a running host.
    Drain(DrainOrder),
    /// Cancels the host's drain, or returns the drained host to service.
    EndDrain {
        host: String,
    },
    /// Holds back every new fence up to this time. It replaces an earlier pause.
    Pause {
        until: UtcTime,
    },
    EndPause,
}

/// The emptying of a running host by migration.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DrainOrder {
    pub host: String,
    pub moves_stopped: bool,
    /// Whether to stop after the plan.
    pub is_dry_run: bool,
}

/// The plan of a drain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainReport {
    /// The agent's name.
    pub host: String,
    /// What prevents the whole drain.
    pub problem: Option<String>,
    /// Why the room on the other hosts was not estimated.
    pub unknown_capacity: Option<String>,
    /// Why a guest would need an operator if a host failed during its migration.
    pub warning: Option<String>,
    pub instances: Vec<DrainProspect>,
    /// The drain's incident, if it has begun.
    pub incident: Option<u64>,
}

/// What a drain would do with one instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainProspect {
    pub id: String,
    pub name: String,
    /// `planned`, `opted_out` if it does not run and stays, `ineligible` or `no_capacity`.
    pub state: InstanceState,
    pub detail: String,
}

/// A rehearsal of a failover.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DrillOrder {
    pub host: String,
    /// The names or UUIDs of all instances on the host.
    pub instances: Vec<String>,
    /// The number of the fence level to use, starting at 1.
    pub level: usize,
    /// Whether to stop after the checks.
    pub is_dry_run: bool,
}

/// The checks before a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillReport {
    /// The agent's name.
    pub host: String,
    /// The ID of the fence level.
    pub level: Option<String>,
    /// Whether that level is a Ceph blocklist.
    #[serde(default)]
    pub is_storage_level: bool,
    pub checks: Vec<DrillCheck>,
    pub instances: Vec<Prospect>,
    /// The drill's incident, if it has begun.
    pub incident: Option<u64>,
}

/// One check before a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillCheck {
    pub name: String,
    pub is_ok: bool,
    pub detail: String,
}

impl Command {
    /// The operator, and the reason if one was given.
    pub(crate) fn author(&self) -> String {
        match self.reason.as_str() {
            "" => self.by.clone(),
            reason => format!("{} ({reason})", self.by),
        }
    }
}

impl Response {
    /// Whether the command changed anything.
    pub fn has_effect(&self) -> bool {
        match self {
            Response::Done(_) => true,
            Response::Drill(report) => report.incident.is_some(),
            Response::Drain(report) => report.incident.is_some(),
            Response::Refused(_) | Response::Explanation(_) | Response::Pending => false,
        }
    }
}

impl DrillReport {
    pub fn has_passed(&self) -> bool {
        self.checks.iter().all(|check| check.is_ok)
    }
}

/// The answer to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pub id: u64,
    pub response: Response,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// The command took effect; the text describes the effect.
    Done(String),
    /// The command changed nothing; the text gives the reason.
    Refused(String),
    Explanation(Box<HostReport>),
    /// The checks of a drill or drain are still running. Send the same command again to fetch their result.
    Pending,
    Drill(Box<DrillReport>),
    Drain(Box<DrainReport>),
}
