//! Tests the message formats against recordings, the manual and Ceilometer's own code.
// Test helpers may panic, like the tests themselves.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[allow(dead_code)] // shared with the tests of the top-level package
#[path = "../../../../tests/ceilometer/mod.rs"]
mod ceilometer;

mod body;
mod compatibility;
mod docs;
mod golden;
