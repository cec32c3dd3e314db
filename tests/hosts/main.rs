//! Tests on complete hosts, each booted with its own systemd. `make test-long` runs them.
// Test helpers may panic, like the tests themselves.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[path = "../support/mod.rs"]
mod support;

mod decider;
mod images;
mod install;
mod pacemaker;
mod packages;
mod panic;
mod rpm;
mod watchdog;
