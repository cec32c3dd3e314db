//! Defines the explanation of why a host is or is not fenced.
//!
//! A fence takes three things: a failure verdict, the end of the grace period, and open gates.

use serde::{Deserialize, Serialize};

use super::causes::{Cause, Opener};
use super::codes::codes;
use super::policy::Mode;
use super::records::Incident;
use super::states::Verdict;
use ha_model::UtcTime;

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
    /// The number of the matching row in the verdict table, starting at 1.
    pub row: u8,
    pub verdict: Verdict,
    /// The evidence for the verdict.
    pub evidence: String,
    /// The grace period; present only for a failed host.
    pub grace: Option<Grace>,
    /// All gates, in order.
    pub gates: Vec<GateReport>,
    /// The kinds of evidence that are unavailable because the decider has no source for them.
    pub missing: Vec<String>,
}

/// The wait before a failed host is fenced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grace {
    pub seconds: u64,
    /// The remaining time, rounded up; 0 once the grace period has ended.
    pub remaining_seconds: u64,
    /// Why the grace period differs from the configured one; empty if it does not.
    pub detail: String,
}

/// One gate's result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateReport {
    pub gate: Gate,
    pub is_open: bool,
    /// A description of the result, with the figures behind it.
    pub detail: String,
    /// Why the gate is closed. Assessments stored by earlier releases have no cause.
    pub cause: Option<Cause>,
    /// For a closed gate, the category of its remedy.
    pub opened_by: Option<Opener>,
    /// For a closed gate, a description of the remedy that would open it.
    pub remedy: String,
}

/// A preview of the actions planned for a failed host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preview {
    pub incident: u64,
    pub host: String,
    pub at: UtcTime,
    pub assessment: Assessment,
    /// The host's instances in Nova; empty until they have been listed.
    pub instances: Vec<Prospect>,
}

/// The predicted outcome of a fence for one instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prospect {
    pub id: String,
    pub name: String,
    /// Why the instance would not be evacuated; None if it would be.
    pub exclusion: Option<String>,
}

codes! {
    /// The conditions, in addition to the verdict, that must hold before a host is fenced.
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
}
