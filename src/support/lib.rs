//! Provides the clock, metrics, log throttling, file reads and writes, and terminal text.
//!
//! It may not know the configuration, a transport or the database. No other crate may read a clock.
#![forbid(unsafe_code)]

pub mod backoff;
pub mod clock;
pub mod files;
pub mod log;
pub mod metrics;
pub mod pem;
pub mod printer;
pub mod text;
pub mod yaml;
