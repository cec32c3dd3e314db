//! Loads the configuration and pipeline files from disk and prints the `--check-config` report.

pub(crate) mod check_config;
pub(crate) mod configuration;
#[cfg(feature = "decider")]
pub(crate) mod decider_files;
pub(crate) mod defaults;
pub(crate) mod files;
#[cfg(feature = "agent")]
pub(crate) mod pipeline_file;
