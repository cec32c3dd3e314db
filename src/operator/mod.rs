//! The operator's tools: the commands of `compute-ha`, the dashboard and the diagnostics.

#[cfg(feature = "decider")]
pub mod cli;
#[cfg(feature = "decider")]
pub mod dashboard;
pub mod doctor;
