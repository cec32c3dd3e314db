//! Infrastructure that all programs share.
//!
//! It may not use the database, or depend on any one program.
//!
//! Each module uses only those above it:
//!
//! | module | job |
//! |---|---|
//! | `error` | the top-level error |
//! | `health` | the answers to `/healthz`, `/readyz` and `/metrics` |
//! | `runtime` | signals, worker threads and shutdown |
//! | `output` | writes to stdout and stderr |
//! | `logging` | log formats and destinations |
//! | `credentials` | the telemetry secret and host key files |
//! | `loader` | the shared arguments, and the configuration files that they name |
//! | `cli` | manual pages, output formats, exit codes and one-shot publishing |
//! | `daemon` | process setup, instance lock, reloads, systemd and the health endpoint |
#![forbid(unsafe_code)]

mod cli;
mod credentials;
mod daemon;
mod error;
pub mod health;
mod loader;
pub mod logging;
pub mod output;
mod runtime;

use std::time::Duration;

pub use cli::exit::exit;
pub use cli::format::Format;
pub use cli::manual::arguments;
pub use cli::{format, sender};
pub use credentials::{key_files, keys, secret};
pub use daemon::{http, instance_lock, process, process_metrics, reload, systemd};
pub use error::DaemonError;
pub use loader::args::ConfigArgs;
pub(crate) use loader::configuration;
pub use loader::configuration::{ComponentFiles, Configuration};
pub use loader::files::{load_settings, read_error};
pub use loader::{check_config, defaults, files};
pub use runtime::stop::Stop;
pub use runtime::{signals, stop, workers};

/// Time allowed after SIGTERM for a daemon to send or store its queued data before it exits.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(5);
