//! The operator's tools: the commands of `compute-ha`, the dashboard and the diagnostics.

#[cfg(feature = "decider")]
#[cfg(test)]
mod catalogue_tests;
#[cfg(feature = "decider")]
pub mod cli;
#[cfg(feature = "decider")]
mod coverage_text;
#[cfg(feature = "decider")]
pub mod dashboard;
pub mod doctor;
#[cfg(feature = "decider")]
mod incident_summary;
