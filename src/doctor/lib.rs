//! Defines, runs and prints the findings of `ceilometer-polling-ha --check` and `compute-ha doctor`.
//!
//! It may not change what it examines, or use the database. The checks of each program are in its own `doctor` module.
//!
//! Each finding has a code from the catalogue, which gives its verdict and its remedy. A check that cannot run reports
//! why, and never passes.
#![forbid(unsafe_code)]

pub mod broker;
mod check;
pub mod code;
mod codes;
mod finding;
pub mod fleet;
#[cfg(test)]
mod manual_tests;
pub mod ntp;
pub mod ready;
pub mod report;
pub mod runner;
pub mod secrets;
pub mod skew;
mod table;

pub use check::{Check, Subject};
pub use code::Code;
pub use finding::{CheckResult, Finding, some_of};
pub use fleet::FleetContext;
