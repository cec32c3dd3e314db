//! Tests the parsing of options, also against oslo's own parsers. Tests that need the agent's meters or a program are
//! in the top-level `tests/quick`.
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

mod oslo;
mod sources;
mod transport_url;
mod values;
