//! The operator's tools: the commands of `compute-ha`, the dashboard and the diagnostics.
//!
//! It may not fence a host or move an instance itself: it queues commands for the decider in the journal.
#![forbid(unsafe_code)]

#[cfg(test)]
mod catalogue_tests;
pub mod cli;
mod coverage_text;
mod coverage_update;
pub mod dashboard;
mod decider_warnings;
pub mod doctor;
mod durations;
mod event_list;
mod failover_events;
mod fleet_status;
mod guest_account;
mod incident_instances;
mod incident_story;
mod incident_summary;
mod outages;
