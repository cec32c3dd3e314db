//! Runs the decider's real `step` against a simulated cloud whose true state is known, and judges the result.
//!
//! It serves the tests, the benchmark `decider` and `scripts/run-scenario`. No shipped program may depend on it, and of
//! this project it uses only `ha_decider_core` and `ha_model`.
//!
//! | module | purpose |
//! |---|---|
//! | `world` | the hosts, Nova, Ceph, the collector and the daemon, and the invariants that every run must meet |
//! | `scenario` | one timeline with its expectations, from a file |
//! | `expectation` | parses and checks one expectation |
//! | `vocabulary` | the facts that an expectation can name |
//! | `fleet` | years of random faults |
// A script line that the simulation cannot run ends it with a panic that names the cause, as in a test.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
#![forbid(unsafe_code)]

mod expectation;
pub mod fleet;
pub mod scenario;
mod vocabulary;
pub mod world;
