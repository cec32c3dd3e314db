//! Tests the publishers without a broker.
// Test helpers may panic, like the tests themselves.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[allow(dead_code, unreachable_pub)] // shared with the tests of the top-level package
#[path = "../../../../tests/support/releases.rs"]
mod releases;

mod spool;
