//! Tests the decider's pure core against a simulated cloud: scenarios, crashes, model checking and simulation.
// Test helpers may panic, like the tests themselves.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod contract;
mod crashes;
mod model;
mod scenarios;
mod simulation;
mod tool;
mod transitions;
