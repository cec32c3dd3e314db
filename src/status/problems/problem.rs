//! Defines the problems listed by `compute-ha status` and the API.
//!
//! Pure: no I/O and no clock.

use ha_model::UtcTime;
use serde::Serialize;

use super::codes::ProblemCode;
use super::kinds::ProblemKind;

/// A current problem with a host or a shared component.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
#[schema(as = CodedProblem)]
pub struct Problem {
    /// The exact problem, which determines the remedy.
    pub code: ProblemCode,
    /// The kind of problem.
    pub kind: ProblemKind,
    /// Whether it warrants paging an operator.
    pub urgent: bool,
    /// The affected host or observer; null for a shared component.
    pub host: Option<String>,
    /// The cluster of the host.
    pub cluster: Option<String>,
    /// The affected collector, gateway, network, pollster or publisher.
    pub subject: Option<String>,
    /// Start time by the database clock (ISO 8601, UTC, no zone suffix); null if unknown.
    #[serde(serialize_with = "ha_model::as_text")]
    #[schema(value_type = Option<String>)]
    pub since: Option<UtcTime>,
    /// Human-readable description. The wording may change.
    pub words: String,
    /// Human-readable evidence or cause.
    pub evidence: Option<String>,
}
