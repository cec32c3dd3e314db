//! Concurrency support: the Tokio runtime, signals, worker threads and the shutdown flag.

pub(crate) mod signals;
pub(crate) mod stop;
pub(crate) mod workers;
