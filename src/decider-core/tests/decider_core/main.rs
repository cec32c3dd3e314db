//! Tests the core's public functions. Its decisions over time are tested in `src/decider-sim`.
// Test helpers may panic, like the tests themselves.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod coverage;
