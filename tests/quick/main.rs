//! Tests that need neither a server nor root, such as those of file formats, wire formats and the documentation. They
//! run first.
// Test helpers may panic, like the tests themselves.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[allow(dead_code, unreachable_pub)] // shared with the system tests
#[path = "../support/releases.rs"]
mod releases;
#[path = "../targets/mod.rs"]
mod targets;

mod commands;
mod config;
mod config_check;
mod config_typos;
mod config_variants;
mod docs;
mod fuzz;
mod house;
mod migrate;
mod ordinary_input;
mod packaging;
mod pipeline;
mod soak;
mod status;
mod wire_frame;
