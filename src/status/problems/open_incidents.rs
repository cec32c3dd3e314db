//! Combines each of the decider's incidents with its host's problems, so that a failure is reported only once. The
//! problems are shown as symptoms of the incident.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use serde::Serialize;

use super::kinds::ProblemKind;
use super::problem::Problem;

/// An open incident.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct OpenIncident {
    /// The incident's ID.
    pub id: u64,
    pub host: String,
    /// The incident's phase, or `needs_operator`.
    pub state: &'static str,
    /// Whether instances may be down.
    pub urgent: bool,
    /// Human-readable description. The wording may change.
    pub words: String,
    /// The host's problems that the incident explains. They are also in `problems`.
    pub symptoms: Vec<Problem>,
    /// Whether the host was powered off and has not returned. If so, the symptoms are merely effects of the power-off.
    pub powered_off: bool,
}

impl Problem {
    /// Returns the host whose failure or fence would explain this problem. Returns `None` for problems that risk disk
    /// corruption, because they are always reported separately.
    pub fn symptom_of(&self) -> Option<&str> {
        match self.kind {
            ProblemKind::InstanceTwice | ProblemKind::IdentityConflict => None,
            _ => self.host.as_deref(),
        }
    }
}

/// Returns the problems that are not symptoms of an incident. `hosts` are the hosts that have an incident.
pub fn unexplained<'a>(problems: &[Problem], hosts: impl Iterator<Item = &'a str>) -> Vec<Problem> {
    let hosts: BTreeSet<&str> = hosts.collect();
    problems
        .iter()
        .filter(|problem| {
            !problem
                .symptom_of()
                .is_some_and(|host| hosts.contains(host))
        })
        .cloned()
        .collect()
}
