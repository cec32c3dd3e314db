//! Diagnoses compute nodes (`ceilometer-polling-ha --check`) and controllers (`compute-ha doctor`).
//!
//! Each finding has a code from the catalogue, which gives its verdict and its remedy. A check that cannot run reports
//! why, and never passes. The released [`Finding`] is the form in which a finding is printed.

mod broker;
mod check;
mod code;
mod codes;
mod compat;
#[cfg(feature = "decider")]
pub mod controller;
mod diagnosis;
mod finding;
#[cfg(feature = "decider")]
mod fleet;
#[cfg(all(test, feature = "agent", feature = "decider"))]
mod manual_tests;
#[cfg(feature = "agent")]
pub mod node;
mod ntp;
mod ready;
mod report;
mod runner;
mod secrets;
mod skew;
mod table;

pub use check::{Check, Subject};
#[cfg(feature = "decider")]
pub use compat::check_fleet;
pub use compat::{About, Report};
pub use finding::{CheckResult, Finding, HOSTS_NAMED_MAX, Hosts, some_of};
#[cfg(feature = "decider")]
pub use fleet::FleetContext;

use code::Code;
use diagnosis::Diagnosis;
