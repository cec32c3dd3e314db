//! Defines everything that the verdict table and the gates know about one host.
//!
//! Pure: no I/O and no clock.

use serde::{Deserialize, Serialize};

use super::facts::{Decider, Host};
use super::policy::Policy;
use crate::model::UtcTime;

/// The whole input of one assessment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Case {
    pub at: UtcTime,
    pub policy: Policy,
    pub decider: Decider,
    pub name: String,
    pub host: Host,
}
