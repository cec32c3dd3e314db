//! Infrastructure that all programs share.
//!
//! It may not use the database, or depend on any one program.
//!
//! | module | job |
//! |---|---|
//! | `cli` | arguments, manual pages and terminal output |
//! | `credentials` | the telemetry secret and host key files |
//! | `daemon` | process setup, instance lock, reloads, systemd and the health endpoint |
//! | `error` | the top-level error and exit codes |
//! | `health` | the answers to `/healthz`, `/readyz` and `/metrics` |
//! | `loader` | reading the configuration files |
//! | `logging` | log formats and destinations |
//! | `runtime` | signals, worker threads and shutdown |
#![forbid(unsafe_code)]

mod cli;
mod credentials;
mod daemon;
mod error;
pub mod health;
mod loader;
pub mod logging;
mod runtime;

use std::time::Duration;

pub use cli::args::ConfigArgs;
pub use cli::format::Format;
pub use cli::manual::arguments;
pub use cli::{format, output, sender};
pub use credentials::{key_files, keys, secret};
pub use daemon::{http, instance_lock, process, process_metrics, reload, systemd};
pub use error::{DaemonError, exit};
pub(crate) use loader::configuration;
pub use loader::configuration::{ComponentFiles, Configuration};
pub use loader::files::{load_settings, read_error};
pub use loader::{check_config, defaults, files};
pub use runtime::stop::Stop;
pub use runtime::{signals, stop, workers};

/// Time allowed after SIGTERM for a daemon to send or store its queued data before it exits.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(5);
