//! Loads the configuration files from disk and prints the `--check-config` report.

pub(crate) mod args;
pub mod check_config;
pub(crate) mod configuration;
pub mod defaults;
pub mod files;
