//! Daemon services: process setup, the instance lock, reloads, systemd and the health endpoint.

pub(crate) mod http;
pub(crate) mod instance_lock;
pub(crate) mod process;
pub(crate) mod process_metrics;
pub(crate) mod reload;
pub(crate) mod systemd;
