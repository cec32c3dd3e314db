//! Concurrency support: the Tokio runtime, signals, worker threads and the shutdown flag.

pub mod signals;
pub mod stop;
pub mod workers;
