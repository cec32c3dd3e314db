//! Daemon services: process setup, the instance lock, reloads, systemd and the health endpoint.

pub mod http;
pub mod instance_lock;
pub mod process;
pub mod process_metrics;
pub mod reload;
pub mod systemd;
