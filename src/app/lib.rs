//! Infrastructure that all programs share.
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

mod cli;
mod credentials;
mod daemon;
mod error;
pub mod health;
mod loader;
pub(crate) mod logging;
mod runtime;

use std::time::Duration;

pub use cli::args::ConfigArgs;
pub use cli::format::Format;
pub use cli::manual::arguments;
pub use error::{DaemonError, exit};
pub use loader::files::{load_settings, read_error};
pub use runtime::stop::Stop;

#[cfg(feature = "publisher")]
pub(crate) use cli::sender;
pub(crate) use cli::{format, output};
pub(crate) use credentials::{key_files, keys, secret};
pub(crate) use daemon::{http, instance_lock, process, process_metrics, reload, systemd};
pub(crate) use loader::configuration::{self, ComponentFiles, Configuration};
pub(crate) use loader::{check_config, defaults, files};
pub(crate) use runtime::{signals, stop, workers};

/// Time allowed after SIGTERM for a daemon to send or store its queued data before it exits.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(5);
