//! Loads the configuration files from disk and prints the `--check-config` report.

pub(crate) mod check_config;
pub(crate) mod configuration;
pub(crate) mod defaults;
pub(crate) mod files;
