//! Diagnoses compute nodes (`ceilometer-polling-ha --check`) and controllers (`compute-ha doctor`).
//!
//! Each [`Finding`] has a verdict, an observation and, unless it passed, advice. A check that cannot
//! run gives a warning with the reason.

mod broker;
mod check;
mod clock;
#[cfg(feature = "decider")]
pub mod controller;
mod finding;
#[cfg(feature = "decider")]
mod fleet;
#[cfg(feature = "agent")]
pub mod node;
mod ntp;
mod ready;
mod report;
mod runner;
mod secrets;
mod table;

pub use check::{Check, Subject};
pub use finding::{About, CheckResult, Finding, HOSTS_NAMED_MAX, Hosts, some_of};
#[cfg(feature = "decider")]
pub use fleet::{FleetContext, check_fleet};
pub use report::Report;
