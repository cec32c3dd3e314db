//! Defines a step's explanation: verdicts, gates and journal entries.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::case::Case;
use super::codes::codes;
use super::commands::Answer;
use super::policy::Mode;
use super::records::{Incident, Verdict, Write};
use crate::model::UtcTime;

/// What a step found and decided. `events`, `writes` and `answers` must be committed in one transaction, under the
/// lease, before any action of the step runs. If that fails, the new state must be discarded.
#[derive(Debug, Clone, Default)]
pub struct Report {
    pub events: Vec<Event>,
    pub writes: Vec<Write>,
    pub answers: Vec<Answer>,
    /// The verdicts of all compute hosts that are not healthy or have an incident.
    pub verdicts: Vec<(String, Verdict)>,
    /// The hosts whose evidence the next step needs fresh: those in `verdicts`, and their witnesses.
    pub relied_on: BTreeSet<String>,
    /// The incidents in the `failed` phase, up to [`PREVIEWS_MAX`].
    pub previews: Vec<Preview>,
}

/// The most previews in a report. Further incidents have none, which keeps a mass outage cheap to publish.
pub const PREVIEWS_MAX: usize = 50;

/// What is about to happen to a failed host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preview {
    pub incident: u64,
    pub host: String,
    pub at: UtcTime,
    pub assessment: Assessment,
    /// Its instances in Nova; empty until they have been listed.
    pub instances: Vec<Prospect>,
}

/// What fencing would mean for one instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prospect {
    pub id: String,
    pub name: String,
    /// Why it would not be evacuated.
    pub exclusion: Option<String>,
}

/// A journal entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub at: UtcTime,
    /// Empty if it concerns no particular host.
    pub host: String,
    pub incident: Option<u64>,
    pub kind: EventKind,
    /// One line. It may quote names and errors from other systems.
    pub message: String,
    /// The facts and policy behind it. The events of one host and step share one.
    pub basis: Option<Arc<Basis>>,
}

/// The input and result of the verdict table and the gates. [`Case::assess`] replays it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    pub case: Case,
    pub assessment: Assessment,
}

/// The answer to `explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostReport {
    pub host: String,
    pub at: UtcTime,
    pub assessment: Assessment,
    pub incident: Option<Incident>,
}

/// Why a host is or is not fenced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assessment {
    pub mode: Mode,
    /// The matching row of the verdict table, from 1.
    pub row: u8,
    pub verdict: Verdict,
    /// The evidence for the verdict.
    pub evidence: String,
    /// Present for a failed host.
    pub grace: Option<Grace>,
    /// All gates, in order.
    pub gates: Vec<GateReport>,
    /// The facts that the decider has no source for.
    pub missing: Vec<String>,
}

/// The wait before a failed host is fenced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grace {
    pub seconds: u64,
    /// Rounded up; 0 once it has ended.
    pub remaining_seconds: u64,
    /// Why it differs from the configured period; empty if it does not.
    pub detail: String,
}

/// One gate's result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateReport {
    pub gate: Gate,
    pub is_open: bool,
    /// Its numbers.
    pub detail: String,
    /// For a closed gate, what kind of thing opens it.
    pub opened_by: Option<Opener>,
    /// For a closed gate, what would open it.
    pub remedy: String,
}

codes! {
    /// The conditions that a fence needs besides the verdict.
    Gate {
        Startup = "startup",
        SelfCheck = "self_check",
        Identity = "identity",
        MassFailure = "mass_failure",
        ConvergedRole = "converged_role",
        Flapping = "flapping",
        ForeignChange = "foreign_change",
        Benefit = "benefit",
        Operator = "operator",
    }

    /// What opens a closed gate.
    Opener {
        /// Time, or the recovery of another system.
        Waiting = "waiting",
        /// `compute-ha approve`.
        Approval = "approval",
        /// Another action of an operator.
        Operator = "operator",
        /// Credentials or fence devices that are not configured.
        Configuration = "configuration",
    }

    /// The kinds of journal entry.
    EventKind {
        /// A host's verdict changed.
        Verdict = "verdict",
        Opened = "opened",
        /// The grace period has ended, and the set of closed gates changed.
        Held = "held",
        WouldFence = "would_fence",
        /// An effect is about to be attempted.
        Action = "action",
        ActionFailed = "action_failed",
        Phase = "phase",
        Instance = "instance",
        NeedsOperator = "needs_operator",
        Command = "command",
        /// A fence device was verified, or its check failed or passed again.
        Device = "device",
        Kdump = "kdump",
        /// A crashed guest was not restarted.
        Crash = "crash",
        Closed = "closed",
    }
}
